//! The faulty object store, and the drivers of the uploader and the sweeper, which follow `services/zones/service/transfers.rs` and `services/zones/service/peers.rs`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::mutation::Mutation;
use super::world::{Event, Faults, TIMEOUT_MS, World};
use crate::runner::{count, trace};
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_zones_logic::object::{self, Entry, Section};
use dohle_zones_logic::pointer::ObjectId;
use dohle_zones_logic::sweep::{INTERVAL_TIMEOUTS, object_name};
use dohle_zones_logic::uploader::Action;

pub(super) const SWEEP_MS: u64 = INTERVAL_TIMEOUTS * TIMEOUT_MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Slow,
    Down,
    /// An upload succeeds, but reports a failure.
    LostResponses,
    /// An upload reports a failure, and completes much later.
    LateUploads,
    DamagedObjects,
    MissingObjects,
    /// The store is down for this broker only.
    CutOff(NodeId),
}

#[derive(Default)]
pub(super) struct Store {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// The keys that a lost cluster has left behind.
    pub(super) foreign: Vec<String>,
    uploading: BTreeMap<ObjectId, Vec<u8>>,
    /// The last fault, and when it ends.
    fault: Option<(Fault, u64)>,
}

#[derive(Debug)]
pub(super) enum StoreEvent {
    Stored(ObjectId),
    /// The response to an upload. A failed upload has no sections.
    Uploaded(NodeId, ObjectId, Option<BTreeMap<NodeId, Section>>),
    Downloaded {
        uploader: NodeId,
        receiver: NodeId,
        id: ObjectId,
        section: Section,
    },
    Sweep(NodeId),
}

impl World {
    pub(super) fn start_store_fault(&mut self, node: NodeId) {
        let faults = [
            Fault::Slow,
            Fault::Down,
            Fault::LostResponses,
            Fault::LateUploads,
            Fault::DamagedObjects,
            Fault::MissingObjects,
            Fault::CutOff(node),
        ];
        let (fault, until) = (
            self.chance.pick(&faults).unwrap(),
            self.now + self.chance.between(20, 300),
        );
        trace(self.now, || format!("store fault {fault:?} until {until}"));
        self.store.fault = Some((fault, until));
    }

    fn store_fault(&self, node: NodeId) -> Option<Fault> {
        match self.store.fault.filter(|(_, until)| self.now < *until)?.0 {
            Fault::CutOff(isolated) => (isolated == node).then_some(Fault::Down),
            fault => Some(fault),
        }
    }

    fn store_latency_ms(&mut self, node: NodeId) -> u64 {
        let is_slow = self.store_fault(node) == Some(Fault::Slow);
        self.chance
            .between(5, if is_slow { 6 * TIMEOUT_MS } else { 30 })
    }

    pub(super) fn poll_uploader(&mut self, node: NodeId) {
        let now = Tick(self.now);
        for action in self.broker(node).uploader.poll(now) {
            match action {
                Action::Upload(id, entries) => {
                    self.upload(node, id, &entries);
                    self.broker(node).cache.insert(now, node, id, entries);
                }
                Action::Settle(id, holders) => {
                    trace(self.now, || format!("{id:?} settles with {holders:?}"));
                    for connection in self.broker(node).sessions.remove(&id).unwrap_or_default() {
                        self.update_session(connection, |forwarder| {
                            forwarder.on_settled(id, &holders)
                        });
                    }
                }
                Action::Report(..) => count("failed transfers", 1),
                Action::Delete(id) => self.delete(node, &object_name(id)),
            }
        }
    }

    fn upload(&mut self, node: NodeId, id: ObjectId, entries: &[Entry]) {
        self.history.uploaded_batches += entries.len();
        let (bytes, sections) = object::encode(node, entries);
        let latency_ms = self.store_latency_ms(node);
        let (stored_after_ms, is_success) = match self.store_fault(node) {
            Some(Fault::Down) => (None, false),
            Some(Fault::MissingObjects) => (None, true),
            Some(Fault::LostResponses) => (Some(latency_ms), false),
            Some(Fault::LateUploads) => (Some(latency_ms + self.chance.below(SWEEP_MS)), false),
            _ => (Some(latency_ms), true),
        };
        if let Some(delay_ms) = stored_after_ms {
            self.store.uploading.insert(id, bytes);
            self.schedule(delay_ms, Event::Store(StoreEvent::Stored(id)));
        }
        self.schedule(
            latency_ms,
            Event::Store(StoreEvent::Uploaded(
                node,
                id,
                is_success.then_some(sections),
            )),
        );
    }

    fn download(
        &mut self,
        node: NodeId,
        id: ObjectId,
        Section { range, crc }: Section,
    ) -> Option<Vec<Entry>> {
        let stored = self.store.objects.get(&object_name(id))?;
        let mut bytes = stored[range.start as usize..range.end as usize].to_vec();
        match self.store_fault(node) {
            Some(Fault::Down) => return None,
            Some(Fault::DamagedObjects) => {
                let position = self.chance.below(bytes.len() as u64) as usize;
                bytes[position] ^= 1;
            }
            _ => {}
        }
        let crc = if self.mutation == Mutation::SkipChecksum {
            crc32c::crc32c(&bytes)
        } else {
            crc
        };
        object::decode(Bytes::from(bytes), crc)
    }

    fn delete(&mut self, node: NodeId, name: &str) {
        if self.store_fault(node) != Some(Fault::Down) && !self.injects(Faults::Store, 50) {
            self.store.objects.remove(name);
        }
    }

    fn sweep(&mut self, node: NodeId) {
        let broker = self.broker(node);
        let is_in_use = std::mem::take(&mut broker.was_in_use) || broker.metadata.uses_bucket;
        let is_due = broker.sweeper.is_due(is_in_use) || broker.foreign_sweeper.is_due();
        if !is_due || self.store_fault(node) == Some(Fault::Down) {
            return;
        }
        let (now, keys) = (Tick(self.now), self.store.foreign.clone());
        let orphans = self.broker(node).foreign_sweeper.on_listing(now, keys);
        self.store.foreign.retain(|key| !orphans.contains(key));
        let names: Vec<String> = self.store.objects.keys().cloned().collect();
        for orphan in self.broker(node).sweeper.on_listing(names) {
            if self.faults == Faults::None {
                self.history
                    .fail(format!("object {orphan} was orphaned without a fault"));
            }
            self.delete(node, &orphan);
        }
    }

    /// After a crash, the new uploader ignores the responses for its predecessor's objects.
    pub(super) fn on_store_event(&mut self, event: StoreEvent) {
        match event {
            StoreEvent::Stored(id) => {
                let bytes = self.store.uploading.remove(&id).unwrap();
                self.store.objects.insert(object_name(id), bytes);
            }
            StoreEvent::Uploaded(uploader, id, sections) => {
                if self
                    .broker(uploader)
                    .uploader
                    .on_uploaded(id, sections.is_some())
                {
                    for (receiver, section) in sections.unwrap_or_default() {
                        let latency_ms = self.store_latency_ms(receiver);
                        self.schedule(
                            latency_ms,
                            Event::Store(StoreEvent::Downloaded {
                                uploader,
                                receiver,
                                id,
                                section,
                            }),
                        );
                    }
                }
                self.poll_uploader(uploader);
            }
            StoreEvent::Downloaded {
                uploader,
                receiver,
                id,
                section,
            } => {
                let (now, entries) = (Tick(self.now), self.download(receiver, id, section));
                self.broker(uploader)
                    .uploader
                    .on_downloaded(id, receiver, entries.is_some());
                if let Some(entries) = entries {
                    self.broker(receiver)
                        .cache
                        .insert(now, receiver, id, entries);
                }
                self.poll_uploader(uploader);
            }
            StoreEvent::Sweep(_) if self.mutation == Mutation::NoSweep => {}
            StoreEvent::Sweep(node) => {
                self.sweep(node);
                self.schedule(SWEEP_MS, Event::Store(StoreEvent::Sweep(node)));
            }
        }
    }
}
