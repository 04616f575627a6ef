//! The place of a partition's log. A thread can detach the log, to work on its files without the partition's lock. The slot then keeps the log's offsets.

use std::fmt;

use dohle_base::types::{LeaderEpoch, Offset};
use dohle_log::PartitionLog;

/// The values of the log that are available under every guard. Only `FlushGuard::log` and `WriteGuard::log_mut` lead to the log itself.
#[derive(Debug)]
pub(in crate::partition) struct LogSlot(Slot);

#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "the log is nearly always attached"
)]
enum Slot {
    Attached(PartitionLog),
    Detached(DetachedLog),
}

/// The log as it was when it was detached.
#[derive(Debug)]
struct DetachedLog {
    log_start_offset: Offset,
    log_end_offset: Offset,
    durable_offset: Offset,
    recovery_point: Offset,
    first_unstable_offset: Option<Offset>,
    log_start_epoch: Option<LeaderEpoch>,
    latest_epoch: Option<LeaderEpoch>,
    size_bytes: u64,
    segment_count: usize,
    are_producers_unknown: bool,
    needs_recovery: bool,
    /// A reader has skipped the partition, and must be woken when the log is attached again.
    is_awaited: bool,
}

macro_rules! always_available {
    ($($name:ident -> $type:ty),* $(,)?) => {
        impl LogSlot {
            $(pub(in crate::partition) fn $name(&self) -> $type {
                match &self.0 {
                    Slot::Attached(log) => log.$name(),
                    Slot::Detached(log) => log.$name,
                }
            })*

            pub(super) fn detach(&mut self) -> PartitionLog {
                let detached = DetachedLog { $($name: self.$name(),)* is_awaited: false };
                match std::mem::replace(&mut self.0, Slot::Detached(detached)) {
                    Slot::Attached(log) => log,
                    Slot::Detached(_) => unreachable!("the log is already detached"),
                }
            }
        }
    };
}

always_available! {
    log_start_offset -> Offset,
    log_end_offset -> Offset,
    durable_offset -> Offset,
    recovery_point -> Offset,
    first_unstable_offset -> Option<Offset>,
    log_start_epoch -> Option<LeaderEpoch>,
    latest_epoch -> Option<LeaderEpoch>,
    size_bytes -> u64,
    segment_count -> usize,
    are_producers_unknown -> bool,
    needs_recovery -> bool,
}

impl LogSlot {
    pub(in crate::partition) fn new(log: PartitionLog) -> Self {
        Self(Slot::Attached(log))
    }

    pub(super) fn attached(&self) -> &PartitionLog {
        match &self.0 {
            Slot::Attached(log) => log,
            Slot::Detached(_) => unreachable!("only an OffsetsGuard can find the log detached"),
        }
    }

    pub(super) fn attached_mut(&mut self) -> &mut PartitionLog {
        match &mut self.0 {
            Slot::Attached(log) => log,
            Slot::Detached(_) => unreachable!("only an OffsetsGuard can find the log detached"),
        }
    }

    pub(super) fn is_detached(&self) -> bool {
        matches!(&self.0, Slot::Detached(_))
    }

    /// Whether a reader has already found the log detached.
    pub(super) fn is_awaited(&self) -> bool {
        matches!(&self.0, Slot::Detached(log) if log.is_awaited)
    }

    /// If the log is detached, makes its return wake all readers, and returns true.
    pub(super) fn await_if_detached(&mut self) -> bool {
        if let Slot::Detached(log) = &mut self.0 {
            log.is_awaited = true;
        }
        self.is_detached()
    }
}

impl fmt::Display for LogSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Slot::Attached(log) => write!(f, "{}", log.topic_partition()),
            Slot::Detached(_) => f.write_str("a detached log"),
        }
    }
}
