//! Percent-encoding for the parts of a URL.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Encodes all but the unreserved characters of RFC 3986.
pub fn encode(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Like `encode`, but also encodes a name that consists only of dots, which would be a relative path.
pub fn encode_segment(name: &str) -> String {
    match name.bytes().all(|byte| byte == b'.') {
        true => utf8_percent_encode(name, NON_ALPHANUMERIC).to_string(),
        false => encode(name),
    }
}
