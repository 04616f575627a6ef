//! Decides how a follower ends a waiting fetch when it gains a partition, whose producers must not wait for that fetch to time out.
//!
//! The follower sends an interrupt on its connection (`common/protocol/durable_offsets.rs`). If the leader does not support that, or does not respond, the
//! follower opens another connection. It closes the old one only after the new one is authenticated, so a connection limit cannot stop replication.

/// Partition changes arrive in bursts. With this delay, one new connection serves a whole burst.
const BURST_MS: u64 = 3;
/// A leader that ignores an interrupt for this long may have restarted at another address.
const UNRESPONSIVE_MS: u64 = 5_000;

/// Whether the leader at the other end of a connection supports interrupts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum InterruptSupport {
    /// The leader has not responded on this connection yet.
    #[default]
    Unknown,
    Missing,
    Present,
}

impl InterruptSupport {
    /// `field` is the value of dohle's tagged field in a fetch response.
    pub fn of(field: Option<&[u8]>) -> Self {
        match field {
            Some([1..=u8::MAX, ..]) => Self::Present,
            _ => Self::Missing,
        }
    }

    /// The first fetch on a connection does not wait, because it could not be interrupted.
    pub fn max_wait_ms(self, configured: i32) -> i32 {
        match self {
            Self::Unknown => 0,
            Self::Missing | Self::Present => configured,
        }
    }

    /// How long a follower that has gained a partition waits for the response before it opens another connection.
    pub fn reconnect_after_ms(self) -> u64 {
        match self {
            Self::Missing => BURST_MS,
            Self::Unknown | Self::Present => UNRESPONSIVE_MS,
        }
    }
}
