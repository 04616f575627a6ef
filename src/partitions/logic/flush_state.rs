//! A partition's progress through its log directory's flusher.
//!
//! | from | to | when |
//! | --- | --- | --- |
//! | `Idle` | `Timed` | the log has unflushed records, and `flush.ms` limits their age |
//! | `Idle`, `Timed` | `Queued` | a flush is due, and no flush of the files is in progress |
//! | any request | `Queued` | a flush could not start, and is retried |
//! | any request | `Idle` | a flush begins, or a hold ends |
//!
//! A *hold* suspends flushes while a copy in another directory replaces the log. Requests accumulate during a hold, but the flusher drops
//! the partition from its queue, so the caller requests a flush again after the hold.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Request {
    #[default]
    Idle,
    Timed,
    Queued,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FlushState {
    request: Request,
    /// The segment files are being flushed outside the flusher's rounds, which skip the partition meanwhile.
    is_flushing_files: bool,
    is_held: bool,
}

impl FlushState {
    /// Returns whether the caller must add the partition to the flusher's queue.
    pub fn request(&mut self) -> bool {
        let is_new = self.request != Request::Queued && !self.is_flushing_files;
        if is_new {
            self.request = Request::Queued;
        }
        is_new
    }

    /// Returns whether the caller must start the `flush.ms` timer.
    pub fn request_later(&mut self) -> bool {
        let is_new = self.request == Request::Idle;
        if is_new {
            self.request = Request::Timed;
        }
        is_new
    }

    /// Records that the partition is queued again, because its flush could not start.
    pub fn on_retry_queued(&mut self) {
        self.request = Request::Queued;
    }

    /// Consumes the request, and returns true, unless flushes are held.
    pub fn begin(&mut self) -> bool {
        if !self.is_held {
            self.request = Request::Idle;
        }
        !self.is_held
    }

    pub fn is_flushing_files(&self) -> bool {
        self.is_flushing_files
    }

    /// Returns false if a flush of the files is already in progress. Otherwise, `end_files` must follow.
    pub fn begin_files(&mut self) -> bool {
        !std::mem::replace(&mut self.is_flushing_files, true)
    }

    pub fn end_files(&mut self) {
        assert!(
            std::mem::take(&mut self.is_flushing_files),
            "a flush of the segment files ended without having begun"
        );
    }

    pub fn is_held(&self) -> bool {
        self.is_held
    }

    pub fn hold(&mut self) {
        self.is_held = true;
    }

    /// Ends the hold. Returns whether there was one.
    pub fn release(&mut self) -> bool {
        let was_held = std::mem::take(&mut self.is_held);
        if was_held {
            self.request = Request::Idle;
        }
        was_held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_is_queued_once_per_flush() {
        let mut flush = FlushState::default();
        assert!(flush.request_later() && !flush.request_later());
        assert!(flush.request() && !flush.request() && !flush.request_later());
        assert!(flush.begin() && flush.begin_files());
        assert!(!flush.request() && !flush.begin_files());
        flush.end_files();
        assert!(flush.request());
    }

    #[test]
    fn request_during_a_hold_can_be_repeated_after_it() {
        let mut flush = FlushState::default();
        flush.hold();
        assert!(flush.request() && !flush.begin() && !flush.request());
        assert!(flush.release() && !flush.release());
        assert!(flush.request() && flush.begin());
    }
}
