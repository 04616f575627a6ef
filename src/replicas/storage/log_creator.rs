//! Creates the directories of new logs in the background, off the thread that handles topic creation.
//!
//! A new log needs no files until its first append, which creates them if necessary. This thread therefore works slowly on purpose: an
//! fsync may have to wait for every directory entry created on the file system since the last one. Owned by `Partitions`.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use parking_lot::Mutex;

use crate::partition::Partition;

/// The number of logs created between pauses.
const STEP: usize = 16;
const PAUSE: Duration = Duration::from_millis(4);

#[derive(Debug)]
pub struct LogMaker {
    queue: Mutex<Option<Sender<Arc<Partition>>>>,
    /// Taken by the thread.
    waiting: Mutex<Option<Receiver<Arc<Partition>>>>,
}

impl Default for LogMaker {
    fn default() -> Self {
        let (sender, receiver) = channel();
        Self {
            queue: Mutex::new(Some(sender)),
            waiting: Mutex::new(Some(receiver)),
        }
    }
}

impl LogMaker {
    pub fn add(&self, partition: &Arc<Partition>) {
        if let Some(queue) = &*self.queue.lock() {
            // If the thread has exited, the first append creates the log.
            let _ = queue.send(Arc::clone(partition));
        }
    }

    /// The thread's main loop. After `stop`, it still creates all logs that were added earlier.
    pub fn run(&self) {
        let Some(waiting) = self.waiting.lock().take() else {
            return;
        };
        for (before, partition) in waiting.into_iter().enumerate() {
            partition.create_log();
            if pauses_after(before + 1, self.queue.lock().is_none()) {
                std::thread::sleep(PAUSE);
            }
        }
    }

    /// Does the thread's pending work synchronously.
    #[cfg(any(test, feature = "test-hooks"))]
    pub fn create_pending(&self) {
        let waiting = self.waiting.lock();
        let added = waiting.iter().flat_map(Receiver::try_iter);
        added.for_each(|partition| partition.create_log());
    }

    pub fn stop(&self) {
        self.queue.lock().take();
    }
}

/// No pauses during shutdown, because the node waits for this thread.
fn pauses_after(made: usize, is_stopping: bool) -> bool {
    made.is_multiple_of(STEP) && !is_stopping
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_logs_are_made_in_small_steps_until_the_node_stops() {
        let rests = |is_stopping| (1..=100).filter(move |made| pauses_after(*made, is_stopping));
        assert_eq!(rests(false).collect::<Vec<_>>(), [16, 32, 48, 64, 80, 96]);
        assert_eq!(rests(true).count(), 0);
    }
}
