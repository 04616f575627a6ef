//! Exports records as CSV, escaped so that a spreadsheet never evaluates record contents as a formula.

use crate::messages::Message;
use dohle_client::log_position;

/// In quotes, and behind an apostrophe where a spreadsheet would compute it.
fn cell(text: &str) -> String {
    let is_formula =
        text.starts_with(['\t', '\r', '\n']) || text.trim_start().starts_with(['=', '+', '-', '@']);
    let guard = if is_formula { "'" } else { "" };
    format!("\"{guard}{}\"", text.replace('"', "\"\""))
}

/// Bytes that are no UTF-8 are written with escapes, as the page shows them.
fn text(bytes: &[u8]) -> String {
    let text = std::str::from_utf8(bytes);
    text.map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

pub(crate) fn of(messages: &[Message]) -> String {
    // By this mark spreadsheets know that it is UTF-8.
    let mut all = "\u{feff}time,partition,offset,key,value,headers\r\n".to_owned();
    for message in messages {
        let [key, value] = [&message.key, &message.value].map(|bytes| {
            bytes
                .as_ref()
                .map_or(String::new(), |bytes| cell(&text(bytes)))
        });
        let headers = message.headers.iter().map(|(name, value)| {
            format!(
                "{}={}",
                text(name),
                text(value.as_deref().unwrap_or_default())
            )
        });
        let headers = cell(&headers.collect::<Vec<_>>().join("\n"));
        let (time, partition, offset) = (
            log_position::show(message.timestamp),
            message.partition,
            message.offset,
        );
        all += &format!("{time},{partition},{offset},{key},{value},{headers}\r\n");
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_becomes_a_formula_or_another_cell() {
        let table = [
            ("plain", r#""plain""#),
            ("=1+1", r#""'=1+1""#),
            (" @SUM(A1)", r#""' @SUM(A1)""#),
            ("\t-2", "\"'\t-2\""),
            (r#"a",=1"#, r#""a"",=1""#),
        ];
        for (text, expected) in table {
            assert_eq!(cell(text), expected);
        }
        let message = Message {
            partition: 2,
            offset: 7,
            timestamp: 0,
            key: None,
            value: Some(vec![0xff]),
            headers: vec![("+a".into(), Some("b".into()))],
        };
        let made = of(&[message]);
        assert!(made.ends_with(",2,7,,\"\\xff\",\"'+a=b\"\r\n"), "{made}");
    }
}
