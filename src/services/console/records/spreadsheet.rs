//! Exports records as CSV, escaped so that a spreadsheet never evaluates record contents as a formula.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures_util::{Stream, StreamExt as _, stream};
use tokio::sync::oneshot;

use crate::records::memory::leased_body;
use crate::records::record::ListedRecord;
use crate::records::record_source::RecordSource;
use crate::records::scan::Scan;
use dohle_client::log_position;
use dohle_client::record_filter::Column;
use dohle_host::task::spawn_blocking;
use dohle_pages::formats::visible;
use dohle_pages::response::PageError;

const UNDECODED_ROW: &str = "Incomplete: some records could not be decoded with their schema and were searched or exported as bytes.\r\n";
/// How long a failed export waits for a slow client to receive the last row.
const LAST_ROW_TIMEOUT: Duration = Duration::from_secs(60);
const FLUSH_TIME: Duration = Duration::from_millis(250);
const FORMULA_PREFIXES: [char; 8] = [
    '=', '+', '-', '@', '\u{ff1d}', '\u{ff0b}', '\u{ff0d}', '\u{ff20}',
];

/// Escapes one cell. A spreadsheet that splits at semicolons or tabs ignores the quotes in a comma-separated file. A cell can then start after any
/// semicolon, tab or line break, so formulas at those positions are escaped with an apostrophe too.
fn cell(text: &str) -> String {
    if text.starts_with('-') && text.parse::<serde_json::Number>().is_ok() {
        return format!("\"{text}\"");
    }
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
pub(crate) fn csv(records: &[ListedRecord], columns: &[Column]) -> String {
    let has_marks = records.iter().any(|record| record.stored.mark().is_some());
    headings(columns, has_marks) + &rows(records, columns, has_marks)
}

/// Streams every match. A failure after the first page aborts the response, so that the browser reports a failed download.
pub(crate) async fn all_matches(source: Arc<RecordSource>) -> Result<Body, PageError> {
    let head = Bytes::from(headings(&source.query.columns, true));
    let mut export = Export {
        scan: Scan::new(source),
        is_incomplete: false,
    };
    let first = export.next_chunk().await?.unwrap_or_default();
    let rest = stream::try_unfold(export, |mut export| async move {
        match export.next_chunk().await {
            Ok(chunk) => Ok(chunk.map(|chunk| (chunk, export))),
            Err(error) => {
                let (topic, error) = (&export.scan.source.topic, error.status_and_message().1);
                dohle_base::info!(%topic, %error, "CSV export failed");
                Err(error)
            }
        }
    });
    let rest = rest.flat_map(|chunk| match chunk {
        Ok(chunk) => stream::iter([Ok(chunk)]).left_stream(),
        Err(cause) => abort(cause).right_stream(),
    });
    Ok(Body::from_stream(
        stream::iter([Ok(head), Ok(first)]).chain(rest),
    ))
}

/// Closes its channel when the connection has consumed the row.
struct LastRow {
    text: String,
    _consumed: oneshot::Sender<()>,
}

impl AsRef<[u8]> for LastRow {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// Reports the failure in a last row, and then aborts the response. A proxy that uses HTTP/1.0 cannot distinguish an abort from the end of the file.
fn abort(cause: String) -> impl Stream<Item = std::io::Result<Bytes>> {
    let (sender, consumed) = oneshot::channel();
    let row = Bytes::from_owner(LastRow {
        text: cell(&format!("Incomplete: the export failed: {cause}")) + "\r\n",
        _consumed: sender,
    });
    stream::iter([Ok(row)]).chain(stream::once(async move {
        // The error discards any output that the connection still buffers.
        let _ = tokio::time::timeout(LAST_ROW_TIMEOUT, consumed).await;
        tokio::time::sleep(FLUSH_TIME).await;
        Err(std::io::Error::other(cause))
    }))
}

struct Export {
    scan: Scan,
    is_incomplete: bool,
}

impl Export {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, PageError> {
        let Some(mut page) = self.scan.next_page().await? else {
            return Ok(std::mem::take(&mut self.is_incomplete).then(|| UNDECODED_ROW.into()));
        };
        self.is_incomplete |= page.undecoded > 0
            || page
                .records
                .iter()
                .any(|record| record.shown.error().is_some());
        let source = Arc::clone(&self.scan.source);
        let chunk = move || {
            Some(leased_body(
                rows(&page.records, &source.query.columns, true),
                page.lease.take(),
            ))
        };
        spawn_blocking(chunk).await.map_err(|_| PageError::Internal)
    }
}

fn headings(columns: &[Column], has_marks: bool) -> String {
    // Spreadsheets recognize UTF-8 by the byte order mark.
    let mut all = vec!["\u{feff}time,partition,offset,key,value,headers".to_owned()];
    all.extend(has_marks.then(|| "transaction".to_owned()));
    all.extend(columns.iter().map(|column| cell(&column.title)));
    all.join(",") + "\r\n"
}

fn rows(records: &[ListedRecord], columns: &[Column], has_marks: bool) -> String {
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
    fn no_text_becomes_a_formula() {
        let table = [
            ("plain; a-b", r#""plain; a-b""#),
            ("-5", r#""-5""#),
            ("-1.5e-3", r#""-1.5e-3""#),
            ("-5+A1", r#""'-5+A1""#),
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
        let csv = csv(&[ListedRecord::plain(record)], &[]);
        assert!(csv.ends_with(",2,7,,\"\\xff\",\"'+a=b\"\r\n"), "{csv}");
    }

    #[tokio::test]
    async fn a_failed_export_ends_with_a_row_and_an_error() {
        let mut chunks = Box::pin(abort("no leader".to_owned()));
        let row = chunks.next().await.unwrap().unwrap();
        assert_eq!(row, "\"Incomplete: the export failed: no leader\"\r\n");
        drop(row);
        assert!(chunks.next().await.unwrap().is_err());
    }
}
