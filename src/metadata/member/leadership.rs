//! Decides requests while this node is the ensemble leader, and forwards its own when it is not.
//!
//! A command is decided against the speculative image, which has everything proposed so far, so commands do not wait for each other's flush or
//! quorum. A response without records of its own still waits until the state that it was based on is committed. The log has each command's number,
//! so a new leader recognizes a resent command and does not decide it twice.
//!
//! The leader relays a handover request to its broker, and the response back. It keeps no state for that: the submitter's request stays open, and
//! is repeated after an election.

use std::collections::{BTreeSet, VecDeque};

use crate::interface::{Event, Failure, Host};
use crate::leader_requests::{LeaderRequest, LeaderResponse, Quorum, Relayed, Submitter};
use crate::member::Member;
use crate::voter_changes::{Deferred, Requested};
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, TopicId, Zxid};
use dohle_controller::command::{Command, FormatCluster, Reply};
use dohle_controller::handover::{LeadershipTerm, check_drained};
use dohle_controller::previous_release::read_command;
use dohle_controller::records::{Record, RequestRecord};
use dohle_controller::snapshot::encode_records;
use dohle_controller::{
    Environment, MetadataDelta, MetadataImage, Mutations, WithObservations, decide, features,
    migrate, producer_ids, releases,
};
use dohle_zab::Request;

/// The state that ends with a leadership.
pub(crate) struct Leadership {
    /// The image with all of this leader's proposals.
    speculative: MetadataImage,
    /// The proposals that are not committed yet, which then need no decoding.
    proposed: VecDeque<(Zxid, Vec<Record>)>,
    /// This leader has not issued producer ids yet, and did not bootstrap the cluster.
    must_skip_producer_ids: bool,
    /// The voters whose address in the log must become the one in `ensemble.voters`.
    pub moved: BTreeSet<NodeId>,
    pub deferred: VecDeque<Deferred>,
    /// This leader's last proposal that has fenced each broker.
    fencings: SmallMap<NodeId, Zxid>,
}

impl Leadership {
    pub(crate) fn new(image: &MetadataImage) -> Self {
        Self {
            speculative: image.clone(),
            proposed: VecDeque::new(),
            must_skip_producer_ids: !image.cluster_id().is_empty(),
            moved: BTreeSet::new(),
            deferred: VecDeque::new(),
            fencings: SmallMap::new(),
        }
    }

    /// The zxid that `node` must apply before its lease begins. A broker can return while its fencing is not committed yet.
    pub(crate) fn lease_zxid(&self, node: NodeId, committed: Zxid) -> Zxid {
        self.fencings
            .get(&node)
            .map_or(committed, |it| committed.max(*it))
    }

    pub(crate) fn take_proposed(&mut self, zxid: Zxid) -> Option<Vec<Record>> {
        let own = self.proposed.pop_front_if(|(own, _)| *own == zxid);
        own.map(|(_, records)| records)
    }

    /// Without open proposals, the two images are equal.
    pub(crate) fn share_memory_with(&mut self, committed: &MetadataImage) {
        if self.proposed.is_empty() {
            self.speculative = committed.clone();
        }
    }

    /// A stale speculative image would make decisions that contradict earlier ones.
    pub(crate) fn check_invariants(&self, applied: Zxid) {
        let oldest = self.proposed.front().map(|(zxid, _)| *zxid);
        assert!(
            oldest.is_none_or(|oldest| oldest > applied),
            "an applied proposal is still open"
        );
        let newest = self.proposed.back().map_or(applied, |(zxid, _)| *zxid);
        assert_eq!(
            self.speculative.applied(),
            newest,
            "the speculative image does not end at the leader's last proposal"
        );
    }
}

/// The submitter of a command, and the limits on its changes.
#[derive(Default, Clone, Copy)]
struct Terms<'a> {
    submitter: Option<Submitter>,
    drained: Option<&'a BTreeSet<LeadershipTerm>>,
    is_overtaken: bool,
}

impl<H: Host> Member<H> {
    /// Passes this node's requests to the leader, and makes a leader's own changes. Returns whether there was any work.
    pub(crate) fn decide_own(&mut self) -> Result<bool, Failure> {
        let Some(leader) = self.leader else {
            return Ok(false);
        };
        let (node, incarnation) = (self.options.node, self.options.incarnation);
        assert_eq!(leader == node, self.leadership.is_some());
        let mut has_worked = self.format()? | self.mark_founding()?;
        has_worked |= self.update_address() | self.decide_deferred();
        let due = self
            .speculative()
            .map(|it| self.sessions.due(it, self.now.tick));
        for command in due.unwrap_or_default() {
            self.propose(&command, Terms::default())?;
            if let (Command::ChangeBroker(change), Some(it)) = (&command, &mut self.leadership)
                && change.fenced == Some(true)
            {
                it.fencings.insert(change.id, self.peer.last_zxid());
            }
            has_worked = true;
        }
        for (seq, request, payload) in self.requests.take_unsent() {
            has_worked = true;
            if leader == node {
                let submitter = Submitter {
                    node,
                    incarnation,
                    seq,
                };
                self.decide(submitter, &request)?;
            } else {
                // If the leader is gone, the request is resent to the next one.
                let _ = self.peer.request(seq, payload);
            }
        }
        Ok(has_worked)
    }

    /// `None` unless this node can propose.
    fn speculative(&self) -> Option<&MetadataImage> {
        let leadership = self.leadership.as_ref().filter(|_| self.peer.is_leading());
        leadership.map(|it| &it.speculative)
    }

    pub(crate) fn on_request(&mut self, request: &Request) -> Result<(), Failure> {
        let (node, seq) = (request.from, request.seq);
        let Some((incarnation, mut decoded)) = LeaderRequest::from_payload(&request.payload) else {
            self.report(Event::Undecodable(Some(node)));
            self.respond(
                node,
                seq,
                self.peer.last_zxid(),
                LeaderResponse::Unsupported,
            );
            return Ok(());
        };
        let submitter = Submitter {
            node,
            incarnation,
            seq,
        };
        if let LeaderRequest::Command(command, ..) = &mut decoded {
            read_command(command, self.speculative().unwrap_or(&self.image));
        }
        match self.is_connected(submitter) {
            true => self.decide(submitter, &decoded),
            false => Ok(()),
        }
    }

    pub(crate) fn is_connected(&self, submitter: Submitter) -> bool {
        let current = match submitter.node == self.options.node {
            true => Some(self.options.incarnation),
            false => self.connections.incarnation_of(submitter.node),
        };
        current == Some(submitter.incarnation)
    }

    /// Decides a request and proposes its records. A request that changes nothing gets a direct response.
    fn decide(&mut self, submitter: Submitter, request: &LeaderRequest) -> Result<(), Failure> {
        let Submitter {
            node,
            incarnation,
            seq,
        } = submitter;
        let is_duplicate = |image: &MetadataImage| {
            image.is_applied(node, incarnation, seq)
                && !request.is_handover()
                && !mutated!(self, DuplicatesDecided)
        };
        if self.speculative().is_none_or(is_duplicate) {
            // The submitter retries at the next leader, finds its result in the log, or finds that the request was overtaken.
            return Ok(());
        }
        let response = match request {
            LeaderRequest::Command(command, drained, is_overtaken, epoch) => {
                let is_stale = epoch.is_some_and(|epoch| epoch != self.peer.current_epoch());
                let none = BTreeSet::new();
                let terms = Terms {
                    submitter: Some(submitter),
                    drained: if is_stale {
                        Some(&none)
                    } else {
                        drained.as_ref()
                    },
                    is_overtaken: *is_overtaken == Some(true),
                };
                self.propose(command, terms)?
            }
            LeaderRequest::DescribeQuorum => {
                let quorum = Quorum::of(&self.peer.status(), &self.options.voters, self.now.tick);
                Some(LeaderResponse::Quorum(quorum, Some(self.now.wall.0)))
            }
            LeaderRequest::AddVoter(added) => self.defer(submitter, Requested::Add(added.clone())),
            LeaderRequest::RemoveVoter(removed) => {
                self.defer(submitter, Requested::Remove(removed.clone()))
            }
            LeaderRequest::Handover(broker, request) => {
                let is_reachable =
                    *broker == self.options.node || self.peer.is_learner_up_to_date(*broker);
                if is_reachable {
                    let request = request.clone();
                    let relayed = LeaderResponse::Handover(Relayed { submitter, request });
                    self.respond(*broker, 0, self.peer.last_zxid(), relayed);
                }
                (!is_reachable).then_some(LeaderResponse::HandoverServed(None))
            }
            LeaderRequest::HandoverServed(waiting) => {
                let is_connected = self.is_connected(*waiting);
                if is_connected {
                    let served = LeaderResponse::HandoverServed(None);
                    self.respond(waiting.node, waiting.seq, self.peer.last_zxid(), served);
                }
                Some(LeaderResponse::HandoverServed(Some(is_connected)))
            }
        };
        if let Some(response) = response {
            self.respond(node, seq, self.peer.last_zxid(), response);
        }
        Ok(())
    }

    /// The response takes effect once its receiver has applied `after`.
    pub(crate) fn respond(&mut self, to: NodeId, seq: u64, after: Zxid, response: LeaderResponse) {
        if to == self.options.node {
            self.on_answer(seq, after, response);
        } else {
            let payload = minicbor::to_vec(&response).unwrap_or_default();
            self.peer.answer(to, seq, after, payload.into());
        }
    }

    /// Returns the response if there was nothing to propose.
    fn propose(
        &mut self,
        command: &Command,
        terms: Terms<'_>,
    ) -> Result<Option<LeaderResponse>, Failure> {
        if matches!(command, Command::AllocateProducerIds(_)) {
            self.skip_producer_ids()?;
        }
        let Some(leadership) = self.leadership.as_ref().filter(|_| self.peer.is_leading()) else {
            return Ok(None);
        };
        let (host, image) = (&self.host, &leadership.speculative);
        if let Command::UpdateFeatures(command) = command
            && releases::is_finishing(image, &command.updates)
            && let Err(error) = self.check_peers_upgraded()
        {
            return Ok(Some(LeaderResponse::Reply(Reply::UpdateFeatures(Err(
                error,
            )))));
        }
        let weights = host.broker_weights();
        let mut environment = Environment {
            new_id: &mut || host.new_id(),
            schema: &WithObservations(host.schema(), &weights),
            settings: &self.options.settings,
            mutations: Mutations::new(&mut self.buckets, self.now.tick),
        };
        let decision = host.measure_decision(|| decide(image, command, &mut environment));
        let mut records = decision.records;
        if records.is_empty() {
            return Ok(Some(LeaderResponse::Reply(decision.reply)));
        }
        if terms.is_overtaken {
            return Ok(Some(LeaderResponse::Overtaken));
        }
        if let Some(drained) = terms.drained
            && let Err(undrained) = check_drained(image, command, &mut records, drained)
        {
            return Ok(Some(LeaderResponse::Undrained(undrained)));
        }
        records.extend(terms.submitter.map(|submitter| {
            Record::Request(RequestRecord {
                node: submitter.node,
                incarnation: submitter.incarnation,
                seq: submitter.seq,
                reply: Some(decision.reply),
            })
        }));
        self.propose_records(records).map(|()| None)
    }

    /// The metadata may come from a backup, and lack ids that were issued later.
    fn skip_producer_ids(&mut self) -> Result<(), Failure> {
        let Some(leadership) = &mut self.leadership else {
            return Ok(());
        };
        if !std::mem::take(&mut leadership.must_skip_producer_ids)
            || mutated!(self, ProducerIdsNotSkipped)
        {
            return Ok(());
        }
        let random = match mutated!(self, ProducerIdsSkippedEqually) {
            true => 0,
            false => self.host.random(),
        };
        let skip = producer_ids::skip_ahead(&leadership.speculative, random);
        skip.map_or(Ok(()), |skip| self.propose_records(vec![skip]))
    }

    fn propose_records(&mut self, records: Vec<Record>) -> Result<(), Failure> {
        assert!(!records.is_empty(), "a proposal has no records");
        let format = self.speculative().unwrap_or(&self.image).format();
        let payload = (self.scratch).encoded(|bytes| encode_records(&records, format, bytes));
        let (Ok(zxid), Some(leadership)) = (self.peer.propose(payload), &mut self.leadership)
        else {
            // The epoch's zxid counter is exhausted. The request is retried after the election.
            return Ok(());
        };
        assert!(zxid > leadership.speculative.applied(), "a zxid is reused");
        (leadership.speculative)
            .replay_all(zxid, &records, &mut MetadataDelta::default())
            .map_err(|error| Failure::Records(zxid, error.into()))?;
        leadership.proposed.push_back((zxid, records));
        self.report(Event::Proposed(zxid));
        Ok(())
    }

    /// Returns whether the cluster mark was proposed.
    fn mark_founding(&mut self) -> Result<bool, Failure> {
        let Some(image) = self.speculative().filter(|it| it.founding().is_none()) else {
            return Ok(false);
        };
        if !self.peer.are_voters_connected() {
            return Ok(false);
        }
        let directories = self.peer.voters().iter().map(|(_, voter)| voter.directory);
        let Some(mark) = migrate::founding_mark(image, directories) else {
            return Ok(false);
        };
        self.report(Event::Marked);
        self.propose_records(vec![mark])?;
        Ok(true)
    }

    /// The first leader of a new cluster assigns the cluster id.
    fn format(&mut self) -> Result<bool, Failure> {
        if (self.speculative()).is_none_or(|image| !image.cluster_id().is_empty()) {
            return Ok(false);
        }
        let wanted = self.options.wanted_cluster.clone();
        let cluster_id = wanted.unwrap_or_else(|| TopicId(self.host.new_id()).to_string());
        self.report(Event::Formatted(cluster_id.clone()));
        let command = Command::FormatCluster(FormatCluster {
            cluster_id,
            features: features::of_a_new_cluster(),
            founding: Some(self.host.random()),
            format: (self.options.first_format == ClusterFormat::Current)
                .then_some(releases::NEWEST),
        });
        self.propose(&command, Terms::default())?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the speculative image does not end")]
    fn speculative_image_is_never_behind_the_applied_image() {
        Leadership::new(&MetadataImage::default()).check_invariants(Zxid::new(1, 1));
    }
}
