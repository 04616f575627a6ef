//! Searches all or part of a topic, streaming matches and progress to the client. The search stops when the client disconnects or the user
//! loses the permission to read.
//!
//! The response has one JSON object per line: records in the usual format, interleaved with `{"searched":…,"of":…,"found":…}`. The last line
//! has `"done":true` or an `"error"`.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use serde_json::{Value, json};

use crate::records::memory::leased_body;
use crate::records::pager::Direction;
use crate::records::record_source::{Page, PageRequest, RecordSource};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

struct Search {
    source: Arc<RecordSource>,
    /// The remaining part of the search.
    request: PageRequest,
    searched: i64,
    found: usize,
    undecoded: usize,
    unavailable: Vec<i32>,
    is_done: bool,
}

pub(crate) fn run(source: Arc<RecordSource>) -> Response {
    let search = Search {
        request: PageRequest {
            direction: Direction::Newer,
            ..PageRequest::new(&source.query)
        },
        source,
        searched: 0,
        found: 0,
        undecoded: 0,
        unavailable: Vec::new(),
        is_done: false,
    };
    let chunks = stream::unfold(search, |mut search: Search| async move {
        if search.is_done {
            return None;
        }
        let lines = search.step().await;
        Some((Ok::<Bytes, std::io::Error>(lines), search))
    });
    let headers = [(header::CONTENT_TYPE, "application/x-ndjson")];
    (headers, Body::from_stream(chunks)).into_response()
}

impl Search {
    async fn step(&mut self) -> Bytes {
        let result = self.source.read(&self.request, PROGRESS_INTERVAL).await;
        let error = match result {
            Ok(page) if page.is_interrupted && page.covered == 0 => {
                "timed out while fetching records".to_owned()
            }
            Ok(mut page) => {
                let records = page.records.iter();
                let mut lines: String = records
                    .map(|record| record.to_json(&self.source.topic))
                    .collect();
                let lease = page.lease.take();
                lines += &format!("{}\n", self.advance(page));
                return leased_body(lines, lease);
            }
            Err(error) => error.status_and_message().1,
        };
        self.is_done = true;
        format!("{}\n", json!({"error": error})).into()
    }

    /// Returns the progress line.
    fn advance(&mut self, page: Page) -> Value {
        self.searched += page.covered;
        self.found += page.records.len();
        self.undecoded += page.undecoded;
        self.unavailable.extend(page.unavailable);
        self.unavailable.sort_unstable();
        self.unavailable.dedup();
        self.request.count = self.request.count.saturating_sub(page.records.len());
        self.is_done = self.request.count == 0 || page.remaining == 0;
        let next = (page.remaining > 0).then(|| page.newer.to_string());
        self.request.after = Some(page.newer);
        // Records that are written during the search do not prolong it.
        self.request.before.get_or_insert(page.end);
        let (searched, of, found) = (self.searched, self.searched + page.remaining, self.found);
        if !self.is_done {
            return json!({"searched": searched, "of": of, "found": found});
        }
        let is_complete = next.is_none() && self.unavailable.is_empty() && self.undecoded == 0;
        json!({
            "searched": searched, "of": of, "found": found, "done": true, "complete": is_complete, "next": next,
            "undecoded": self.undecoded, "skipped_partitions": self.unavailable,
        })
    }
}
