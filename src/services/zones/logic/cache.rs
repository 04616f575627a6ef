//! The batches that a broker has uploaded or downloaded, until they are replicated.
//!
//! Invariants:
//!
//! * A stub replaces a batch only if their records are equal byte for byte. The cache therefore needs no knowledge of offsets, epochs or truncations.
//! * A follower gets each pointer once. If the follower cannot resolve the pointer, its next fetch returns the batch itself.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::PartitionKey;
use crate::object::Entry;
use crate::pointer::{self, ObjectId, Pointer};
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_protocol::record_batch::HEADER_BYTES;

/// The most cached batches that are compared with one batch of the log.
const MAX_CANDIDATES: usize = 16;
const FIRST: Pointer = Pointer {
    object: ObjectId(0),
    index: 0,
};
const LAST: Pointer = Pointer {
    object: ObjectId(u64::MAX),
    index: u32::MAX,
};

/// A partition, a follower that has not received the pointer yet, the batch's fingerprint, its order of arrival, and the pointer.
type Unsent = (PartitionKey, NodeId, u32, u64, Pointer);

#[derive(Debug)]
struct Cached {
    partition: PartitionKey,
    batch: Bytes,
    arrival: u64,
    unsent: Vec<NodeId>,
}

impl Cached {
    fn keys(&self, pointer: Pointer) -> impl Iterator<Item = Unsent> {
        let fingerprint = fingerprint(&self.batch);
        self.unsent
            .iter()
            .map(move |node| (self.partition, *node, fingerprint, self.arrival, pointer))
    }
}

/// Covers only bytes that a leader does not change: the length, the base timestamp, the producer's fields, and both ends of the records.
fn fingerprint(batch: &[u8]) -> u32 {
    let end = batch.len();
    let ranges = [
        8..12,
        27..35,
        43..end.min(192),
        end.saturating_sub(128).max(HEADER_BYTES)..end,
    ];
    ranges
        .into_iter()
        .filter_map(|range| batch.get(range))
        .fold(0, crc32c::crc32c_append)
}

#[derive(Debug, Default)]
pub struct BatchCache {
    batches: BTreeMap<Pointer, Cached>,
    unsent: BTreeSet<Unsent>,
    /// In order of arrival.
    objects: VecDeque<(Tick, ObjectId)>,
    arrivals: u64,
}

impl BatchCache {
    /// Keeps the entries that name `me` as a replica.
    pub fn insert(&mut self, now: Tick, me: NodeId, object: ObjectId, entries: Vec<Entry>) {
        self.objects.push_back((now, object));
        for Entry {
            index,
            partition,
            mut replicas,
            batch,
        } in entries
        {
            let pointer = Pointer { object, index };
            if !replicas.contains(&me) || self.batches.contains_key(&pointer) {
                continue;
            }
            replicas.retain(|node| *node != me);
            self.arrivals += 1;
            let cached = Cached {
                partition,
                batch,
                arrival: self.arrivals,
                unsent: replicas,
            };
            self.unsent.extend(cached.keys(pointer));
            self.batches.insert(pointer, cached);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The batch of a forwarded request.
    pub fn get(&self, pointer: Pointer) -> Option<Bytes> {
        Some(self.batches.get(&pointer)?.batch.clone())
    }

    pub fn remove(&mut self, pointer: Pointer) -> Option<Bytes> {
        let cached = self.batches.remove(&pointer)?;
        for key in cached.keys(pointer) {
            self.unsent.remove(&key);
        }
        Some(cached.batch)
    }

    /// Drops the batches that arrived before `time`. The leader has rejected them, or has sent them directly.
    pub fn expire(&mut self, time: Tick) {
        while let Some((_, object)) = self.objects.pop_front_if(|(arrived, _)| *arrived < time) {
            while let Some((&pointer, _)) = self
                .batches
                .range(Pointer { object, ..FIRST }..=Pointer { object, ..LAST })
                .next()
            {
                self.remove(pointer);
            }
        }
    }

    /// Whether `replace_batches` might replace anything.
    pub fn has_pointers(&self, partition: PartitionKey, follower: NodeId) -> bool {
        let all =
            (partition, follower, 0, 0, FIRST)..=(partition, follower, u32::MAX, u64::MAX, LAST);
        self.unsent.range(all).next().is_some()
    }

    /// On the leader: replaces batches of a Fetch response with stubs. Omits an incomplete last batch, which the follower would discard.
    pub fn replace_batches(
        &mut self,
        partition: PartitionKey,
        follower: NodeId,
        records: &[u8],
    ) -> Vec<u8> {
        let mut replaced = Vec::new();
        for batch in pointer::entries(records) {
            replaced.extend_from_slice(
                self.take_stub(partition, follower, batch)
                    .as_deref()
                    .unwrap_or(batch),
            );
        }
        replaced
    }

    fn take_stub(
        &mut self,
        partition: PartitionKey,
        follower: NodeId,
        stored: &[u8],
    ) -> Option<Vec<u8>> {
        let fingerprint = fingerprint(stored);
        let similar = (partition, follower, fingerprint, 0, FIRST)
            ..=(partition, follower, fingerprint, u64::MAX, LAST);
        let has_same_records =
            |cached: &Cached| cached.batch.get(HEADER_BYTES..) == stored.get(HEADER_BYTES..);
        let mut candidates = self.unsent.range(similar).take(MAX_CANDIDATES);
        let key @ (.., pointer) = *candidates
            .find(|(.., pointer)| self.batches.get(pointer).is_some_and(has_same_records))?;
        self.unsent.remove(&key);
        let cached = self.batches.get_mut(&pointer)?;
        cached.unsent.retain(|node| *node != follower);
        let stub = pointer::stub(stored, &cached.batch, pointer);
        if cached.unsent.is_empty() {
            self.batches.remove(&pointer);
        }
        stub
    }

    /// On a follower: returns the pieces of the leader's batches, up to the first pointer that is not cached, and whether they are complete.
    pub fn restore_batches(&mut self, records: &Bytes) -> (Vec<Bytes>, bool) {
        let mut pieces = Vec::new();
        for entry in pointer::entries(records) {
            if !pointer::is_stub(entry) {
                pieces.push(records.slice_ref(entry));
            } else if let Some(batch) = pointer::restore(entry, |pointer| self.remove(pointer)) {
                pieces.extend(batch);
            } else {
                return (pieces, false);
            }
        }
        (pieces, true)
    }
}
