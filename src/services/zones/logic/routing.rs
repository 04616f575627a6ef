//! Decides whether a produced batch is appended at once, forwarded, or delayed for the bucket.
//!
//! Invariants:
//!
//! * A batch waits for the store only while this broker shows itself to the client as the leader. Otherwise the client moves at its next metadata refresh,
//!   and its later batches would overtake the waiting one.
//! * A batch is uploaded only if its leader will receive it, because only a leader that has the batch in its cache can send stubs.

use crate::uploader::Fallback;
use dohle_base::types::NodeId;

/// A broker's view of a partition and of the client that writes to it.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub me: NodeId,
    pub leader: NodeId,
    /// The local replica leads. It learns of an election before `leader` changes.
    pub is_leading: bool,
    pub isr: &'a [NodeId],
    /// An in-sync replica is outside the leader's zone.
    pub spans_zones: bool,
    pub uses_bucket: bool,
    /// The result of `proxy::choose`.
    pub proxy: Option<NodeId>,
    /// See `ExemptClients`.
    pub is_exempt: bool,
    /// See `Forwarder::is_ordering`.
    pub is_ordering: bool,
}

#[derive(Default)]
pub struct Route {
    /// `None` if the batch skips the forwarder. Empty if the forwarder sends it directly.
    pub receivers: Option<Vec<NodeId>>,
    /// The bytes to report as bypassing the bucket.
    pub fallback: Option<(Fallback, usize)>,
}

impl View<'_> {
    /// `choose_path` calls `Uploader::choose_path`. It runs only for a batch that may wait for the store.
    pub fn route(
        &self,
        bytes: usize,
        choose_path: impl FnOnce() -> Result<Vec<NodeId>, Fallback>,
    ) -> Route {
        let is_proxy = self.proxy == Some(self.me);
        if !is_proxy && self.leader != self.me && !self.is_leading {
            return Route::default();
        }
        let direct = |fallback| Route {
            receivers: (is_proxy || self.is_ordering).then(Vec::new),
            fallback,
        };
        if !self.uses_bucket || !self.spans_zones || !self.may_delay() {
            return direct(None);
        }
        match choose_path() {
            Ok(receivers) if receivers.contains(&self.leader) => {
                let missing = self.isr.len() - receivers.len();
                Route {
                    receivers: Some(receivers),
                    fallback: (missing > 0)
                        .then(|| (Fallback::Store, bytes * missing / (self.isr.len() - 1))),
                }
            }
            Ok(_) => direct(Some((Fallback::Store, bytes))),
            Err(reason) => direct(Some((reason, bytes))),
        }
    }

    fn may_delay(&self) -> bool {
        let shown = self.proxy.filter(|_| !self.is_exempt);
        shown.unwrap_or(self.leader) == self.me
    }
}

/// The effect of a metadata update on a topic that used the bucket before the update.
pub struct TopicUpdate {
    pub uses_bucket: bool,
    /// A leader, an ISR or an assignment has changed.
    pub changes_partitions: bool,
    /// A broker's state, rack or listeners have changed.
    pub changes_brokers: bool,
}

impl TopicUpdate {
    /// Whether to call `Forwarder::expedite` for the topic.
    pub fn may_move_clients(&self) -> bool {
        !self.uses_bucket || self.changes_partitions || self.changes_brokers
    }
}
