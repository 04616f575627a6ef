//! Performs a member's outputs on the simulated network and disk, and reports its events to the history. It decides nothing for the member.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::app::App;
use crate::chance::digest;
use crate::clients::content_of;
use crate::disk::CrashOutcome;
use crate::history::{Observation, Property, Violation, violated};
use crate::runner::count;
use crate::server::DiskWork;
use crate::trace_format::{brief_message, brief_writes};
use crate::world::{Event, World};
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::MetadataImage;
use dohle_member::{Event as MemberEvent, Failure, Output};
use dohle_zab::{Message, Snapshot, Write, previous_release};

impl World {
    /// Ends a round of inputs. Sometimes the round stays open for further inputs, as on a busy node.
    pub(crate) fn settle_soon(&mut self, node: NodeId) -> Result<(), Violation> {
        if self.chance.permille(self.plan.batching) {
            self.wake_at(node, self.now + self.plan.latency);
            return Ok(());
        }
        self.settle(node)
    }

    /// Lets the member do all work that is due.
    pub(crate) fn settle(&mut self, node: NodeId) -> Result<(), Violation> {
        let (now, mut outputs) = (self.clocks(node), Vec::new());
        let Some(running) = self.running(node) else {
            return Ok(());
        };
        let advanced = running.member.advance(|| now, |it| outputs.push(it));
        self.perform_all(node, outputs, advanced)?;
        self.after_joining(node);
        self.set_timer(node);
        Ok(())
    }

    pub(crate) fn perform_all(
        &mut self,
        node: NodeId,
        outputs: Vec<Output<u64>>,
        result: Result<(), Failure>,
    ) -> Result<(), Violation> {
        let mut writes = Vec::new();
        for output in outputs {
            writes.extend(self.perform(node, output)?);
        }
        // A leader's first proposal can precede the event of its election.
        for work in writes {
            self.begin_write(node, work)?;
        }
        let Err(failure) = result else {
            return Ok(());
        };
        if !matches!(failure, Failure::Conflict(_)) && !self.damages.is_forked {
            return violated(Property::Sanity, format!("{node} fails: {failure}"));
        }
        count("exits", 1);
        self.note(|| format!("{node} exits: {failure}"));
        self.process(node).finish_writes();
        self.crash(node, CrashOutcome::Everything);
        Ok(())
    }

    fn perform(
        &mut self,
        node: NodeId,
        output: Output<u64>,
    ) -> Result<Option<DiskWork>, Violation> {
        match output {
            Output::Send(to, message) => {
                let message = over_the_wire(message, self.process(node).identity.hello.version)?;
                self.note(|| format!("  {node} sends to {to}: {}", brief_message(&message)));
                (self.network).send(node, to, message, self.now, &mut self.chance);
            }
            Output::Close(other, _) => self.close(node, other),
            Output::Dial(targets) => {
                self.note(|| format!("  {node} dials {:?}", targets.keys()));
                targets.keys().for_each(|to| self.connect_soon(node, *to));
                self.process(node).targets = targets;
            }
            Output::Probe(address) => self.probe(node, &address),
            Output::Identify(identity) => self.process(node).identity = identity,
            Output::Persist(persist) => return Ok(Some(DiskWork::Persist(persist))),
            Output::Quarantine(_) => self.on_divergence(node)?,
            Output::WriteSnapshot(image, voters) => {
                let (zxid, body) = self.encode(node, &image);
                let snapshot = Snapshot { zxid, voters, body };
                return Ok(Some(DiskWork::BeforeSnapshot(snapshot)));
            }
            Output::ShortenLog(zxid) => return Ok(Some(DiskWork::AfterSnapshot(zxid))),
            Output::TakeSnapshot(image) => {
                let (zxid, body) = self.encode(node, &image);
                let (life, at) = (self.servers[&node].life, self.chance.latency(2_000));
                self.schedule(self.now + at, Event::SnapshotTaken(node, life, zxid, body));
            }
            Output::Publish { image, .. } => self.check_leases_against(node, &image)?,
            Output::Lease(until) => {
                self.process(node).lease_until = until;
                self.check_lease_of(node)?;
            }
            Output::Respond(token, response) => self.on_response(node, token, response)?,
            Output::Handover(_) => {}
            Output::Event(event) => self.on_event(node, event)?,
        }
        Ok(None)
    }

    /// Remembers which proposals the snapshot stands for.
    fn encode(&mut self, node: NodeId, image: &Arc<MetadataImage>) -> (Zxid, Bytes) {
        count("snapshots", 1);
        let (zxid, body, app) = (image.applied(), image.to_snapshot(), self.process(node).app);
        self.snapshots.insert(digest(zxid.0, &body), app);
        (zxid, body.into())
    }

    pub(crate) fn decode(&self, node: NodeId, zxid: Zxid, body: &[u8]) -> Result<App, Violation> {
        match self.snapshots.get(&digest(zxid.0, body)) {
            Some(app) => Ok(*app),
            None => violated(
                Property::Sanity,
                format!("no node has taken the snapshot of {node}"),
            ),
        }
    }

    fn on_event(&mut self, node: NodeId, event: MemberEvent) -> Result<(), Violation> {
        match event {
            MemberEvent::Applied { proposal, .. } => {
                self.process(node).app.apply(&proposal);
                let (zxid, content) = (proposal.zxid, content_of(&proposal));
                return self.observe(Observation::Delivered {
                    node,
                    zxid,
                    content,
                });
            }
            MemberEvent::Restored(snapshot) => {
                count("restores", 1);
                let app = self.decode(node, snapshot.zxid, &snapshot.body)?;
                self.process(node).app = app;
                let App { zxid, state } = app;
                return self.observe(Observation::Restored { node, zxid, state });
            }
            _ => self.note(|| format!("  {node}: {event:x?}")),
        }
        match event {
            MemberEvent::Looking => self.elections += 1,
            MemberEvent::Leading { epoch } => {
                self.process(node).led_epochs.insert(epoch);
                self.observe(Observation::Established { node, epoch })?;
            }
            MemberEvent::VotersChanged(voters) => self.check_change(node, &voters)?,
            MemberEvent::VoterMoved(..) => count("new addresses", 1),
            MemberEvent::Violation { .. } | MemberEvent::Undecodable(_) => {
                return violated(Property::Sanity, format!("{node} reports {event:?}"));
            }
            _ => {}
        }
        Ok(())
    }

    fn begin_write(&mut self, node: NodeId, work: DiskWork) -> Result<(), Violation> {
        if let DiskWork::Persist(persist) = &work {
            self.observe_writes(node, &persist.writes)?;
        }
        let writes = &mut self.process(node).writes;
        writes.push_back(work);
        if writes.len() == 1 {
            self.schedule_write(node);
        }
        Ok(())
    }

    /// Records a leader's appends in its own epoch as broadcasts. Occasionally injects a fault before a promise is durable.
    fn observe_writes(&mut self, node: NodeId, writes: &[Write]) -> Result<(), Violation> {
        for write in writes {
            let Write::Append(proposals) = write else {
                count("truncations", matches!(write, Write::Truncate(_)).into());
                continue;
            };
            for proposal in proposals {
                if (self.process(node).led_epochs).contains(&proposal.zxid.epoch()) {
                    let (zxid, content) = (proposal.zxid, content_of(proposal));
                    self.observe(Observation::Broadcast {
                        node,
                        zxid,
                        content,
                    })?;
                }
            }
        }
        let has_promise = writes.iter().any(|it| !matches!(it, Write::Append(_)));
        if has_promise && self.chance.permille(self.plan.ambushes) {
            let at = self.now + self.chance.below(3 * self.plan.disk_latency);
            self.schedule(at, Event::Ambush(node));
        }
        Ok(())
    }

    fn schedule_write(&mut self, node: NodeId) {
        let (life, latency) = (self.servers[&node].life, self.servers[&node].disk_latency);
        let at = self.now + self.chance.latency(latency);
        self.schedule(at, Event::Written(node, life));
    }

    /// Completes the oldest pending write.
    pub(crate) fn written(&mut self, node: NodeId) -> Result<(), Violation> {
        let (now, life) = (self.clocks(node), self.servers[&node].life);
        let running = self.process(node);
        let (mut line, mut has_begun_snapshot) = (None, false);
        let done = match running.writes.pop_front().expect("a write is in progress") {
            DiskWork::Persist(persist) => running.log.persist(&persist.writes).map(|()| {
                let log_bytes = running.log.bytes_since_snapshot();
                running.member.on_durable(persist.receipt, log_bytes, now);
                line = Some(persist.writes);
            }),
            DiskWork::BeforeSnapshot(snapshot) => {
                running.log.before_snapshot();
                running.taking = Some((running.log.snapshot_writer(), snapshot));
                has_begun_snapshot = true;
                Ok(())
            }
            DiskWork::AfterSnapshot(zxid) => running.log.after_snapshot(zxid).map(|()| {
                (running.member).on_log_shortened(running.log.bytes_since_snapshot());
            }),
        };
        if let Err(error) = done {
            return violated(
                Property::Sanity,
                format!("the log of {node} fails: {error}"),
            );
        }
        if !running.writes.is_empty() {
            self.schedule_write(node);
        } else if self.servers[&node].blocks_on_disk {
            self.network.wake_up(node);
        }
        if let Some(writes) = line {
            self.note(|| format!("{node} has written {}", brief_writes(&writes)));
        }
        if has_begun_snapshot {
            let at = self.now + self.chance.latency(10_000);
            self.schedule(at, Event::SnapshotWritten(node, life));
        }
        self.settle_soon(node)
    }

    /// Sometimes the disk has no room for the snapshot.
    pub(crate) fn snapshot_written(&mut self, node: NodeId) -> Result<(), Violation> {
        let has_room = !self.chance.permille(50);
        let running = self.process(node);
        let (writer, snapshot) = running.taking.take().expect("a snapshot is in progress");
        let bytes = has_room.then(|| {
            writer
                .write(&snapshot)
                .expect("the disk works until it crashes");
            snapshot.body.len() as u64
        });
        running.member.on_snapshot_written(bytes);
        self.settle_soon(node)
    }
}

/// Encodes and decodes a message.
fn over_the_wire(message: Message, version: u16) -> Result<Message, Violation> {
    let mut bytes = BytesMut::new();
    previous_release::encode(&message, version, &mut bytes);
    match previous_release::decode(&mut bytes.freeze()) {
        Ok(same) if same == message => Ok(same),
        other => violated(
            Property::Sanity,
            format!("{message:?} arrives as {other:?}"),
        ),
    }
}
