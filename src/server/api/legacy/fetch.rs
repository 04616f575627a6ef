//! Fetch versions 0–3. v1 adds the throttle time, v2 message format 1, and v3 a limit on the response's size (KIP-74).
//!
//! An old consumer advances only when it receives a message. Transaction markers and batches that compaction has emptied yield none, so the fetch
//! continues after them in another round. Kafka 3.9 returns an incomplete message instead, and the consumer repeats the same fetch.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf, BufMut, Bytes};
use indexmap::IndexMap;

use super::conversion::{self, Limit};
use super::{HEADER_BYTES, LegacyRequest, NoResponse, offset_records};
use dohle_base::disk::storage::read_exact_at;
use dohle_base::error::ErrorCode;
use dohle_base::memory::{Lease, Purpose, budget};
use dohle_base::metrics::events::Event;
use dohle_base::types::Offset;
use dohle_controller::topics::CONSUMER_OFFSETS;
use dohle_data_plane::{FileRange, Response, ResponsePart};
use dohle_host::step_clock;
use dohle_protocol::legacy::ConversionError;
use dohle_protocol::legacy::down_conversion::{Converted, DownConversion};
use dohle_protocol::legacy::partitions::{self, Key};

/// A response is built in memory, so it has at most this size, and at most 1/128 of the budget. Its first batch may be larger.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// The connection's own charge covers a smaller response.
const SMALL_RESPONSE_BYTES: usize = 16 * 1024;
/// The minimum size of a read that continues after batches without messages.
const SKIP_BYTES: usize = 64 * 1024;
const MAX_ROUNDS: usize = 1024;

#[derive(Default)]
struct PartitionFetch {
    offset: i64,
    max_bytes: usize,
    /// The last round read only batches without messages.
    has_skipped: bool,
    error: i16,
    high_watermark: i64,
    messages: Bytes,
}

struct Fetch<'a> {
    request: &'a LegacyRequest,
    replica_id: i32,
    deadline: Instant,
    min_bytes: i32,
    max_bytes: usize,
    partitions: IndexMap<Key, PartitionFetch>,
    throttle_ms: u64,
    /// The total size of the messages, and their lease.
    messages_bytes: usize,
    memory: Lease,
}

/// The stored batches of the partition at position `at`.
struct Stored {
    at: usize,
    range: FileRange,
    is_offsets_topic: bool,
    offset: Offset,
    max_bytes: usize,
}

pub(super) async fn serve(request: &LegacyRequest, body: Bytes) -> Result<Response> {
    let mut fetch = Fetch::parse(request, body)?;
    for _ in 0..MAX_ROUNDS {
        let served = request.dispatch(fetch.next_request())?;
        let response = served.await?.ok_or(NoResponse)?;
        let stored = fetch.on_response(response)?;
        if !stored.is_empty() {
            fetch.convert(stored).await?;
        }
        if !fetch.continues() {
            break;
        }
    }
    Ok(fetch.into_response())
}

impl<'a> Fetch<'a> {
    fn parse(request: &'a LegacyRequest, mut body: Bytes) -> Result<Self> {
        let (replica_id, max_wait_ms, min_bytes) = (
            body.try_get_i32()?,
            body.try_get_i32()?,
            body.try_get_i32()?,
        );
        let mut max_bytes = MAX_RESPONSE_BYTES.min(budget().limit_bytes() / 128);
        if request.version >= 3 {
            max_bytes = max_bytes.min(body.try_get_i32()?.max(0) as usize);
        }
        let requested = partitions::read(&mut body, |input| {
            Ok(PartitionFetch {
                offset: input.try_get_i64()?,
                max_bytes: input.try_get_i32()?.max(0) as usize,
                ..PartitionFetch::default()
            })
        })?;
        Ok(Self {
            request,
            replica_id,
            deadline: Instant::now() + Duration::from_millis(max_wait_ms.max(0) as u64),
            min_bytes,
            max_bytes,
            partitions: requested.into_iter().collect(),
            throttle_ms: 0,
            messages_bytes: 0,
            memory: budget().charge(Purpose::Conversion, 0),
        })
    }

    /// A request in version 4. Once there are messages, only the partitions that have skipped batches are read again, without waiting.
    fn next_request(&self) -> Bytes {
        let is_empty = self.messages_bytes == 0;
        let is_wanted = |(_, fetch): &(&Key, &PartitionFetch)| is_empty || fetch.has_skipped;
        let mut wanted: Vec<_> = self.partitions.iter().filter(is_wanted).collect();
        if self.request.version < 3 && !wanted.is_empty() {
            // These clients expect no limit on the response, and never reorder their partitions. The last ones could starve.
            let first = rand::random::<u32>() as usize % wanted.len();
            wanted.rotate_left(first);
        }
        // The next round counts its wait from this reading.
        let wait = self.deadline.saturating_duration_since(step_clock::fresh());
        let mut body = Vec::new();
        body.put_i32(self.replica_id);
        body.put_i32(if is_empty {
            wait.as_micros().div_ceil(1000) as i32
        } else {
            0
        });
        body.put_i32(self.min_bytes);
        body.put_i32(self.max_bytes.saturating_sub(self.messages_bytes) as i32);
        body.put_i8(0); // read_uncommitted
        partitions::write(&mut body, wanted, |out, fetch| {
            out.put_i64(fetch.offset);
            out.put_i32(
                fetch
                    .max_bytes
                    .max(if fetch.has_skipped { SKIP_BYTES } else { 0 }) as i32,
            );
        });
        body.into()
    }

    fn on_response(&mut self, mut response: Response) -> Result<Vec<Stored>> {
        self.throttle_ms = self.throttle_ms.max(response.rest_ms);
        let mut body = self.request.take_body(&mut response);
        let _throttle_time = body.try_get_i32()?;
        let results = partitions::read(&mut body, |input| {
            let (error, high_watermark, _last_stable) = (
                input.try_get_i16()?,
                input.try_get_i64()?,
                input.try_get_i64()?,
            );
            ensure!(input.try_get_i32()? <= 0, "unexpected aborted transactions");
            Ok((error, high_watermark, input.try_get_i32()? > 0))
        })?;
        let (mut ranges, mut stored) = (response.parts.into_iter(), Vec::new());
        for (key, (error, high_watermark, has_records)) in results {
            let (at, _, fetch) = self
                .partitions
                .get_full_mut(&key)
                .context("unexpected partition")?;
            (fetch.error, fetch.high_watermark, fetch.has_skipped) = (error, high_watermark, false);
            if has_records {
                let Some(ResponsePart::File(range)) = ranges.next() else {
                    bail!("the records are not a file range");
                };
                stored.push(Stored {
                    at,
                    range,
                    is_offsets_topic: key.0.as_str() == CONSUMER_OFFSETS,
                    offset: Offset(fetch.offset),
                    max_bytes: fetch.max_bytes,
                });
            }
        }
        Ok(stored)
    }

    async fn convert(&mut self, stored: Vec<Stored>) -> Result<()> {
        // The lease of an earlier round becomes a charge, because a task must not wait for a second lease.
        self.memory = budget().charge(Purpose::Conversion, self.messages_bytes);
        let magic = u8::from(self.request.version >= 2);
        let max_bytes = self.max_bytes.saturating_sub(self.messages_bytes);
        let stored_bytes = stored.iter().map(|stored| stored.range.len).sum();
        let convert = move |limit| convert_all(&stored, magic, max_bytes, limit);
        let (results, lease) = conversion::run(&self.request.ctx, stored_bytes, convert).await?;
        for (at, result) in results {
            let (_, fetch) = self
                .partitions
                .get_index_mut(at)
                .context("unexpected partition")?;
            match result {
                Ok(Converted {
                    messages,
                    next_offset,
                }) => {
                    let events = self.request.ctx.node.metrics.events();
                    events.emit(|| Event::FetchConversion(next_offset.0.abs_diff(fetch.offset)));
                    self.messages_bytes += messages.len();
                    fetch.has_skipped = messages.is_empty() && next_offset.0 > fetch.offset;
                    (fetch.messages, fetch.offset) = (messages.into(), next_offset.0);
                }
                Err(error) => {
                    self.request
                        .ctx
                        .node
                        .metrics
                        .replied_error(self.request.api.key, error.code());
                    (fetch.error, fetch.high_watermark) = (error.code().code(), -1);
                }
            }
        }
        self.memory = conversion::shrink(budget(), lease, self.messages_bytes);
        Ok(())
    }

    /// A replica's fetch offset reports its progress, so it must not be advanced here.
    fn continues(&self) -> bool {
        let (is_empty, has_room) = (
            self.messages_bytes == 0,
            self.messages_bytes < self.max_bytes,
        );
        let mut skipped = self.partitions.values().filter(|fetch| fetch.has_skipped);
        self.replica_id < 0
            && skipped.any(|fetch| is_empty || has_room && fetch.offset < fetch.high_watermark)
    }

    fn into_response(self) -> Response {
        let (mut frame, mut gaps) = (vec![0; HEADER_BYTES], Vec::new());
        if self.request.version >= 1 {
            frame.put_i32(i32::try_from(self.throttle_ms).unwrap_or(i32::MAX));
        }
        partitions::write(&mut frame, &self.partitions, |out, fetch| {
            out.put_i16(fetch.error);
            out.put_i64(fetch.high_watermark);
            out.put_i32(fetch.messages.len() as i32);
            if !fetch.messages.is_empty() {
                gaps.push((out.len(), fetch.messages.clone()));
            }
        });
        if self.messages_bytes > SMALL_RESPONSE_BYTES
            && let Some((_, last)) = gaps.last_mut()
        {
            *last = conversion::leased(last.clone(), self.memory);
        }
        let frame = self.request.seal(frame, self.messages_bytes);
        let (mut parts, mut start) = (Vec::new(), 0);
        for (end, messages) in gaps {
            parts.extend([frame.slice(start..end), messages].map(ResponsePart::Bytes));
            start = end;
        }
        parts.push(ResponsePart::Bytes(frame.slice(start..)));
        Response {
            parts,
            rest_ms: self.throttle_ms,
            to_follower: self.replica_id >= 0,
        }
    }
}

type PartitionResult = (usize, Result<Converted, ConversionError>);

/// Reads from disk. Returns `None` if the limit is too low.
fn convert_all(
    stored: &[Stored],
    magic: u8,
    max_bytes: usize,
    limit: Limit,
) -> Option<Vec<PartitionResult>> {
    let (mut results, mut remaining) = (Vec::new(), max_bytes.clamp(1, limit.bytes.max(1)));
    for partition in stored {
        let down = DownConversion {
            magic,
            fetch_offset: partition.offset,
            max_bytes: partition.max_bytes.min(remaining),
            limit: limit.bytes,
        };
        let result = read(&partition.range, limit.bytes)
            .and_then(|batches| down.run(&batches))
            .and_then(|mut converted| {
                if partition.is_offsets_topic {
                    converted.messages = offset_records::rewrite(&converted.messages, limit.bytes)?;
                }
                Ok(converted)
            });
        match &result {
            Ok(converted) => remaining = remaining.saturating_sub(converted.messages.len()),
            Err(ConversionError::TooLarge) if !limit.is_final => return None,
            Err(_) => {}
        }
        results.push((partition.at, result));
        if remaining == 0 {
            break;
        }
    }
    Some(results)
}

fn read(range: &FileRange, limit: usize) -> Result<Vec<u8>, ConversionError> {
    if range.len > limit {
        return Err(ConversionError::TooLarge);
    }
    let mut batches = vec![0; range.len];
    // These versions predate KAFKA_STORAGE_ERROR (KIP-112).
    read_exact_at(&*range.file, &mut batches, range.position)
        .map_err(|_| ConversionError::Invalid(ErrorCode::NotLeaderOrFollower))?;
    Ok(batches)
}
