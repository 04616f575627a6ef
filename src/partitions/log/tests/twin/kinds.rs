//! The kinds of operation, and how often a sequence has each.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Append,
    Commit,
    Abort,
    /// A follower's append of several batches.
    Replicate,
    NewEpoch,
    Roll,
    Flush,
    Journal,
    HighWatermark,
    Checkpoint,
    ResumePoint,
    Truncate,
    Reset,
    DeleteRecords,
    Retain,
    Compact,
    Repair,
    Move,
    /// The log restarts after the end of its remote tier, with the producer state from there.
    Download,
    /// The log is replaced by one that is built from its batches.
    Restore,
    Clock,
    Expire,
    CleanRestart,
    Crash,
    PowerFailure,
    /// The recovery that follows an error.
    Recover,
}

impl Kind {
    pub const WEIGHTS: [(Kind, u32); 26] = {
        use Kind::*;
        [
            (Append, 22),
            (Commit, 6),
            (Abort, 6),
            (Replicate, 8),
            (NewEpoch, 2),
            (Roll, 2),
            (Flush, 4),
            (Journal, 5),
            (HighWatermark, 8),
            (Checkpoint, 3),
            (ResumePoint, 2),
            (Truncate, 4),
            (Reset, 1),
            (DeleteRecords, 2),
            (Retain, 2),
            (Compact, 4),
            (Repair, 2),
            (Move, 2),
            (Download, 3),
            (Restore, 1),
            (Clock, 4),
            (Expire, 4),
            (CleanRestart, 2),
            (Crash, 2),
            (PowerFailure, 1),
            (Recover, 2),
        ]
    };

    pub const WHILE_DAMAGED: [Kind; 17] = {
        use Kind::*;
        [
            Replicate,
            Replicate,
            NewEpoch,
            Roll,
            Flush,
            Journal,
            HighWatermark,
            Checkpoint,
            ResumePoint,
            Truncate,
            DeleteRecords,
            Retain,
            Clock,
            CleanRestart,
            Crash,
            PowerFailure,
            Recover,
        ]
    };

    pub const FALLIBLE: [Kind; 17] = {
        use Kind::*;
        [
            Append,
            Commit,
            Abort,
            Replicate,
            Roll,
            Flush,
            ResumePoint,
            Truncate,
            Reset,
            Retain,
            Compact,
            Repair,
            Move,
            Download,
            Expire,
            CleanRestart,
            Recover,
        ]
    };
}
