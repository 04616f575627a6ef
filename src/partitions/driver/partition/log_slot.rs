//! The place of a partition's log. A thread can detach the log, to work on its files without the partition's lock. The slot then keeps the log's offsets.

use std::ops::{Deref, DerefMut};

use dohle_base::types::{LeaderEpoch, Offset};
use dohle_log::PartitionLog;

/// Only `StateLock::lock_while_detached` and `lock_for_reader` can return a state whose log is detached. Their callers must use the methods of this
/// type, and no others of the log.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "the log is nearly always attached"
)]
pub(super) enum LogSlot {
    Attached(PartitionLog),
    Detached(DetachedLog),
}

/// The log as it was when it was detached.
#[derive(Debug)]
pub(super) struct DetachedLog {
    log_start_offset: Offset,
    log_end_offset: Offset,
    durable_offset: Offset,
    recovery_point: Offset,
    first_unstable_offset: Option<Offset>,
    log_start_epoch: Option<LeaderEpoch>,
    latest_epoch: Option<LeaderEpoch>,
    size_bytes: u64,
    segment_count: usize,
    /// A reader has skipped the partition, and must be woken when the log is attached again.
    is_awaited: bool,
}

macro_rules! always_available {
    ($($name:ident -> $type:ty),* $(,)?) => {
        impl LogSlot {
            $(pub(super) fn $name(&self) -> $type {
                match self {
                    Self::Attached(log) => log.$name(),
                    Self::Detached(log) => log.$name,
                }
            })*

            pub(super) fn detach(&mut self) -> PartitionLog {
                let detached = DetachedLog { $($name: self.$name(),)* is_awaited: false };
                match std::mem::replace(self, Self::Detached(detached)) {
                    Self::Attached(log) => log,
                    Self::Detached(_) => unreachable!("the log is already detached"),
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
}

impl LogSlot {
    pub(super) fn is_detached(&self) -> bool {
        matches!(self, Self::Detached(_))
    }

    /// Whether a reader has already found the log detached.
    pub(super) fn is_awaited(&self) -> bool {
        matches!(self, Self::Detached(log) if log.is_awaited)
    }

    /// If the log is detached, makes its return wake all readers, and returns true.
    pub(super) fn await_if_detached(&mut self) -> bool {
        if let Self::Detached(log) = self {
            log.is_awaited = true;
        }
        self.is_detached()
    }
}

impl Deref for LogSlot {
    type Target = PartitionLog;

    fn deref(&self) -> &PartitionLog {
        match self {
            Self::Attached(log) => log,
            Self::Detached(_) => unreachable!("the log is detached"),
        }
    }
}

impl DerefMut for LogSlot {
    fn deref_mut(&mut self) -> &mut PartitionLog {
        match self {
            Self::Attached(log) => log,
            Self::Detached(_) => unreachable!("the log is detached"),
        }
    }
}
