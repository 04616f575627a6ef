//! The records of `__share_group_state`, byte-compatible with Kafka's: snapshots of a share partition, and later updates.
//!
//! Key version 0 holds a snapshot, and its tombstone deletes the share partition. Key version 1 holds an update, which contains only the
//! changes and is merged into the existing state.

use std::sync::Arc;

use super::{ShareKey, Span, Status};
use crate::share::partition::{DeliveryState, StateBatch};
use dohle_base::types::{TimestampMs, TopicId};
use dohle_protocol::record_bytes::{Malformed, Reader, Writer};

const SNAPSHOT_KEY: i16 = 0;
const UPDATE_KEY: i16 = 1;

/// The number of completed records is unknown.
pub const COMPLETE_UNKNOWN: i32 = -1;
/// Marks an unused share partition, whose start offset was set only by `share.auto.offset.reset`. The marker is stored as an explicit -1, whereas
/// Kafka omits the field if it is -1. Readers treat both forms as an unknown count.
pub(super) const COMPLETE_UNUSED: i32 = -2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub key: ShareKey,
    pub change: Change,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// `None` is a tombstone.
    Snapshot(Option<Snapshot>),
    Update(Update),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub snapshot_epoch: i32,
    pub state_epoch: i32,
    pub leader_epoch: i32,
    pub start_offset: i64,
    pub complete: i32,
    pub created: TimestampMs,
    pub written: TimestampMs,
    pub batches: Vec<StateBatch>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    pub snapshot_epoch: i32,
    pub leader_epoch: i32,
    /// -1 means unchanged.
    pub start_offset: i64,
    pub complete: i32,
    pub batches: Vec<StateBatch>,
}

/// Why a record cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("the record has no key")]
    NoKey,
    #[error("share group state record has unknown version {0}")]
    UnknownVersion(i16),
    #[error("share group state record has unknown delivery state {0}")]
    UnknownState(i8),
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl Record {
    pub fn tombstone(key: &ShareKey) -> Self {
        Self {
            key: key.clone(),
            change: Change::Snapshot(None),
        }
    }

    /// The bytes of the key, and of the value unless this is a tombstone.
    pub fn encode(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let version = match self.change {
            Change::Snapshot(_) => SNAPSHOT_KEY,
            Change::Update(_) => UPDATE_KEY,
        };
        let mut key = Writer::new(version, false);
        key.string(&self.key.group);
        key.uuid(self.key.topic.0);
        key.int32(self.key.partition);
        let value = match &self.change {
            Change::Snapshot(None) => None,
            Change::Snapshot(Some(snapshot)) => Some(encode_snapshot(snapshot)),
            Change::Update(update) => Some(encode_update(update)),
        };
        (key.bytes, value)
    }

    /// The inner `Err` holds the version of an unknown key type.
    pub fn decode(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<Result<Self, i16>, RecordError> {
        let mut key = Reader::new(key.ok_or(RecordError::NoKey)?);
        let kind = key.int16()?;
        if !matches!(kind, SNAPSHOT_KEY | UPDATE_KEY) {
            return Ok(Err(kind));
        }
        let of = ShareKey {
            group: key.string()?,
            topic: TopicId(key.uuid()?),
            partition: key.int32()?,
        };
        let value = value.map(versioned).transpose()?;
        let change = match (kind, value) {
            (SNAPSHOT_KEY, Some(mut value)) => Change::Snapshot(Some(decode_snapshot(&mut value)?)),
            (UPDATE_KEY, Some(mut value)) => Change::Update(decode_update(&mut value)?),
            _ => Change::Snapshot(None),
        };
        Ok(Ok(Self { key: of, change }))
    }
}

fn versioned(bytes: &[u8]) -> Result<Reader<'_>, RecordError> {
    let mut value = Reader::new(bytes);
    match value.int16()? {
        0 => value.flexible = true,
        version => return Err(RecordError::UnknownVersion(version)),
    }
    Ok(value)
}

fn encode_snapshot(snapshot: &Snapshot) -> Vec<u8> {
    let mut out = Writer::new(0, true);
    out.int32(snapshot.snapshot_epoch);
    out.int32(snapshot.state_epoch);
    out.int32(snapshot.leader_epoch);
    out.int64(snapshot.start_offset);
    out.int64(snapshot.created.0);
    out.int64(snapshot.written.0);
    encode_rest(&mut out, &snapshot.batches, snapshot.complete);
    out.bytes
}

fn encode_update(update: &Update) -> Vec<u8> {
    let mut out = Writer::new(0, true);
    out.int32(update.snapshot_epoch);
    out.int32(update.leader_epoch);
    out.int64(update.start_offset);
    encode_rest(&mut out, &update.batches, update.complete);
    out.bytes
}

fn encode_rest(out: &mut Writer, batches: &[StateBatch], complete: i32) {
    out.array_length(batches.len());
    for batch in batches {
        out.int64(batch.first);
        out.int64(batch.last);
        out.int8(batch.state.code());
        out.int16(batch.deliveries);
        out.no_tagged_fields();
    }
    match complete {
        COMPLETE_UNKNOWN => out.no_tagged_fields(),
        COMPLETE_UNUSED => out.tagged_field(0, |field| field.int32(COMPLETE_UNKNOWN)),
        complete => out.tagged_field(0, |field| field.int32(complete)),
    }
}

fn decode_snapshot(value: &mut Reader<'_>) -> Result<Snapshot, RecordError> {
    let mut snapshot = Snapshot {
        snapshot_epoch: value.int32()?,
        state_epoch: value.int32()?,
        leader_epoch: value.int32()?,
        start_offset: value.int64()?,
        created: TimestampMs(value.int64()?),
        written: TimestampMs(value.int64()?),
        batches: Vec::new(),
        complete: COMPLETE_UNKNOWN,
    };
    (snapshot.batches, snapshot.complete) = decode_rest(value)?;
    Ok(snapshot)
}

fn decode_update(value: &mut Reader<'_>) -> Result<Update, RecordError> {
    let mut update = Update {
        snapshot_epoch: value.int32()?,
        leader_epoch: value.int32()?,
        start_offset: value.int64()?,
        batches: Vec::new(),
        complete: COMPLETE_UNKNOWN,
    };
    (update.batches, update.complete) = decode_rest(value)?;
    Ok(update)
}

fn decode_rest(value: &mut Reader<'_>) -> Result<(Vec<StateBatch>, i32), RecordError> {
    let mut batches = Vec::new();
    for _ in 0..value.array_length()? {
        let (first, last) = (value.int64()?, value.int64()?);
        let state = value.int8()?;
        let state = DeliveryState::from_code(state).ok_or(RecordError::UnknownState(state))?;
        batches.push(StateBatch {
            first,
            last,
            state,
            deliveries: value.int16()?,
        });
        value.tagged_fields(|_, _| ())?;
    }
    let mut complete = COMPLETE_UNKNOWN;
    value.tagged_fields(|tag, bytes| {
        if let (0, Ok(bytes)) = (tag, bytes.try_into()) {
            complete = match i32::from_be_bytes(bytes) {
                COMPLETE_UNKNOWN => COMPLETE_UNUSED,
                count => count,
            };
        }
    })?;
    Ok((batches, complete))
}

/// Converts a batch to the coordinator's in-memory form.
pub(super) fn span_of(batch: &StateBatch) -> Span {
    let status = Status {
        deliveries: batch.deliveries,
        state: batch.state,
    };
    (batch.first, batch.last, status)
}

pub(super) fn batch_of((first, last, status): (i64, i64, &Status)) -> StateBatch {
    StateBatch {
        first,
        last,
        state: status.state,
        deliveries: status.deliveries,
    }
}

pub(super) fn key(group: &str, topic: TopicId, partition: i32) -> ShareKey {
    ShareKey {
        group: Arc::from(group),
        topic,
        partition,
    }
}
