//! The layout of a transport object, format 1. Each receiver downloads one *section*, with one request.
//!
//! A section is a sequence of entries: the batch's index (4 bytes), topic id (16), partition (4), number of replicas (2), their ids (4 each), the batch's
//! length (4) and the batch. Numbers are big-endian. The announcement carries the section's range and CRC32C, so a stale or damaged object is detected.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use uuid::Uuid;

use crate::PartitionKey;
use dohle_base::cold::CollectMap;
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// A batch as the producer sent it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub index: u32,
    pub partition: PartitionKey,
    /// The brokers that receive the batch, including the uploader.
    pub replicas: Vec<NodeId>,
    pub batch: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    pub range: Range<u64>,
    pub crc: u32,
}

impl Entry {
    fn encoded_bytes(&self) -> usize {
        30 + 4 * self.replicas.len() + self.batch.len()
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.put_u32(self.index);
        out.put_u128(self.partition.0.0.as_u128());
        out.put_i32(self.partition.1.0);
        out.put_u16(self.replicas.len() as u16);
        self.replicas.iter().for_each(|node| out.put_i32(node.0));
        out.put_u32(self.batch.len() as u32);
        out.put_slice(&self.batch);
    }

    fn read(input: &mut Bytes) -> Option<Self> {
        let index = input.try_get_u32().ok()?;
        let topic = TopicId(Uuid::from_u128(input.try_get_u128().ok()?));
        let partition = (topic, PartitionId(input.try_get_i32().ok()?));
        let replicas = (0..input.try_get_u16().ok()?).map(|_| input.try_get_i32().ok().map(NodeId));
        let replicas = replicas.collect::<Option<_>>()?;
        let length = input.try_get_u32().ok()? as usize;
        (length <= input.len()).then(|| Self {
            index,
            partition,
            replicas,
            batch: input.split_to(length),
        })
    }
}

/// Returns the object, and the section of each receiver.
///
/// The receivers that need at least half of the bytes share a section with all entries. Each other receiver has its own section, so that downloads do
/// not grow with the size of the cluster.
pub fn encode(uploader: NodeId, entries: &[Entry]) -> (Vec<u8>, BTreeMap<NodeId, Section>) {
    let mut needed = SmallMap::<NodeId, usize>::new();
    for entry in entries {
        for node in entry.replicas.iter().filter(|node| **node != uploader) {
            *needed.entry(*node).or_default() += entry.encoded_bytes();
        }
    }
    let total: usize = entries.iter().map(Entry::encoded_bytes).sum();
    let (mut object, mut shared) = (Vec::new(), None);
    let mut append = |receiver: Option<NodeId>, bytes: usize| {
        let start = object.len();
        object.reserve_exact(bytes);
        let is_needed = |entry: &&Entry| receiver.is_none_or(|node| entry.replicas.contains(&node));
        entries
            .iter()
            .filter(is_needed)
            .for_each(|entry| entry.write(&mut object));
        Section {
            range: start as u64..object.len() as u64,
            crc: crc32c::crc32c(object.get(start..).unwrap_or_default()),
        }
    };
    let sections = needed
        .into_iter()
        .map(|(node, bytes)| match 2 * bytes >= total {
            true => (
                node,
                shared.get_or_insert_with(|| append(None, total)).clone(),
            ),
            false => (node, append(Some(node), bytes)),
        });
    let sections = sections.collect_map();
    (object, sections)
}

/// Returns `None` if the section is damaged.
pub fn decode(mut section: Bytes, crc: u32) -> Option<Vec<Entry>> {
    if crc32c::crc32c(&section) != crc {
        return None;
    }
    std::iter::from_fn(|| (!section.is_empty()).then(|| Entry::read(&mut section))).collect()
}
