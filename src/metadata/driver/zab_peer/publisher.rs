//! Passes the member's state to the rest of the node: the image, the lease, the leader and the status. Owned by the metadata thread.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::disconnected::LostServers;
use super::host::NodeHost;
use super::published_state::Watched;
use super::reporter::log_outage;
use super::{MetadataListener, Shown};
use crate::lease::HeldLease;
use dohle_base::memory::{self, Purpose, budget};
use dohle_base::state_machine::Tick;
use dohle_base::types::{PartitionId, TopicId};
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_member::Member;

/// The status is updated only periodically, because building it has a cost.
const STATUS_INTERVAL_MS: i64 = 100;

pub(super) struct Publisher {
    pub image: Arc<ArcSwap<MetadataImage>>,
    pub lease: Arc<HeldLease>,
    pub lost: Arc<LostServers>,
    pub status: Arc<Watched>,
    pub shown: watch::Sender<Shown>,
    status_due: Tick,
    listener: Option<Box<dyn MetadataListener>>,
    /// Unclean elections since this node joined, until the listener is attached. Registering a broker can cause them.
    early_unclean: BTreeSet<(TopicId, PartitionId)>,
    /// Covers the history and the image's entries. The listener charges the topics.
    memory: memory::Lease,
    is_charged: bool,
}

impl Publisher {
    pub(super) fn new(image: MetadataImage, lease: HeldLease, status: Arc<Watched>) -> Self {
        Self {
            image: Arc::new(ArcSwap::from_pointee(image)),
            lease: Arc::new(lease),
            lost: Arc::default(),
            status,
            shown: watch::Sender::default(),
            status_due: Tick(0),
            listener: None,
            early_unclean: BTreeSet::new(),
            memory: budget().charge(Purpose::Metadata, 0),
            is_charged: false,
        }
    }

    pub(super) fn attach(&mut self, mut listener: Box<dyn MetadataListener>) {
        let image = self.image.load_full();
        let mut delta = MetadataDelta::whole(&image);
        delta.unclean = std::mem::take(&mut self.early_unclean);
        listener.on_change(&image, &delta);
        self.listener = Some(listener);
    }

    pub(super) fn is_attached(&self) -> bool {
        self.listener.is_some()
    }

    pub(super) fn remember_unclean(&mut self, elections: &BTreeSet<(TopicId, PartitionId)>) {
        if !self.is_attached() {
            self.early_unclean.extend(elections);
        }
    }

    pub(super) fn publish(&mut self, image: Arc<MetadataImage>, delta: &MetadataDelta) {
        if let Some(listener) = self.listener.as_mut().filter(|_| !delta.is_empty()) {
            listener.on_change(&image, delta);
        }
        self.image.store(image);
        self.is_charged = false;
    }

    pub(super) fn charge_memory(&mut self, member: &Member<NodeHost>) {
        if !std::mem::replace(&mut self.is_charged, true) {
            (self.memory).resize(member.peer().history_bytes() + member.image().entry_bytes());
        }
    }

    pub(super) fn show(&mut self, member: &mut Member<NodeHost>, now: Tick) {
        let shown = Shown {
            leader: member.leader(),
            epoch: member.peer().current_epoch(),
            joined: member.has_joined(),
        };
        let (is_changed, is_due) = (*self.shown.borrow() != shown, now >= self.status_due);
        if is_due {
            self.status_due = now.plus_ms(STATUS_INTERVAL_MS);
            self.show_status(member);
        }
        if is_due || is_changed {
            let (waiting, change) = member.waiting();
            change.inspect(|change| log_outage(*change, waiting.as_ref(), shown.leader));
            self.status.waiting.store(waiting.map(Arc::new));
        }
        if is_changed {
            self.shown.send_replace(shown);
        }
    }

    fn show_status(&self, member: &mut Member<NodeHost>) {
        self.status.show(member.peer().status());
        if member.registration().is_some() {
            self.status.was_registered.store(true, Ordering::Relaxed);
        }
        let preview = || member.preview(self.lease.preview_after(member.image()));
        let preview = (!self.lease.holds()).then(preview).flatten();
        self.lease.set_preview(preview, member.heard_until());
    }
}
