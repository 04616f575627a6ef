//! Exports records as CSV, escaped so that a spreadsheet never evaluates record contents as a formula.

use crate::records::record::ListedRecord;
use crate::render::formats::visible;
use dohle_client::log_position;

const FORMULA_PREFIXES: [char; 8] = [
    '=', '+', '-', '@', '\u{ff1d}', '\u{ff0b}', '\u{ff0d}', '\u{ff20}',
];

/// Escapes one cell. A spreadsheet that splits at semicolons or tabs ignores the quotes in a comma-separated file. A cell can then start after any
/// semicolon, tab or line break, so formulas at those positions are escaped with an apostrophe too.
fn cell(text: &str) -> String {
    let mut guarded = String::with_capacity(text.len());
    if text.starts_with(['\t', '\r', '\n']) {
        guarded.push('\'');
    }
    for part in visible(text).split_inclusive([';', '\t', '\r', '\n']) {
        let start = part.trim_start_matches(|next: char| next.is_whitespace() || next == '"');
        if start.starts_with(FORMULA_PREFIXES) {
            guarded.push('\'');
        }
        guarded.push_str(part);
    }
    format!("\"{}\"", guarded.replace('"', "\"\""))
}

/// The column `transaction` is present only if a record is aborted or pending.
pub(crate) fn csv(records: &[ListedRecord]) -> String {
    let has_marks = records.iter().any(|record| record.stored.mark().is_some());
    // Spreadsheets recognize UTF-8 by the byte order mark.
    let mut csv = "\u{feff}time,partition,offset,key,value,headers".to_owned();
    csv += if has_marks {
        ",transaction\r\n"
    } else {
        "\r\n"
    };
    for ListedRecord { stored, shown } in records {
        let [key, value] = [&shown.key, &shown.value].map(|field| {
            field
                .as_ref()
                .map_or(String::new(), |field| cell(&field.text))
        });
        let headers = shown.headers.iter();
        let headers: Vec<String> = headers
            .map(|(name, value)| format!("{name}={}", value.as_deref().unwrap_or_default()))
            .collect();
        let (time, headers) = (
            log_position::show(stored.timestamp),
            cell(&headers.join("\n")),
        );
        let (partition, offset) = (stored.partition, stored.offset);
        csv += &format!("{time},{partition},{offset},{key},{value},{headers}");
        if has_marks {
            csv.push(',');
            csv += stored.mark().unwrap_or_default();
        }
        csv += "\r\n";
    }
    csv
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::record::StoredRecord;

    #[test]
    fn no_text_becomes_a_formula() {
        let table = [
            ("plain; a-b", r#""plain; a-b""#),
            ("=1+1", r#""'=1+1""#),
            (" @SUM(A1)", r#""' @SUM(A1)""#),
            ("\t-2", "\"'\t'-2\""),
            (r#"a",=1"#, r#""a"",=1""#),
            ("a;=1;\"+2\n@3", "\"a;'=1;'\"\"+2\n'@3\""),
        ];
        for (text, expected) in table {
            assert_eq!(cell(text), expected);
        }
        let record = StoredRecord {
            value: Some(vec![0xff]),
            headers: vec![("+a".into(), Some("b".into()))],
            ..StoredRecord::example(2, 7, 0)
        };
        let csv = csv(&[ListedRecord::plain(record)]);
        assert!(csv.ends_with(",2,7,,\"\\xff\",\"'+a=b\"\r\n"), "{csv}");
    }
}
