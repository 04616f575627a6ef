//! Verifies the log directories of a stopped broker. Strictly read-only: no log is opened, so nothing is recovered or rebuilt.
//!
//! Segments and indexes are compared with the manifest. Where there is none, the evidence is the batch CRCs, the order of offsets,
//! index files without a segment, and the recovery point. An unfinished write after a crash is not damage.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};

use super::blocks::{Block, Blocks, Point};
use super::damage::DamagedRange;
use super::manifest::{Manifest, SegmentEntry, Summary};
use super::manifest_file::{MANIFEST, NEXT_MANIFEST, read_manifest};
use super::scan::{Depth, check_block, looks_torn};
use super::verify::{INDEXES, SegmentFiles, file_checksum};
use crate::directory::checkpoint::{
    self, CLEAN_SHUTDOWN, LEADER_EPOCHS, Offsets, PARTITION_METADATA,
};
use crate::directory::replica_store::checkpoint_changes::apply_changes;
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::segment::log_segment::file_name;
use dohle_base::cold::CollectMap;
use dohle_base::disk::storage::{DirEntry, File, OpenMode, Storage};
use dohle_base::types::{Offset, TopicPartition};
use dohle_explain::damage::{DamagedFile, JobReport, Scope};

const OPEN_END: Offset = Offset(i64::MAX);

/// Calls `progress` after each block.
pub fn verify_stopped(
    storage: &dyn Storage,
    dirs: &[PathBuf],
    scope: &Scope,
    progress: &mut dyn FnMut(&JobReport),
) -> JobReport {
    let (mut report, mut log_dirs) = (JobReport::default(), Vec::new());
    for path in dirs {
        match LogDirectory::read(storage, path, scope) {
            Ok(dir) => log_dirs.push(dir),
            Err(error) => report.add_error(format!("cannot read {}: {error}", path.display())),
        }
    }
    let folders = || {
        log_dirs.iter().flat_map(|dir| {
            dir.folders
                .iter()
                .map(move |(name, path)| (dir, name, path))
        })
    };
    let entries = folders().flat_map(|(_, _, path)| storage.list(path).unwrap_or_default());
    report.total_bytes = entries
        .filter(|entry| entry.name.ends_with(".log"))
        .map(|entry| entry.len)
        .sum();
    for (dir, name, path) in folders() {
        let mut on_read = |bytes| {
            report.bytes += bytes;
            progress(&report);
        };
        match Folder::read(storage, dir, name, path).and_then(|folder| folder.verify(&mut on_read))
        {
            Ok(damage) => {
                report.partitions += 1;
                for range in &damage {
                    report.add_damage(&name.topic, name.partition.0, DamagedFile::from(range));
                }
            }
            Err(error) => report.add_error(format!("cannot verify {}: {error}", path.display())),
        }
    }
    // Check only directories that were shut down cleanly. After a crash, the checkpoint may still list a deleted topic.
    for dir in log_dirs.iter().filter(|dir| dir.is_clean) {
        for (name, end) in &dir.recovery_points.by_name {
            let is_present = log_dirs.iter().any(|dir| dir.folders.contains_key(name));
            if !is_present
                && end.0 > 0
                && !name.topic.starts_with('#')
                && scope.contains(&name.topic, name.partition.0)
            {
                let start = dir
                    .log_starts
                    .by_name
                    .get(name)
                    .copied()
                    .unwrap_or_default();
                let range = missing(dir.path.join(name.to_string()), start, *end);
                report.add_damage(&name.topic, name.partition.0, DamagedFile::from(&range));
            }
        }
    }
    report.is_done = true;
    report
}

fn missing(file: PathBuf, first: Offset, end: Offset) -> DamagedRange {
    DamagedRange {
        is_suspected: false,
        file,
        position: 0,
        first,
        end,
    }
}

/// Damage that affects no record.
fn rebuildable(file: PathBuf) -> DamagedRange {
    missing(file, Offset::ZERO, Offset::ZERO)
}

struct LogDirectory<'a> {
    path: &'a Path,
    folders: BTreeMap<TopicPartition, PathBuf>,
    is_clean: bool,
    recovery_points: Offsets,
    log_starts: Offsets,
    cleaned: Offsets,
}

impl<'a> LogDirectory<'a> {
    fn read(storage: &dyn Storage, path: &'a Path, scope: &Scope) -> io::Result<Self> {
        let entries = storage.list(path)?;
        let is_known = |entry: &DirEntry| {
            entry.name == dohle_base::disk::log_dir::META_PROPERTIES
                || entry.is_dir && checkpoint::parse_directory_name(&entry.name).is_some()
        };
        if !entries.iter().any(is_known) {
            return Err(io::Error::other(
                "not a log directory: it contains neither meta.properties nor a partition",
            ));
        }
        let entries = entries.into_iter().filter(|entry| entry.is_dir);
        let folders = entries.filter_map(|entry| {
            Some((
                checkpoint::parse_directory_name(&entry.name)?,
                path.join(&entry.name),
            ))
        });
        let read = |name| {
            let mut offsets = checkpoint::read_offsets(storage, &path.join(name))?;
            apply_changes(storage, &path.join(name), &mut offsets).map(|_| offsets)
        };
        Ok(Self {
            path,
            folders: folders
                .filter(|(name, _)| scope.contains(&name.topic, name.partition.0))
                .collect_map(),
            is_clean: storage.exists(&path.join(CLEAN_SHUTDOWN)),
            recovery_points: read(checkpoint::RECOVERY_POINTS)?,
            log_starts: read(checkpoint::LOG_START_OFFSETS)?,
            cleaned: read(checkpoint::CLEANER_OFFSETS)?,
        })
    }
}

/// One partition directory.
struct Folder<'a> {
    storage: &'a dyn Storage,
    path: &'a Path,
    entries: Vec<DirEntry>,
    listed: HashMap<Offset, SegmentEntry>,
    epochs: LeaderEpochCache,
    is_clean: bool,
    recovery_point: Offset,
    log_start: Offset,
    /// The log is compacted, so gaps between its offsets are not damage.
    is_compacted: bool,
    damage: Vec<DamagedRange>,
}

impl<'a> Folder<'a> {
    fn read(
        storage: &'a dyn Storage,
        dir: &LogDirectory<'_>,
        name: &TopicPartition,
        path: &'a Path,
    ) -> io::Result<Self> {
        let entries = storage.list(path)?;
        if entries
            .iter()
            .any(|entry| entry.name.ends_with(".log.swap"))
        {
            return Err(io::Error::other(
                "a compaction or repair was interrupted; start the broker to complete it",
            ));
        }
        let mut damage = Vec::new();
        let manifest = read_manifest(storage, path, false)?;
        if manifest.is_none() {
            // A crash may interrupt the write of the next manifest.
            let names = dir
                .is_clean
                .then_some(NEXT_MANIFEST)
                .into_iter()
                .chain([MANIFEST]);
            damage.extend(
                names
                    .map(|name| path.join(name))
                    .filter(|file| storage.exists(file))
                    .map(rebuildable),
            );
        }
        let owner = checkpoint::read_partition_metadata(storage, path).unwrap_or_else(|_| {
            damage.push(rebuildable(path.join(PARTITION_METADATA)));
            None
        });
        let owner = manifest
            .as_ref()
            .map(|manifest| manifest.owner)
            .or(owner)
            .unwrap_or_default();
        let remembered = |offsets: &Offsets| {
            let is_current = offsets
                .number
                .is_none_or(|number| number > owner.after_checkpoint);
            offsets.by_name.get(name).copied().filter(|_| is_current)
        };
        let mut folder = Self {
            storage,
            path,
            entries,
            listed: HashMap::new(),
            epochs: LeaderEpochCache::new(checkpoint::read_epochs(
                storage,
                &path.join(LEADER_EPOCHS),
            )?),
            is_clean: dir.is_clean,
            recovery_point: remembered(&dir.recovery_points).unwrap_or_default(),
            log_start: remembered(&dir.log_starts).unwrap_or_default(),
            is_compacted: remembered(&dir.cleaned).is_some(),
            damage,
        };
        manifest
            .map(|manifest| folder.expect(manifest))
            .transpose()?;
        Ok(folder)
    }

    fn expect(&mut self, manifest: Manifest) -> io::Result<()> {
        self.log_start = self.log_start.max(manifest.log_start);
        self.listed = manifest
            .segments
            .into_iter()
            .map(|entry| (entry.base_offset(), entry))
            .collect();
        if let Some(replacement) = manifest.replacement
            && self.is_in_place(&replacement.segment)?
        {
            let replaced = replacement.segment.base_offset()..replacement.replaces_until;
            self.listed.retain(|base, _| !replaced.contains(base));
            self.listed.insert(replaced.start, replacement.segment);
        }
        Ok(())
    }

    /// Whether a compacted or repaired segment has been swapped in.
    fn is_in_place(&self, new: &SegmentEntry) -> io::Result<bool> {
        let file = self.open(new.base_offset(), ".log")?;
        if file.as_deref().map(File::len).transpose()? != Some(u64::from(new.size())) {
            return Ok(false);
        }
        if self
            .listed
            .get(&new.base_offset())
            .is_some_and(|old| old.size() == new.size())
        {
            for (start, block) in new
                .blocks
                .iter_from(0)
                .filter(|(_, block)| !block.is_damaged())
            {
                if check_block(file.as_deref(), start, block, Depth::HEADERS)?.has_damage() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn file(&self, base: Offset, suffix: &str) -> PathBuf {
        self.path.join(file_name(base, suffix))
    }

    fn open(&self, base: Offset, suffix: &str) -> io::Result<Option<std::sync::Arc<dyn File>>> {
        match self.storage.open(&self.file(base, suffix), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    fn bases(&self, suffix: &str) -> BTreeSet<Offset> {
        let stems = self
            .entries
            .iter()
            .filter_map(|entry| entry.name.strip_suffix(suffix));
        stems
            .filter_map(|stem| stem.parse().ok().map(Offset))
            .collect_set()
    }

    fn verify(mut self, on_read: &mut dyn FnMut(u64)) -> io::Result<Vec<DamagedRange>> {
        let present = self.bases(".log");
        let mut bases: BTreeSet<Offset> = present
            .iter()
            .chain(self.listed.keys())
            .copied()
            .collect_set();
        if self.is_clean && self.listed.is_empty() {
            bases.extend(self.bases(".index"));
        }
        let (mut gaps, mut end) = (Vec::new(), self.log_start);
        let next_bases = bases.iter().skip(1).copied().chain([OPEN_END]);
        for (base, next) in bases
            .iter()
            .copied()
            .zip(next_bases)
            .filter(|(_, next)| *next > self.log_start)
            .collect::<Vec<_>>()
        {
            let entry = self.listed.remove(&base);
            if !present.contains(&base) && entry.is_none() {
                end = if next == OPEN_END {
                    self.recovery_point
                } else {
                    next
                };
                self.damage
                    .push(missing(self.file(base, ".log"), base, end));
                continue;
            }
            let reached = self.verify_segment(base, entry.as_ref(), next, on_read)?;
            end = reached.offset;
            let is_complete = next != OPEN_END || self.is_clean;
            match entry
                .filter(|entry| entry.size() == reached.position)
                .and_then(|entry| entry.summary)
            {
                Some(summary) if is_complete => self.verify_indexes(base, summary)?,
                None if end < next && next <= self.recovery_point => gaps.push(self.gap(end, next)),
                _ => {}
            }
        }
        if !self.is_compacted {
            gaps.extend((end < self.recovery_point).then(|| self.gap(end, self.recovery_point)));
            self.damage.append(&mut gaps);
        }
        self.damage
            .retain(|range| !range.has_records() || range.end > self.log_start);
        Ok(self.damage)
    }

    /// Reports the directory instead of a file, because a truncated segment and a missing one look the same.
    fn gap(&self, first: Offset, end: Offset) -> DamagedRange {
        missing(self.path.to_owned(), first, end)
    }

    /// Returns where the segment ends.
    fn verify_segment(
        &mut self,
        base: Offset,
        entry: Option<&SegmentEntry>,
        next: Offset,
        on_read: &mut dyn FnMut(u64),
    ) -> io::Result<Point> {
        let file = self.open(base, ".log")?;
        let mut blocks =
            entry.map_or_else(|| Blocks::of_segment(base), |entry| entry.blocks.clone());
        let (listed, len) = (
            blocks.end().position,
            file.as_deref().map_or(Ok(0), File::len)?,
        );
        blocks.extend_unchecked(Point {
            position: u32::try_from(len).unwrap_or(u32::MAX),
            offset: next,
        });
        let files = SegmentFiles {
            storage: self.storage,
            dir: self.path,
            base_offset: base,
            epochs: &self.epochs,
            is_dense: false,
        };
        let (mut start, mut was_damaged, mut expected) = (blocks.start_of(0), false, None);
        for block in blocks.list() {
            loop {
                let (_, scanned) =
                    files.check(file.as_deref(), start, *block, start.offset, Depth::Full)?;
                for batch in scanned.batches.iter().filter(|_| !scanned.has_damage()) {
                    let follows = expected.replace((batch.end(), batch.header.next_offset()));
                    self.is_compacted |= follows.is_some_and(|(position, offset)| {
                        position == batch.position && offset != batch.header.base_offset
                    });
                }
                for part in &scanned.blocks {
                    on_read(u64::from(part.end.position.saturating_sub(start.position)));
                    if part.is_damaged()
                        && start.position >= listed
                        && self.is_unfinished(file.as_deref(), start, *part)?
                    {
                        return Ok(start);
                    }
                    let mut end = part.end;
                    if end.offset == OPEN_END && self.recovery_point > start.offset {
                        end.offset = self.recovery_point;
                    }
                    match self.damage.last_mut().filter(|_| was_damaged) {
                        _ if !part.is_damaged() => {}
                        Some(range) => range.end = end.offset,
                        None => self.damage.push(DamagedRange::new(
                            self.path.join(file_name(base, ".log")),
                            start,
                            end,
                        )),
                    }
                    (start, was_damaged) = (end, part.is_damaged());
                }
                if scanned.blocks.is_empty() || start.position >= block.end.position {
                    break;
                }
            }
        }
        Ok(start)
    }

    /// Whether the next start will drop these bytes as a write that a crash has interrupted.
    fn is_unfinished(
        &self,
        file: Option<&dyn File>,
        start: Point,
        block: Block,
    ) -> io::Result<bool> {
        match file.filter(|_| !self.is_clean && start.offset >= self.recovery_point) {
            Some(file) => Ok(block.end.offset == OPEN_END
                || looks_torn(file, start.position, block.end.position)?),
            None => Ok(false),
        }
    }

    fn verify_indexes(&mut self, base: Offset, summary: Summary) -> io::Result<()> {
        let indexes = summary
            .indexes
            .into_iter()
            .flat_map(|checksums| INDEXES.into_iter().zip(checksums));
        for (suffix, expected) in
            indexes.chain(summary.aborted.map(|checksum| (".txnindex", checksum)))
        {
            let found = match self.open(base, suffix)? {
                Some(file) => file_checksum(&*file, u64::MAX)?,
                None => Some(Default::default()),
            };
            if found != Some(expected) {
                self.damage.push(rebuildable(self.file(base, suffix)));
            }
        }
        Ok(())
    }
}
