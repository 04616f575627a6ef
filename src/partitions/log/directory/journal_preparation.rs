//! Fills a journal file with zeros before use, without delaying producers.
//!
//! After a bulk load a disk may be slow for large writes, and small syncs queue behind them. While the file is not needed, it therefore
//! grows in small steps, each followed by a pause many times as long as the step. This runs on its own thread; the flusher sets the urgency.

use std::io::{self, IoSlice};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use dohle_base::disk::storage::File;

const HURRIED_STEP_BYTES: usize = 256 << 10;
const STEP_BYTES: usize = 128 << 10;
/// The pause after a step, as a multiple of the step's duration.
const PAUSE_FACTOR: u32 = if cfg!(test) { 0 } else { 20 };
const MAX_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    #[default]
    Background,
    Urgent,
    Abandoned,
}

/// How soon a file is needed. The level never decreases.
#[derive(Debug, Default)]
pub struct Urgency {
    level: Mutex<Level>,
    level_raised: Condvar,
}

impl Urgency {
    /// A write could use the file now.
    pub fn hurry(&self) {
        self.raise(Level::Urgent);
    }

    /// The file is no longer needed. It keeps its current length, and the next preparation resumes from there.
    pub fn give_up(&self) {
        self.raise(Level::Abandoned);
    }

    fn raise(&self, to: Level) {
        let mut level = self.level.lock();
        if *level < to {
            *level = to;
            self.level_raised.notify_one();
        }
    }

    fn level_after_pause(&self, rest: Duration) -> Level {
        let mut level = self.level.lock();
        if *level == Level::Background && !rest.is_zero() {
            self.level_raised.wait_for(&mut level, rest);
        }
        *level
    }
}

/// Extends the file to `length`, and syncs it. Fails with `Interrupted` if it was canceled.
pub(crate) fn fill(file: &dyn File, length: u64, urgency: &Urgency) -> io::Result<()> {
    let zeros = vec![0; HURRIED_STEP_BYTES];
    let mut position = file.len()?;
    let mut rest = Duration::ZERO;
    while position < length {
        let level = urgency.level_after_pause(rest);
        let step = match level {
            Level::Background => STEP_BYTES,
            Level::Urgent => HURRIED_STEP_BYTES,
            Level::Abandoned => return Err(io::ErrorKind::Interrupted.into()),
        };
        let left = usize::try_from(length - position).unwrap_or(step);
        let chunk = zeros.get(..left.min(step)).unwrap_or(&zeros);
        let started = Instant::now();
        file.write_at(&mut [IoSlice::new(chunk)], position)?;
        position += chunk.len() as u64;
        // Sync in steps, because one sync of the whole file would delay every other flush on the disk until it finished.
        if position < length {
            file.sync_data()?;
        }
        if level == Level::Background {
            rest = (started.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
        }
    }
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::disk::storage::{OpenMode, RealStorage, Storage as _};

    #[test]
    fn a_file_that_was_given_up_is_finished_by_the_next_preparation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let file = RealStorage.open(&path, OpenMode::Create).unwrap();
        fill(&*file, 200_000, &Urgency::default()).unwrap();
        let urgency = Urgency::default();
        urgency.give_up();
        urgency.hurry();
        let given_up = fill(&*file, 3_000_000, &urgency).unwrap_err();
        assert_eq!(given_up.kind(), io::ErrorKind::Interrupted);
        assert_eq!(file.len().unwrap(), 200_000);
        let urgency = Urgency::default();
        urgency.hurry();
        fill(&*file, 3_000_000, &urgency).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), vec![0; 3_000_000]);
    }

    #[test]
    fn a_rest_ends_when_the_file_is_needed() {
        let urgency = Urgency::default();
        std::thread::scope(|scope| {
            let resting = scope.spawn(|| urgency.level_after_pause(Duration::from_secs(3_600)));
            urgency.hurry();
            assert_eq!(resting.join().unwrap(), Level::Urgent);
        });
    }
}
