//! The learner's side of Discovery, Synchronization and Broadcast.
//!
//! Each response to the leader waits for a durable write: acceptedEpoch before ACKEPOCH; the history and then currentEpoch before the ACK of
//! NEWLEADER; a proposal before its ACK. A crash in between leaves a prefix of the leader's history with an older currentEpoch, so that node
//! never outranks one that has the epoch's complete initial history.
//!
//! A message that does not match the current phase belongs to an earlier attempt or indicates a bug in the peer. It is never acted on.

use crate::checksums::Digest;
use crate::founding::Conflict;
use crate::history::{Synchronization, follows};
use crate::invariants::Checked;
use crate::message::{LearnerInfo, Message, Proposal};
use crate::peer::{Peer, Phase, Role};
use crate::ready::{Answer, Event, Snapshot, Write};
use crate::receiver::Receiver;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Zxid};

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Following {
    pub leader: NodeId,
    stage: FollowingStage,
    /// The epoch from LEADERINFO.
    epoch: u32,
    last_heard: Tick,
    /// This node's history differs from the leader's, whose snapshot will replace it.
    has_diverged: bool,
}

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
enum FollowingStage {
    /// FOLLOWERINFO has been sent.
    Discovery,
    /// The epoch has been accepted.
    EpochAccepted,
    /// Receiving a snapshot.
    Snapshot(Receiver),
    /// Receiving the missing history.
    Synchronization,
    /// NEWLEADER has arrived.
    NewLeader,
    UpToDate,
}

impl Following {
    pub fn phase(&self) -> Phase {
        match self.stage {
            FollowingStage::Discovery => Phase::Discovery,
            FollowingStage::UpToDate => Phase::Broadcast,
            _ => Phase::Synchronization,
        }
    }

    /// Whether LEADERINFO has arrived.
    pub fn is_accepted(&self) -> bool {
        !matches!(self.stage, FollowingStage::Discovery)
    }

    pub(crate) fn accepted_epoch(&self) -> Option<u32> {
        self.is_accepted().then_some(self.epoch)
    }

    pub fn is_up_to_date(&self) -> bool {
        matches!(self.stage, FollowingStage::UpToDate)
    }
}

/// A protocol violation by the leader.
struct Violation(&'static str);

type Step = Result<(), Violation>;

impl Peer {
    pub fn follow(&mut self, leader: NodeId) {
        self.role = Role::Following(Following {
            leader,
            stage: FollowingStage::Discovery,
            epoch: 0,
            last_heard: self.now,
            has_diverged: false,
        });
        let info = LearnerInfo {
            attempt: self.attempt,
            accepted_epoch: self.epochs.accepted,
            directory: self.directory,
        };
        let message = if self.is_voter() {
            Message::FollowerInfo(info)
        } else {
            Message::ObserverInfo(info)
        };
        self.send(leader, message);
        // Tell the nodes that had asked to follow this node that it follows another leader.
        let notification = Message::Notification(self.notification());
        for node in std::mem::take(&mut self.early_infos).into_keys() {
            self.send(node, notification.clone());
        }
    }

    pub(crate) fn leader_deadline(&self) -> Tick {
        let Role::Following(following) = &self.role else {
            return self.now;
        };
        let timeout_ms = self.settings.timeout_ms as i64;
        following
            .last_heard
            .plus_ms(timeout_ms)
            .max(self.grace_until)
    }

    pub(crate) fn on_tick_following(&mut self) {
        if self.leader_deadline() <= self.now {
            self.elect();
        }
    }

    pub(crate) fn on_message_from_leader(&mut self, message: Message) {
        let Role::Following(following) = &mut self.role else {
            return;
        };
        following.last_heard = self.now;
        let by = following.leader;
        if let Err(Violation(what)) = self.follow_message(message) {
            self.ready.events.push(Event::Violation { by, what });
            self.elect();
        }
    }

    fn follow_message(&mut self, message: Message) -> Step {
        let Role::Following(following) = &mut self.role else {
            return Ok(());
        };
        use FollowingStage as Stage;
        let has_diverged = following.has_diverged;
        match (&mut following.stage, message) {
            (Stage::Discovery, Message::LeaderInfo { attempt, epoch }) => {
                if attempt == self.attempt {
                    self.on_leader_info(epoch);
                }
                Ok(())
            }
            // The message belongs to an earlier attempt. Even a response to a ping would wrongly confirm that this node still follows that leader.
            (Stage::Discovery, _) => Ok(()),
            (_, Message::Ping { round, committed }) => self.on_ping(round, committed),
            // Sent before the leader learned of the divergence.
            (
                Stage::EpochAccepted,
                Message::Diff
                | Message::Trunc { .. }
                | Message::Propose(_)
                | Message::NewLeader { .. },
            ) if has_diverged => Ok(()),
            (Stage::EpochAccepted, Message::Diff) => self.on_trunc(self.history.last()),
            (Stage::EpochAccepted, Message::Trunc { to }) => self.on_trunc(to),
            (
                Stage::EpochAccepted,
                Message::Snap {
                    zxid,
                    voters,
                    length,
                    checksum,
                },
            ) => {
                let is_too_old = zxid <= self.history.last() && !has_diverged;
                if is_too_old || length > self.settings.max_snapshot_bytes {
                    return Err(Violation("snapshot is too old or too large"));
                }
                let receiver = Receiver::new(zxid, voters, length, checksum);
                if self.ends_overruled() {
                    return Ok(());
                }
                self.set_stage(Stage::Snapshot(receiver));
                self.on_snapshot_progress()
            }
            (Stage::Snapshot(receiver), Message::SnapChunk { position, bytes }) => {
                if !receiver.on_chunk(position, &bytes) {
                    return Err(Violation(
                        "snapshot chunk has an unexpected position or size",
                    ));
                }
                self.on_snapshot_progress()
            }
            (
                Stage::Synchronization | Stage::NewLeader | Stage::UpToDate,
                Message::Propose(proposal),
            ) => self.on_propose(proposal),
            (Stage::Synchronization, Message::NewLeader { epoch }) => self.on_new_leader(epoch),
            (Stage::NewLeader, Message::UpToDate { committed }) => {
                following.stage = Stage::UpToDate;
                self.awaits_peers = false;
                let (leader, epoch) = (following.leader, following.epoch);
                self.ready.events.push(Event::Following { leader, epoch });
                self.commit_to(committed)
            }
            (Stage::UpToDate, Message::Commit(zxid)) => self.commit_to(zxid),
            (Stage::UpToDate, Message::Inform(proposal)) => {
                let zxid = proposal.zxid;
                self.on_inform(proposal)?;
                self.commit_to(zxid)
            }
            (
                Stage::UpToDate,
                Message::Answer {
                    seq,
                    after,
                    payload,
                },
            ) => {
                let answer = Answer {
                    seq,
                    after,
                    payload,
                };
                self.ready.answers.push(answer);
                Ok(())
            }
            (Stage::UpToDate, Message::Synced { seq, zxid }) => {
                self.ready.synced.push((seq, zxid));
                Ok(())
            }
            // FOLLOWERINFO has already told the leader that this node is starting over.
            (_, Message::LeaderInfo { .. }) => Ok(()),
            _ => Err(Violation(
                "unexpected message for the current protocol phase",
            )),
        }
    }

    fn on_leader_info(&mut self, epoch: u32) {
        let accepted = self.epochs.accepted;
        let Role::Following(following) = &mut self.role else {
            return;
        };
        if epoch < accepted {
            // This node has promised a later epoch to another leader.
            self.elect();
            return;
        }
        following.epoch = epoch;
        following.stage = FollowingStage::EpochAccepted;
        let leader = following.leader;
        if self.is_overruled(epoch) && !self.is_new() {
            // Remember the standalone leader. Until this node has that leader's history, it must not vote for any other node.
            self.remember_rival(leader);
        }
        let mut promised = epoch > accepted;
        if promised {
            self.epochs.accepted = epoch;
            self.disk.write(Write::AcceptedEpoch(epoch));
        }
        promised &= self.may_support(leader);
        promised |= mutated!(self, EpochPromisedTwice);
        let message = Message::AckEpoch {
            attempt: self.attempt,
            promised,
            current_epoch: self.epochs.current,
            last_zxid: self.history.last(),
        };
        if mutated!(self, AckEpochEarly) {
            self.send(leader, message);
        } else {
            self.send_when_durable(leader, message);
        }
    }

    /// DIFF or TRUNC follows, and assumes that both histories are equal up to `common`.
    pub(crate) fn on_checksums(&mut self, from: NodeId, common: Zxid, sums: &[Digest]) {
        let (Role::Following(following), Some(digests)) = (&self.role, &self.digests) else {
            return;
        };
        let is_expected = matches!(following.stage, FollowingStage::EpochAccepted);
        if following.leader != from || !is_expected || mutated!(self, ChecksumsIgnored) {
            return;
        }
        let last = self.history.last();
        // A leader has every proposal of its own epoch and every committed proposal. If it lacks one of those, the histories have diverged.
        let lacks_proposals =
            common < last && last.epoch() == following.epoch || common < self.history.delivered();
        let differs = lacks_proposals
            || self.history.synchronization(common) != Synchronization::Diff
            || digests.differ_from(common, sums);
        if !differs || self.ends_overruled() {
            return;
        }
        if let Role::Following(following) = &mut self.role {
            following.has_diverged = true;
        }
        self.send_after_greeting(from, Message::WantsSnapshot);
    }

    /// Stops this node and returns true if the leader was made standalone from an older history. Following that leader would discard proposals that
    /// may have been committed, whether or not this node has delivered them since startup.
    fn ends_overruled(&mut self) -> bool {
        let leader = self
            .leader()
            .filter(|_| !self.is_new() && self.is_overruled(self.session_epoch()));
        if let Some(leader) = leader {
            self.end(Conflict::Overruled(leader));
        }
        leader.is_some()
    }

    fn set_stage(&mut self, stage: FollowingStage) {
        if let Role::Following(following) = &mut self.role {
            following.stage = stage;
        }
    }

    fn session_epoch(&self) -> u32 {
        match &self.role {
            Role::Following(following) => following.epoch,
            _ => 0,
        }
    }

    /// The proposals after `to` were never committed. The rest is a prefix of the leader's history.
    fn on_trunc(&mut self, to: Zxid) -> Step {
        if mutated!(self, EpochBeforeHistory) {
            self.epochs.current = self.session_epoch();
            self.disk.write(Write::CurrentEpoch(self.epochs.current));
        }
        self.set_stage(FollowingStage::Synchronization);
        if to == self.history.last() || mutated!(self, TruncationSkipped) {
            return Ok(());
        }
        if self.ends_overruled() {
            return Ok(());
        }
        let wrong = if to < self.history.delivered() {
            Some("TRUNC would remove committed proposals")
        } else if self.history.synchronization(to) != Synchronization::Diff
            || to > self.history.last()
        {
            Some("TRUNC to a zxid that is not in this node's log")
        } else {
            None
        };
        if let Some(wrong) = wrong {
            return Err(Violation(wrong));
        }
        self.disk.write(Write::Truncate(to));
        if mutated!(self, TruncatedOnDiskOnly) {
            return Ok(());
        }
        self.history.truncate(to);
        if let Some(digests) = &mut self.digests {
            digests.truncate(to);
        }
        if self.configurations.truncate(to) {
            self.ready.events.push(Event::VotersChanged);
        }
        Ok(())
    }

    fn on_snapshot_progress(&mut self) -> Step {
        let Role::Following(following) = &mut self.role else {
            return Ok(());
        };
        let FollowingStage::Snapshot(receiver) = &mut following.stage else {
            return Ok(());
        };
        let (leader, has_diverged) = (following.leader, following.has_diverged);
        let position = receiver.received();
        if !receiver.is_complete() {
            if position > 0 {
                self.send(leader, Message::SnapAck { position });
            }
            return Ok(());
        }
        let Some((zxid, voters, body)) = receiver.finish() else {
            return Err(Violation("snapshot checksum mismatch"));
        };
        self.set_stage(FollowingStage::Synchronization);
        if has_diverged {
            self.diverged_from = Some(leader);
            self.history.forget_delivered();
            self.committed = Zxid::ZERO;
            self.checked = Checked::new(self.checked.epochs, Zxid::ZERO);
            // Reset currentEpoch. It referred to the discarded history, and the snapshot may lack part of that epoch's initial history.
            self.epochs.current = 0;
            self.disk.write(Write::CurrentEpoch(0));
        }
        if let Some(digests) = &mut self.digests {
            digests.clear();
        }
        self.history.install(zxid);
        self.configurations.install(zxid, voters.clone());
        self.ready.events.push(Event::VotersChanged);
        if mutated!(self, EpochBeforeHistory) {
            self.epochs.current = self.session_epoch();
            self.disk.write(Write::CurrentEpoch(self.epochs.current));
        }
        self.disk
            .write(Write::Install(Snapshot { zxid, voters, body }));
        Ok(())
    }

    fn on_propose(&mut self, proposal: Proposal) -> Step {
        let Role::Following(following) = &self.role else {
            return Ok(());
        };
        let leader = following.leader;
        let is_acked = !matches!(following.stage, FollowingStage::Synchronization)
            || mutated!(self, EarlyAckCounts);
        let is_written = !(mutated!(self, HolesOnJoining)
            && matches!(following.stage, FollowingStage::NewLeader));
        let zxid = proposal.zxid;
        if !self.take(proposal, is_written)? {
            return Ok(());
        }
        if is_acked && mutated!(self, AckBeforeWrite) {
            self.send(leader, Message::Ack(zxid));
        } else if is_acked {
            self.send_when_durable(leader, Message::Ack(zxid));
        }
        Ok(())
    }

    fn on_inform(&mut self, proposal: Proposal) -> Step {
        self.take(proposal, true).map(|_| ())
    }

    /// Returns `false` for a duplicate.
    fn take(&mut self, proposal: Proposal, is_written: bool) -> Result<bool, Violation> {
        if proposal.zxid <= self.history.last() && !mutated!(self, DuplicateProposeTaken) {
            return Ok(false);
        }
        if !follows(self.history.last(), proposal.zxid) {
            return Err(Violation("proposal would leave a gap in the log"));
        }
        self.append(proposal, is_written)
            .map_err(|_| Violation("proposal contains an invalid voter configuration"))?;
        Ok(true)
    }

    /// Writes are ordered, so the history is durable before the epoch.
    fn on_new_leader(&mut self, epoch: u32) -> Step {
        let Role::Following(following) = &mut self.role else {
            return Ok(());
        };
        if epoch != following.epoch {
            return Err(Violation("NEWLEADER for a different epoch"));
        }
        assert_eq!(
            epoch, self.epochs.accepted,
            "a learner must follow the last epoch that it accepted"
        );
        following.stage = FollowingStage::NewLeader;
        let leader = following.leader;
        self.awaits_voters_until = None;
        // Writing currentEpoch also clears the suspected loss that is recorded on disk.
        if self.inquiry.take().is_some() || self.epochs.current != epoch {
            self.epochs.current = epoch;
            self.disk.write(Write::CurrentEpoch(epoch));
        }
        if self.rival.take().is_some() {
            self.decide_again();
        }
        // From now on, the leader may bootstrap a cluster without notifying this node, so this node must no longer report a new disk.
        if self.is_new() {
            self.learn_of_cluster(leader);
        }
        let message = Message::Ack(Zxid::new(epoch, 0));
        if mutated!(self, NewLeaderAckedEarly) {
            self.send(leader, message);
        } else {
            self.send_when_durable(leader, message);
        }
        Ok(())
    }

    /// The leader sends every proposal before its commit.
    fn commit_to(&mut self, zxid: Zxid) -> Step {
        if zxid > self.history.last() {
            return Err(Violation(
                "COMMIT for a proposal that this node never received",
            ));
        }
        self.committed = self.committed.max(zxid);
        self.deliver();
        Ok(())
    }

    fn on_ping(&mut self, round: u64, committed: Zxid) -> Step {
        let Role::Following(following) = &self.role else {
            return Ok(());
        };
        let (leader, is_up_to_date) = (following.leader, following.is_up_to_date());
        let durable = self.disk.durable();
        self.send(leader, Message::Pong { round, durable });
        if is_up_to_date && !mutated!(self, UpToDateCarriesOldCommit) {
            self.commit_to(committed)?;
        }
        Ok(())
    }
}
