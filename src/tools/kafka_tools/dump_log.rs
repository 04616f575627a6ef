//! `kafka-dump-log`: prints the contents of a partition's files. It needs no broker and modifies nothing.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufReader, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Buf;
use dohle_command::terminal::{print_text, println_line};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record::{Record, Records};
use dohle_protocol::record_batch::{BatchHeader, TimestampType, verify_crc};

use super::console_consumer::Type;
use super::dumped_records::Decoder;
use super::flags::{Arity, ToolArgs};
use super::{ToolExit, joined, print_plain_error};

pub const FLAGS: &[(&str, Arity)] = &[
    ("files", Arity::Value),
    ("print-data-log", Arity::Nothing),
    ("deep-iteration", Arity::Nothing),
    ("skip-record-metadata", Arity::Nothing),
    ("verify-index-only", Arity::Nothing),
    ("index-sanity-check", Arity::Nothing),
    ("max-message-size", Arity::Value),
    ("max-bytes", Arity::Value),
    ("key-decoder-class", Arity::OptionalValue),
    ("value-decoder-class", Arity::OptionalValue),
    ("offsets-decoder", Arity::Nothing),
    ("transaction-log-decoder", Arity::Nothing),
    ("cluster-metadata-decoder", Arity::Nothing),
    ("remote-log-metadata-decoder", Arity::Nothing),
    ("share-group-state-decoder", Arity::Nothing),
];

/// The size of the offset and length that precede each batch.
const OVERHEAD: u64 = 12;
/// The size of a batch header, which is the minimum batch size.
const LEAST: usize = 61;
/// A batch that decompresses to a larger size is treated as corrupt.
const LARGEST: usize = 1 << 30;

struct DumpOptions {
    /// `None` if records are not decoded.
    records: Option<Decoder>,
    contents: bool,
    metadata: bool,
    max_bytes: u64,
    index_sanity: bool,
    verify_only: bool,
}

impl DumpOptions {
    fn of(args: &ToolArgs) -> Result<Self, ToolExit> {
        for (option, what) in [
            (
                "cluster-metadata-decoder",
                "KRaft metadata logs; use `dohle status` to inspect the ensemble",
            ),
            ("remote-log-metadata-decoder", "tiered storage metadata"),
        ] {
            if args.has(option) {
                return Err(ToolExit::usage(format!(
                    "{option}: dohle cannot decode {what}"
                )));
            }
        }
        let plain = |name: &str| Type::of(args.text(name).unwrap_or_default());
        let decoder = match ["offsets-decoder", "transaction-log-decoder"]
            .map(|candidate| args.has(candidate))
        {
            [true, _] => Decoder::Offsets,
            [_, true] => Decoder::Transactions,
            _ if args.has("share-group-state-decoder") => Decoder::ShareGroupState,
            _ => Decoder::Plain {
                key: plain("key-decoder-class")?,
                value: plain("value-decoder-class")?,
            },
        };
        let decoders = [
            "print-data-log",
            "offsets-decoder",
            "transaction-log-decoder",
            "share-group-state-decoder",
            "key-decoder-class",
            "value-decoder-class",
        ];
        let contents = decoders.iter().any(|name| args.has(name));
        Ok(Self {
            records: (contents || args.has("deep-iteration")).then_some(decoder),
            contents,
            metadata: !args.has("skip-record-metadata"),
            max_bytes: args.number("max-bytes")?.unwrap_or(u64::MAX),
            index_sanity: args.has("index-sanity-check"),
            verify_only: args.has("verify-index-only"),
        })
    }
}

/// Inconsistencies, which are printed at the end.
#[derive(Default)]
struct Faults(BTreeMap<(&'static str, PathBuf), Vec<String>>);

impl Faults {
    fn add(&mut self, what: &'static str, path: &Path, message: String) {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        self.0.entry((what, path)).or_default().push(message);
    }
}

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    args.needs(&["files"])?;
    let options = DumpOptions::of(args)?;
    let mut faults = Faults::default();
    let files = args.text("files").unwrap_or_default();
    for file in files.split(',').map(|file| Path::new(file.trim())) {
        println_line(&format!("Dumping {}", file.display()));
        let kind = file.extension().and_then(|extension| extension.to_str());
        let dumped = match kind {
            Some("log") => dump_log(file, &options, &mut faults),
            Some("index") => dump_index(file, &options, &mut faults),
            Some("timeindex") => dump_time_index(file, &options, &mut faults),
            Some("snapshot") => dump_producers(file),
            Some("txnindex") => dump_aborted(file),
            _ => {
                print_plain_error(&format!("Ignoring unknown file {}", file.display()));
                continue;
            }
        };
        dumped.map_err(|error| ToolExit::failed(format!("{}: {error}", file.display())))?;
    }
    for ((what, path), lines) in &faults.0 {
        print_plain_error(&format!("{what}{}", path.display()));
        lines.iter().for_each(|line| print_plain_error(line));
    }
    Ok(())
}

type DumpResult = std::io::Result<()>;

fn damaged(message: impl ToString) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, message.to_string())
}

fn base_offset(path: &Path) -> i64 {
    let name = path.file_stem().and_then(|name| name.to_str());
    name.and_then(|name| name.parse().ok()).unwrap_or(0)
}

/// Reads the next batch from a file with `left` bytes remaining. Returns `None` if there is no complete batch.
fn next_batch(from: &mut impl Read, left: u64) -> std::io::Result<Option<Vec<u8>>> {
    if left < OVERHEAD {
        return Ok(None);
    }
    let mut batch = vec![0; OVERHEAD as usize];
    from.read_exact(&mut batch)?;
    let length = batch.get(8..).map_or(0, |mut length| length.get_i32());
    let length = usize::try_from(length).unwrap_or(0);
    if length + (OVERHEAD as usize) < LEAST {
        return Err(damaged(format!(
            "Found record size {length} smaller than minimum record overhead"
        )));
    }
    if left - OVERHEAD < length as u64 {
        return Ok(None);
    }
    batch.resize(length + OVERHEAD as usize, 0);
    if let Some(rest) = batch.get_mut(OVERHEAD as usize..) {
        from.read_exact(rest)?;
    }
    Ok(Some(batch))
}

fn dump_log(path: &Path, options: &DumpOptions, faults: &mut Faults) -> DumpResult {
    println_line(&format!("Log starting offset: {}", base_offset(path)));
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    let limit = size.min(options.max_bytes);
    let mut file = BufReader::with_capacity(1 << 20, file);
    let (mut position, mut last) = (0, -1);
    while let Some(batch) = next_batch(&mut file, limit - position)? {
        let header = BatchHeader::parse(&batch).map_err(damaged)?;
        let mut text = batch_line(&header, &batch, position);
        if let Some(decoder) = options.records {
            let records = Records::new(&batch, LARGEST).map_err(damaged)?;
            for record in &records {
                let record = record.map_err(damaged)?;
                let offset = record.offset.0;
                if offset != last + 1 {
                    let message = format!("  {last} is followed by {offset}");
                    faults.add("Non-consecutive offsets in ", path, message);
                }
                last = offset;
                text += &record_line(&header, &batch, &record, options, decoder);
            }
        }
        print_text(&text);
        position += batch.len() as u64;
    }
    if position < size && options.max_bytes >= size {
        let name = path.file_name().unwrap_or_default().display();
        println_line(&format!(
            "Found {} invalid bytes at the end of {name}",
            size - position
        ));
    }
    Ok(())
}

fn time_name(header: &BatchHeader) -> &'static str {
    match header.timestamp_type() {
        TimestampType::CreateTime => "CreateTime",
        TimestampType::LogAppendTime => "LogAppendTime",
    }
}

fn batch_line(header: &BatchHeader, batch: &[u8], position: u64) -> String {
    let horizon = header.delete_horizon();
    let horizon = horizon.map_or("OptionalLong.empty".to_owned(), |time| {
        format!("OptionalLong[{}]", time.0)
    });
    let codec = header.compression().map_or("unknown", |codec| codec.name());
    let crc = header.crc;
    format!(
        "baseOffset: {} lastOffset: {} count: {} baseSequence: {} lastSequence: {} producerId: {} producerEpoch: {} \
         partitionLeaderEpoch: {} isTransactional: {} isControl: {} deleteHorizonMs: {horizon} position: {position} \
         {}: {} size: {} magic: 2 compresscodec: {codec} crc: {crc} isvalid: {}\n",
        header.base_offset,
        header.last_offset(),
        header.records_count,
        header.base_sequence,
        header.last_sequence(),
        header.producer_id.0,
        header.producer_epoch.0,
        header.leader_epoch.0,
        header.is_transactional(),
        header.is_control(),
        time_name(header),
        header.max_timestamp.0,
        batch.len(),
        verify_crc(batch),
    )
}

fn record_line(
    header: &BatchHeader,
    batch: &[u8],
    record: &Record<'_>,
    options: &DumpOptions,
    decoder: Decoder,
) -> String {
    let mut line = String::new();
    let size =
        |bytes: Option<&[u8]>| bytes.map_or("-1".to_owned(), |bytes| bytes.len().to_string());
    if options.metadata {
        let keys = record
            .headers
            .map(|header| String::from_utf8_lossy(header.key).into_owned());
        let _ = write!(
            line,
            "| offset: {} {}: {} keySize: {} valueSize: {} sequence: {} headerKeys: [{}]",
            record.offset,
            time_name(header),
            record.timestamp.0,
            size(record.key),
            size(record.value),
            record.sequence,
            joined(keys, ",")
        );
        if header.is_control()
            && let Ok(Some(marker)) = EndTxnMarker::of_batch(batch)
        {
            let kind = if marker.committed { "COMMIT" } else { "ABORT" };
            let epoch = marker.coordinator_epoch;
            let _ = write!(line, " endTxnMarker: {kind} coordinatorEpoch: {epoch}");
        }
    }
    if options.contents && !header.is_control() {
        let (key, value) = decoder.show(record);
        let mut front = if options.metadata { " " } else { "| " };
        if let Some(key) = key {
            let _ = write!(line, "{front}key: {key}");
            front = " ";
        }
        if let Some(value) = value {
            let _ = write!(line, "{front}payload: {value}");
        }
    }
    line + "\n"
}

/// The batch at a position of a log.
fn batch_at(log: &File, position: u64) -> std::io::Result<Option<Vec<u8>>> {
    struct PositionedReader<'a>(&'a File, u64);
    impl Read for PositionedReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            let read = self.0.read_at(buffer, self.1)?;
            self.1 += read as u64;
            Ok(read)
        }
    }
    let left = log.metadata()?.len().saturating_sub(position);
    next_batch(&mut PositionedReader(log, position), left)
}

/// The entries of an index, without its zero-filled tail.
fn entries<const SIZE: usize>(bytes: &[u8]) -> impl Iterator<Item = [u8; SIZE]> {
    let (entries, _) = bytes.as_chunks::<SIZE>();
    let entries = entries.iter().copied().enumerate();
    let entries = entries.take_while(|(at, entry)| *at == 0 || entry.iter().any(|byte| *byte != 0));
    entries.map(|(_, entry)| entry)
}

/// Runs the index checks that a broker runs at startup: the entries are complete, and none precedes the segment's base offset.
fn check_sanity(path: &Path, bytes: &[u8], size: usize) -> DumpResult {
    if !bytes.len().is_multiple_of(size) {
        return Err(damaged(format!(
            "{} has {} bytes, which is not a multiple of {size}",
            path.display(),
            bytes.len()
        )));
    }
    println_line(&format!("{} passed sanity check.", path.display()));
    Ok(())
}

fn dump_index(path: &Path, options: &DumpOptions, faults: &mut Faults) -> DumpResult {
    const SIZE: usize = 8;
    let bytes = std::fs::read(path)?;
    if bytes.len() < SIZE {
        println_line(&format!("{} is empty.", path.display()));
        return Ok(());
    }
    if options.index_sanity {
        return check_sanity(path, &bytes, SIZE);
    }
    let log = File::open(path.with_extension("log"))?;
    for entry in entries::<SIZE>(&bytes) {
        let mut entry = &entry[..];
        let offset = base_offset(path) + i64::from(entry.get_u32());
        let position = u64::from(entry.get_u32());
        let batch = batch_at(&log, position)?;
        let found = batch.as_deref().map(BatchHeader::parse).transpose();
        let found = found
            .map_err(damaged)?
            .map_or(-1, |header| header.last_offset().0);
        if found != offset {
            let message = format!("  Index offset: {offset}, log offset: {found}");
            faults.add("Mismatches in :", path, message);
        }
        if !options.verify_only {
            println_line(&format!("offset: {offset} position: {position}"));
        }
    }
    Ok(())
}

/// The last offset and maximum timestamp of each batch.
fn batch_times(path: &Path) -> std::io::Result<Vec<(i64, i64)>> {
    let file = File::open(path)?;
    let mut left = file.metadata()?.len();
    let mut file = BufReader::with_capacity(1 << 20, file);
    let mut times = Vec::new();
    while let Some(batch) = next_batch(&mut file, left)? {
        left -= batch.len() as u64;
        let header = BatchHeader::parse(&batch).map_err(damaged)?;
        times.push((header.last_offset().0, header.max_timestamp.0));
    }
    Ok(times)
}

fn dump_time_index(path: &Path, options: &DumpOptions, faults: &mut Faults) -> DumpResult {
    const SIZE: usize = 12;
    let bytes = std::fs::read(path)?;
    if options.index_sanity {
        return check_sanity(path, &bytes, SIZE);
    }
    let times = batch_times(&path.with_extension("log"))?;
    let mut before = -1;
    for entry in entries::<SIZE>(&bytes) {
        let mut entry = &entry[..];
        let time = entry.get_i64();
        let offset = base_offset(path) + i64::from(entry.get_u32());
        let at = times.partition_point(|(last, _)| *last < offset);
        match times.get(at) {
            Some((last, newest)) if *last == offset => {
                if *newest != time {
                    let message = format!("  Index timestamp: {time}, log timestamp: {newest}");
                    faults.add("Found timestamp mismatch in :", path, message);
                }
                if before >= time {
                    let message = format!(
                        "  Index timestamp: {time}, Previously indexed timestamp: {before}"
                    );
                    faults.add("Found out of order timestamp in :", path, message);
                }
            }
            other => {
                let found = other.map_or(-1, |(last, _)| *last);
                let message = format!("Indexed offset: {offset}, found log offset: {found}");
                faults.add(
                    "The following indexed offsets are not found in :",
                    path,
                    message,
                );
            }
        }
        if !options.verify_only {
            println_line(&format!("timestamp: {time} offset: {offset}"));
        }
        before = time;
    }
    Ok(())
}

/// Dumps a producer state snapshot.
fn dump_producers(path: &Path) -> DumpResult {
    const HEAD: usize = 10;
    const SIZE: usize = 46;
    let bytes = std::fs::read(path)?;
    let crc = bytes.get(2..6).map_or(0, |mut crc| crc.get_u32());
    let is_whole = bytes
        .get(6..)
        .is_some_and(|rest| crc32c::crc32c(rest) == crc);
    let entries = bytes.get(HEAD..).filter(|_| is_whole);
    let Some(entries) = entries else {
        print_plain_error("Snapshot is corrupt (CRC is no longer valid).");
        return Ok(());
    };
    for mut entry in entries.chunks_exact(SIZE) {
        let (id, epoch, sequence) = (entry.get_i64(), entry.get_i16(), entry.get_i32());
        let (offset, delta, time) = (entry.get_i64(), entry.get_i32(), entry.get_i64());
        let (coordinator, open) = (entry.get_i32(), entry.get_i64());
        let open = match open {
            0.. => format!("OptionalLong[{open}]"),
            _ => "OptionalLong.empty".to_owned(),
        };
        let mut line = format!(
            "producerId: {id} producerEpoch: {epoch} coordinatorEpoch: {coordinator} currentTxnFirstOffset: {open} lastTimestamp: {time}"
        );
        if offset >= 0 {
            let first = sequence.wrapping_sub(delta);
            let first = if first < 0 {
                first.wrapping_add(i32::MAX).wrapping_add(1)
            } else {
                first
            };
            let _ = write!(
                line,
                " firstSequence: {first} lastSequence: {sequence} lastOffset: {offset} offsetDelta: {delta} timestamp: {time}"
            );
        }
        println_line(&line);
    }
    Ok(())
}

fn dump_aborted(path: &Path) -> DumpResult {
    const SIZE: usize = 34;
    for mut entry in std::fs::read(path)?.chunks_exact(SIZE) {
        let version = entry.get_i16();
        let [id, first, last, stable] = [(); 4].map(|()| entry.get_i64());
        println_line(&format!(
            "version: {version} producerId: {id} firstOffset: {first} lastOffset: {last} lastStableOffset: {stable}"
        ));
    }
    Ok(())
}
