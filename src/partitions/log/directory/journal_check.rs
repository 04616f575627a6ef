//! Compares a journal's files with `required.files`. `decide` is pure.
//!
//! The check reads the first group and one header of each file, and the rest only if that header is missing. Damage between intact groups is left to the
//! replay: nobody can put such bytes back.

use std::io;
use std::path::{Path, PathBuf};

use super::journal::path;
use super::journal_groups::Groups;
use super::required_files::{GroupId, Mark, RequiredFiles};
use dohle_base::disk::storage::{OpenMode, Storage};

/// More generations than one process can use, and far fewer than lie between two random ones.
const MAX_GENERATIONS: u64 = 1 << 40;

/// Why a file is not the one that the previous process wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JournalFault {
    #[error("is missing")]
    Missing,
    #[error("is empty or truncated")]
    Truncated,
    #[error("belongs to another log directory or to an earlier run")]
    Foreign,
    #[error("lacks its latest writes, so it is an old copy or damaged")]
    Stale,
    #[error(
        "has overwritten records that this log directory may lack, so the log directory is older than its journal"
    )]
    Newer,
    #[error("is in use by another process, so this log directory is a copy")]
    InUse,
    #[error("cannot be read")]
    Unreadable,
}

impl JournalFault {
    pub(super) fn advice(self) -> &'static str {
        match self {
            Self::Newer | Self::InUse => {
                "Mount the current data volume, or set log.durable.journal.dir to a copy of the journal from the same instant as the log directory"
            }
            _ => {
                "Mount its volume or put the file back (if the journal's volume has a new path, set log.durable.journal.dir to it)"
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct FoundFile {
    bytes: u64,
    /// The file reaches at least this group. `None` if it has no intact group.
    reaches: Option<GroupId>,
    /// The file starts with zeros, like one that was never written.
    is_blank: bool,
}

/// The first file that fails the check.
pub(super) fn check(
    storage: &dyn Storage,
    dir: &Path,
    list: &RequiredFiles,
) -> io::Result<Option<(PathBuf, JournalFault)>> {
    let mut found = [None; 2];
    for (index, (found, mark)) in found.iter_mut().zip(list.marks).enumerate() {
        *found = inspect(storage, &path(dir, index), mark)?;
    }
    Ok(decide(list, found).map(|(index, fault)| (path(dir, index), fault)))
}

fn inspect(
    storage: &dyn Storage,
    path: &Path,
    mark: Option<Mark>,
) -> io::Result<Option<FoundFile>> {
    let file = match storage.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let (bytes, mut groups) = (file.len()?, Groups::new(file)?);
    let is_blank = groups.generation() == Some(0);
    let mut marked = None;
    if let Some(mark) = mark {
        groups.expect_next_to(mark.group.generation + 1);
        marked = groups
            .id_at(mark.position)?
            .filter(|found| *found == mark.group);
    }
    let mut reaches = groups.next()?.map(|group| group.id()).max(marked);
    while reaches < mark.map(|mark| mark.group)
        && let Some(group) = groups.next()?
    {
        reaches = Some(group.id());
    }
    Ok(Some(FoundFile {
        bytes,
        reaches,
        is_blank,
    }))
}

fn decide(list: &RequiredFiles, found: [Option<FoundFile>; 2]) -> Option<(usize, JournalFault)> {
    let own = list.first_generation..list.first_generation.saturating_add(MAX_GENERATIONS);
    let is_newer = |file: &Option<FoundFile>| {
        let reaches = file.and_then(|file| file.reaches).zip(list.last_generation);
        reaches
            .is_some_and(|(group, last)| own.contains(&group.generation) && group.generation > last)
    };
    if let Some(index) = found.iter().position(is_newer) {
        return Some((index, JournalFault::Newer));
    }
    let reached = found.iter().flatten().filter_map(|file| file.reaches);
    let marked = list.marks.iter().flatten().map(|mark| mark.group);
    let generations = reached.chain(marked).map(|group| group.generation);
    let newest = generations.filter(|found| own.contains(found)).max();
    let fault = |bytes: u64, mark: Option<Mark>, file: Option<FoundFile>| {
        let Some(file) = file else {
            return Some(JournalFault::Missing);
        };
        if file.bytes < bytes {
            return Some(JournalFault::Truncated);
        }
        if (file.reaches).is_some_and(|group| !own.contains(&group.generation)) {
            return Some(JournalFault::Foreign);
        }
        let mark = mark?.group;
        // A crash may have interrupted the reuse of the older file, and destroyed any of its groups.
        let is_stale = match file.reaches {
            reaches if newest == Some(mark.generation) => reaches < Some(mark),
            Some(reaches) => reaches.generation < mark.generation,
            None => file.is_blank,
        };
        is_stale.then_some(JournalFault::Stale)
    };
    let files = list.bytes.into_iter().zip(list.marks).zip(found);
    files
        .enumerate()
        .filter(|(_, ((bytes, _), _))| *bytes > 0)
        .find_map(|(index, ((bytes, mark), file))| Some((index, fault(bytes, mark, file)?)))
}

#[cfg(test)]
mod tests {
    use super::JournalFault::*;
    use super::*;

    #[test]
    fn only_an_interrupted_reuse_excuses_a_missing_mark() {
        let group = |(generation, number)| GroupId { generation, number };
        let mark = |id| {
            Some(Mark {
                group: group(id),
                position: 0,
            })
        };
        let list = RequiredFiles {
            first_generation: 100,
            last_generation: Some(104),
            bytes: [4096; 2],
            marks: [mark((102, 5)), mark((103, 7))],
        };
        let file = |reaches: Option<(u64, u32)>, is_blank| {
            Some(FoundFile {
                bytes: 4096,
                reaches: reaches.map(group),
                is_blank,
            })
        };
        let at = |generation, number| file(Some((generation, number)), false);
        for (found, expected) in [
            ([at(102, 5), at(103, 7)], None),
            ([at(102, 1), at(103, 7)], None),
            ([file(None, false), at(103, 7)], None),
            ([at(104, 0), at(103, 2)], None),
            ([at(102, 5), at(103, 6)], Some((1, Stale))),
            ([at(100, 9), at(103, 7)], Some((0, Stale))),
            ([file(None, true), at(103, 7)], Some((0, Stale))),
            ([at(102, 5), file(None, false)], Some((1, Stale))),
            ([at(102, 5), at(99, 9)], Some((1, Foreign))),
            ([at(1 << 62, 0), at(103, 7)], Some((0, Foreign))),
            ([at(104, 3), at(105, 0)], Some((1, Newer))),
            ([at(102, 5), None], Some((1, Missing))),
        ] {
            assert_eq!(decide(&list, found), expected, "{found:?}");
        }
        assert_eq!(decide(&RequiredFiles::new(100), [None; 2]), None);
    }
}
