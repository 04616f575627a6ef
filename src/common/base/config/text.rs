//! Decodes a configuration file as UTF-8 or UTF-16, with or without a byte-order mark, or as ISO-8859-1 if the format allows it.

/// Why a file is not text. The message is meant to follow the file's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    #[error(
        "line {line} is not UTF-8 (it looks like ISO-8859-1 or Windows-1252): save the file as UTF-8"
    )]
    Encoding { line: usize },
    #[error("the file contains an incomplete UTF-16 character")]
    CutShort,
    #[error("not a text file: it contains NUL bytes")]
    Binary,
}

/// The encoding to assume for text without a byte order mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unmarked {
    Utf8,
    /// Java's encoding for properties. Valid UTF-8 is still read as UTF-8, because nobody writes `Ã¶` on purpose.
    Latin1,
}

pub fn decode(bytes: &[u8], unmarked: Unmarked) -> Result<String, NotText> {
    let utf16 = match bytes {
        [0xFF, 0xFE, text @ ..] => Some((text, u16::from_le_bytes as fn([u8; 2]) -> u16)),
        [0xFE, 0xFF, text @ ..] => Some((text, u16::from_be_bytes as _)),
        // Detect UTF-16 without a byte order mark: an ASCII character and a NUL byte, in either order. No other config file starts like this.
        [1..=255, 0, ..] => Some((bytes, u16::from_le_bytes as _)),
        [0, 1..=255, ..] => Some((bytes, u16::from_be_bytes as _)),
        _ => None,
    };
    let text = match utf16 {
        None if bytes.starts_with("\u{feff}".as_bytes()) => utf8(bytes, Unmarked::Utf8)?,
        None => utf8(bytes, unmarked)?,
        Some((text, unit)) => {
            let (pairs, []) = text.as_chunks::<2>() else {
                return Err(NotText::CutShort);
            };
            let units = pairs.iter().map(|pair| unit(*pair));
            let text: Result<String, _> = char::decode_utf16(units).collect();
            text.map_err(|_| NotText::CutShort)?
        }
    };
    if text.contains('\0') {
        return Err(NotText::Binary);
    }
    // Some programs add a second byte order mark to a file that has one.
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Like `std::fs::read_to_string`, for a file that an editor may have saved with a byte order mark or as UTF-16.
pub fn read_text(path: impl AsRef<std::path::Path>) -> std::io::Result<String> {
    decode(&std::fs::read(path)?, Unmarked::Utf8).map_err(std::io::Error::other)
}

fn utf8(bytes: &[u8], unmarked: Unmarked) -> Result<String, NotText> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) if unmarked == Unmarked::Latin1 => {
            Ok(bytes.iter().map(|byte| char::from(*byte)).collect())
        }
        Err(error) => {
            let before = bytes.get(..error.valid_up_to()).unwrap_or_default();
            let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
            Err(NotText::Encoding { line })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_of_saving_gives_the_same_text() {
        let text = "a=ö\r\nb=1";
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        let (le, be): (Vec<u8>, Vec<u8>) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        let latin1: Vec<u8> = text.chars().map(|c| c as u8).collect();
        for saved in [
            text.as_bytes().to_vec(),
            [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
            [b"\xFF\xFE", &*le].concat(),
            [b"\xFE\xFF", &*be].concat(),
            le,
            be,
            latin1.clone(),
        ] {
            assert_eq!(
                decode(&saved, Unmarked::Latin1).unwrap(),
                text,
                "{saved:x?}"
            );
            let as_utf8 = decode(&saved, Unmarked::Utf8);
            match saved == latin1 {
                true => assert_eq!(as_utf8, Err(NotText::Encoding { line: 1 })),
                false => assert_eq!(as_utf8.unwrap(), text),
            }
        }
    }

    #[test]
    fn what_is_no_text_is_refused() {
        for (bytes, reason) in [
            (&b"\xFF\xFEa"[..], NotText::CutShort),
            (b"\xFF\xFE\x00\xD8", NotText::CutShort),
            (b"ab\0", NotText::Binary),
            (b"\0\0", NotText::Binary),
        ] {
            assert_eq!(decode(bytes, Unmarked::Latin1), Err(reason));
        }
        assert_eq!(decode(b"", Unmarked::Utf8).unwrap(), "");
        let third = decode(b"a=1\nb=2\nc=\xF6", Unmarked::Utf8);
        assert_eq!(third, Err(NotText::Encoding { line: 3 }));
    }
}
