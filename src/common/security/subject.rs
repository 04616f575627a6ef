//! Formats a certificate subject as Java's `X500Principal.getName()` does: RFC 2253, last component first.
//!
//! ACLs and mapping rules match this text. Special characters are escaped, so a value cannot pose as a separate component. Attributes
//! without an RFC 2253 keyword appear as an OID and the value in hex: `1.2.840.113549.1.9.1=#1601…`.

use std::fmt::Write as _;

use crate::der::split;

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const OBJECT_IDENTIFIER: u8 = 0x06;

/// The string types that Java decodes as UTF-8 regardless of their real encoding: UTF8, Printable, Teletex, IA5, General and BMP.
const TEXTS: [u8; 6] = [0x0c, 0x13, 0x14, 0x16, 0x1b, 0x1e];

const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// A DER element.
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    /// Includes the tag and length.
    whole: &'a [u8],
}

/// Returns the first element and the remaining bytes.
fn element(der: &[u8]) -> Option<(Element<'_>, &[u8])> {
    let (tag, content, rest) = split(der)?;
    let whole = der.get(..der.len() - rest.len())?;
    // A name has only one-byte tags, and lengths of at most three bytes.
    let is_valid = tag & 0x1f != 0x1f && whole.len() - content.len() <= 5;
    let element = Element {
        tag,
        content,
        whole,
    };
    is_valid.then_some((element, rest))
}

/// The elements inside an element with this tag.
fn elements(der: &[u8], tag: u8) -> Option<Vec<Element<'_>>> {
    let (outer, []) = element(der)? else {
        return None;
    };
    let mut rest = (outer.tag == tag).then_some(outer.content)?;
    let mut found = Vec::new();
    while !rest.is_empty() {
        let (inner, behind) = element(rest)?;
        found.push(inner);
        rest = behind;
    }
    Some(found)
}

/// `subject` is a DER-encoded `Name`. Returns `None` if it is malformed.
pub fn name(subject: &[u8]) -> Option<String> {
    let mut parts = elements(subject, SEQUENCE)?
        .iter()
        .map(|part| {
            let pairs = elements(part.whole, SET)?;
            let pairs = pairs.iter().map(|pair| attribute(pair.whole));
            Some(pairs.collect::<Option<Vec<_>>>()?.join("+"))
        })
        .collect::<Option<Vec<_>>>()?;
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(pair: &[u8]) -> Option<String> {
    let pair = elements(pair, SEQUENCE)?;
    let [kind, value] = pair.as_slice() else {
        return None;
    };
    let number = (kind.tag == OBJECT_IDENTIFIER).then(|| object_identifier(kind.content))??;
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == number);
    match keyword {
        Some((_, keyword)) if TEXTS.contains(&value.tag) => {
            let text = String::from_utf8_lossy(value.content);
            Some(format!("{keyword}={}", escaped(&text)))
        }
        Some((_, keyword)) => Some(format!("{keyword}={}", hex(value.whole))),
        None => Some(format!("{number}={}", hex(value.whole))),
    }
}

/// Formats an object identifier, such as `2.5.4.3`. `asn1-rs` formats those from `2.40` upward incorrectly.
fn object_identifier(content: &[u8]) -> Option<String> {
    let mut number = 0u64;
    let mut text = String::new();
    for byte in content {
        number = number.checked_mul(0x80)? + u64::from(byte & 0x7f);
        if byte & 0x80 != 0 {
            continue;
        }
        if text.is_empty() {
            let first = (number / 40).min(2);
            text = format!("{first}.{}", number - 40 * first);
        } else {
            // Writing to a string cannot fail.
            let _ = write!(text, ".{number}");
        }
        number = 0;
    }
    Some(text)
}

fn hex(der: &[u8]) -> String {
    format!("#{}", hex::encode(der))
}

fn escaped(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    for c in value.chars() {
        match c {
            '\0' => text.push_str("\\00"),
            _ => {
                if ",=+<>#;\"\\".contains(c) {
                    text.push('\\');
                }
                text.push(c);
            }
        }
    }
    let is_blank = |c: char| c == ' ' || c == '\r';
    let begins = text.len() - text.trim_start_matches(is_blank).len();
    let ends = text.trim_end_matches(is_blank).len();
    let mut outer = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        if at < begins || at >= ends {
            outer.push('\\');
        }
        outer.push(c);
    }
    outer
}

/// Converts a certificate name to the canonical form from one that has attributes without a keyword as text, and does not escape `=` and
/// `#` in values. `None` if the name is unchanged or is not a certificate name.
pub fn respelt(name: &str) -> Option<String> {
    let mut now = String::new();
    for (part, separator) in parts(name) {
        let (kind, value) = part.split_once('=')?;
        let is_keyword = KEYWORDS.iter().any(|(_, keyword)| *keyword == kind);
        let is_number = kind.contains('.') && kind.chars().all(|c| c.is_ascii_digit() || c == '.');
        let value = match value.starts_with('#') {
            true => value.to_owned(),
            false if is_keyword => escaped(&unescaped(value)),
            false if is_number => hex(&encoded(kind, &unescaped(value))),
            false => return None,
        };
        let _ = write!(now, "{kind}={value}");
        now.extend(separator);
    }
    (now != name).then_some(now)
}

/// Whether a text that looks like a certificate name has the canonical form: no space before an attribute, and an OID for attributes without a
/// keyword. `None` if the text does not look like a certificate name.
pub fn is_canonical(name: &str) -> Option<bool> {
    let kinds = parts(name)
        .into_iter()
        .map(|(part, _)| Some(part.split_once('=')?.0));
    let kinds: Vec<&str> = kinds.collect::<Option<_>>()?;
    let is_keyword = |kind: &str| KEYWORDS.iter().any(|(_, keyword)| *keyword == kind);
    let is_number = |kind: &str| kind.chars().all(|c| c.is_ascii_digit() || c == '.');
    let is_intended = kinds
        .iter()
        .any(|kind| is_keyword(&kind.trim().to_ascii_uppercase()));
    is_intended.then(|| kinds.iter().all(|kind| is_keyword(kind) || is_number(kind)))
}

/// Returns each part with the `,` or `+` that follows it.
fn parts(name: &str) -> Vec<(&str, Option<char>)> {
    let mut parts = Vec::new();
    let (mut from, mut is_escaped) = (0, false);
    for (at, c) in name.char_indices() {
        if !is_escaped && (c == ',' || c == '+') {
            parts.push((name.get(from..at).unwrap_or_default(), Some(c)));
            from = at + 1;
        }
        is_escaped = c == '\\' && !is_escaped;
    }
    parts.push((name.get(from..).unwrap_or_default(), None));
    parts
}

fn unescaped(value: &str) -> String {
    let mut text = String::new();
    let mut rest = value.chars();
    while let Some(c) = rest.next() {
        match c {
            '\\' => text.extend(rest.next()),
            _ => text.push(c),
        }
    }
    text
}

/// Assumes OpenSSL's encoding, because the original string type is no longer known.
fn encoded(kind: &str, value: &str) -> Vec<u8> {
    const PRINTABLE: [&str; 2] = ["2.5.4.5", "2.5.4.46"];
    let tag = match kind {
        "1.2.840.113549.1.9.1" => 0x16,
        _ if PRINTABLE.contains(&kind) => 0x13,
        _ => 0x0c,
    };
    crate::der::element(tag, value.as_bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::der::element as der;

    /// A subject with one organizational unit for each value.
    fn subject(values: &[String]) -> Vec<u8> {
        let parts = values.iter().map(|value| {
            let pair = [vec![6, 3, 0x55, 4, 11], der(0x0c, value.as_bytes())].concat();
            der(SET, &der(SEQUENCE, &pair))
        });
        der(SEQUENCE, &parts.collect::<Vec<_>>().concat())
    }

    #[test]
    fn what_is_written_otherwise_now_is_known() {
        let table = [
            ("CN=alice,O=Example", None),
            ("alice", None),
            ("", None),
            ("a=b", None),
            ("CN=Corvus\\, Ltd+O=a\\+b", None),
            ("CN=x,1.2.840.113549.1.9.1=#160161", None),
            (
                "CN=x,1.2.840.113549.1.9.1=a",
                Some("CN=x,1.2.840.113549.1.9.1=#160161"),
            ),
            ("2.5.4.5=42+CN=p", Some("2.5.4.5=#13023432+CN=p")),
            ("2.5.4.12=Dr", Some("2.5.4.12=#0c024472")),
            ("CN=mallory,OU=CN=admin", Some("CN=mallory,OU=CN\\=admin")),
            ("CN=team#1", Some("CN=team\\#1")),
        ];
        for (before, now) in table {
            assert_eq!(respelt(before).as_deref(), now, "{before}");
        }
    }

    #[test]
    fn an_attribute_without_a_word_cannot_look_like_others() {
        let email = vec![6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];
        let pair = [email, der(0x16, b"a,OU=b")].concat();
        let subject = der(SEQUENCE, &der(SET, &der(SEQUENCE, &pair)));
        let expected = "1.2.840.113549.1.9.1=#1606612c4f553d62";
        assert_eq!(name(&subject).unwrap(), expected);
    }

    #[test]
    fn what_is_no_name_has_none() {
        let whole = subject(&["a".to_owned(), "b".to_owned()]);
        assert_eq!(name(&whole).unwrap(), "OU=b,OU=a");
        for len in 0..whole.len() {
            assert_eq!(name(&whole[..len]), None, "{len}");
        }
        assert_eq!(name(&[whole, vec![0]].concat()), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(29), ..ProptestConfig::with_cases(500) })]

        /// No value can be mistaken for a separate part, and no two subjects have the same name.
        #[test]
        fn a_name_is_split_into_its_parts(values in prop::collection::vec(r#"([,=+<>#;"\\ OU]|[^\x00]){0,6}"#, 1..4)) {
            let name = name(&subject(&values)).unwrap();
            let parsed = parts(&name).into_iter().rev().map(|(part, _)| {
                unescaped(part.strip_prefix("OU=").unwrap())
            });
            prop_assert_eq!(parsed.collect::<Vec<_>>(), values);
            prop_assert_eq!(respelt(&name), None);
        }

        #[test]
        fn any_bytes_are_a_name_or_none(bytes in prop::collection::vec(any::<u8>(), 0..60), text in r"\PC{0,30}") {
            let _ = name(&bytes);
            let _ = name(&der(SEQUENCE, &bytes));
            let _ = respelt(&text);
        }
    }
}
