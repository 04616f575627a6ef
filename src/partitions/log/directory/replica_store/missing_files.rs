//! Stops a start while files with acknowledged records are missing, before anything has changed: the operator may still have them.
//!
//! The journal is checked against `required.files` after a crash. The list counts only while the recovery point checkpoint has an extra line,
//! because a program that does not maintain the list, such as Kafka, drops that line.
//!
//! A partition directory is required if no other broker has a replica. Otherwise, replication restores it (see `loss_evidence`).
//!
//! If the files are gone for good, the operator creates `accept-lost-records`, which the next start deletes. Without its journal, every log may have lost records.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use super::checkpoints::{LoadedCheckpoints, fingerprint};
use super::folders::{Named, holds_only_a_log, log_of, named};
use super::losses::Loss;
use super::{Opening, ReplicaStore};
use crate::directory::checkpoint::{CLEAN_SHUTDOWN, read_intact_metadata};
use crate::directory::journal;
use crate::directory::journal_check::{self, JournalFault};
use crate::directory::journal_replay::JournalContents;
use crate::directory::journal_volume::{self, JournalFolder};
use crate::directory::log_manager::{LogManager, OpenError, ZAB_DIR};
use crate::directory::required_files::{REQUIRED_FILES, RequiredFiles};
use crate::partition::partition_log::remove_files;
use dohle_base::disk::{META_PROPERTIES, is_process_limit};
use dohle_base::types::{Offset, TopicId, TopicPartition};

pub const ACCEPT_LOSS: &str = "accept-lost-records";
const MAX_NAMED: usize = 20;

/// The cause of an `OpenError::Io`, whose path names the file.
#[derive(Debug, thiserror::Error)]
pub enum MissingFile {
    #[error(
        "the journal file {fault}. The broker did not shut down cleanly, so this file may have the only copy of acknowledged records. {}, \
         and start the node again. If the file is permanently lost, create the empty file {} and start the node: \
         replicated partitions then recover from other brokers, and the others lose their newest records", .fault.advice(), .accept.display()
    )]
    Journal {
        fault: JournalFault,
        accept: PathBuf,
    },
    #[error(
        "the target of this symbolic link is missing. Mount its volume, and start the node again. If the target is permanently lost, delete the link"
    )]
    LinkTarget,
    #[error(
        "this symbolic link and {} lead to the same directory, so two partitions would write to one log. Point the link at its own partition's directory, \
         and start the node again. If that directory is permanently lost, delete the link", .other.display()
    )]
    SharedTarget { other: PathBuf },
    #[error(
        "the partition directory is missing or has no segments, but it had acknowledged records, and the partition has no other replica. Mount its volume or put \
         the files back, and start the node again. To restart every such partition ({names}) with an empty log, create the empty file {} and start the node",
        .accept.display()
    )]
    OnlyReplica { names: String, accept: PathBuf },
    #[error(
        "this log directory is an old snapshot or backup: another volume shows a later run ({}). Mount the current data volume, and start \
         the node again. To continue from this copy, create the empty file {} and start the node: replicated partitions then recover from other \
         brokers, and the others lose their later records", .run.display(), .accept.display()
    )]
    LaterRun { run: PathBuf, accept: PathBuf },
    #[error(
        "this log directory is empty, but the journal's volume shows that it has been in use ({}). Mount the data volume, and start the node \
         again. To create a new, empty cluster instead, create the empty file {} and start the node", .run.display(), .accept.display()
    )]
    Volume { run: PathBuf, accept: PathBuf },
    #[error(
        "this log directory is an old snapshot or backup: the broker has run since, and has the only replica of {names}. Mount the current data \
         volume, and start the node again. To continue from this copy and lose the later records of those partitions, create the empty file {} \
         and start the node", .accept.display()
    )]
    OldOnlyReplica { names: String, accept: PathBuf },
}

/// A partition whose only replica is on this broker.
#[derive(Debug, Clone)]
pub struct OnlyReplica {
    pub name: TopicPartition,
    pub topic_id: TopicId,
    /// The id of its log directory, if the metadata has it.
    pub directory: Option<TopicId>,
    /// Its records are flushed before they are committed. Otherwise, a power failure can remove a directory that was never flushed.
    pub has_durable_acks: bool,
}

impl MissingFile {
    pub fn of(error: &OpenError) -> Option<&Self> {
        match error {
            OpenError::Io { error, .. } => error.get_ref()?.downcast_ref(),
            _ => None,
        }
    }

    pub(super) fn at(self, path: &Path) -> OpenError {
        OpenError::at(path)(io::Error::other(self))
    }
}

/// The first of the partitions, for a message.
pub(super) fn names_of(replicas: &[OnlyReplica]) -> String {
    let named = replicas.iter().take(MAX_NAMED);
    let names = Vec::from_iter(named.map(|replica| replica.name.to_string())).join(", ");
    match replicas.len().saturating_sub(MAX_NAMED) {
        0 => names,
        more => format!("{names}, and {more} more"),
    }
}

impl LogManager {
    /// Fails with a `MissingFile` in any online directory, and changes no file but the journal's links. `load` calls this too; call it earlier if other
    /// code reads the journal first.
    pub fn check_files(&self) -> Result<(), OpenError> {
        self.check_formats()?;
        self.for_each_online(|dir| {
            let store = self.store_of(dir.path());
            store.map_err(OpenError::at(dir.path()))?.check_run_number()
        })?;
        for (at, store) in self.stores().iter().enumerate() {
            if !store.dir.is_online() || store.is_checked.load(Ordering::Relaxed) {
                continue;
            }
            match self.find_missing(store) {
                Ok(None) => store.is_checked.store(true, Ordering::Relaxed),
                Ok(Some((path, missing))) => return Err(missing.at(&path)),
                Err(error) if at > 0 && !is_process_limit(&error) => {
                    let what = format!("cannot use {}", store.path().display());
                    store.dir.fail(&what, &error);
                }
                Err(error) => return Err(OpenError::at(store.path())(error)),
            }
        }
        Ok(())
    }

    fn find_missing(&self, store: &ReplicaStore) -> io::Result<Option<(PathBuf, MissingFile)>> {
        let folder_fault = store.find_journal_folder()?;
        let all = store.storage.links(store.path())?;
        let dangling = all.iter().filter(|link| link.target.is_none());
        let links = Vec::from_iter(dangling.map(|link| link.name.clone()));
        for name in &links {
            if self.had_records(store, name)? {
                return Ok(Some((store.path().join(name), MissingFile::LinkTarget)));
            }
        }
        if !all.is_empty()
            && let Some((link, other)) = self.shared_target()
        {
            return Ok(Some((link, MissingFile::SharedTarget { other })));
        }
        let fault = match folder_fault {
            None => store.journal_fault(&links)?,
            fault => fault,
        };
        let Some((path, fault)) = fault else {
            return Ok(None);
        };
        let accept = store.path().join(ACCEPT_LOSS);
        if store.storage.exists(&accept) {
            store.lost_journal.get_or_init(|| path);
            return Ok(None);
        }
        Ok(Some((path, MissingFile::Journal { fault, accept })))
    }

    /// A link and another partition directory that would share one log. Skips log directories that cannot be read.
    fn shared_target(&self) -> Option<(PathBuf, PathBuf)> {
        let is_log = |name: &str| matches!(named(name), Named::Log(_));
        let stores = || self.stores().iter().filter(|store| store.dir.is_online());
        let homes = Vec::from_iter(stores().flat_map(|store| store.storage.resolve(store.path())));
        let mut seen = HashMap::new();
        for store in stores() {
            let links = store.storage.links(store.path()).unwrap_or_default();
            for link in links.into_iter().filter(|link| is_log(&link.name)) {
                let (path, Some(target)) = (store.path().join(&link.name), link.target) else {
                    continue;
                };
                let had_records = self.had_records(store, &link.name).unwrap_or(true);
                let entry = target.file_name().and_then(OsStr::to_str);
                let is_own_log = homes.iter().any(|home| Some(&**home) == target.parent())
                    && entry.is_some_and(is_log);
                if is_own_log {
                    // The start does not follow such a link (see `Storage::list`), so it matters only to another partition that needs its directory.
                    let is_followed = !store
                        .storage
                        .exists(&target.with_file_name(META_PROPERTIES));
                    if is_followed || (had_records && entry != Some(link.name.as_str())) {
                        return Some((path, target));
                    }
                    continue;
                }
                // The start follows both links, and would open a log twice.
                if let Some((other, other_had_records)) =
                    seen.insert(target, (path.clone(), had_records))
                {
                    let files = store.storage.list(&path).unwrap_or_default();
                    let has_log_file = files.chunks(1).any(holds_only_a_log);
                    if had_records || other_had_records || has_log_file {
                        return Some((path, other));
                    }
                }
            }
        }
        None
    }

    /// Whether a link in `home` may stand for records. An unrelated link can have the name of a log, so a checkpoint must list it. The link is
    /// left over if that checkpoint's log directory has the log itself. Only an error of `home` is returned: the others fail when they are loaded.
    fn had_records(&self, home: &ReplicaStore, entry: &str) -> io::Result<bool> {
        let Named::Log(name) = named(entry) else {
            return Ok(entry == ZAB_DIR);
        };
        for store in self.stores().iter().filter(|store| store.dir.is_online()) {
            let is_home = store.path() == home.path();
            if !is_home && store.storage.exists(&store.path().join(entry)) {
                continue;
            }
            match store.read_checkpoints() {
                Ok(checkpoints) if checkpoints.has_high_watermark(&name) => return Ok(true),
                Err(error) if is_home || is_process_limit(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(false)
    }
}

impl ReplicaStore {
    /// After a crash, points the journal's links at the folder to replay. A fault leaves them unchanged, unless the operator has accepted the loss.
    fn find_journal_folder(&self) -> io::Result<Option<(PathBuf, JournalFault)>> {
        let (storage, dir) = (&*self.storage, self.path());
        let linked = journal_volume::linked_folder(storage, dir)?;
        let Some(linked) = linked.filter(|_| !storage.exists(&dir.join(CLEAN_SHUTDOWN))) else {
            return Ok(None);
        };
        let list = match RequiredFiles::read(storage, dir)? {
            Some(list) if !self.read_checkpoints()?.is_of_earlier_release() => list,
            _ => RequiredFiles::new(0),
        };
        let volume = self.journal_dir.as_deref();
        let (folder, fault) = JournalFolder::find(storage, dir, &linked, volume, &list)?;
        match &fault {
            Some(_) if !storage.exists(&dir.join(ACCEPT_LOSS)) => {}
            Some((_, JournalFault::InUse | JournalFault::Unreadable)) => {
                journal_volume::relink(storage, dir, None)?;
            }
            _ => {
                folder.adopt(storage, dir)?;
                *self.journal_folder.lock() = Some(folder);
            }
        }
        Ok(fault)
    }

    fn journal_fault(&self, links: &[String]) -> io::Result<Option<(PathBuf, JournalFault)>> {
        let (storage, dir) = (&*self.storage, self.path());
        if storage.exists(&dir.join(CLEAN_SHUTDOWN)) {
            return Ok(None);
        }
        let listed = match RequiredFiles::read(storage, dir)? {
            Some(list) => journal_check::check(storage, dir, &list)?,
            None => None,
        };
        let mut files = (0..2).map(|index| journal::path(dir, index));
        let linked = files.find(|file| links.iter().any(|link| file.ends_with(link)));
        if listed.is_none() && linked.is_none() {
            return Ok(None);
        }
        Ok(match self.read_checkpoints()?.is_of_earlier_release() {
            // Only a link shows that such a release has had a file.
            true => linked.map(|file| (file, JournalFault::Missing)),
            false => listed,
        })
    }

    /// Fails if a checkpoint or the journal has records of an only replica that no log directory has. `present` are this directory's logs.
    /// Returns the partitions whose loss the operator has accepted.
    pub(super) fn check_only_replicas(
        &self,
        present: &HashMap<&TopicPartition, TopicId>,
        (checkpoints, journal): (&LoadedCheckpoints, &JournalContents),
        opening: &Opening<'_>,
    ) -> Result<Vec<OnlyReplica>, OpenError> {
        let mut journaled: HashSet<_> = journal.keys().collect();
        for (name, topic_id) in present {
            journaled.remove(&(*topic_id, name.partition));
        }
        let committed = checkpoints.committed().map(|(name, _)| name);
        let committed: HashSet<_> = committed
            .filter(|name| !present.contains_key(name))
            .collect();
        if committed.is_empty() && journaled.is_empty() {
            return Ok(Vec::new());
        }
        let mut missing = (opening.only_replicas)();
        missing.retain(|replica| {
            let is_same_topic =
                checkpoints.fingerprint(&replica.name.topic) == Some(fingerprint(replica.topic_id));
            let was_flushed = replica.has_durable_acks
                || checkpoints.of(&replica.name, 0).recovery_point > Offset::ZERO;
            let had_records = committed.contains(&replica.name) && is_same_topic && was_flushed
                || journaled.contains(&(replica.topic_id, replica.name.partition));
            had_records && (replica.directory).is_none_or(|id| Some(id) == self.dir.id())
        });
        for store in opening.stores {
            store
                .retain_absent(&mut missing)
                .map_err(OpenError::at(store.path()))?;
        }
        let Some(first) = missing.first() else {
            return Ok(missing);
        };
        let path = self.path().join(first.name.to_string());
        let accept = self.path().join(ACCEPT_LOSS);
        if !self.storage.exists(&accept) {
            let names = names_of(&missing);
            return Err(MissingFile::OnlyReplica { names, accept }.at(&path));
        }
        dohle_base::error!(dir = %path.display(), count = missing.len(), "starting without lost partition directories; their partitions restart with empty logs");
        self.lost_partition.get_or_init(|| path);
        Ok(missing)
    }

    /// Keeps the replicas of which this directory has no trace, not even a stray or an unfinished copy. An offline directory may have any of them.
    fn retain_absent(&self, replicas: &mut Vec<OnlyReplica>) -> io::Result<()> {
        if replicas.is_empty() || !self.dir.is_online() {
            replicas.clear();
            return Ok(());
        }
        let mut absent: HashMap<_, _> = replicas
            .iter()
            .map(|log| (log.name.clone(), log.topic_id))
            .collect();
        for entry in self.storage.list(self.path())? {
            let folder = self.path().join(&entry.name);
            if let Some(name) = log_of(&entry.name).filter(|name| absent.contains_key(name))
                && entry.is_dir
                && self.has_segments(&folder)?
            {
                // A stray may belong to an earlier topic of the same name.
                let owner = read_intact_metadata(&*self.storage, &folder).ok().flatten();
                let id = owner.map(|owner| owner.topic_id).filter(|id| !id.is_zero());
                if id.is_none() || id.as_ref() == absent.get(&name) {
                    absent.remove(&name);
                }
            }
        }
        replicas.retain(|replica| absent.contains_key(&replica.name));
        Ok(())
    }

    /// Includes a segment that is being swapped in.
    pub(super) fn has_segments(&self, folder: &Path) -> io::Result<bool> {
        let files = self.storage.list(folder)?;
        Ok(files.iter().any(|file| file.name.contains(".log")))
    }

    /// A file without which this process has started, with the operator's consent.
    pub fn accepted_loss(&self) -> Option<&Path> {
        let file = self.lost_journal.get().or(self.lost_partition.get());
        file.map(PathBuf::as_path)
    }

    pub(super) fn record_journal_loss(&self) -> io::Result<()> {
        let Some(file) = self.lost_journal.get() else {
            return Ok(());
        };
        dohle_base::error!(file = %file.display(), "starting with a lost journal file or an old log directory; replicas recover their newest records from other brokers, if any has them");
        self.losses.record_at_startup([(None, Loss::Possible)])
    }

    /// Call this when the logs' own files have all records, and before the journal is emptied. The consent to a loss covers one start.
    pub(crate) fn release_journal(&self) -> io::Result<()> {
        for name in [REQUIRED_FILES, ACCEPT_LOSS] {
            let path = self.path().join(name);
            if self.storage.exists(&path) {
                remove_files(&*self.storage, &[path])?;
                self.storage.sync_dir(self.path())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
