//! Freezes async runtimes by giving each of their threads a task that blocks. The threads stop between tasks, so they hold no lock.

use std::sync::mpsc;

use tokio::runtime::Handle;

use crate::TIMEOUT;

/// The threads resume when this value is dropped.
#[derive(Default)]
pub(crate) struct Pause(Vec<mpsc::Sender<()>>);

impl Pause {
    /// Returns whether all threads of the runtime have stopped.
    pub(crate) fn block(&mut self, runtime: &Handle) -> bool {
        // One task at a time, because a thread could otherwise move several into its local queue.
        (0..runtime.metrics().num_workers()).all(|_| {
            let (resume, resumed) = mpsc::channel::<()>();
            let (report, blocked) = mpsc::channel();
            self.0.push(resume);
            runtime.spawn(async move { report.send(()).is_ok() && resumed.recv().is_ok() });
            blocked.recv_timeout(TIMEOUT).is_ok()
        })
    }
}
