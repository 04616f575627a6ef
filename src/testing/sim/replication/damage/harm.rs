//! The kinds of damage that the simulation inflicts on a file.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};

use super::{InjectedBug, NodeCondition};
use crate::chance::Chance;
use dohle_base::disk::crash::CrashStorage;
use dohle_base::disk::storage::{OpenMode, Storage};

const SECTOR_BYTES: usize = 512;

/// The files in a partition's directory and in the log directory that contains it.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot(BTreeMap<PathBuf, Vec<u8>>);

impl Snapshot {
    pub(super) fn of(disk: &CrashStorage, folder: &Path) -> Self {
        let mut files = disk.files_in(folder);
        files.extend(disk.files_in(folder.parent().unwrap()));
        // The ensemble simulation tests damage to `meta.properties`.
        files.retain(|path, _| !path.ends_with("meta.properties"));
        // `losses` tests the list of required files.
        files.retain(|path, _| !path.ends_with("required.files"));
        Self(files)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Flipped,
    Zeroed,
    Truncated,
    Missing,
    Outdated,
    Unreadable,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed among the events of a run")]
pub(super) struct Harm {
    file: PathBuf,
    kind: Kind,
    position: usize,
    /// Whether the damage may remove the log's tail in a way that this node cannot detect.
    pub(super) may_hide_loss: bool,
    /// Whether the file is `partition.metadata`, which associates the log with the log directory's checkpoints.
    pub(super) is_of_identity: bool,
}

pub(super) fn overwrite(disk: &CrashStorage, path: &Path, bytes: &[u8]) {
    let file = disk.open(path, OpenMode::Create).unwrap();
    file.write_at(&mut [IoSlice::new(bytes)], 0).unwrap();
    file.truncate(bytes.len() as u64).unwrap();
    file.sync_data().unwrap();
}

pub(super) fn remove(disk: &CrashStorage, path: &Path) {
    disk.remove_file(path).unwrap();
    disk.sync_dir(path.parent().unwrap()).unwrap();
}

pub(super) fn is_named(path: &Path, part: &str) -> bool {
    path.file_name().unwrap().to_string_lossy().contains(part)
}

impl Harm {
    pub(super) fn inflict(
        disk: &CrashStorage,
        folder: &Path,
        earlier: &Snapshot,
        bug: InjectedBug,
        occasion: NodeCondition,
        chance: &mut Chance,
    ) -> Self {
        put_back(disk, folder, bug);
        let mut files = Snapshot::of(disk, folder).0;
        // The journal is read only at startup.
        files.retain(|path, _| occasion != NodeCondition::Running || !is_named(path, "journal"));
        let is_segment =
            |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
        let segments: Vec<PathBuf> = files
            .keys()
            .filter(|path| is_segment(path))
            .cloned()
            .collect();
        let candidates = match bug {
            InjectedBug::UncheckedLogStart => files
                .keys()
                .filter(|path| is_named(path, "log-start"))
                .cloned()
                .collect(),
            _ if chance.permille(500) && !segments.is_empty() => segments.clone(),
            _ => files.keys().cloned().collect(),
        };
        let file = candidates[chance.below(candidates.len() as u64) as usize].clone();
        let mut bytes = files[&file].clone();
        let position = chance.below(bytes.len() as u64 + 1).saturating_sub(1) as usize;
        let is_closed = segments.iter().rev().skip(1).any(|closed| *closed == file);
        let kinds = [
            Kind::Flipped,
            Kind::Flipped,
            Kind::Zeroed,
            Kind::Truncated,
            Kind::Missing,
            Kind::Outdated,
            Kind::Unreadable,
        ];
        let kind = match chance.pick(&kinds).unwrap() {
            // A simulated file stays unreadable even if it is overwritten, so `Unreadable` applies only to files that are replaced as a whole.
            Kind::Unreadable if !is_closed && !is_named(&file, "checkpoint") => Kind::Flipped,
            kind => kind,
        };
        match kind {
            Kind::Flipped => bytes
                .iter_mut()
                .skip(position)
                .take(1)
                .for_each(|byte| *byte ^= 1 << chance.below(8)),
            Kind::Zeroed => bytes
                .iter_mut()
                .skip(position / SECTOR_BYTES * SECTOR_BYTES)
                .take(SECTOR_BYTES)
                .for_each(|byte| *byte = 0),
            Kind::Truncated => bytes.truncate(position),
            Kind::Outdated => bytes = earlier.0.get(&file).cloned().unwrap_or_default(),
            Kind::Missing => remove(disk, &file),
            Kind::Unreadable => disk.make_unreadable(&file),
        }
        if !matches!(kind, Kind::Missing | Kind::Unreadable) {
            overwrite(disk, &file, &bytes);
        }
        // Sometimes remove the manifest too. It can be missing after an upgrade.
        if is_closed && occasion != NodeCondition::Running && position.is_multiple_of(3) {
            let manifests = files.keys().filter(|path| is_named(path, "manifest"));
            manifests.for_each(|path| remove(disk, path));
        }
        let is_of_identity = is_named(&file, "partition.metadata");
        let holds_tail = segments.iter().rev().take(2).any(|last| *last == file)
            || is_named(&file, "journal")
            || is_of_identity;
        Self {
            may_hide_loss: holds_tail && occasion != NodeCondition::Stopped,
            is_of_identity,
            file,
            kind,
            position,
        }
    }
}

/// Reintroduces `bug` by removing the on-disk protection against it.
fn put_back(disk: &CrashStorage, folder: &Path, bug: InjectedBug) {
    for (path, bytes) in Snapshot::of(disk, folder).0 {
        match bug {
            InjectedBug::UncheckedLogStart if is_named(&path, "manifest") => remove(disk, &path),
            InjectedBug::UncheckedLogStart if is_named(&path, "checkpoint.copy") => {
                remove(disk, &path)
            }
            InjectedBug::UncheckedLogStart if is_named(&path, "log-start") => {
                let text = String::from_utf8_lossy(&bytes);
                let lines: Vec<&str> = text
                    .lines()
                    .skip(2)
                    .filter(|line| !line.starts_with("#crc"))
                    .collect();
                overwrite(
                    disk,
                    &path,
                    format!("0\n{}\n{}\n", lines.len(), lines.join("\n")).as_bytes(),
                );
            }
            _ => {}
        }
    }
}
