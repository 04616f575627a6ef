//! The delivery state of an in-flight record.

use std::sync::Arc;

use dohle_base::state_machine::Tick;

/// A member's acquisition lock on records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    pub member: Arc<str>,
    pub until: Tick,
}

/// The delivery state of records. The values are those that Kafka stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeliveryState {
    /// To be delivered, for the first time or again.
    Available,
    Acknowledged,
    /// Undeliverable, and being written to the dead letter queue (KIP-1191).
    Archiving,
    /// Undeliverable, or there is no record at the offset.
    Archived,
}

impl DeliveryState {
    pub fn code(self) -> i8 {
        match self {
            Self::Available => 0,
            Self::Acknowledged => 2,
            Self::Archiving => 3,
            Self::Archived => 4,
        }
    }

    pub fn from_code(code: i8) -> Option<Self> {
        Some(match code {
            0 => Self::Available,
            2 => Self::Acknowledged,
            3 => Self::Archiving,
            4 => Self::Archived,
            _ => return None,
        })
    }

    /// Whether the record will never be delivered again.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Acknowledged | Self::Archived)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordState {
    Is(DeliveryState),
    /// Released by its member, and not redelivered before this time. It is stored as available.
    Delayed(Tick),
    /// Locked by a member.
    Acquired(Lock),
    /// The member's acknowledgement is being stored by the write with the given number.
    Settling {
        lock: Lock,
        becomes: DeliveryState,
        write: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InFlight {
    /// The delivery count.
    pub deliveries: i16,
    pub state: RecordState,
    /// The member rejected the record, as opposed to the record reaching the delivery limit. This flag is not stored.
    pub is_rejected: bool,
}

impl InFlight {
    /// A record that has never been delivered.
    pub const NEW: InFlight = InFlight {
        deliveries: 0,
        state: RecordState::Is(DeliveryState::Available),
        is_rejected: false,
    };

    pub fn is(&self, state: DeliveryState) -> bool {
        self.state == RecordState::Is(state)
    }

    pub fn is_available(&self) -> bool {
        self.is(DeliveryState::Available)
    }
}
