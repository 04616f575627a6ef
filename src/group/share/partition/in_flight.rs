//! The delivery state of an in-flight record.

use std::sync::Arc;

use dohle_base::state_machine::Tick;

/// A member's hold on records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    pub member: Arc<str>,
    pub until: Tick,
}

/// What becomes of records, by the numbers that Kafka stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeliveryState {
    /// To be delivered, for the first time or again.
    Available,
    Acknowledged,
    /// Given up, and on its way to the dead letter queue (KIP-1191).
    Archiving,
    /// Given up, or never there.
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

    /// Whether nobody gets it any more.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Acknowledged | Self::Archived)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordState {
    Is(DeliveryState),
    /// Its member gave it back, and nobody gets it before then. It is stored as available.
    Resting(Tick),
    /// A member has it.
    Acquired(Lock),
    /// What its member said of it is being stored, by the write of this number.
    Settling {
        lock: Lock,
        becomes: DeliveryState,
        write: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InFlight {
    /// How often it was given out.
    pub deliveries: i16,
    pub state: RecordState,
    /// It is given up by the word of its member, not for its deliveries. That is not stored.
    pub is_rejected: bool,
}

impl InFlight {
    /// Nobody had it yet.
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
