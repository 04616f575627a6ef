//! Snapshots of the metadata image, used to bound the log and to catch up a learner that is too far behind.
//!
//! Both kinds are built on a separate thread from an immutable image. A snapshot that bounds the log is not urgent, so its thread runs at low
//! priority.

use std::sync::Arc;
use std::sync::mpsc::Receiver;

use tokio::sync::mpsc;

use super::Message;
use dohle_controller::records::ConfigResourceType::{Broker, Topic};
use dohle_controller::{MetadataDelta, MetadataImage, TopicDelta};
use dohle_host::supervisor::Supervisor;
use dohle_zab::{Snapshot, Voters};
use dohle_zab_log::SnapshotWriter;

/// Decides when the next snapshot is due.
pub(super) struct Snapshots {
    at_least: u64,
    after_bytes: u64,
    /// The size of the log that a restart would read.
    pub(super) log_bytes: u64,
    /// Stays set until the log has been shortened. Before that, the log's size would trigger another snapshot.
    taking: bool,
    /// A restart would read a record of a quorum set, which keeps an earlier release from starting.
    has_stored_sets: bool,
    has_current_sets: bool,
    /// The snapshot that is being written replaces all such records.
    removes_sets: bool,
    /// No snapshot for a rollback is due before the configs change.
    is_postponed: bool,
    to_itself: mpsc::WeakSender<Message>,
    supervisor: Supervisor,
}

impl Snapshots {
    pub(super) fn new(
        after_bytes: u64,
        to_itself: mpsc::WeakSender<Message>,
        supervisor: Supervisor,
    ) -> Self {
        Self {
            at_least: after_bytes,
            after_bytes,
            log_bytes: 0,
            taking: false,
            has_stored_sets: false,
            has_current_sets: false,
            removes_sets: false,
            is_postponed: false,
            to_itself,
            supervisor,
        }
    }

    /// Call this with the first image, and after every change of it.
    pub(super) fn on_image(&mut self, image: &MetadataImage) {
        self.has_current_sets = image.quorum_set_count() > 0;
        self.has_stored_sets |= self.has_current_sets;
    }

    fn enables_rollback(&self) -> bool {
        self.has_stored_sets && !self.has_current_sets
    }

    pub(super) fn on_delta(&mut self, delta: &MetadataDelta) {
        let (mut configs, mut topics) = (delta.configs.iter(), delta.topics.values());
        self.is_postponed = self.is_postponed
            && !configs.any(|resource| matches!(resource.kind, Broker | Topic))
            && !topics.any(|change| matches!(change, TopicDelta::Deleted(_)));
    }

    /// While `quorum.acks` is enabled, every restart of a broker can clear all sets, but nobody is preparing a rollback.
    pub(super) fn is_due(&mut self, has_quorum_acks: impl FnOnce() -> bool) -> bool {
        if self.taking {
            return false;
        }
        if self.enables_rollback() && !self.is_postponed {
            self.is_postponed = has_quorum_acks();
        }
        self.log_bytes >= self.after_bytes || self.enables_rollback() && !self.is_postponed
    }

    /// Returns whether a snapshot was started. The log thread supplies `writer`.
    pub(super) fn begin(
        &mut self,
        image: Arc<MetadataImage>,
        voters: Voters,
        writer: Receiver<SnapshotWriter>,
    ) -> bool {
        self.removes_sets = self.enables_rollback();
        self.has_stored_sets = self.has_current_sets;
        let to_itself = self.to_itself.clone();
        let work = move || {
            lower_priority();
            // The log thread sends no writer if the log has failed.
            let Ok(writer) = writer.recv() else {
                return;
            };
            let snapshot = Snapshot {
                zxid: image.applied(),
                voters,
                body: image.to_snapshot().into(),
            };
            let written = writer.write(&snapshot).map(|()| snapshot.body.len() as u64);
            if let Some(queue) = to_itself.upgrade() {
                // If the peer is already closed, it finds the snapshot on disk when it reopens.
                let _ = queue.blocking_send(Message::SnapshotWritten(snapshot.zxid, written));
            }
        };
        self.taking = start_thread("zab-snapshot", &self.supervisor, work);
        self.taking
    }

    /// Returns whether the snapshot was written.
    pub(super) fn on_written(&mut self, written: &std::io::Result<u64>) -> bool {
        match written {
            Ok(bytes) => {
                self.after_bytes = self.at_least.max(*bytes);
                true
            }
            // The log still has everything. Retry when it has grown by another `at_least` bytes.
            Err(error) => {
                self.taking = false;
                if std::mem::take(&mut self.removes_sets) {
                    (self.has_stored_sets, self.is_postponed) = (true, true);
                }
                dohle_base::warn!("failed to write a metadata snapshot: {error}");
                self.after_bytes = self.after_bytes.max(self.log_bytes) + self.at_least;
                false
            }
        }
    }

    pub(super) fn on_log_shortened(&mut self, log_bytes: u64) {
        if std::mem::take(&mut self.removes_sets) && !self.has_stored_sets {
            dohle_base::info!("wrote a metadata snapshot without quorum sets");
        }
        self.log_bytes = log_bytes;
        self.taking = false;
    }

    /// Takes a snapshot to send to a learner.
    pub(super) fn take(&self, image: Arc<MetadataImage>) {
        let to_itself = self.to_itself.clone();
        start_thread("zab-snap", &self.supervisor, move || {
            let body = image.to_snapshot();
            if let Some(queue) = to_itself.upgrade() {
                // A closed peer has no learners.
                let _ = queue.blocking_send(Message::SnapshotTaken(image.applied(), body));
            }
        });
    }
}

/// Under contention, this gives a tenth of the CPU time of a normal thread.
const NICE: i32 = 10;

/// Lowers the priority of the calling thread only.
fn lower_priority() {
    if let Err(error) = dohle_platform::set_thread_niceness(NICE) {
        dohle_base::debug!("cannot lower the priority of the metadata snapshot thread: {error}");
    }
}

fn start_thread(
    name: &'static str,
    supervisor: &Supervisor,
    work: impl FnOnce() + Send + 'static,
) -> bool {
    let (thread, supervisor) = (
        std::thread::Builder::new().name(name.into()),
        supervisor.clone(),
    );
    let spawned = thread.spawn(move || supervisor.run_until_done(name, work));
    if let Err(error) = &spawned {
        dohle_base::warn!("failed to start the metadata snapshot thread: {error}");
    }
    spawned.is_ok()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rustix::process::getpriority_process;

    use super::*;
    use dohle_base::disk::storage::RealStorage;
    use dohle_controller::ConfigResource;
    use dohle_zab_log::ZabLog;

    #[test]
    fn one_snapshot_is_taken_for_a_log_whose_length_is_heard_late() {
        let temp = tempfile::tempdir().unwrap();
        let open = |dir: &Path| ZabLog::open(Arc::new(RealStorage), dir, 1).unwrap();
        let (queue, mut messages) = mpsc::channel(1);
        let (log, writer) = std::sync::mpsc::channel();
        log.send(open(temp.path()).log.snapshot_writer()).unwrap();
        let mut snapshots = Snapshots::new(1000, queue.downgrade(), Supervisor::default());
        snapshots.log_bytes = 1001;
        assert!(snapshots.is_due(|| false));
        assert!(snapshots.begin(Arc::default(), Voters::of([]), writer));
        let Some(Message::SnapshotWritten(_, written)) = messages.blocking_recv() else {
            panic!("no snapshot was written");
        };
        assert!(snapshots.on_written(&written));
        // A stale log size, reported by a flush that happened before the log was shortened.
        snapshots.log_bytes = 1002;
        assert!(!snapshots.is_due(|| false));
        snapshots.on_log_shortened(300);
        assert!(!snapshots.is_due(|| false));
        snapshots.log_bytes = 1000;
        assert!(snapshots.is_due(|| false));
    }

    #[test]
    fn only_the_calling_thread_lowers_its_priority() {
        let before = getpriority_process(None).unwrap();
        let lowered = std::thread::spawn(|| {
            lower_priority();
            getpriority_process(None).unwrap()
        });
        let expected = if dohle_platform::USES_FALLBACKS {
            before
        } else {
            NICE
        };
        assert_eq!(lowered.join().unwrap(), expected);
        assert_eq!(getpriority_process(None).unwrap(), before);
    }

    #[test]
    fn the_snapshot_for_a_rollback_waits_for_the_option_and_survives_a_failure() {
        let (queue, _messages) = mpsc::channel(1);
        let mut snapshots = Snapshots::new(1000, queue.downgrade(), Supervisor::default());
        let mut delta = MetadataDelta::default();
        delta.configs.insert(ConfigResource::new(Topic, "t"));
        snapshots.has_stored_sets = true;
        assert!(!snapshots.is_due(|| true));
        snapshots.on_delta(&delta);
        assert!(snapshots.is_due(|| false));

        let (_, writer) = std::sync::mpsc::channel();
        assert!(snapshots.begin(Arc::default(), Voters::of([]), writer));
        snapshots.on_written(&Err(std::io::ErrorKind::StorageFull.into()));
        assert!(!snapshots.is_due(|| false));
        snapshots.on_delta(&delta);
        assert!(snapshots.is_due(|| false));
    }
}
