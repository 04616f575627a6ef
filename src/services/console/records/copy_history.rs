//! Remembers the copies that this broker has started, so that a resubmitted confirmation does not copy the records again.

use std::collections::VecDeque;

use parking_lot::Mutex;

use dohle_pages::response::PageError;

const MAX_COPIES: usize = 10_000;

#[derive(Clone, Copy)]
pub(crate) enum CopyState {
    Running,
    Completed,
    Failed,
}

/// The hash of a confirmation and the state of its copy, newest first.
type Copies = VecDeque<(String, CopyState)>;

#[derive(Default)]
pub(crate) struct CopyHistory(Mutex<Copies>);

fn require_absent(copies: &Copies, key: &str) -> Result<(), PageError> {
    let state = match copies.iter().find(|(other, _)| other == key) {
        None => return Ok(()),
        Some((_, CopyState::Running)) => "is still running",
        Some((_, CopyState::Completed)) => "has completed",
        Some((_, CopyState::Failed)) => "has failed, possibly after writing some records",
    };
    Err(PageError::Conflict(format!(
        "this copy was already submitted and {state}; confirm a new preview only to copy the records again"
    )))
}

impl CopyHistory {
    pub(crate) fn require_new(&self, key: &str) -> Result<(), PageError> {
        require_absent(&self.0.lock(), key)
    }

    /// Succeeds only once for each key.
    pub(crate) fn start(&self, key: &str) -> Result<(), PageError> {
        let mut copies = self.0.lock();
        require_absent(&copies, key)?;
        copies.push_front((key.to_owned(), CopyState::Running));
        copies.truncate(MAX_COPIES);
        Ok(())
    }

    pub(crate) fn finish(&self, key: &str, outcome: CopyState) {
        if let Some((_, state)) = self.0.lock().iter_mut().find(|(other, _)| other == key) {
            *state = outcome;
        }
    }
}
