//! Drives each node's real uploader with a slow and failing object store, and checks that one slow receiver does not delay a quorum.

use std::collections::BTreeMap;

use crate::chance::Chance;
use crate::event_queue::EventQueue;
use crate::replication::cluster::Cluster;
use crate::runner::Check;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_zones_logic::object::{self, Entry};
use dohle_zones_logic::pointer::ObjectId;
use dohle_zones_logic::uploader::{Action, Limits, Uploader};

const LIMITS: Limits = Limits {
    interval_ms: 10,
    object_bytes: 1 << 20,
    timeout_ms: 100,
    min_bytes_per_second: 0,
};

enum Event {
    Uploaded(Vec<Entry>),
    Downloaded(NodeId, Vec<Entry>),
}

/// An object with a batch for a quorum set.
#[derive(Default)]
pub(super) struct QuorumObject {
    started: u64,
    pending_downloads: usize,
    has_copy: bool,
    deadline: Option<u64>,
}

/// The transfers of one process.
pub(super) struct Transfers {
    at: usize,
    pub(super) deaths: u64,
    pub(super) uploader: Uploader,
    pub(super) quorum_objects: BTreeMap<ObjectId, QuorumObject>,
    chance: Chance,
    events: EventQueue<(ObjectId, Event)>,
}

impl Transfers {
    pub(super) fn new(cluster: &mut Cluster, at: usize) -> Self {
        Self {
            at,
            deaths: cluster.nodes[at].deaths,
            uploader: Uploader::new(NodeId(cluster.nodes[at].id), LIMITS, cluster.chance.next()),
            quorum_objects: BTreeMap::new(),
            chance: Chance::new(cluster.chance.next()),
            events: EventQueue::new(),
        }
    }

    /// Returns the objects that have settled, with the nodes that have them.
    pub(super) fn step(&mut self, cluster: &mut Cluster) -> Check<Vec<(ObjectId, Vec<NodeId>)>> {
        let (now, me) = (cluster.now, NodeId(cluster.nodes[self.at].id));
        while let Some((_, (id, event))) = self.events.pop(now) {
            match event {
                Event::Uploaded(entries) => self.on_uploaded(now, me, id, &entries),
                Event::Downloaded(receiver, entries) => {
                    self.on_downloaded(cluster, id, receiver, entries)
                }
            }
        }
        let mut settled = Vec::new();
        for action in self.uploader.poll(Tick(now)) {
            match action {
                Action::Upload(id, entries) => {
                    self.quorum_objects
                        .entry(id)
                        .and_modify(|object| object.started = now);
                    cluster.nodes[self.at]
                        .cache
                        .insert(Tick(now), me, id, entries.clone());
                    self.schedule(now, 10, (id, Event::Uploaded(entries)));
                }
                Action::Settle(id, holders) => {
                    cluster.note(self.at, format_args!("settles {id:?} with {holders:?}"));
                    let deadline = self
                        .quorum_objects
                        .remove(&id)
                        .and_then(|object| object.deadline);
                    if deadline.is_some_and(|deadline| now > deadline) {
                        return Err(format!("{id:?} waited for its slowest receiver"));
                    }
                    settled.push((id, holders));
                }
                Action::Report(..) | Action::Delete(_) => {}
            }
        }
        Ok(settled)
    }

    fn schedule(&mut self, now: u64, slow_permille: u64, event: (ObjectId, Event)) {
        let latency_ms = match self.chance.permille(slow_permille) {
            true => self.chance.below(2 * LIMITS.timeout_ms),
            false => self.chance.between(3, 6),
        };
        self.events
            .push(now + latency_ms, self.chance.next(), event);
    }

    fn on_uploaded(&mut self, now: u64, me: NodeId, id: ObjectId, entries: &[Entry]) {
        if !self.uploader.on_uploaded(id, !self.chance.permille(10)) {
            return;
        }
        let (bytes, sections) = object::encode(me, entries);
        self.quorum_objects
            .entry(id)
            .and_modify(|object| object.pending_downloads = sections.len());
        for (receiver, section) in sections {
            let range = section.range.start as usize..section.range.end as usize;
            let entries = object::decode(bytes[range].to_vec().into(), section.crc).unwrap();
            self.schedule(now, 50, (id, Event::Downloaded(receiver, entries)));
        }
    }

    fn on_downloaded(
        &mut self,
        cluster: &mut Cluster,
        id: ObjectId,
        receiver: NodeId,
        entries: Vec<Entry>,
    ) {
        let (now, node) = (cluster.now, &mut cluster.nodes[receiver.0 as usize - 1]);
        let is_cached = node.is_running && !self.chance.permille(10);
        // Some batches are evicted before they are used.
        if is_cached && !self.chance.permille(50) {
            node.cache.insert(Tick(now), receiver, id, entries);
        }
        self.uploader.on_downloaded(id, receiver, is_cached);
        if let Some(object) = self.quorum_objects.get_mut(&id) {
            object.pending_downloads -= 1;
            object.has_copy |= is_cached;
            if object.has_copy && object.pending_downloads == 1 {
                object.deadline = Some(now + (now - object.started) + LIMITS.interval_ms);
            }
        }
    }
}
