//! The small text files next to the logs. They use Kafka's formats and are replaced atomically.
//!
//! An unreadable checkpoint is treated as missing: its content can be rebuilt by reading the logs, so it must not prevent startup.
//! The exceptions are `meta.properties` and `partition.metadata`, which identify the owner of the data.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use dohle_base::disk::log_dir_storage::is_damage;
use dohle_base::disk::storage::{OpenMode, Storage, read_exact_at, write_atomically};
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};

pub(crate) const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";
pub(crate) const HIGH_WATERMARKS: &str = "replication-offset-checkpoint";
pub(crate) const LOG_START_OFFSETS: &str = "log-start-offset-checkpoint";
/// A second copy of the log start offset checkpoint. A log's own files do not show that DeleteRecords has moved its start offset, so the checkpoint
/// cannot be rebuilt.
pub(crate) const LOG_START_OFFSETS_COPY: &str = "log-start-offset-checkpoint.copy";
pub(crate) const CLEANER_OFFSETS: &str = "cleaner-offset-checkpoint";
pub(crate) const LEADER_EPOCHS: &str = "leader-epoch-checkpoint";
pub(crate) const PARTITION_METADATA: &str = "partition.metadata";
pub(crate) const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

/// Reads a whole small file. Returns `None` if it does not exist.
pub(crate) fn read_text(storage: &dyn Storage, path: &Path) -> io::Result<Option<String>> {
    let file = match storage.open(path, OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = vec![0; usize::try_from(file.len()?).unwrap_or(usize::MAX)];
    read_exact_at(&*file, &mut bytes, 0)?;
    String::from_utf8(bytes)
        .map(Some)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// A file that is read in one piece, and whose loss the log can tolerate.
#[derive(Debug)]
pub(crate) enum SmallFile {
    Missing,
    Unreadable,
    Bytes(Vec<u8>),
}

pub(crate) fn read_small_file(storage: &dyn Storage, path: &Path) -> io::Result<SmallFile> {
    const MAX_BYTES: u64 = 1 << 30;
    let file = match storage.open(path, OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(SmallFile::Missing),
        Err(error) => return Err(error),
    };
    let Some(len) = Some(file.len()?).filter(|len| *len <= MAX_BYTES) else {
        return Ok(SmallFile::Unreadable);
    };
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
    match read_exact_at(&*file, &mut bytes, 0) {
        Err(error) if is_damage(&error) => Ok(SmallFile::Unreadable),
        read => read.map(|()| SmallFile::Bytes(bytes)),
    }
}

/// The text of a small file; U+FFFD if it is unreadable or not UTF-8, `None` if it does not exist.
pub(super) fn read_lenient(storage: &dyn Storage, path: &Path) -> io::Result<Option<String>> {
    let invalid = || char::REPLACEMENT_CHARACTER.to_string();
    Ok(match read_small_file(storage, path)? {
        SmallFile::Missing => None,
        SmallFile::Unreadable => Some(invalid()),
        SmallFile::Bytes(bytes) => Some(String::from_utf8(bytes).unwrap_or_else(|_| invalid())),
    })
}

/// Parses a checkpoint: a version (0), a count, and that many entries. Returns `None` if it is corrupt.
fn entries(text: &str) -> Option<Vec<&str>> {
    let mut lines = text.lines();
    if lines.next()? != "0" {
        return None;
    }
    let count: usize = lines.next()?.trim().parse().ok()?;
    let entries: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    (entries.len() == count).then_some(entries)
}

fn checkpoint<T: std::fmt::Display>(entries: impl ExactSizeIterator<Item = T>) -> String {
    use std::fmt::Write as _;
    let mut text = format!("0\n{}\n", entries.len());
    for entry in entries {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{entry}");
    }
    text
}

/// The contents of an offset checkpoint.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Offsets {
    /// Increases with every checkpoint of a directory (see `replica_store`). It is stored as a separate line, under a topic name that clients
    /// cannot create. Kafka ignores the line and does not write it.
    pub(crate) number: Option<u64>,
    pub(crate) by_name: BTreeMap<TopicPartition, Offset>,
}

const NUMBER: &str = "#number";
/// The name of the checksum entry. Like the checkpoint number, it is stored as a pseudo-topic. The checksum covers all other entries, and precedes
/// the topics so that it survives if the file is truncated.
const CHECKSUM: &str = "#crc32c";

fn checksum<'a>(lines: impl Iterator<Item = &'a str>) -> u32 {
    let others = lines.filter(|line| !line.starts_with(CHECKSUM));
    others.fold(0, |crc, line| {
        crc32c::crc32c_append(crc32c::crc32c_append(crc, line.as_bytes()), b"\n")
    })
}

/// A corrupt file is logged and treated as empty.
pub(crate) fn read_offsets(storage: &dyn Storage, path: &Path) -> io::Result<Offsets> {
    let Some(text) = read_lenient(storage, path)? else {
        return Ok(Offsets::default());
    };
    let parsed = entries(&text).and_then(|lines| {
        let expected = format!("{CHECKSUM} 0 {}", checksum(lines.iter().copied()));
        if lines
            .iter()
            .any(|line| line.starts_with(CHECKSUM) && *line != expected)
        {
            return None;
        }
        lines
            .into_iter()
            .filter(|line| *line != expected)
            .map(|line| {
                let mut words = line.split(' ');
                let topic = words.next()?;
                let partition = words.next()?.parse().ok()?;
                let offset = words.next()?.parse().ok()?;
                words.next().is_none().then_some(())?;
                Some((TopicPartition::new(topic, partition), Offset(offset)))
            })
            .collect::<Option<Vec<_>>>()
    });
    if parsed.is_none() {
        dohle_base::warn!(file = %path.display(), "ignoring damaged checkpoint; it will be rebuilt");
    }
    let mut entries = parsed.unwrap_or_default();
    let number_key = TopicPartition::new(NUMBER, 0);
    let number = entries
        .extract_if(.., |(name, _)| *name == number_key)
        .last();
    Ok(Offsets {
        number: number.and_then(|(_, number)| u64::try_from(number.0).ok()),
        by_name: BTreeMap::from_iter(entries),
    })
}

pub(crate) fn write_offsets(
    storage: &dyn Storage,
    path: &Path,
    offsets: &Offsets,
) -> io::Result<()> {
    let number = offsets.number.iter();
    let mut lines: Vec<String> = number
        .map(|number| format!("{NUMBER} 0 {number}"))
        .collect();
    let by_name = offsets.by_name.iter();
    lines.extend(by_name.map(|(tp, offset)| format!("{} {} {offset}", tp.topic, tp.partition)));
    if offsets.number.is_some() {
        let crc = checksum(lines.iter().map(String::as_str));
        lines.insert(1, format!("{CHECKSUM} 0 {crc}"));
    }
    write_atomically(storage, path, checkpoint(lines.into_iter()).as_bytes())
}

/// Reads a partition's leader epochs and their start offsets. A corrupt file is logged and treated as empty.
pub(crate) fn read_epochs(
    storage: &dyn Storage,
    path: &Path,
) -> io::Result<Vec<(LeaderEpoch, Offset)>> {
    // Kafka leaves the file empty until the partition has an epoch.
    let Some(text) = read_lenient(storage, path)?.filter(|text| !text.is_empty()) else {
        return Ok(Vec::new());
    };
    let parsed = entries(&text).and_then(|lines| {
        lines
            .into_iter()
            .map(|line| {
                let (epoch, start) = line.split_once(' ')?;
                Some((
                    LeaderEpoch(epoch.parse().ok()?),
                    Offset(start.parse().ok()?),
                ))
            })
            .collect()
    });
    if parsed.is_none() {
        dohle_base::warn!(file = %path.display(), "ignoring damaged checkpoint; it will be rebuilt");
    }
    Ok(parsed.unwrap_or_default())
}

pub(crate) fn write_epochs(
    storage: &dyn Storage,
    path: &Path,
    epochs: &[(LeaderEpoch, Offset)],
) -> io::Result<()> {
    write_atomically(storage, path, epochs_text(epochs).as_bytes())
}

pub(crate) fn epochs_text(epochs: &[(LeaderEpoch, Offset)]) -> String {
    let lines = epochs
        .iter()
        .map(|(epoch, start)| format!("{epoch} {start}"));
    checkpoint(lines)
}

/// Identifies the topic that a partition directory belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PartitionMetadata {
    pub topic_id: TopicId,
    /// Checkpoints up to this number do not apply to this log, because it was created or reset after them. Kafka does not
    /// read this line.
    pub(crate) after_checkpoint: u64,
}

impl std::fmt::Display for PartitionMetadata {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "version: 0\ntopic_id: {}", self.topic_id)?;
        match self.after_checkpoint {
            0 => Ok(()),
            number => write!(f, "\nafter_checkpoint: {number}"),
        }
    }
}

pub(crate) fn read_partition_metadata(
    storage: &dyn Storage,
    dir: &Path,
) -> io::Result<Option<PartitionMetadata>> {
    let path = dir.join(PARTITION_METADATA);
    let Some(text) = read_text(storage, &path)? else {
        return Ok(None);
    };
    let mut version = None;
    let mut id = None;
    let mut after = Some(0);
    for line in text.lines() {
        match line.split_once(':') {
            Some(("version", value)) => version = Some(value.trim()),
            Some(("topic_id", value)) => id = value.trim().parse().ok(),
            Some(("after_checkpoint", value)) => after = value.trim().parse().ok(),
            _ => {}
        }
    }
    match (version, id, after) {
        (Some("0"), Some(topic_id), Some(after_checkpoint)) => Ok(Some(PartitionMetadata {
            topic_id,
            after_checkpoint,
        })),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} is damaged", path.display()),
        )),
    }
}

/// Like `read_partition_metadata`, but returns `None` for a damaged file too.
pub(crate) fn read_intact_metadata(
    storage: &dyn Storage,
    dir: &Path,
) -> io::Result<Option<PartitionMetadata>> {
    match read_partition_metadata(storage, dir) {
        Err(error) if is_damage(&error) => Ok(None),
        read => read,
    }
}

/// `topic-3` is partition 3 of `topic`.
pub(crate) fn parse_directory_name(name: &str) -> Option<TopicPartition> {
    let (topic, partition) = name.rsplit_once('-')?;
    let partition: i32 = partition.parse().ok()?;
    (partition >= 0 && !topic.is_empty()).then(|| TopicPartition {
        topic: topic.into(),
        partition: PartitionId(partition),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::disk::memory::MemStorage;

    #[test]
    fn checkpoints_are_written_as_kafka_writes_them() {
        let storage = MemStorage::default();
        let dir = Path::new("/d");
        storage.create_dir_all(dir).unwrap();
        let path = dir.join(RECOVERY_POINTS);
        let mut offsets = Offsets {
            number: None,
            by_name: BTreeMap::from([
                (TopicPartition::new("a", 0), Offset(5)),
                (TopicPartition::new("b.c_d-e", 11), Offset(0)),
            ]),
        };
        for (number, wanted) in [
            (None, "0\n2\na 0 5\nb.c_d-e 11 0\n"),
            (
                Some(7),
                "0\n4\n#number 0 7\n#crc32c 0 4176602623\na 0 5\nb.c_d-e 11 0\n",
            ),
        ] {
            offsets.number = number;
            write_offsets(&storage, &path, &offsets).unwrap();
            assert_eq!(read_text(&storage, &path).unwrap().unwrap(), wanted);
            assert_eq!(read_offsets(&storage, &path).unwrap(), offsets);
        }

        let epochs = [(LeaderEpoch(0), Offset(0)), (LeaderEpoch(4), Offset(99))];
        let path = dir.join(LEADER_EPOCHS);
        write_epochs(&storage, &path, &epochs).unwrap();
        let text = read_text(&storage, &path).unwrap().unwrap();
        assert_eq!(text, "0\n2\n0 0\n4 99\n");
        assert_eq!(read_epochs(&storage, &path).unwrap(), epochs);
    }

    #[test]
    fn a_damaged_checkpoint_is_none() {
        let storage = MemStorage::default();
        let dir = Path::new("/d");
        storage.create_dir_all(dir).unwrap();
        let path = dir.join("c");
        for text in [
            "",
            "1\n0\n",
            "0\n2\na 0 5\n",
            "0\n1\na 0\n",
            "0\nx\n",
            "0\n1\na 0 5 6\n",
        ] {
            write_atomically(&storage, &path, text.as_bytes()).unwrap();
            let read = read_offsets(&storage, &path).unwrap();
            assert_eq!(read, Offsets::default(), "{text:?}");
        }
    }

    #[test]
    fn partition_metadata_uses_kafkas_format_and_allows_extra_fields() {
        let storage = MemStorage::default();
        let dir = Path::new("/d");
        storage.create_dir_all(dir).unwrap();
        let path = dir.join(PARTITION_METADATA);
        let kafkas = "version: 0\ntopic_id: tYGMhc_aQXejKsXptq15Rw";
        for (text, after_checkpoint) in [
            (kafkas.to_owned(), 0),
            (format!("{kafkas}\nafter_checkpoint: 12"), 12),
        ] {
            write_atomically(&storage, &path, text.as_bytes()).unwrap();
            let read = read_partition_metadata(&storage, dir).unwrap().unwrap();
            assert_eq!(read.after_checkpoint, after_checkpoint);
            assert_eq!(read.to_string(), text);
        }
        for damaged in ["", "version: 0", "version: 1\ntopic_id: x", "\0\0"] {
            write_atomically(&storage, &path, damaged.as_bytes()).unwrap();
            assert!(
                read_partition_metadata(&storage, dir).is_err(),
                "{damaged:?}"
            );
        }
    }

    #[test]
    fn a_directory_is_named_by_its_partition() {
        assert_eq!(
            parse_directory_name("a-b-12"),
            Some(TopicPartition::new("a-b", 12))
        );
        for other in ["zab", "a-", "-1", "a-b", "t-0.6c1b-delete", "a--1x"] {
            assert_eq!(parse_directory_name(other), None, "{other}");
        }
    }
}
