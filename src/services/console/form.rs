//! Decodes submitted forms.

use std::collections::BTreeMap;

/// Decodes an `application/x-www-form-urlencoded` body.
pub(crate) fn fields(body: &[u8]) -> BTreeMap<String, String> {
    let decode = |text: &[u8]| {
        let (mut bytes, mut rest) = (Vec::new(), text);
        while let Some((first, behind)) = rest.split_first() {
            rest = behind;
            let code = behind
                .first_chunk::<2>()
                .and_then(|code| std::str::from_utf8(code).ok());
            match (
                first,
                code.and_then(|code| u8::from_str_radix(code, 16).ok()),
            ) {
                (b'%', Some(byte)) => {
                    bytes.push(byte);
                    rest = behind.get(2..).unwrap_or_default();
                }
                (b'+', _) => bytes.push(b' '),
                (byte, _) => bytes.push(*byte),
            }
        }
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let pairs = body.split(|byte| *byte == b'&').map(|pair| {
        let at = pair.iter().position(|byte| *byte == b'=');
        let (name, value) = pair
            .split_at_checked(at.unwrap_or(pair.len()))
            .unwrap_or((pair, &[]));
        (decode(name), decode(value.get(1..).unwrap_or_default()))
    });
    pairs.collect()
}
