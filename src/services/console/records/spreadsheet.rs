//! Formats records as CSV. A cell that a spreadsheet would evaluate as a formula starts with an apostrophe.

use crate::records::record::ListedRecord;
use dohle_client::log_position;
use dohle_client::record_filter::Column;
use dohle_pages::formats::visible;

const FORMULA_PREFIXES: [char; 8] = [
    '=', '+', '-', '@', '\u{ff1d}', '\u{ff0b}', '\u{ff0d}', '\u{ff20}',
];

/// Quotes one cell. Only its start is guarded, so that JSON inside it stays unchanged.
pub(crate) fn cell(text: &str) -> String {
    let shown = visible(text);
    let start = shown.trim_start_matches(|next: char| next.is_whitespace() || next == '"');
    let is_formula =
        start.starts_with(FORMULA_PREFIXES) && text.parse::<serde_json::Number>().is_err();
    let guard = match is_formula || text.starts_with(['\t', '\r', '\n']) {
        true => "'",
        false => "",
    };
    format!("\"{guard}{}\"", shown.replace('"', "\"\""))
}

/// The column `transaction` is present only if a record is aborted or pending.
pub(crate) fn csv(records: &[ListedRecord], columns: &[Column]) -> String {
    let has_marks = records.iter().any(|record| record.stored.mark().is_some());
    headings(columns, has_marks) + &rows(records, columns, has_marks)
}

pub(crate) fn headings(columns: &[Column], has_marks: bool) -> String {
    // Spreadsheets recognize UTF-8 by the byte order mark.
    let mut all = vec!["\u{feff}time,partition,offset,key,value,headers".to_owned()];
    all.extend(has_marks.then(|| "transaction".to_owned()));
    all.extend(columns.iter().map(|column| cell(&column.title)));
    all.join(",") + "\r\n"
}

pub(crate) fn rows(records: &[ListedRecord], columns: &[Column], has_marks: bool) -> String {
    let mut csv = String::new();
    for ListedRecord { stored, shown } in records {
        let [key, value] = [&shown.key, &shown.value].map(|field| {
            field
                .as_ref()
                .map_or(String::new(), |field| cell(&field.text))
        });
        let headers = shown.headers.iter();
        let (omitted, cut) = (stored.omitted_headers, stored.omitted_bytes);
        let headers: Vec<String> = headers
            .map(|(name, value)| format!("{name}={}", value.as_deref().unwrap_or_default()))
            .chain((omitted > 0).then(|| format!("({omitted} more headers are omitted)")))
            .chain((cut > 0).then(|| format!("({cut} bytes of this record are omitted)")))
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
        for column in columns {
            csv.push(',');
            csv.extend(column.text(&shown.of(stored)).map(|text| cell(&text)));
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
    fn only_the_start_of_a_cell_is_guarded() {
        let table = [
            ("plain; a-b", r#""plain; a-b""#),
            ("-5", r#""-5""#),
            ("-1.5e-3", r#""-1.5e-3""#),
            ("-5+A1", r#""'-5+A1""#),
            ("=1+1", r#""'=1+1""#),
            (" @SUM(A1)", r#""' @SUM(A1)""#),
            ("\t-2", "\"'\t-2\""),
            (r#"a",=1"#, r#""a"",=1""#),
            (r#"{"a":"b;-1;=2"}"#, r#""{""a"":""b;-1;=2""}""#),
        ];
        for (text, expected) in table {
            assert_eq!(cell(text), expected);
        }
        let record = StoredRecord {
            value: Some(vec![0xff]),
            headers: vec![("+a".into(), Some("b".into()))],
            ..StoredRecord::example(2, 7, 0)
        };
        let csv = csv(&[ListedRecord::plain(record)], &[]);
        assert!(csv.ends_with(",2,7,,\"\\xff\",\"'+a=b\"\r\n"), "{csv}");
    }
}
