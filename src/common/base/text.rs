//! Decodes text files. A file is UTF-8, unless it starts with the byte order mark of UTF-16.

use std::path::Path;

/// The message is meant to follow the file's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line} is not valid UTF-8 text: save the file as UTF-8, and correct any damaged characters"
)]
pub struct NotText {
    pub line: usize,
}

impl NotText {
    /// The error for the line that contains this byte offset.
    pub(crate) fn at(text: &str, offset: usize) -> Self {
        let before = text.get(..offset).unwrap_or(text);
        let line = before.matches('\n').count() + 1;
        Self { line }
    }
}

/// The replacement for invalid bytes, and NUL, which occurs in binary files and in UTF-16 without a byte order mark.
pub(crate) const INVALID: [char; 2] = [char::REPLACEMENT_CHARACTER, '\0'];

/// Also returns whether invalid bytes were replaced.
fn decode_replacing(bytes: &[u8]) -> (String, bool) {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // Some programs add a second byte order mark to a file that has one.
    (text.trim_start_matches('\u{feff}').to_owned(), is_malformed)
}

/// Replaces invalid bytes with U+FFFD. This suits a format with comments, whose parser rejects that character only in values.
pub fn decode_lossy(bytes: &[u8]) -> String {
    decode_replacing(bytes).0
}

pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, is_malformed) = decode_replacing(bytes);
    match text.find(INVALID) {
        Some(offset) if is_malformed || text.contains('\0') => Err(NotText::at(&text, offset)),
        _ => Ok(text),
    }
}

/// Reads and decodes a file. [`NotText`] has the kind `InvalidData`.
pub fn read(path: impl AsRef<Path>) -> std::io::Result<String> {
    decode(&std::fs::read(path)?)
        .map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let text = "a=ö\r\nb=\u{fffd}";
        let marked = format!("\u{feff}{text}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
        for saved in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            format!("\u{feff}{marked}").into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(decode(&saved).unwrap(), text, "{saved:x?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn an_error_names_the_first_invalid_line() {
        for (bytes, line) in [
            (&b"a=1\nb=2\nc=\xF6\n\xF6"[..], 3),
            (b"\xFF\xFEa\0\n\0b", 2),
            (b"\xFF\xFE\x00\xD8", 1),
            (b"a\0=\0", 1),
            (b"\xFF\xFE\0\0a\0\0\0", 1),
        ] {
            assert_eq!(decode(bytes), Err(NotText { line }), "{bytes:x?}");
        }
    }
}
