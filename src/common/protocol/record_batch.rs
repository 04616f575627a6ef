//! The header of a v2 record batch: everything that the log and the produce path need without decoding the records.
//!
//! A batch is a 61-byte header followed by its records, which may be compressed as one payload. The CRC covers everything from the attributes
//! onward. The base offset and leader epoch precede it, so a broker can set them and store the rest unchanged. Only `legacy` reads
//! formats 0 and 1. `record.rs` decodes records and `batch_builder.rs` writes them.

use crate::compression::{Compression, DecompressError};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

pub use crate::batch_builder::BatchBuilder;
pub use crate::record::{Header, Headers, Record, Records};

/// The size of the batch header, which precedes the records.
pub const HEADER_BYTES: usize = 61;
/// The size of the base offset and length fields, which the length does not count.
pub const LOG_OVERHEAD: usize = 12;
/// Where the bytes that the CRC covers begin.
pub const CRC_COVERS_FROM: usize = 21;
pub const MAGIC: i8 = 2;
/// `base_sequence` of a batch that has none.
pub const NO_SEQUENCE: i32 = -1;

const MAGIC_AT: usize = 16;
/// The low byte of the attributes, which is the only one that Kafka reads.
const ATTRIBUTES_AT: usize = 22;
/// The smallest length that Kafka accepts in any message format.
const SMALLEST_LENGTH: i32 = 14;

const COMPRESSION_MASK: i16 = 0x07;
const LOG_APPEND_TIME: i16 = 0x08;
const TRANSACTIONAL: i16 = 0x10;
const CONTROL: i16 = 0x20;
const DELETE_HORIZON: i16 = 0x40;
const KNOWN_ATTRIBUTES: i16 = 0x7f;

/// Why bytes are not a valid batch, or why the batch must not be appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    #[error("truncated record batch: {have} of {need} bytes")]
    Truncated { have: usize, need: usize },
    #[error("record batch is corrupt (the size {0} is smaller than the minimum allowed)")]
    TooSmall(i32),
    #[error("only record batches of magic 2 are supported, not {0}")]
    Magic(i8),
    #[error("record is corrupt (stored crc = {stored}, computed crc = {computed})")]
    Crc { stored: u32, computed: u32 },
    /// The length field overflows when the header size is added.
    #[error("batch length {0} plus the header overflows a 32-bit size")]
    SizeOverflows(i32),
    #[error("unknown compression type id: {0}")]
    UnknownCompression(u8),
    /// The Produce request's version predates zstd.
    #[error("produce requests of this version may not use zstd")]
    ZstdTooOld,
    #[error("{0}")]
    Decompress(#[from] DecompressError),
    /// A record's size is an unterminated varint, in an uncompressed batch.
    #[error("the varint that holds a record's size is too long")]
    EndlessSize,
    /// A timestamp before 1970 in a batch that must be rebuilt.
    #[error("invalid negative timestamp {0}")]
    NegativeTimestamp(TimestampMs),
    #[error("the batch could not be compressed with {}", .0.name())]
    CannotCompress(Compression),
    /// The records break a rule of the format.
    #[error("{0}")]
    Structure(&'static str),
    /// The header or a record breaks a rule of the format.
    #[error("{0}")]
    Invalid(String),
}

impl BatchError {
    pub fn invalid(reason: impl Into<String>) -> Self {
        BatchError::Invalid(reason.into())
    }

    /// The error code returned to a producer.
    pub fn code(&self) -> ErrorCode {
        match self {
            BatchError::TooSmall(_) | BatchError::Crc { .. } => ErrorCode::CorruptMessage,
            BatchError::Magic(0 | 1) => ErrorCode::InvalidRecord,
            BatchError::Magic(_) => ErrorCode::CorruptMessage,
            BatchError::ZstdTooOld => ErrorCode::UnsupportedCompressionType,
            // Kafka has no specific code for these errors.
            BatchError::SizeOverflows(_)
            | BatchError::UnknownCompression(_)
            | BatchError::Decompress(DecompressError::Invalid { .. })
            | BatchError::EndlessSize
            | BatchError::NegativeTimestamp(_)
            | BatchError::CannotCompress(_) => ErrorCode::UnknownServerError,
            BatchError::Truncated { .. }
            | BatchError::Decompress(DecompressError::TooLarge { .. })
            | BatchError::Structure(_)
            | BatchError::Invalid(_) => ErrorCode::InvalidRecord,
        }
    }
}

/// Whether record timestamps are the producer's or the broker's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum TimestampType {
    #[default]
    CreateTime,
    LogAppendTime,
}

/// The 61 bytes before a batch's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    pub base_offset: Offset,
    /// The number of bytes after this field, which is the batch's size minus [`LOG_OVERHEAD`].
    pub batch_length: i32,
    pub leader_epoch: LeaderEpoch,
    pub magic: i8,
    pub crc: u32,
    pub attributes: i16,
    pub last_offset_delta: i32,
    pub base_timestamp: TimestampMs,
    pub max_timestamp: TimestampMs,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub base_sequence: i32,
    pub records_count: i32,
}

/// Reads consecutive big-endian fields from a header that is known to be long enough.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> [u8; N] {
        match self.0.split_first_chunk::<N>() {
            Some((field, rest)) => {
                self.0 = rest;
                *field
            }
            None => [0; N],
        }
    }
    fn i16(&mut self) -> i16 {
        i16::from_be_bytes(self.take())
    }
    fn i32(&mut self) -> i32 {
        i32::from_be_bytes(self.take())
    }
    fn i64(&mut self) -> i64 {
        i64::from_be_bytes(self.take())
    }
}

impl BatchHeader {
    /// Parses a header. The records need not be present yet.
    ///
    /// Applies Kafka's checks before trusting the length: the size must be valid for a batch, and the magic must be 2.
    pub fn parse(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        let length = peek_length(bytes)?;
        let truncated = BatchError::Truncated {
            have: bytes.len(),
            need: HEADER_BYTES,
        };
        let Some(magic) = bytes.get(MAGIC_AT) else {
            return Err(truncated);
        };
        let magic = *magic as i8;
        if magic != MAGIC {
            return Err(BatchError::Magic(magic));
        }
        if length < (HEADER_BYTES - LOG_OVERHEAD) as i32 {
            return Err(BatchError::TooSmall(length));
        }
        if bytes.len() < HEADER_BYTES {
            return Err(truncated);
        }
        let mut fields = Fields(bytes);
        Ok(BatchHeader {
            base_offset: Offset(fields.i64()),
            batch_length: fields.i32(),
            leader_epoch: LeaderEpoch(fields.i32()),
            magic: i8::from_be_bytes(fields.take()),
            crc: u32::from_be_bytes(fields.take()),
            attributes: fields.i16(),
            last_offset_delta: fields.i32(),
            base_timestamp: TimestampMs(fields.i64()),
            max_timestamp: TimestampMs(fields.i64()),
            producer_id: ProducerId(fields.i64()),
            producer_epoch: ProducerEpoch(fields.i16()),
            base_sequence: fields.i32(),
            records_count: fields.i32(),
        })
    }

    /// Encodes the header's fields unchanged, without computing the CRC.
    pub fn to_bytes(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        let mut rest = out.as_mut_slice();
        let mut put = |field: &[u8]| {
            let (target, tail) = std::mem::take(&mut rest).split_at_mut(field.len());
            target.copy_from_slice(field);
            rest = tail;
        };
        put(&self.base_offset.0.to_be_bytes());
        put(&self.batch_length.to_be_bytes());
        put(&self.leader_epoch.0.to_be_bytes());
        put(&self.magic.to_be_bytes());
        put(&self.crc.to_be_bytes());
        put(&self.attributes.to_be_bytes());
        put(&self.last_offset_delta.to_be_bytes());
        put(&self.base_timestamp.0.to_be_bytes());
        put(&self.max_timestamp.0.to_be_bytes());
        put(&self.producer_id.0.to_be_bytes());
        put(&self.producer_epoch.0.to_be_bytes());
        put(&self.base_sequence.to_be_bytes());
        put(&self.records_count.to_be_bytes());
        out
    }

    /// The size of the whole batch, including the header.
    pub fn size_in_bytes(&self) -> usize {
        LOG_OVERHEAD + self.batch_length.max(0) as usize
    }

    pub fn last_offset(&self) -> Offset {
        Offset(
            self.base_offset
                .0
                .wrapping_add(i64::from(self.last_offset_delta)),
        )
    }

    pub fn next_offset(&self) -> Offset {
        Offset(self.last_offset().0.wrapping_add(1))
    }

    pub fn compression(&self) -> Result<Compression, BatchError> {
        let id = (self.attributes & COMPRESSION_MASK) as u8;
        Compression::from_id(id).ok_or(BatchError::UnknownCompression(id))
    }

    pub fn timestamp_type(&self) -> TimestampType {
        if self.attributes & LOG_APPEND_TIME == 0 {
            TimestampType::CreateTime
        } else {
            TimestampType::LogAppendTime
        }
    }

    /// The timestamp of the record with this timestamp delta.
    #[inline]
    pub fn record_timestamp(&self, delta: i64) -> TimestampMs {
        match self.timestamp_type() {
            TimestampType::LogAppendTime => self.max_timestamp,
            TimestampType::CreateTime => TimestampMs(self.base_timestamp.0.wrapping_add(delta)),
        }
    }

    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// Whether the batch holds control records, such as transaction markers. Clients never send them, and never see them as records.
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// When the cleaner may remove this batch's tombstones (KIP-534). It is stored in the base timestamp.
    pub fn delete_horizon(&self) -> Option<TimestampMs> {
        (self.attributes & DELETE_HORIZON != 0).then_some(self.base_timestamp)
    }

    /// Sets only the flag. The horizon itself is the base timestamp.
    pub fn set_delete_horizon_flag(&mut self, set: bool) {
        if set {
            self.attributes |= DELETE_HORIZON;
        } else {
            self.attributes &= !DELETE_HORIZON;
        }
    }

    pub fn has_producer_id(&self) -> bool {
        self.producer_id.0 > ProducerId::NONE.0
    }

    /// The sequence number of the last record, or [`NO_SEQUENCE`].
    pub fn last_sequence(&self) -> i32 {
        if self.base_sequence == NO_SEQUENCE {
            NO_SEQUENCE
        } else {
            increment_sequence(self.base_sequence, self.last_offset_delta)
        }
    }

    pub fn attributes_of(
        compression: Compression,
        timestamp_type: TimestampType,
        flags: BatchFlags,
    ) -> i16 {
        let mut attributes = i16::from(compression.id());
        if timestamp_type == TimestampType::LogAppendTime {
            attributes |= LOG_APPEND_TIME;
        }
        for (set, bit) in [
            (flags.transactional, TRANSACTIONAL),
            (flags.control, CONTROL),
            (flags.delete_horizon, DELETE_HORIZON),
        ] {
            if set {
                attributes |= bit;
            }
        }
        attributes
    }
}

/// The bits of the attributes that are neither compression nor timestamp type.
#[derive(Debug, Clone, Copy, Default)]
pub struct BatchFlags {
    pub transactional: bool,
    pub control: bool,
    pub delete_horizon: bool,
}

/// Sequence numbers wrap from `i32::MAX` to 0.
pub fn increment_sequence(sequence: i32, increment: i32) -> i32 {
    (i64::from(sequence) + i64::from(increment)).rem_euclid(1 << 31) as i32
}

fn peek_length(bytes: &[u8]) -> Result<i32, BatchError> {
    let field = bytes.get(8..LOG_OVERHEAD).and_then(|f| f.first_chunk());
    let length = field
        .map(|field| i32::from_be_bytes(*field))
        .ok_or(BatchError::Truncated {
            have: bytes.len(),
            need: LOG_OVERHEAD,
        })?;
    if length < SMALLEST_LENGTH {
        return Err(BatchError::TooSmall(length));
    }
    if length.checked_add(LOG_OVERHEAD as i32).is_none() {
        return Err(BatchError::SizeOverflows(length));
    }
    Ok(length)
}

/// Iterates over the batches in a slice. A truncated final batch yields an error and ends the iteration.
#[derive(Debug, Clone)]
pub struct Batches<'a> {
    rest: &'a [u8],
    failed: bool,
}

impl<'a> Batches<'a> {
    pub fn new(bytes: &'a [u8]) -> Batches<'a> {
        Batches {
            rest: bytes,
            failed: false,
        }
    }

    /// The unconsumed bytes. After an error, these are the bytes that do not form a complete batch.
    pub fn remaining(&self) -> &'a [u8] {
        self.rest
    }

    fn take(&mut self) -> Result<(BatchHeader, &'a [u8]), BatchError> {
        let header = BatchHeader::parse(self.rest)?;
        let need = header.size_in_bytes();
        let (batch, rest) = self
            .rest
            .split_at_checked(need)
            .ok_or(BatchError::Truncated {
                have: self.rest.len(),
                need,
            })?;
        self.rest = rest;
        Ok((header, batch))
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<(BatchHeader, &'a [u8]), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() || self.failed {
            return None;
        }
        let item = self.take();
        self.failed = item.is_err();
        Some(item)
    }
}

/// Computes the CRC32C for a batch's header. `None` if the slice is shorter than a header.
pub fn compute_crc(batch: &[u8]) -> Option<u32> {
    let covered = batch.get(CRC_COVERS_FROM..)?;
    (batch.len() >= HEADER_BYTES).then(|| crc32c::crc32c(covered))
}

/// Whether a complete batch matches its CRC.
pub fn verify_crc(batch: &[u8]) -> bool {
    ensure_crc(batch).is_ok()
}

/// Like [`verify_crc`], but returns the error for the producer.
pub fn ensure_crc(batch: &[u8]) -> Result<(), BatchError> {
    let header = BatchHeader::parse(batch)?;
    let computed = compute_crc(batch).unwrap_or_default();
    if header.size_in_bytes() != batch.len() || header.crc != computed {
        return Err(BatchError::Crc {
            stored: header.crc,
            computed,
        });
    }
    Ok(())
}

/// Returns the first 16 bytes of a batch as they are written to disk. The rest of the batch is stored unchanged.
///
/// Only the length field is taken from `batch`, so any slice of at least [`LOG_OVERHEAD`] bytes is enough.
pub fn stored_prefix(batch: &[u8], base_offset: Offset, epoch: LeaderEpoch) -> [u8; 16] {
    let mut prefix = [0; 16];
    let (offset, rest) = prefix.split_at_mut(8);
    let (length, leader_epoch) = rest.split_at_mut(4);
    offset.copy_from_slice(&base_offset.0.to_be_bytes());
    if let Some(from) = batch.get(8..LOG_OVERHEAD) {
        length.copy_from_slice(from);
    }
    leader_epoch.copy_from_slice(&epoch.0.to_be_bytes());
    prefix
}

/// Sets the timestamp type and max timestamp of a complete batch, as `message.timestamp.type=LogAppendTime` requires, and recomputes the CRC if
/// they change. The records are not modified.
pub fn set_max_timestamp(
    batch: &mut [u8],
    timestamp_type: TimestampType,
    max_timestamp: TimestampMs,
) -> Result<(), BatchError> {
    let mut header = BatchHeader::parse(batch)?;
    if header.timestamp_type() == timestamp_type && header.max_timestamp == max_timestamp {
        return Ok(());
    }
    header.max_timestamp = max_timestamp;
    match timestamp_type {
        TimestampType::CreateTime => header.attributes &= !LOG_APPEND_TIME,
        TimestampType::LogAppendTime => header.attributes |= LOG_APPEND_TIME,
    }
    // Kafka clears unknown attribute bits.
    header.attributes &= KNOWN_ATTRIBUTES;
    for with_crc in [false, true] {
        if with_crc {
            header.crc = compute_crc(batch).unwrap_or_default();
        }
        if let Some(head) = batch.first_chunk_mut::<HEADER_BYTES>() {
            *head = header.to_bytes();
        }
    }
    Ok(())
}

/// Returns the next batch in a slice, like Kafka's `ByteBufferLogInputStream`. It checks only what is needed to skip the batch: that it is
/// complete, and has a magic that Kafka has used. `None` if no complete batch remains.
pub fn next_batch(bytes: &[u8]) -> Result<Option<&[u8]>, BatchError> {
    let length = match peek_length(bytes) {
        Err(BatchError::Truncated { .. }) => return Ok(None),
        length => length?,
    };
    let Some(magic) = bytes.get(MAGIC_AT).map(|magic| *magic as i8) else {
        return Ok(None);
    };
    if !(0..=MAGIC).contains(&magic) {
        return Err(BatchError::Magic(magic));
    }
    Ok(bytes.get(..LOG_OVERHEAD + length as usize))
}

/// Whether a batch returned by [`next_batch`] belongs to a transaction.
pub fn is_transactional(batch: &[u8]) -> bool {
    batch
        .get(MAGIC_AT)
        .is_some_and(|magic| *magic as i8 == MAGIC)
        && batch
            .get(ATTRIBUTES_AT)
            .is_some_and(|low| i16::from(*low) & TRANSACTIONAL != 0)
}

/// Returns the single batch in a partition's records in a Produce request.
///
/// Like Kafka's `ProduceRequest.validateRecords`, this requires exactly one complete batch with magic 2, and allows zstd only from version 7
/// on. The CRC is not verified.
pub fn single_batch(
    records: &[u8],
    produce_version: i16,
) -> Result<(BatchHeader, &[u8]), BatchError> {
    let Some(batch) = next_batch(records)? else {
        return Err(BatchError::Structure(
            "a produce request must contain a record batch for each partition",
        ));
    };
    let header = BatchHeader::parse(batch)?;
    if produce_version < 7 && header.compression()? == Compression::Zstd {
        return Err(BatchError::ZstdTooOld);
    }
    // As in Kafka, trailing bytes that are not a complete batch are ignored.
    let rest = records.get(batch.len()..).unwrap_or_default();
    if next_batch(rest)?.is_some() {
        return Err(BatchError::Structure(
            "a produce request must contain exactly one record batch per partition",
        ));
    }
    Ok((header, batch))
}

/// The first check of a client's batch (Kafka's `UnifiedLog.analyzeAndValidateRecords`).
pub fn validate_base_offset(header: &BatchHeader) -> Result<(), BatchError> {
    if header.base_offset == Offset::ZERO {
        return Ok(());
    }
    Err(BatchError::Invalid(format!(
        "the base offset of a batch to append must be 0, not {}",
        header.base_offset
    )))
}

/// Validates the header of a client's batch, like Kafka's `LogValidator.validateBatch`. The codec must be known, the record count must match the last
/// offset delta, the batch must not be a control batch, and a batch with a producer id must have a sequence number.
pub fn validate_batch_header(header: &BatchHeader) -> Result<(), BatchError> {
    header.compression()?;
    if header.last_offset_delta < 0 {
        return Err(BatchError::invalid(format!(
            "batch has an invalid offset range: last offset delta {}",
            header.last_offset_delta
        )));
    }
    if header.records_count <= 0 {
        return Err(BatchError::invalid(format!(
            "invalid reported count for record batch: {}",
            header.records_count
        )));
    }
    if i64::from(header.last_offset_delta) + 1 != i64::from(header.records_count) {
        return Err(BatchError::invalid(format!(
            "inconsistent batch offset range [0, {}] and count of records {}",
            header.last_offset_delta, header.records_count
        )));
    }
    if header.is_control() {
        return Err(BatchError::invalid(
            "clients are not allowed to write control records",
        ));
    }
    if header.has_producer_id() && header.base_sequence < 0 {
        return Err(BatchError::invalid(format!(
            "invalid sequence number {} in record batch with producer id {}",
            header.base_sequence, header.producer_id
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
