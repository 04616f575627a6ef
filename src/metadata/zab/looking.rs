//! A peer's role in an election: broadcasting its vote, deciding, and responding to looking peers while it is leading or following.

use crate::election::{Outcome, Verdict, Vote};
use crate::founding::Conflict;
use crate::message::{Message, Notification, Standing};
use crate::peer::{Peer, Role};
use crate::ready::Event;
use crate::standalone::is_leap;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Zxid};

/// How many times a node repeats its vote for an unreachable candidate before it starts a new round. This gives the nodes that can reach the
/// candidate enough time to decide.
const MAX_UNREACHABLE_REPEATS: u32 = 4;
const MAX_DOUBLINGS: u32 = 4;

#[derive(Debug, Default)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Looking {
    /// The candidate that has a quorum. It wins at this tick, unless a better vote arrives.
    deciding: Option<(NodeId, Tick)>,
    /// When to resend this node's vote.
    repeat_at: Tick,
    /// How often the wait for an unreachable candidate has been doubled. It doubles after each abandoned round, so that slow nodes get enough time.
    doublings: u32,
    /// The number of consecutive votes for an unreachable candidate.
    futile_votes: u32,
}

impl Looking {
    pub fn next_deadline(&self) -> Tick {
        match self.deciding {
            Some((_, at)) => at.min(self.repeat_at),
            None => self.repeat_at,
        }
    }
}

/// Makes a looking peer follow an established leader, although no quorum of its own voters confirms that leader. Returns whether there was one.
///
/// This is safe, as any election is, but following a deposed leader delays the next election.
pub fn follow_established_leader(peer: &mut Peer) -> bool {
    let may_join = matches!(peer.role, Role::Looking(_)) && peer.is_participating();
    let leader = peer.election.newest_leader(peer.epochs.accepted);
    let leader = leader.filter(|leader| may_join && peer.links.contains(leader));
    if let Some(leader) = leader.filter(|_| !peer.votes_alone()) {
        peer.election.join(leader);
        peer.follow(leader);
        return true;
    }
    false
}

impl Peer {
    /// Stops following or leading, and starts a new election.
    pub fn elect(&mut self) {
        if !matches!(self.role, Role::Looking(_)) || self.elections == 0 {
            self.ready.events.push(Event::Looking);
        }
        let doublings = match &self.role {
            Role::Looking(looking) => looking.doublings,
            _ => 0,
        };
        self.start_election(doublings);
    }

    fn start_election(&mut self, doublings: u32) {
        self.attempt += 1;
        self.role = Role::Looking(Looking {
            deciding: None,
            repeat_at: self.repeat_at(),
            doublings,
            futile_votes: 0,
        });
        self.decide_again();
        self.elections += u64::from(self.is_participating());
        let takes_part = self.is_participating() && self.may_lead();
        let own = takes_part.then(|| Vote {
            current_epoch: self.epochs.current,
            last_zxid: self.history.last(),
            candidate: self.id,
        });
        self.election.begin(self.id, own);
        self.broadcast_notification();
        self.consider_verdict();
    }

    /// Whether this node may lead. It must be a voter, or a former voter whose removal may not be committed yet.
    ///
    /// If no other log has the removal, only this node can lead and commit it. The previous configuration then applies, because it was committed before the
    /// removal was proposed.
    fn may_lead(&self) -> bool {
        let newest = self.configurations.newest_zxid();
        let before = Zxid(newest.0.saturating_sub(1));
        let was_voter = newest > self.committed && self.votes_in(self.configurations.at(before));
        (self.is_voter() || was_voter) && self.may_support(self.id)
    }

    /// This node's current election state.
    pub(crate) fn notification(&self) -> Notification {
        let round = self.election.round();
        let standing = match &self.role {
            Role::Looking(_) if !self.is_participating() => Standing::Looking(None),
            Role::Looking(_) => return self.election.notification(),
            Role::Following(following) => Standing::Following {
                leader: following.leader,
            },
            Role::Leading(leading) => Standing::Leading {
                epoch: leading.established_epoch(),
            },
        };
        Notification { round, standing }
    }

    pub fn broadcast_notification(&mut self) {
        let notification = self.notification();
        let nodes: Vec<NodeId> = self.links.iter().copied().collect();
        for node in nodes {
            self.send(node, Message::Notification(notification));
        }
    }

    pub(crate) fn on_notification(&mut self, from: NodeId, notification: Notification) {
        if self.ended.is_some() {
            return;
        }
        if let Err(conflict) = self.on_standing(from, notification.standing) {
            self.end(conflict);
            return;
        }
        if self.record_election_state(from, notification.standing)
            && matches!(self.role, Role::Looking(_))
        {
            self.elect();
        }
        let is_looking = matches!(notification.standing, Standing::Looking(_));
        if is_looking {
            // The sender's earlier request to follow this node is obsolete.
            self.early_infos.remove(&from);
        }
        if let Standing::Looking(Some(vote)) = notification.standing {
            self.on_interrupted_bootstrap(from, vote);
        }
        let round = self.election.round();
        if matches!(notification.standing, Standing::Leading { epoch: 1.. }) {
            self.learn_of_cluster(from);
        }
        let is_other_disk = self.is_other_disk(from);
        match &self.role {
            Role::Looking(_) => {
                let outcome = self.election.on_notification(self.id, from, notification);
                if self.is_led_by(from, notification.standing) {
                    self.election.join(from);
                    self.follow(from);
                    return;
                }
                if is_other_disk {
                    self.election.discount(from);
                }
                match outcome {
                    Outcome::Nothing => {}
                    // Two nodes without a vote would reply to each other forever.
                    Outcome::Reply if !self.is_participating() => {}
                    Outcome::Reply => self.notify(from),
                    Outcome::Changed => self.broadcast_notification(),
                }
                self.consider_verdict();
            }
            Role::Following(following) if following.leader == from => {
                let has_left = match notification.standing {
                    // Ignore a vote that the leader sent before it was elected. Such a vote belongs to its winning round or an earlier one, and
                    // arrives before LEADERINFO.
                    Standing::Looking(_) => following.is_accepted() || notification.round > round,
                    Standing::Following { .. } => notification.round >= round,
                    Standing::Leading { .. } => false,
                };
                if has_left {
                    self.elect();
                }
            }
            Role::Following(_) if is_looking => self.notify(from),
            Role::Following(_) => {}
            Role::Leading(leading) => match notification.standing {
                Standing::Leading { epoch: epoch @ 1.. }
                    if self.votes_alone() && (epoch, from) > (leading.epoch, self.id) =>
                {
                    // This node is the only voter, so the sender cannot have been elected within the same cluster.
                    self.end(Conflict::LedWithout(from));
                }
                Standing::Leading { epoch } if epoch > leading.epoch => self.elect(),
                // The sender has not heard of this leader yet.
                Standing::Leading { epoch: epoch @ 1.. } if epoch < leading.epoch => {
                    self.notify(from);
                }
                Standing::Looking(_) => {
                    // This notification is newer than any FOLLOWERINFO from the sender.
                    self.on_learner_left(from);
                    self.notify(from);
                }
                _ => {}
            },
        }
    }

    /// Whether `epoch` belongs to a node that was made `standalone`, and whose history is not on this disk.
    pub(crate) fn is_overruled(&self, epoch: u32) -> bool {
        let last = self.history.last().epoch();
        let lost = self
            .suspected_loss()
            .map_or(0, |suspected_loss| suspected_loss.limit.epoch);
        is_leap(self.epochs.current.max(last).max(lost), epoch)
    }

    fn notify(&mut self, node: NodeId) {
        let notification = self.notification();
        self.send(node, Message::Notification(notification));
    }

    /// Acts on the current votes.
    pub(crate) fn consider_verdict(&mut self) {
        if !matches!(self.role, Role::Looking(_)) || !self.is_participating() {
            return;
        }
        let followers = self.early_infos.keys().copied();
        if self.may_lead() && !self.awaits_voters() && self.is_quorum(followers.chain([self.id])) {
            // Lead if a quorum of this node's configuration already follows it. Those nodes may never hear of the better candidate that this node is waiting
            // for.
            self.lead();
            return;
        }
        let lost_vote = !self.is_voter() && self.voters().contains(self.id);
        let links = &self.links;
        let has_link = |node| links.contains(&node);
        let verdict = if lost_vote {
            // This node's vote does not count, so it follows the leader that the others have elected.
            let others = self.configurations.newest().without(self.id);
            match self.election.verdict(self.id, &others, has_link) {
                joined @ Verdict::Joined(_) => joined,
                _ => Verdict::Open,
            }
        } else {
            let voters = self.configurations.newest();
            self.election.verdict(self.id, voters, has_link)
        };
        let verdict = match verdict {
            Verdict::Joined(leader) if self.election.is_established(leader) => verdict,
            Verdict::Quorum(node) | Verdict::Unanimous(node) | Verdict::Joined(node)
                if !self.may_support(node) || self.awaits_voters() =>
            {
                Verdict::Open
            }
            verdict => verdict,
        };
        let Role::Looking(looking) = &mut self.role else {
            return;
        };
        match verdict {
            Verdict::Open => looking.deciding = None,
            Verdict::Quorum(candidate) => {
                if looking.deciding.is_none_or(|(other, _)| other != candidate) {
                    let settle_ms = self.settings.election_settle_ms as i64;
                    looking.deciding = Some((candidate, self.now.plus_ms(settle_ms)));
                }
            }
            Verdict::Unanimous(candidate) => self.decide(candidate),
            Verdict::Joined(leader) => {
                self.election.join(leader);
                self.follow(leader);
            }
        }
    }

    fn decide(&mut self, candidate: NodeId) {
        if !self.may_support(candidate) {
            // Start over if the candidate no longer qualifies. A report since the verdict may have raised the position that it must have reached.
            self.elect();
        } else if candidate == self.id {
            self.lead();
        } else {
            self.follow(candidate);
        }
    }

    pub(crate) fn on_tick_looking(&mut self) {
        let now = self.now;
        if self
            .awaits_voters_until
            .take_if(|until| *until <= now)
            .is_some()
        {
            self.consider_verdict();
        }
        let Role::Looking(looking) = &self.role else {
            return;
        };
        match looking.deciding {
            Some((candidate, at)) if at <= self.now => self.decide(candidate),
            _ if looking.repeat_at <= self.now => self.repeat(),
            _ => {}
        }
    }

    /// Resends this node's vote. Nodes could pass around a vote for an unreachable candidate forever, even if that candidate is dead or wiped.
    /// After a while, this node therefore starts a new round, in which only live nodes are candidates.
    fn repeat(&mut self) {
        let repeat_at = self.repeat_at();
        let is_in_vain = self
            .election
            .candidate()
            .is_some_and(|wanted| wanted != self.id && !self.links.contains(&wanted));
        let Role::Looking(looking) = &mut self.role else {
            return;
        };
        looking.repeat_at = repeat_at;
        looking.futile_votes = if is_in_vain {
            looking.futile_votes + 1
        } else {
            0
        };
        if looking.futile_votes < MAX_UNREACHABLE_REPEATS << looking.doublings {
            self.broadcast_notification();
        } else {
            let doublings = (looking.doublings + 1).min(MAX_DOUBLINGS);
            self.start_election(doublings);
        }
    }

    /// Adds jitter, so that the nodes do not resend in lockstep.
    fn repeat_at(&mut self) -> Tick {
        let every_ms = self.settings.election_repeat_ms;
        let jitter_ms = self.next_random(every_ms / 2);
        self.now.plus_ms((every_ms + jitter_ms) as i64)
    }
}
