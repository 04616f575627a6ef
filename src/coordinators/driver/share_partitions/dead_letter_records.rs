//! Reads the original records for a dead letter queue from their log, decompressing only a few at a time.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::fetch::bytes_of;
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, TopicPartition};
use dohle_client::{Fetched, each_record};
use dohle_host::task::spawn_blocking;
use dohle_partition_driver::partition::{Isolation, Partition, ReadRequest};
use dohle_protocol::record::{MAX_COPIED_HEADERS, Record};
use dohle_protocol::record_batch::Batches;

const READ_BYTES: usize = 1 << 20;
/// The maximum number of decompressed bytes kept per read. A later read decompresses the batch again for its remaining records.
const UNPACKED_BYTES: usize = 8 << 20;
/// The memory of a record or a header, apart from its contents.
const ENTRY_BYTES: usize = 96;
/// The prefix of dead letter headers.
const OURS: &[u8] = b"__dlq.errors.";

/// Records by offset. Missing and oversized records are omitted.
#[derive(Default)]
pub(super) struct Copies {
    pub(super) copies: HashMap<i64, Copy>,
    /// The first offset that was not examined, or `None` if the rest is unreadable.
    pub(super) until: Option<i64>,
}

pub(super) struct Copy {
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Copy {
    pub(super) fn bytes(&self) -> usize {
        let len = |part: &Option<Vec<u8>>| part.as_ref().map_or(0, Vec::len);
        let headers = self.headers.iter();
        let headers = headers.map(|(key, value)| key.len() + len(value));
        len(&self.key) + len(&self.value) + headers.sum::<usize>()
    }
}

/// Reads an inclusive range of offsets. Errors may be temporary. Deleted and damaged records are not errors; they have no copy.
pub(super) async fn read(
    partition: &Arc<Partition>,
    first: i64,
    last: i64,
    max_bytes: usize,
) -> Result<Copies, ErrorCode> {
    let request = ReadRequest::new(Offset(first), READ_BYTES, Isolation::ReadUncommitted);
    let log = Arc::clone(partition);
    let read = spawn_blocking(move || log.read(request)).await;
    let slice = match read.unwrap_or(Err(ErrorCode::CorruptMessage)) {
        // The records are being downloaded from the remote tier.
        Ok(outcome) if outcome.held_back => return Err(ErrorCode::OffsetNotAvailable),
        Ok(outcome) => outcome.slice,
        Err(ErrorCode::OffsetOutOfRange) => {
            let start = partition.offsets().log_start.0;
            return Ok(Copies {
                copies: HashMap::new(),
                until: (start > first).then_some(start.min(last + 1)),
            });
        }
        Err(ErrorCode::CorruptMessage) => None,
        Err(code) => return Err(code),
    };
    let Some(slice) = slice else {
        return Ok(Copies::default());
    };
    let (records, topic) = (bytes_of(&slice).await?, Arc::clone(&partition.topic));
    let unpacked = spawn_blocking(move || unpack(records, first, last, topic, max_bytes));
    Ok(unpacked.await.unwrap_or_default())
}

fn unpack(records: Bytes, first: i64, last: i64, topic: Arc<str>, max_bytes: usize) -> Copies {
    let (mut copies, mut bytes) = (HashMap::new(), 0);
    let mut copy_record = |record: &Record<'_>| {
        let headers = record
            .headers
            .filter(|header| !header.key.starts_with(OURS));
        let len = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
        let header_bytes = headers
            .clone()
            .map(|header| header.key.len() + len(header.value));
        let size = len(record.key) + len(record.value) + header_bytes.sum::<usize>();
        if size > max_bytes || record.headers.len() > MAX_COPIED_HEADERS {
            return ControlFlow::Continue(());
        }
        let copy = Copy {
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: headers
                .map(|header| (header.key.to_vec(), header.value.map(<[u8]>::to_vec)))
                .collect(),
        };
        bytes += size + ENTRY_BYTES * (1 + copy.headers.len());
        copies.insert(record.offset.0, copy);
        match bytes < UNPACKED_BYTES {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    };
    let mut next = first;
    // One batch at a time, so that an unreadable batch does not cost the later records their copies.
    for (header, batch) in Batches::new(&records).map_while(Result::ok) {
        let fetched = Fetched {
            partition: TopicPartition::new(Arc::clone(&topic), 0),
            from: next,
            until: last + 1,
            committed: false,
            aborted: Vec::new(),
            records: records.slice_ref(batch),
        };
        let mut flow = ControlFlow::Continue(());
        let read = each_record(&fetched, |_, record| {
            flow = copy_record(record);
            flow
        });
        next = read.unwrap_or(header.next_offset().0).max(next);
        if flow.is_break() || next > last {
            break;
        }
    }
    let until = (next > first).then(|| next.min(last + 1));
    Copies { copies, until }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::TimestampMs;
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::BatchBuilder;

    #[test]
    fn only_a_few_large_records_are_kept_at_a_time() {
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::Zstd);
        for megabytes in [3, 5, 3, 3, 3] {
            batch.append(TimestampMs(1), None, Some(&vec![0; megabytes << 20]), &[]);
        }
        let found = unpack(batch.build().into(), 0, 4, "t".into(), 4 << 20);
        let mut kept: Vec<i64> = found.copies.into_keys().collect();
        kept.sort_unstable();
        assert_eq!((kept, found.until), (vec![0, 2, 3], Some(4)));
    }
}
