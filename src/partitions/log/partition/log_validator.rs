//! Validates a batch before it is appended, and converts it to the form that the topic's config requires.
//!
//! Every record is checked (`protocol::record_walk`) for its structure, offset and timestamp. In the common case, where the producer's
//! compression is kept and the header is accurate, the bytes are not copied. The behavior follows Apache Kafka 4.4.0's `LogValidator`, as
//! verified by `conformance/tests/produce.rs`. Two checks are stricter for a batch that is stored unchanged: offset deltas must be
//! consecutive from 0, and each record must exactly fill its declared size.

use std::borrow::Cow;
use std::fmt::Display;

use super::append::{AppendError, AppendSource, RecordProblem};
use super::log_config::LogConfig;
use dohle_base::types::AppendOrigin;
use dohle_base::types::TimestampMs;
use dohle_protocol::compression::{CodecLevel, Compression};
use dohle_protocol::rebuilt_batch::{RebuildError, RebuiltBatch};
use dohle_protocol::record_batch::{
    BatchError, BatchHeader, TimestampType, ensure_crc, set_max_timestamp, single_batch,
    validate_base_offset, validate_batch_header,
};
use dohle_protocol::record_summary::RecordSummary;
use dohle_protocol::record_walk::{
    MAX_DECOMPRESSED_BYTES, RecordHead, RecordShape, RecordSink, walk_records_within,
};

/// The API layer performs the checks that depend on the Produce version.
const ANY_PRODUCE_VERSION: i16 = i16::MAX;

/// The number of record errors that Kafka quotes in its error message.
const QUOTED_PROBLEMS: usize = 3;

/// A validated batch, ready to be stored.
#[derive(Debug)]
pub struct Validated<'a> {
    pub header: BatchHeader,
    pub bytes: Cow<'a, [u8]>,
    pub log_append_time: Option<TimestampMs>,
}

impl Validated<'_> {
    /// Replaces the log append time.
    pub fn restamp(&mut self, now: TimestampMs) -> Result<(), AppendError> {
        set_max_timestamp(self.bytes.to_mut(), TimestampType::LogAppendTime, now)?;
        (self.header, self.log_append_time) = (BatchHeader::parse(&self.bytes)?, Some(now));
        Ok(())
    }
}

/// Validates the single batch in `records` for `partition`. The records are read only if their summary is missing or shows a problem, or
/// if they must be recompressed.
pub fn validate<'a>(
    records: &'a [u8],
    partition: &dyn Display,
    config: &LogConfig,
    source: AppendSource<'_>,
    now: TimestampMs,
) -> Result<Validated<'a>, AppendError> {
    validate_within(
        records,
        partition,
        (config, MAX_DECOMPRESSED_BYTES),
        source,
        now,
    )
}

/// Like `validate`, but fails with `DecompressError::TooLarge` after decompressing `max_batch_bytes`.
pub fn validate_within<'a>(
    records: &'a [u8],
    partition: &dyn Display,
    (config, max_batch_bytes): (&LogConfig, usize),
    AppendSource {
        origin, summary, ..
    }: AppendSource<'_>,
    now: TimestampMs,
) -> Result<Validated<'a>, AppendError> {
    let (header, batch) = single_batch(records, ANY_PRODUCE_VERSION)?;
    if origin == AppendOrigin::Client {
        validate_base_offset(&header)?;
    }
    check_size(batch.len(), partition, config)?;
    ensure_crc(batch)?;
    let compression = header.compression()?;
    if origin == AppendOrigin::Client {
        validate_batch_header(&header)?;
    }
    let recompress = config
        .compression
        .filter(|wanted| wanted.codec != compression)
        // Markers are never recompressed.
        .filter(|_| !(header.is_control() && compression == Compression::None));
    let checks = Checks {
        partition,
        config,
        header: &header,
        batch,
        max_batch_bytes,
        partial: recompress.is_none() && compression != Compression::None,
        keys: config.cleanup_policy.compact && origin == AppendOrigin::Client,
        now,
    };
    let (mut bytes, max_timestamp) = match recompress {
        None => (Cow::Borrowed(batch), checks.walk(summary)?),
        Some(codec) => {
            let (bytes, max_timestamp) = checks.rebuild(codec)?;
            (Cow::Owned(bytes), max_timestamp)
        }
    };
    if bytes.len() > usize::try_from(config.segment_bytes).unwrap_or(usize::MAX) {
        return Err(AppendError::LargerThanSegment {
            partition: partition.to_string(),
            size: bytes.len(),
            max: config.segment_bytes,
        });
    }
    let log_append_time = config.log_append_time.then_some(now);
    let (stamp, max_timestamp) = match log_append_time {
        Some(now) => (TimestampType::LogAppendTime, now),
        None => (TimestampType::CreateTime, max_timestamp),
    };
    if recompress.is_some()
        || header.timestamp_type() != stamp
        || header.max_timestamp != max_timestamp
    {
        set_max_timestamp(bytes.to_mut(), stamp, max_timestamp)?;
    }
    let header = match &bytes {
        Cow::Borrowed(_) => header,
        Cow::Owned(bytes) => BatchHeader::parse(bytes)?,
    };
    Ok(Validated {
        header,
        bytes,
        log_append_time,
    })
}

fn check_size(size: usize, partition: &dyn Display, config: &LogConfig) -> Result<(), AppendError> {
    let max = config.max_message_bytes;
    if size <= max_message_bytes(config) {
        return Ok(());
    }
    Err(AppendError::TooLarge {
        partition: partition.to_string(),
        size,
        max,
    })
}

fn max_message_bytes(config: &LogConfig) -> usize {
    usize::try_from(config.max_message_bytes).unwrap_or(0)
}

/// Summarizes the records while it copies them into a new batch.
struct Rebuild {
    summary: RecordSummary,
    batch: RebuiltBatch,
}

impl RecordSink for Rebuild {
    fn head(&mut self, head: RecordHead) {
        let timestamp = self.summary.header.record_timestamp(head.timestamp_delta);
        self.batch.head(head, timestamp);
    }

    fn rest(&mut self, bytes: &[u8]) {
        self.batch.rest(bytes);
    }

    fn record(&mut self, shape: RecordShape) {
        self.summary.record(shape);
    }
}

/// The checks for the records of one batch.
struct Checks<'a> {
    partition: &'a dyn Display,
    config: &'a LogConfig,
    header: &'a BatchHeader,
    batch: &'a [u8],
    max_batch_bytes: usize,
    /// Kafka's error messages differ depending on whether it decoded the record fully or partially.
    partial: bool,
    keys: bool,
    now: TimestampMs,
}

impl Checks<'_> {
    /// Validates a batch that needs no recompression, and returns its largest timestamp.
    fn walk(&self, known: Option<&RecordSummary>) -> Result<TimestampMs, AppendError> {
        let mut summary = RecordSummary::new(self.header);
        match known.filter(|known| known.covers(self.header, self.config.max_decompressed_bytes)) {
            Some(known) => summary = *known,
            None => self.run(&mut summary)?,
        }
        self.check(&summary)?;
        if !summary.is_consecutive {
            return Err(
                BatchError::Structure("record offsets in the batch are not consecutive").into(),
            );
        }
        Ok(TimestampMs(summary.max_timestamp))
    }

    /// Recompresses the batch. Returns the new batch and its largest timestamp.
    fn rebuild(&self, codec: CodecLevel) -> Result<(Vec<u8>, TimestampMs), AppendError> {
        let mut rebuild = Rebuild {
            summary: RecordSummary::new(self.header),
            batch: RebuiltBatch::new(self.header, codec, max_message_bytes(self.config)),
        };
        self.run(&mut rebuild)?;
        self.check(&rebuild.summary)?;
        match rebuild.batch.build() {
            Ok(bytes) => Ok((bytes, TimestampMs(rebuild.summary.max_timestamp))),
            Err(RebuildError::Invalid(error)) => Err(error.into()),
            Err(RebuildError::TooLarge(size)) => Err(AppendError::TooLarge {
                partition: self.partition.to_string(),
                size,
                max: self.config.max_message_bytes,
            }),
        }
    }

    fn run(&self, sink: &mut impl RecordSink) -> Result<(), BatchError> {
        let max = self.config.max_decompressed_bytes;
        walk_records_within(self.batch, self.header, max, self.max_batch_bytes, sink)
    }

    /// Inspects the individual records only if the summary shows that one may be invalid.
    fn check(&self, summary: &RecordSummary) -> Result<(), AppendError> {
        let stamped = self.header.timestamp_type() == TimestampType::LogAppendTime;
        let timely = if self.config.log_append_time {
            !stamped
        } else {
            let none = summary.min_timestamp == TimestampMs::NONE.0 && stamped;
            self.is_strictly_timely(summary.min_timestamp)
                && self.is_strictly_timely(summary.max_timestamp)
                && !none
        };
        if timely && !(self.keys && summary.has_null_key) {
            return Ok(());
        }
        let mut found = Problems {
            checks: self,
            index: 0,
            untimely: false,
            problems: Vec::new(),
        };
        self.run(&mut found)?;
        refuse(found)
    }

    /// Uses wrapping arithmetic, as Kafka does.
    fn is_timely(&self, timestamp: i64) -> bool {
        let behind = self.now.0.wrapping_sub(timestamp);
        behind <= self.config.timestamp_before_max_ms
            && behind.wrapping_neg() <= self.config.timestamp_after_max_ms
    }

    /// A stricter form of `is_timely`: if two timestamps pass, so does every timestamp between them. It rejects the one value that passes `is_timely`
    /// only through wrapping.
    fn is_strictly_timely(&self, timestamp: i64) -> bool {
        self.is_timely(timestamp) && self.now.0.wrapping_sub(timestamp) != i64::MIN
    }
}

fn refuse(found: Problems<'_, '_>) -> Result<(), AppendError> {
    let problems = found.problems;
    if problems.is_empty() {
        return Ok(());
    }
    if found.untimely {
        return Err(AppendError::Timestamps {
            message: "One or more records have been rejected due to invalid timestamp".to_owned(),
            problems,
        });
    }
    let quoted: Vec<String> = problems
        .iter()
        .take(QUOTED_PROBLEMS)
        .map(|problem| {
            format!(
                "RecordError(batchIndex={}, message='{}')",
                problem.batch_index, problem.message
            )
        })
        .collect();
    Err(AppendError::Records {
        message: format!(
            "One or more records have been rejected due to {} record errors in total, and only showing the first three errors at most: [{}]",
            problems.len(),
            quoted.join(", ")
        ),
        problems,
    })
}

/// Checks each record individually.
struct Problems<'c, 'a> {
    checks: &'c Checks<'a>,
    index: i32,
    untimely: bool,
    problems: Vec<RecordProblem>,
}

impl RecordSink for Problems<'_, '_> {
    fn record(&mut self, shape: RecordShape) {
        let problem = if self.checks.keys && shape.key_size < 0 {
            Some(format!(
                "Compacted topic cannot accept message without key in topic partition {}",
                self.checks.partition
            ))
        } else {
            let problem = self.time_problem(shape);
            self.untimely |= problem.is_some();
            problem
        };
        self.problems.extend(problem.map(|message| RecordProblem {
            batch_index: self.index,
            message,
        }));
        self.index = self.index.saturating_add(1);
    }
}

impl Problems<'_, '_> {
    fn time_problem(&self, shape: RecordShape) -> Option<String> {
        let Checks {
            config,
            header,
            now,
            partial,
            ..
        } = self.checks;
        let offset = header
            .base_offset
            .0
            .wrapping_add(i64::from(shape.offset_delta));
        let timestamp = header.record_timestamp(shape.timestamp_delta).0;
        if !config.log_append_time && timestamp != TimestampMs::NONE.0 {
            return (!self.checks.is_timely(timestamp)).then(|| {
                format!(
                    "Timestamp {timestamp} of message with offset {offset} is out of range. The timestamp should be within [{}, {}]",
                    now.0.wrapping_sub(config.timestamp_before_max_ms),
                    now.0.wrapping_add(config.timestamp_after_max_ms)
                )
            });
        }
        if header.timestamp_type() != TimestampType::LogAppendTime {
            return None;
        }
        // For a null size, Kafka prints the raw value if it decoded the record partially, and 0 if it decoded it fully.
        let size = |size: i32| if *partial { size } else { size.max(0) };
        Some(format!(
            "Invalid timestamp type in message {}DefaultRecord(offset={offset}, timestamp={timestamp}, key={} bytes, value={} bytes). Producer should not set timestamp type to LogAppendTime.",
            if *partial { "Partial" } else { "" },
            size(shape.key_size),
            size(shape.value_size)
        ))
    }
}

#[cfg(test)]
mod tests;
