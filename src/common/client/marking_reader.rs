//! Reads all records, as `read_uncommitted` does, in a way that lets `each_marked_record` determine which of them were aborted.
//!
//! A broker lists aborted transactions only in responses to `read_committed` fetches, which end at the last stable offset. The records below that
//! offset are therefore fetched with `read_committed`, and the remaining ones afterwards with `read_uncommitted`.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;

use crate::{Client, ClientError, Position, Read, Reader};
use dohle_base::types::TopicPartition;

pub struct MarkingReader<'a> {
    stable: Reader<'a>,
    unstable: Reader<'a>,
}

impl<'a> MarkingReader<'a> {
    /// Each position is paired with the last stable offset of its partition. `max_bytes` limits one response.
    pub fn new(
        client: &'a Client,
        positions: BTreeMap<TopicPartition, (Position, i64)>,
        max_bytes: i32,
    ) -> Self {
        let (mut stable, mut unstable) = (BTreeMap::new(), BTreeMap::new());
        for (partition, (position, last_stable)) in positions {
            let until = position.until.min(last_stable);
            let next = position.next.max(last_stable);
            stable.insert(partition.clone(), Position { until, ..position });
            unstable.insert(partition, Position { next, ..position });
        }
        Self {
            stable: Reader::new(client, stable, true).with_max_bytes(max_bytes),
            unstable: Reader::new(client, unstable, false).with_max_bytes(max_bytes),
        }
    }

    pub fn is_done(&self) -> bool {
        self.stable.is_done() && self.unstable.is_done()
    }

    /// Sets the next offset to fetch from a partition.
    pub fn seen(&mut self, partition: &TopicPartition, next: i64) {
        self.stable.seen(partition, next);
        self.unstable.seen(partition, next);
    }

    /// Returns the next response. The caller reports its progress with `seen`.
    pub fn fetch(&mut self) -> BoxFuture<'_, Result<Vec<Read>, ClientError>> {
        match self.stable.is_done() {
            true => self.unstable.next(),
            false => self.stable.next(),
        }
    }
}
