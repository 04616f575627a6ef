//! Queues for the memory of a large frame, so that one application's frames do not delay those of another.
//!
//! Each application has one frame of each size in the budget's queue, so applications take turns. That is not enough if stalled frames hold all
//! the memory. Each application may therefore also have one produce request in a small reserve.

use tokio::sync::{Semaphore, SemaphorePermit};

use dohle_base::memory::{Budget, Lease, Purpose};
use dohle_host::sharing::{Application, Permit, Permits, lease_in_turn};

static RESERVE_TURNS: Permits = Permits::new(1);
static RESERVE: Semaphore = Semaphore::const_new(8);
/// A frame in the reserve may have this fraction of the budget.
const RESERVED_FRAME_DIVISOR: usize = 128;

/// The memory of one frame.
pub(crate) struct FrameLease {
    pub lease: Lease,
    _reserve: Option<(Permit, SemaphorePermit<'static>)>,
}

impl From<Lease> for FrameLease {
    fn from(lease: Lease) -> Self {
        Self {
            lease,
            _reserve: None,
        }
    }
}

/// The caller must poll or drop the future, because the application's other frames wait behind it.
pub(crate) async fn acquire(
    budget: Budget,
    application: Application,
    purpose: Purpose,
    bytes: usize,
) -> FrameLease {
    let queued = lease_in_turn(&budget, application, purpose, bytes);
    let reserved = async {
        if purpose != Purpose::Requests || bytes > budget.limit_bytes() / RESERVED_FRAME_DIVISOR {
            return None;
        }
        Some((
            RESERVE_TURNS.acquire(application).await,
            RESERVE.acquire().await.ok()?,
        ))
    };
    tokio::select! {
        biased;
        lease = queued => lease.into(),
        Some(permits) = reserved => FrameLease { lease: budget.charge(purpose, bytes), _reserve: Some(permits) },
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::FuturesUnordered;
    use futures_util::{FutureExt, StreamExt};

    use super::*;

    const MIB: usize = 1 << 20;

    fn frame(budget: &Budget, client_id: &str) -> impl Future<Output = FrameLease> + use<> {
        let application = Application::new([127, 0, 0, 1].into(), "", client_id);
        acquire(budget.clone(), application, Purpose::Requests, MIB)
    }

    #[tokio::test]
    async fn applications_take_turns() {
        let budget = Budget::new(8 * MIB);
        let held = frame(&budget, "flood").await;
        let ids = std::iter::repeat_n("flood", 50).chain(["shop"]);
        let mut frames: FuturesUnordered<_> =
            ids.map(|id| frame(&budget, id).map(move |_| id)).collect();
        assert!(frames.next().now_or_never().is_none());
        drop(held);
        assert!(frames.collect::<Vec<_>>().await[..3].contains(&"shop"));
    }

    #[test]
    fn stalled_frames_block_only_their_own_application() {
        let budget = Budget::new(256 * MIB);
        let stalled = Vec::from_iter(std::iter::from_fn(|| {
            frame(&budget, "stalled").now_or_never()
        }));
        assert_eq!(stalled.len(), 33);
        assert!(frame(&budget, "other").now_or_never().is_some());
    }
}
