//! Wakes tasks from a thread outside the runtime by relaying the wakeup through a task inside it.
//!
//! When a task is woken from outside, Tokio wakes two workers: one runs the task, and the other searches for more work in vain. A relay is a
//! pipe, so it wakes only the worker that is polling the sockets.

use std::io::{self, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::unix::pipe::Receiver;

use dohle_host::supervisor::Supervisor;

/// Items that were queued before the relay is dropped are still delivered.
#[derive(Debug)]
pub(crate) struct WakeupRelay<T> {
    queue: Arc<Mutex<Vec<T>>>,
    pipe: PipeWriter,
}

impl<T: Send + 'static> WakeupRelay<T> {
    /// Spawns a task on the caller's runtime that calls `handler` for each item, in order.
    pub(crate) fn start(
        supervisor: &Supervisor,
        handler: impl FnMut(T) + Send + 'static,
    ) -> io::Result<Self> {
        let (reader, pipe) = io::pipe()?;
        let reader = Receiver::from_owned_fd(OwnedFd::from(reader))?;
        let queue = Arc::default();
        let listening = listen(reader, Arc::clone(&queue), handler);
        tokio::spawn(supervisor.until_done("metadata-responses", listening));
        Ok(Self { queue, pipe })
    }

    /// Drains `items` into the queue. Blocks only on the queue's lock.
    pub(crate) fn send_all(&self, items: &mut Vec<T>) {
        if items.is_empty() {
            return;
        }
        let mut queue = self.queue.lock();
        let is_rung = !queue.is_empty();
        queue.append(items);
        drop(queue);
        if !is_rung {
            self.ring();
        }
    }

    /// Wakes the task. The pipe never fills up, because at most one byte is written until the task has emptied the queue.
    fn ring(&self) {
        // The reader is gone only if the runtime has shut down, along with all listeners.
        let _ = (&self.pipe).write(&[1]);
    }
}

async fn listen<T>(mut pipe: Receiver, queue: Arc<Mutex<Vec<T>>>, mut handler: impl FnMut(T)) {
    use tokio::io::AsyncReadExt;
    let mut rings = [0; 64];
    loop {
        let rung = pipe.read(&mut rings).await;
        // The last items were queued before the pipe was closed, so deliver them before exiting.
        let items = std::mem::take(&mut *queue.lock());
        items.into_iter().for_each(&mut handler);
        if !matches!(rung, Ok(1..)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tokio::sync::mpsc;

    use super::*;

    fn relay() -> (WakeupRelay<u32>, mpsc::UnboundedReceiver<u32>) {
        let (to, heard) = mpsc::unbounded_channel();
        let relay = WakeupRelay::start(&Supervisor::default(), move |news| {
            let _ = to.send(news);
        });
        (relay.unwrap(), heard)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn everything_is_heard_in_order() {
        const MANY: u32 = 100_000;
        let (relay, mut heard) = relay();
        let speaker = thread::spawn(move || {
            for news in (0..MANY).step_by(2) {
                let mut news = vec![news, news + 1];
                relay.send_all(&mut news);
                assert!(news.is_empty());
            }
        });
        for expected in 0..MANY {
            assert_eq!(heard.recv().await, Some(expected));
        }
        speaker.join().unwrap();
        // Dropping the relay also ends its listener task.
        assert_eq!(heard.recv().await, None);
    }

    /// The task cannot run until the test awaits, so one byte in the pipe must cover all items.
    #[tokio::test]
    async fn a_bell_that_is_not_heard_does_not_block_and_rings_once() {
        let (relay, mut heard) = relay();
        for news in 0..1_000_000 {
            relay.send_all(&mut vec![news]);
        }
        drop(relay);
        for expected in 0..1_000_000 {
            assert_eq!(heard.recv().await, Some(expected));
        }
        assert_eq!(heard.recv().await, None);
    }

    #[test]
    fn a_runtime_that_has_ended_is_not_waited_for() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let (relay, heard) = runtime.block_on(async { relay() });
        drop(runtime);
        for news in 0..1_000_000 {
            relay.send_all(&mut vec![news]);
        }
        drop(heard);
    }
}
