//! Wakes tasks from a thread outside the runtime by relaying the wakeup through a task inside it.
//!
//! When a task is woken from outside, Tokio wakes two workers: one runs the task, and the other searches for more work in vain. A relay is a
//! pipe, so it wakes only the worker that is polling the sockets.

use std::io::{self, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::unix::pipe::Receiver;

/// Dropped, it lets what was said be heard, and then nothing more.
#[derive(Debug)]
pub(crate) struct WakeupRelay<T> {
    said: Arc<Mutex<Vec<T>>>,
    pipe: PipeWriter,
}

impl<T: Send + 'static> WakeupRelay<T> {
    /// A task of the caller's runtime calls `hear` with each thing, in the order in which they were said.
    pub(crate) fn start(hear: impl FnMut(T) + Send + 'static) -> io::Result<Self> {
        let (reader, pipe) = io::pipe()?;
        let reader = Receiver::from_owned_fd(OwnedFd::from(reader))?;
        let said = Arc::default();
        tokio::spawn(listen(reader, Arc::clone(&said), hear));
        Ok(Self { said, pipe })
    }

    /// Empties `news`. Does not wait, but for others who say something.
    pub(crate) fn say(&self, news: &mut Vec<T>) {
        if news.is_empty() {
            return;
        }
        let mut said = self.said.lock();
        let is_rung = !said.is_empty();
        said.append(news);
        drop(said);
        if !is_rung {
            self.ring();
        }
    }

    /// There is at most one byte for each time that the task has taken everything: the pipe is never full.
    fn ring(&self) {
        // Without a reader the runtime has ended, and everybody who would listen.
        let _ = (&self.pipe).write(&[1]);
    }
}

async fn listen<T>(mut pipe: Receiver, said: Arc<Mutex<Vec<T>>>, mut hear: impl FnMut(T)) {
    use tokio::io::AsyncReadExt;
    let mut rings = [0; 64];
    loop {
        let rung = pipe.read(&mut rings).await;
        // What was said last has been said before the pipe was closed.
        let news = std::mem::take(&mut *said.lock());
        news.into_iter().for_each(&mut hear);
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
        let relay = WakeupRelay::start(move |news| {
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
                relay.say(&mut news);
                assert!(news.is_empty());
            }
        });
        for expected in 0..MANY {
            assert_eq!(heard.recv().await, Some(expected));
        }
        speaker.join().unwrap();
        // The relay is gone, and so is who hears it.
        assert_eq!(heard.recv().await, None);
    }

    /// Nobody hears anything while the test does not wait: one byte of the pipe does for all of it.
    #[tokio::test]
    async fn a_bell_that_is_not_heard_does_not_block_and_rings_once() {
        let (relay, mut heard) = relay();
        for news in 0..1_000_000 {
            relay.say(&mut vec![news]);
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
            relay.say(&mut vec![news]);
        }
        drop(heard);
    }
}
