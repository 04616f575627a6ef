//! The topic's partitions, its Avro schemas, and the view that a job has of them.

use std::ops::{ControlFlow, Range};
use std::sync::{Arc, LazyLock};

use futures_util::future::BoxFuture;

use super::mutation::Mutation;
use super::scan::Row;
use super::world::{START_MS, State, World};
use dohle_iceberg_logic::rows::{Record, SchemaId, SchemaLookup};
use dohle_iceberg_logic::{Batches, LogEpochs, Position, Read, Result, Source};
use dohle_registry_formats::{Format, Schema, Strictness, wire};

const KEYS: u64 = 10;
const UNKNOWN_SCHEMA: i32 = 99;

/// The second version adds a column. The third promotes a column by which the table may be partitioned.
static SCHEMAS: LazyLock<[Arc<Schema>; 3]> = LazyLock::new(|| {
    let extra = r#",{"name":"extra","type":"long"}"#;
    [("int", ""), ("int", extra), ("long", extra)].map(|(kind, extra)| {
        let fields = format!(r#"{{"name":"region","type":"{kind}"}}{extra}"#);
        let text = format!(r#"{{"type":"record","name":"Event","fields":[{fields}]}}"#);
        Arc::new(Schema::parse(Format::Avro, &text, &[], Strictness::New).unwrap())
    })
});

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// With its schema id.
    Value(i32),
    Tombstone,
    Truncate,
    Bad,
    Marker,
}

#[derive(Clone, Copy)]
pub(super) struct LogEntry {
    pub row: Row,
    pub kind: Kind,
    pub epoch: i32,
    pub is_aborted: bool,
}

impl LogEntry {
    fn value(&self) -> Option<Vec<u8>> {
        // Avro encodes a number below 64 as one byte.
        let numbers = self.row.region.into_iter().chain(self.row.extra);
        let payload: Vec<u8> = numbers.map(|number| number as u8 * 2).collect();
        match self.kind {
            Kind::Value(id) => Some(wire::frame(id, &payload)),
            Kind::Bad if self.row.offset % 2 == 0 => Some(wire::frame(UNKNOWN_SCHEMA, &[0])),
            Kind::Bad => Some(wire::frame(1, &[0x80])),
            Kind::Truncate => Some(br#"{"op":"t","source":{}}"#.to_vec()),
            Kind::Tombstone | Kind::Marker => None,
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Log {
    /// Indexed by offset, also below `start`.
    pub entries: Vec<LogEntry>,
    pub start: i64,
    pub epoch: i32,
    /// The first offset of the open transaction, and whether it will abort.
    pub transaction: Option<(i64, bool)>,
}

impl Log {
    pub(super) fn end(&self) -> i64 {
        self.entries.len() as i64
    }

    pub(super) fn stable(&self) -> i64 {
        self.transaction.map_or(self.end(), |(first, _)| first)
    }

    /// The end of the part that a reader at `position` shares with this log.
    pub(super) fn shared_end(&self, position: Position) -> i64 {
        let epoch = position.epoch.unwrap_or(i32::MAX);
        position
            .offset
            .min(self.entries.partition_point(|entry| entry.epoch <= epoch) as i64)
    }

    /// The leader knows no epochs below this offset, as if those records were only in the remote tier.
    fn local_start(&self) -> i64 {
        let is_tiered = self.start == 0 && self.transaction.is_none() && self.epoch % 2 == 0;
        self.entries
            .partition_point(|entry| is_tiered && entry.epoch < self.epoch) as i64
    }

    pub(super) fn truncate(&mut self, count: i64) {
        self.entries
            .truncate((self.stable() - count).max(self.start) as usize);
        self.transaction = None;
        self.epoch += 1;
    }
}

impl State {
    pub(super) fn append(&mut self, partition: usize, kind: Kind) {
        self.count("record");
        let (log, chance) = (&mut self.logs[partition], &mut self.chance);
        let row = Row {
            partition: partition as i64,
            offset: log.end(),
            timestamp_ms: START_MS + self.counts["record"] as i64 * 600_000,
            key: chance.between(1, KEYS) as i64,
            region: matches!(kind, Kind::Value(_)).then(|| chance.below(3) as i64),
            extra: matches!(kind, Kind::Value(2..)).then(|| chance.below(64) as i64),
        };
        let is_aborted = matches!(log.transaction, Some((_, true))) && chance.permille(800);
        log.entries.push(LogEntry {
            row,
            kind,
            epoch: log.epoch,
            is_aborted,
        });
    }

    pub(super) fn produce(&mut self, partition: usize, count: u64) {
        let versions = (1 + self.now_ms as u64 / 10_000).min(3);
        for _ in 0..count {
            let kind = match self.chance.below(30) {
                0 => Kind::Bad,
                1..=4 => Kind::Tombstone,
                _ => Kind::Value(self.chance.between(1, versions) as i32),
            };
            self.append(partition, kind);
        }
    }

    pub(super) fn end_transaction(&mut self, partition: usize) {
        if self.logs[partition].transaction.take().is_some() {
            self.append(partition, Kind::Marker);
        }
    }
}

/// The logs at the start of a job. The broker may have lost the leadership since then.
pub(super) struct View {
    pub world: World,
    pub logs: Arc<[Log]>,
}

impl Source for View {
    fn end_offset(&self, partition: i32) -> BoxFuture<'_, Result<i64>> {
        Box::pin(async move {
            let end = self.logs[partition as usize].stable();
            self.world.call("log read", 1, move |_| Ok(end)).await
        })
    }

    fn epochs(&self, partition: i32) -> BoxFuture<'_, Result<LogEpochs>> {
        let (log, mut epochs) = (&self.logs[partition as usize], LogEpochs::default());
        if !self.world.has(Mutation::IgnoreLeaderEpoch) {
            let end = |epoch: i32| log.entries.partition_point(|entry| entry.epoch <= epoch) as i64;
            let all = (0..=log.epoch).map(|epoch| (epoch, end(epoch - 1)..end(epoch)));
            epochs.offsets.extend(all.filter(|(epoch, offsets)| {
                offsets.end > offsets.start.max(log.local_start()) || *epoch == log.epoch
            }));
        }
        Box::pin(std::future::ready(Ok(epochs)))
    }

    fn read(&self, partition: i32, mut from: Position) -> BoxFuture<'_, Result<Read>> {
        Box::pin(async move {
            let (log, end) = (
                &self.logs[partition as usize],
                self.end_offset(partition).await?,
            );
            from.epoch
                .take_if(|_| self.world.has(Mutation::IgnoreLeaderEpoch));
            Ok(
                match log.shared_end(from).max(log.local_start().min(from.offset)) {
                    offset if offset < from.offset => Read::TruncatedTo(offset),
                    offset if offset < log.start => Read::StartsAt(log.start),
                    offset if offset >= end => Read::End,
                    offset => {
                        // The first batch can start below the requested offset.
                        let first = (offset - self.world.below(3)).max(log.start);
                        let end = end.min(offset + 1 + self.world.below(16));
                        let mut entries = log.entries[first as usize..end as usize].to_vec();
                        if self.world.has(Mutation::ReadAborted) {
                            entries
                                .iter_mut()
                                .for_each(|entry| entry.is_aborted = false);
                        }
                        Read::Batches(Box::new(Fetched(entries)))
                    }
                },
            )
        })
    }

    fn schema(&self, id: SchemaId) -> BoxFuture<'_, Result<SchemaLookup>> {
        Box::pin(async move {
            let lookup = match id {
                SchemaId::Id(id @ 1..=3) => {
                    SchemaLookup::Found(Arc::clone(&SCHEMAS[id as usize - 1]))
                }
                _ => SchemaLookup::Unknown,
            };
            self.world.call("registry request", 2, |_| Ok(lookup)).await
        })
    }

    fn latest_schema(&self) -> BoxFuture<'_, Result<SchemaId>> {
        Box::pin(std::future::ready(Ok(SchemaId::Id(3))))
    }

    fn fallback_subjects(&self) -> BoxFuture<'_, Result<(bool, bool)>> {
        Box::pin(std::future::ready(Ok((false, false))))
    }

    fn subjects(&self) -> BoxFuture<'_, Result<(bool, bool)>> {
        Box::pin(async move {
            self.world
                .call("registry request", 1, |_| Ok((false, true)))
                .await
        })
    }
}

struct Fetched(Vec<LogEntry>);

impl Batches for Fetched {
    fn visit(&self, from: i64, see: &mut dyn FnMut(&Record<'_>) -> ControlFlow<()>) -> Result<i64> {
        for entry in self.0.iter().filter(|entry| entry.row.offset >= from) {
            let (row, value) = (entry.row, entry.value());
            let record = Record {
                partition: row.partition as i32,
                offset: row.offset,
                timestamp_ms: row.timestamp_ms,
                key: Some(&[row.key as u8]),
                value: value.as_deref(),
                headers: &[],
                omission: None,
            };
            if !entry.is_aborted && entry.kind != Kind::Marker && see(&record).is_break() {
                return Ok(row.offset);
            }
        }
        Ok(self.0.last().unwrap().row.offset + 1)
    }

    fn epoch_before(&self, offset: i64) -> Option<i32> {
        Some(
            self.0
                .iter()
                .rfind(|entry| entry.row.offset < offset)?
                .epoch,
        )
    }

    fn has_holes(&self, _: Range<i64>) -> bool {
        false
    }
}
