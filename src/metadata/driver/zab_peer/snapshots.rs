//! The threads that encode snapshots of the metadata image, to bound the log and to catch up a learner that is too far behind.
//!
//! A snapshot that bounds the log is not urgent, so its thread runs at low priority. Every job reports its result to the metadata thread.

use std::sync::Arc;
use std::sync::mpsc::Receiver;

use tokio::sync::mpsc;

use super::Message;
use dohle_controller::MetadataImage;
use dohle_host::supervisor::Supervisor;
use dohle_zab::{Snapshot, Voters};
use dohle_zab_log::SnapshotWriter;

/// Under contention, this gives a tenth of the CPU time of a normal thread.
const NICE: i32 = 10;

pub(super) struct SnapshotThreads {
    pub queue: mpsc::WeakSender<Message>,
    pub supervisor: Supervisor,
}

impl SnapshotThreads {
    /// The log thread supplies `writer`.
    pub(super) fn write(
        &self,
        image: Arc<MetadataImage>,
        voters: Voters,
        writer: Receiver<SnapshotWriter>,
    ) {
        let write = move || {
            lower_priority();
            // The log thread sends no writer if the log has failed.
            let writer = writer.recv().ok()?;
            let snapshot = Snapshot {
                zxid: image.applied(),
                voters,
                body: image.to_snapshot().into(),
            };
            let written = writer.write(&snapshot).map(|()| snapshot.body.len() as u64);
            Some(Message::SnapshotWritten(written))
        };
        if let Err(error) = self.start("zab-snapshot", write) {
            self.send_later(Message::SnapshotWritten(Err(error)));
        }
    }

    /// Takes a snapshot to send to a learner. Without a thread, the caller encodes it, because the learner would otherwise wait for an election.
    pub(super) fn take(&self, image: Arc<MetadataImage>) {
        let take = move || Message::SnapshotTaken(image.applied(), image.to_snapshot());
        let on_thread = take.clone();
        if let Err(error) = self.start("zab-snap", move || Some(on_thread())) {
            dohle_base::warn!("failed to start the metadata snapshot thread: {error}");
            self.send_later(take());
        }
    }

    fn start(
        &self,
        name: &'static str,
        work: impl FnOnce() -> Option<Message> + Send + 'static,
    ) -> std::io::Result<()> {
        let (queue, supervisor) = (self.queue.clone(), self.supervisor.clone());
        let thread = std::thread::Builder::new().name(name.into());
        let spawned = thread.spawn(move || {
            if let Some(message) = supervisor.run_until_done(name, work)
                && let Some(queue) = queue.upgrade()
            {
                // A closed peer has no learners, and finds its snapshot on disk when it reopens.
                let _ = queue.blocking_send(message);
            }
        });
        spawned.map(drop)
    }

    /// The metadata thread must not wait for its own queue.
    fn send_later(&self, message: Message) {
        if let Some(queue) = self.queue.upgrade() {
            let sending = async move { drop(queue.send(message).await) };
            tokio::spawn(self.supervisor.until_done("zab-snapshot", sending));
        }
    }
}

/// Lowers the priority of the calling thread only.
fn lower_priority() {
    if let Err(error) = dohle_platform::set_thread_niceness(NICE) {
        dohle_base::debug!("cannot lower the priority of the metadata snapshot thread: {error}");
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::getpriority_process;

    use super::*;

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
}
