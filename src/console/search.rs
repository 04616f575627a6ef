//! Searches all or part of a topic, streaming matches and progress to the client. The search stops when the client disconnects.
//!
//! The response has one JSON object per line: records in the usual format, interleaved with `{"searched":…,"of":…,"found":…}`. The last line
//! has `"done":true` or an `"error"`.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::stream;
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::messages::{Message, Wanted};
use dohle_client::{Client, ClientError, Read, Reader, each_record};

const TELL_EVERY: Duration = Duration::from_millis(250);
const ANSWER_BYTES: i32 = 4 << 20;
/// Pieces that nobody has taken yet.
const AHEAD: usize = 4;

/// Nobody listens any more.
struct Gone;

struct Search {
    topic: String,
    wanted: Wanted,
    to: mpsc::Sender<Bytes>,
    lines: String,
    told: Instant,
    searched: i64,
    of: i64,
    found: usize,
}

/// `place` is given back when the search ends.
pub(crate) fn run(
    client: Arc<Client>,
    (topic, wanted): (String, Wanted),
    place: OwnedSemaphorePermit,
) -> Response {
    let (to, from) = mpsc::channel::<Bytes>(AHEAD);
    let search = Search {
        topic,
        wanted,
        to,
        lines: String::new(),
        told: Instant::now(),
        searched: 0,
        of: 0,
        found: 0,
    };
    tokio::spawn(async move {
        search.run(&client).await;
        drop(place);
    });
    let pieces = stream::unfold(from, |mut from| async {
        let piece = from.recv().await?;
        Some((Ok::<Bytes, std::io::Error>(piece), from))
    });
    let head = [(header::CONTENT_TYPE, "application/x-ndjson")];
    (head, Body::from_stream(pieces)).into_response()
}

impl Search {
    async fn run(mut self, client: &Client) {
        let end = match self.look(client).await {
            Ok(Err(Gone)) => return,
            Ok(Ok(())) => {
                json!({"searched": self.searched, "of": self.of, "found": self.found, "done": true})
            }
            Err(error) => json!({"error": error.to_string()}),
        };
        self.lines += &format!("{end}\n");
        // Who asked may have gone.
        let _ = self.send().await;
    }

    async fn send(&mut self) -> Result<(), Gone> {
        let lines = std::mem::take(&mut self.lines);
        self.to.send(lines.into()).await.map_err(|_| Gone)
    }

    async fn look(&mut self, client: &Client) -> Result<Result<(), Gone>, ClientError> {
        let positions = client
            .positions(&[&self.topic], &self.wanted.whole_range())
            .await?;
        self.of = positions
            .values()
            .map(|one| (one.until - one.next).max(0))
            .sum();
        let mut reader = Reader::new(client, positions, false).with_max_bytes(ANSWER_BYTES);
        while !reader.is_done() && self.found < self.wanted.count {
            for read in reader.next().await? {
                let Read::Records(fetched) = read else {
                    continue;
                };
                let from = fetched.from;
                let next = each_record(&fetched, |_, record| {
                    if !self.wanted.fits(record) {
                        return ControlFlow::Continue(());
                    }
                    let message = Message::of(fetched.partition.partition.0, record);
                    self.lines += &message.to_json(&self.topic);
                    self.found += 1;
                    match self.found < self.wanted.count {
                        true => ControlFlow::Continue(()),
                        false => ControlFlow::Break(()),
                    }
                });
                let next = next.map_err(|error| ClientError::Other(error.to_string()))?;
                self.searched += (next - from).max(0);
                reader.seen(&fetched.partition, next);
            }
            if self.told.elapsed() >= TELL_EVERY || !self.lines.is_empty() {
                self.told = Instant::now();
                let (searched, of, found) = (self.searched, self.of, self.found);
                self.lines += &format!(
                    "{}\n",
                    json!({"searched": searched, "of": of, "found": found})
                );
                if self.send().await.is_err() {
                    return Ok(Err(Gone));
                }
            }
        }
        Ok(Ok(()))
    }
}
