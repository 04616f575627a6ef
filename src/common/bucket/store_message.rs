//! Turns the message of a store's error response into text that is safe to log and to show: one bounded line without secrets.

use bytes::Bytes;
use http::Request;

use dohle_base::cold::ColdSort;

const MAX_CHARS: usize = 500;
/// Shorter values would match ordinary words.
const MIN_SECRET_CHARS: usize = 5;
/// A word of this length that has digits, uppercase and lowercase letters is assumed to be a key, a token or a signature.
const MIN_OPAQUE_CHARS: usize = 32;
const HIDDEN: &str = "[hidden]";

/// The key id, signature and tokens that a request carried.
pub(crate) fn secrets_of(request: &Request<Bytes>) -> Vec<String> {
    let header = |name: &str| request.headers().get(name)?.to_str().ok();
    let words = header("authorization")
        .unwrap_or_default()
        .split([' ', ','])
        .skip(1);
    let values = words.filter_map(|word| match word.split_once('=') {
        Some(("Credential", scope)) => scope.split('/').next(),
        Some(("Signature", signature)) => Some(signature),
        Some(("SignedHeaders", _)) => None,
        _ => word.rsplit(':').next(),
    });
    values
        .chain(header("x-amz-security-token"))
        .map(str::to_owned)
        .collect()
}

/// The first message in `xml`, or an empty string.
pub(crate) fn extract<'a>(xml: &str, secrets: impl Iterator<Item = &'a String>) -> String {
    let element = |tag: &str| Some(xml.split_once(tag)?.1.split_once('<')?.0);
    // Google names the missing permission in the details.
    let parts = ["<Message>", "<Details>"].into_iter().filter_map(element);
    let mut text = parts.collect::<Vec<_>>().join(" ");
    // Azure appends an id and a time, which would make every repetition of an error look new.
    text.truncate(text.find("RequestId:").unwrap_or(text.len()));
    for (entity, plain) in [
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&apos;", "'"),
        ("&#39;", "'"),
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&amp;", "&"),
    ] {
        text = text.replace(entity, plain);
    }
    redact(text, secrets)
}

/// Reduces a server's message to one bounded line, without `secrets` and without words that look like secrets.
pub fn redact<'a>(mut text: String, secrets: impl Iterator<Item = &'a String>) -> String {
    let mut secrets: Vec<&String> = secrets
        .filter(|secret| secret.len() >= MIN_SECRET_CHARS)
        .collect();
    // Replace the longest first, because one secret may contain another.
    secrets.cold_sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    for secret in secrets {
        text = text.replace(secret.as_str(), HIDDEN);
    }
    let words = text
        .split(|c: char| !c.is_ascii_graphic())
        .filter(|word| !word.is_empty());
    let words = words.map(|word| if may_be_secret(word) { HIDDEN } else { word });
    let mut line = words.take(MAX_CHARS).collect::<Vec<_>>().join(" ");
    if line.len() > MAX_CHARS {
        line.truncate(MAX_CHARS);
        line.push_str("...");
    }
    line
}

fn may_be_secret(word: &str) -> bool {
    let lower = word.to_ascii_lowercase();
    let is_parameter = ["sig=", "signature=", "credential=", "token="]
        .iter()
        .any(|name| lower.contains(name));
    let has = |class: fn(&u8) -> bool| word.as_bytes().iter().any(class);
    let is_opaque = word.len() >= MIN_OPAQUE_CHARS
        && !word.contains("arn:")
        && has(u8::is_ascii_digit)
        && has(u8::is_ascii_lowercase)
        && has(u8::is_ascii_uppercase);
    is_parameter || is_opaque
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_one_bounded_line_without_secrets() {
        let request = Request::builder()
            .header(
                "authorization",
                "AWS4-HMAC-SHA256 Credential=KEYID/2026/s3, SignedHeaders=host, Signature=0abc9",
            )
            .header("x-amz-security-token", "session");
        let mut secrets = secrets_of(&request.body(Bytes::new()).unwrap());
        secrets.push("configured".to_owned());
        let role = "arn:aws:sts::123456789012:assumed-role/Broker may not use kms:Decrypt";
        let (long, bounded) = ("x".repeat(9000), "x".repeat(MAX_CHARS) + "...");
        for (message, expected) in [
            (role, role),
            (
                "bad KEYID, 0abc9, session or configured",
                "bad [hidden], [hidden], [hidden] or [hidden]",
            ),
            (
                "denied: https://host/a?sv=1&amp;sig=abc",
                "denied: [hidden]",
            ),
            (
                "token eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiIxMjM0NTY3ODkwIn0 expired",
                "token [hidden] expired",
            ),
            ("a\r\n\u{1b}[2J\u{202e}&quot;b&quot;", "a [2J \"b\""),
            ("Archived.\nRequestId:1\nTime:2", "Archived."),
            (&long, &bounded),
        ] {
            let xml =
                format!("<Error><Message>{message}</Message><Token-0>other</Token-0></Error>");
            assert_eq!(extract(&xml, secrets.iter()), expected);
        }
    }
}
