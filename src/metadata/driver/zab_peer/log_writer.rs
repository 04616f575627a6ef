//! The thread that owns the ZAB log. It persists the peer's writes in order while the peer continues to run.
//!
//! All writes that are pending when a flush completes share the next flush. The peer is notified through receipts that only it can
//! interpret. The thread waits out a short lack of descriptors or space. After any other error, nothing more is written and the node stops.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dohle_base::metrics::Metrics;
use dohle_base::types::{NodeId, Zxid};
use dohle_host::supervisor::Supervisor;
use dohle_zab::{Persist, Receipt, Write};
use dohle_zab_log::{SnapshotWriter, ZabLog, ZabLogError};

/// The approximate size limit of one flush. The log rejects writes larger than 1 GiB.
const FLUSH_BYTES: usize = 16 << 20;

/// The `extent` file is flushed after this long without a write, so that commits rarely wait for that flush.
const EXTENT_IDLE: Duration = Duration::from_millis(100);
/// Under constant load, the `extent` file is flushed at least this often.
const EXTENT_MAX_LAG: Duration = Duration::from_secs(1);
/// How often the files are checked for deletion.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

enum Work {
    Persist(Persist),
    BeforeSnapshot(Sender<SnapshotWriter>),
    AfterSnapshot(Zxid),
    /// The history of the given leader is about to replace a local history that diverged.
    Quarantine(NodeId),
}

/// A notification from the log thread to the peer's thread.
pub(super) enum Written {
    /// Everything up to this receipt is durable. The number is the size of the log that a restart would read.
    Durable(Receipt, u64),
    /// The log covered by a snapshot has been deleted. The number is the size of the log that a restart would read.
    Shortened(u64),
    Failed(ZabLogError),
}

pub(super) struct LogWriter {
    work: Option<Sender<Work>>,
    thread: Option<JoinHandle<()>>,
}

impl LogWriter {
    pub(super) fn start(
        log: ZabLog,
        metrics: Arc<Metrics>,
        supervisor: Supervisor,
        on_written: impl Fn(Written) + Send + 'static,
    ) -> std::io::Result<Self> {
        log.wait_out_shortages();
        let (work, queue) = channel();
        let thread = std::thread::Builder::new().name("zab-log".into());
        let thread = thread.spawn(move || {
            supervisor.run_until_done("zab-log", || run(log, &queue, &metrics, on_written))
        })?;
        Ok(Self {
            work: Some(work),
            thread: Some(thread),
        })
    }

    pub(super) fn persist(&self, persist: Persist) {
        self.send(Work::Persist(persist));
    }

    /// Starts a new segment, so that later writes are separate from the part of the log that a snapshot taken now covers.
    ///
    /// The returned channel delivers the snapshot writer once all earlier writes are on disk. This wait is needed because one of those writes may
    /// install a leader's snapshot, which starts a new history, and the snapshot's file name depends on the history.
    pub(super) fn before_snapshot(&self) -> Receiver<SnapshotWriter> {
        let (writer, receiver) = channel();
        self.send(Work::BeforeSnapshot(writer));
        receiver
    }

    pub(super) fn after_snapshot(&self, zxid: Zxid) {
        self.send(Work::AfterSnapshot(zxid));
    }

    pub(super) fn quarantine(&self, leader: NodeId) {
        self.send(Work::Quarantine(leader));
    }

    /// The thread may have exited with an error, which it has already reported.
    fn send(&self, work: Work) {
        if let Some(queue) = &self.work {
            let _ = queue.send(work);
        }
    }
}

impl Drop for LogWriter {
    /// Waits until all queued writes are done.
    fn drop(&mut self) {
        self.work = None;
        if let Some(thread) = self.thread.take() {
            // The supervisor has reported a panic.
            let _ = thread.join();
        }
    }
}

fn run(mut log: ZabLog, queue: &Receiver<Work>, metrics: &Metrics, on_written: impl Fn(Written)) {
    let (mut lagging_since, mut checked) = (Instant::now(), Instant::now());
    loop {
        let first = match next_work(&mut log, queue, &mut lagging_since, &mut checked) {
            Ok(Some(work)) => work,
            Ok(None) => return,
            Err(error) => return on_written(Written::Failed(error)),
        };
        // Yield, so that writes that are about to be queued share this flush. This is free when a core is idle.
        std::thread::yield_now();
        let mut writes = Vec::new();
        let mut receipt = None;
        let mut next = Some(first);
        let mut done = Ok(());
        let mut bytes = 0;
        while let Some(work) = next.take() {
            match work {
                Work::Persist(persist) => {
                    bytes += join(&mut writes, persist.writes);
                    receipt = Some(persist.receipt);
                    if bytes < FLUSH_BYTES {
                        next = queue.try_recv().ok();
                    }
                }
                other => {
                    done = flush(&mut log, &mut writes, &mut receipt, metrics, &on_written);
                    done = done.and_then(|()| match other {
                        Work::AfterSnapshot(zxid) => {
                            log.after_snapshot(zxid)?;
                            on_written(Written::Shortened(log.bytes_since_snapshot()));
                            Ok(())
                        }
                        Work::BeforeSnapshot(writer) => {
                            log.before_snapshot();
                            // The caller may have stopped waiting.
                            let _ = writer.send(log.snapshot_writer());
                            Ok(())
                        }
                        Work::Quarantine(leader) => quarantine(&log, leader),
                        Work::Persist(_) => Ok(()),
                    });
                }
            }
        }
        let done =
            done.and_then(|()| flush(&mut log, &mut writes, &mut receipt, metrics, &on_written));
        if let Err(error) = done {
            on_written(Written::Failed(error));
            return;
        }
    }
}

/// Returns the next work item, or `None` once the queue is closed. While waiting, flushes the `extent` file and checks that the log's files still
/// exist.
fn next_work(
    log: &mut ZabLog,
    queue: &Receiver<Work>,
    lagging_since: &mut Instant,
    checked: &mut Instant,
) -> Result<Option<Work>, ZabLogError> {
    if log.has_unflushed_extent() {
        if lagging_since.elapsed() < EXTENT_MAX_LAG {
            match queue.recv_timeout(EXTENT_IDLE) {
                Ok(work) => return Ok(Some(work)),
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
            }
        }
        log.flush_extent()?;
    }
    let work = loop {
        if checked.elapsed() >= CHECK_INTERVAL {
            log.check_files()?;
            *checked = Instant::now();
        }
        match queue.recv_timeout(CHECK_INTERVAL.saturating_sub(checked.elapsed())) {
            Err(RecvTimeoutError::Timeout) => {}
            received => break received.ok(),
        }
    };
    *lagging_since = Instant::now();
    Ok(work)
}

fn quarantine(log: &ZabLog, leader: NodeId) -> Result<(), ZabLogError> {
    let kept_in = log.quarantine()?;
    dohle_base::error!(
        leader = leader.0,
        kept_in = %kept_in.display(),
        "metadata history differs from the leader's; replacing it. A node was probably restored from an old copy, and committed changes may be lost"
    );
    Ok(())
}

fn flush(
    log: &mut ZabLog,
    writes: &mut Vec<Write>,
    receipt: &mut Option<Receipt>,
    metrics: &Metrics,
    on_written: &impl Fn(Written),
) -> Result<(), ZabLogError> {
    let Some(receipt) = receipt.take() else {
        return Ok(());
    };
    let started = Instant::now();
    // Check before the write, so that no file is created in a directory that has replaced the log's directory. Check again after the write, so that a
    // lost write is not acknowledged.
    log.check_open_file()?;
    log.persist(writes)?;
    log.check_open_file()?;
    metrics.metadata_persisted(started.elapsed());
    metrics.metadata_log_bytes(log.bytes_since_snapshot());
    for write in writes.drain(..) {
        match write {
            Write::Truncate(_) => metrics.metadata_rewritten("truncate"),
            Write::Install(_) => metrics.metadata_rewritten("install"),
            _ => {}
        }
    }
    on_written(Written::Durable(receipt, log.bytes_since_snapshot()));
    Ok(())
}

/// Merges consecutive appends into one write. Returns the payload bytes added.
fn join(before: &mut Vec<Write>, more: Vec<Write>) -> usize {
    let mut bytes = 0;
    for write in more {
        if let Write::Append(proposals) = &write {
            bytes += proposals.iter().map(|p| p.payload.len()).sum::<usize>();
        }
        match (before.last_mut(), write) {
            (Some(Write::Append(before)), Write::Append(more)) => before.extend(more),
            (_, write) => before.push(write),
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::disk::storage::RealStorage;
    use dohle_zab::{Snapshot, Voter, Voters};

    /// Covers a node that joined with an empty disk, and then runs long enough to take its own snapshot.
    #[test]
    fn snapshots_are_of_the_history_that_a_leader_has_installed() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("zab");
        let open = || ZabLog::open(Arc::new(RealStorage), &dir, 7).unwrap();
        let snapshot = |counter| Snapshot {
            zxid: Zxid::new(1, counter),
            voters: Voters::new([(NodeId(1), Voter::at("a", 9093))]),
            body: "all".into(),
        };
        let (sender, heard) = channel();
        let metrics = Arc::new(Metrics::new([]).unwrap());
        let on_written = move |written| sender.send(written).unwrap();
        let log = LogWriter::start(open().log, metrics, Supervisor::default(), on_written).unwrap();
        log.persist(Persist {
            writes: vec![
                Write::AcceptedEpoch(1),
                Write::CurrentEpoch(1),
                Write::Install(snapshot(5)),
            ],
            receipt: Receipt::of(1),
        });
        for counter in 6..10 {
            let writer = log.before_snapshot().recv().unwrap();
            writer.write(&snapshot(counter)).unwrap();
            log.after_snapshot(Zxid::new(1, counter));
        }
        drop(log);
        for written in heard {
            assert!(!matches!(written, Written::Failed(_)));
        }
        assert_eq!(open().recovered.snapshot, Zxid::new(1, 9));
    }
}
