//! Reads lines from standard input, and produces them as records.

mod carriage_returns;
pub mod input;
mod writer;

use crate::terminal::print_error;

pub use carriage_returns::LineFormat;
pub use writer::write_lines;

/// Splits a line at the first separator.
pub fn split<'a>(line: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let mut places = line.windows(separator.len().max(1));
    let at = places.position(|window| window == separator)?;
    Some((line.get(..at)?, line.get(at + separator.len()..)?))
}

pub fn waits(reason: &dohle_client::ClientError) {
    print_error(&format!("{reason}; retrying for up to two minutes"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_split_at_the_first_separator() {
        assert_eq!(split(b"a:b:c", b":"), Some((&b"a"[..], &b"b:c"[..])));
        assert_eq!(split(b"a->b", b"->"), Some((&b"a"[..], &b"b"[..])));
        assert_eq!(split(b"ab", b":"), None);
    }
}
