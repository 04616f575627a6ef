//! Controller commands for the ISR, reassignments, topic configs and broker liveness. They take effect immediately, or in the order in which
//! the ensemble commits them.

use uuid::Uuid;

use super::cluster::{Cluster, NODES};
use super::mutation::Mutation;
use super::versions::{TOPIC, Version};
use crate::runner::count;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_broker::stop::has_other_in_sync;
use dohle_controller::MetadataDelta;
use dohle_controller::command::{
    AlterConfigOp, AlterPartition, AssignReplicasToDirs, ChangeBroker, Command, ConfigEntry,
    CreatableTopic, Lack, RegisterBroker, ReplicaAssignment, Reply,
};
use dohle_controller::delta::ConfigResource;
use dohle_controller::quorum::AlterQuorum;
use dohle_controller::quorum::mutation::QuorumMutation;
use dohle_controller::records::{ConfigResourceType, PartitionChangeRecord, Record};
use dohle_controller::testing::{commit, decided, registration};
use dohle_partition_driver::isr_sender::in_command;

const MIN_ISR: &str = "min.insync.replicas";
pub(super) const DURABLE_ACKS: &str = "durable.acks";
const UNCLEAN: &str = "unclean.leader.election.enable";

impl Cluster {
    /// Publishes a metadata change as a new version.
    pub(super) fn publish(&mut self, delta: MetadataDelta) {
        if delta.is_empty() {
            return;
        }
        let mut version = Version::new(&self.image, delta, self.time());
        if self.mutation == Mutation::CommitInMemory {
            let record = topic_option(DURABLE_ACKS, "false");
            commit(&mut version.image, &[record]);
        }
        let last = self.versions.last();
        if last.is_none_or(|last| last.state.leader_epoch != version.state.leader_epoch) {
            count("leader epochs", 1);
        }
        if last.is_none_or(|last| (last.topic, &last.state) != (version.topic, &version.state)) {
            self.log_event(format_args!("{} {:?}", version.topic, version.state));
        }
        let reign = |version: &Version| (version.topic, version.state.reign());
        let is_new = last.is_none_or(|last| reign(last) != reign(&version));
        if self.is_unclean && version.state.recovering && is_new {
            self.unclean.push(reign(&version));
            // After an unclean election, it is unknown which records a replica must have.
            let nodes = self.nodes.iter_mut();
            nodes.for_each(|node| node.owes = (TopicId::ZERO, 0));
        }
        self.versions.push(version);
    }

    /// Executes a controller command immediately, or submits it to the ensemble.
    pub(super) fn call_controller(&mut self, at: usize, command: Command) -> Option<Reply> {
        if let Some(ensemble) = &mut self.ensemble {
            ensemble.submit(at, command);
            return None;
        }
        Some(self.decide(command))
    }

    pub(crate) fn decide(&mut self, command: Command) -> Reply {
        let is_config = matches!(command, Command::IncrementalAlterConfigs(_));
        let decision = decided(&self.image, &command);
        let mut records = decision.records;
        let options_alone = [
            Mutation::EligibleForEver,
            Mutation::JudgeByTodaysOption,
            Mutation::ElectLater,
        ];
        if is_config && options_alone.contains(&self.mutation) {
            records.retain(|record| matches!(record, Record::Config(_)));
        }
        if QuorumMutation::FencingClearsSet.is_enabled()
            && matches!(command, Command::ChangeBroker(_))
        {
            records.push(Record::QuorumSet((self.topic(), PartitionId(0)), None));
        }
        let delta = commit(&mut self.image, &records);
        self.publish(delta);
        decision.reply
    }

    pub(crate) fn change_isr(&mut self, at: usize) {
        let is_decided = self.ensemble.is_none();
        if self.request_isr_change(at) && is_decided {
            let is_lost = !self.is_calm && self.chance.permille(100);
            self.answer_isr(at, is_lost);
        }
    }

    /// Sends a leader's ISR change, if it needs one. The response is delivered separately.
    pub(crate) fn request_isr_change(&mut self, at: usize) -> bool {
        let Some(command) = self.propose_isr_change(at) else {
            return false;
        };
        self.call_controller(at, command);
        true
    }

    pub(super) fn propose_isr_change(&mut self, at: usize) -> Option<Command> {
        let ensemble = self.ensemble.as_ref();
        if ensemble.is_some_and(|ensemble| ensemble.has_request_from(at)) {
            return None;
        }
        // The real sender waits for each response. Only quorum sets depend on that.
        if self.quorum.is_some() && self.nodes[at].isr_response_at.is_some() {
            return None;
        }
        let image = &self.image;
        let partition = self.nodes[at].partition.as_ref();
        let wanted = partition.and_then(|one| {
            let (wanted, change) = one.propose_change(|node| image.is_active(node))?;
            Some((in_command(one, wanted), change))
        });
        let (wanted, change) = wanted?;
        let id = NodeId(self.nodes[at].id);
        if wanted.lacks.is_some() {
            self.yielding = Some((id, wanted.partition_epoch));
        }
        if wanted.lacks == Some(Lack::Suspected) {
            self.resigned.push((id, wanted.partition_epoch));
        }
        let alter = AlterPartition {
            broker: id,
            broker_epoch: image.broker(id).unwrap().epoch,
            partitions: vec![wanted],
        };
        let changes = vec![change];
        Some(AlterQuorum { alter, changes }.into_command())
    }

    /// Delivers the response once the node has applied the current metadata, or drops it if `is_lost`.
    pub(crate) fn answer_isr(&mut self, at: usize, is_lost: bool) {
        let node = &mut self.nodes[at];
        match &node.partition {
            Some(partition) if is_lost && self.mutation == Mutation::ForgetUnanswered => {
                partition.isr_answered();
            }
            Some(partition) if is_lost => partition.isr_unanswered(),
            _ => node.isr_response_at = Some(self.versions.len() - 1),
        }
    }

    /// Reassigns the partition, changes its replication factor, or cancels a reassignment.
    pub(crate) fn reassign(&mut self) {
        let mut replicas = Vec::new();
        for _ in 0..self.chance.between(2, 5) {
            let node = NodeId(self.chance.between(1, NODES as u64) as i32);
            if !replicas.contains(&node) {
                replicas.push(node);
            }
        }
        let is_cancelled = self.state().is_reassigned() && self.chance.permille(300);
        self.request_reassignment((!is_cancelled).then_some(replicas));
    }

    pub(super) fn move_to(&mut self, replicas: &[i32]) {
        self.request_reassignment(Some(replicas.iter().copied().map(NodeId).collect()));
    }

    fn request_reassignment(&mut self, wanted: Option<Vec<NodeId>>) {
        self.log_event(format_args!("wanted on {wanted:?}"));
        let command = Command::reassign(TOPIC, PartitionId(0), wanted);
        count("reassignments", 1);
        let any_node = self.chance.below(self.nodes.len() as u64) as usize;
        self.call_controller(any_node, command);
    }

    /// Sets `min.insync.replicas`.
    pub(super) fn change_minimum(&mut self, minimum: u64) {
        count("min ISR changes", 1);
        self.change_option(MIN_ISR, &minimum.to_string());
    }

    pub(super) fn switch_durable_acks_on(&mut self) {
        self.durable = true;
        self.change_option(DURABLE_ACKS, "true");
    }

    pub(crate) fn allow_unclean_elections(&mut self) {
        self.is_unclean = true;
        self.change_option(UNCLEAN, "true");
    }

    /// Sets a topic option without validation, because the simulated controller has no object store.
    pub(crate) fn set_option(&mut self, name: &str, value: &str) {
        if self.image.topic_id(TOPIC).is_some() {
            self.log_event(format_args!("{name}={value}"));
            let delta = commit(&mut self.image, &[topic_option(name, value)]);
            self.publish(delta);
        }
    }

    pub(super) fn change_option(&mut self, name: &str, value: &str) {
        if self.state().replicas.is_empty() {
            return;
        }
        self.log_event(format_args!("{name} is to be {value}"));
        let command = Command::alter_configs(
            ConfigResource::new(ConfigResourceType::Topic, TOPIC),
            vec![AlterConfigOp::set(name, value)],
        );
        let any_node = self.chance.below(self.nodes.len() as u64) as usize;
        // The controller rejects options that contradict `quorum.acks`.
        if let Some(reply) = self.call_controller(any_node, command)
            && self.quorum.is_none()
        {
            assert_eq!(reply, Reply::AlterConfigs(vec![Ok(())]));
        }
    }

    /// Deletes the topic. Clients later find a new topic with the same name.
    pub(crate) fn delete_topic(&mut self) {
        if let Some(id) = self.image.topic_id(TOPIC) {
            self.log_event(format_args!("{id} is deleted"));
            let any_node = self.chance.below(self.nodes.len() as u64) as usize;
            self.call_controller(any_node, Command::DeleteTopics(vec![id]));
        }
    }

    /// Creates the topic on random nodes.
    pub(super) fn make_topic(&mut self) {
        let mut brokers: Vec<NodeId> = (1..=NODES).map(NodeId).collect();
        let mut replicas = Vec::new();
        for _ in 0..self.chance.between(2, 4) {
            let at = self.chance.below(brokers.len() as u64) as usize;
            replicas.push(brokers.remove(at));
        }
        let unclean = self.is_unclean.then_some((UNCLEAN, "true"));
        let options = options(self.durable).into_iter().chain(unclean);
        let configs = options.map(|(name, value)| ConfigEntry {
            name: name.into(),
            value: Some(value.into()),
        });
        let topic = CreatableTopic {
            assignments: vec![ReplicaAssignment {
                partition: 0,
                brokers: replicas,
            }],
            configs: configs.collect(),
            ..CreatableTopic::with_defaults(TOPIC)
        };
        count("recreated topics", 1);
        let any_node = self.chance.below(self.nodes.len() as u64) as usize;
        let command = Command::create_topics(vec![topic]);
        self.call_controller(any_node, command);
    }

    /// Reports a node's directory assignments to the controller, and advances any move between directories.
    pub(super) fn see_to_directories(&mut self, at: usize) {
        let (id, now) = (NodeId(self.nodes[at].id), self.time());
        let known = &self.versions[self.nodes[at].applied];
        let is_assigned = |directory| known.state.directory(id) == directory;
        self.nodes[at].step_move(now, is_assigned);
        let ensemble = self.ensemble.as_ref();
        if ensemble.is_some_and(|ensemble| ensemble.has_request_from(at)) {
            return;
        }
        let assignments = self.nodes[at].take_assignments();
        if assignments.is_empty() {
            return;
        }
        let command = Command::AssignReplicasToDirs(AssignReplicasToDirs {
            broker: id,
            broker_epoch: self.image.broker(id).unwrap().epoch,
            assignments,
        });
        self.call_controller(at, command);
    }

    /// Starts moving a node's log to another of its directories.
    pub(super) fn move_log(&mut self, at: usize) {
        let to = self.chance.below(2) as usize;
        let now = self.time();
        if let Some(moved) = self.nodes[at].move_log(to, now) {
            self.note(
                at,
                format_args!("is to move its log to directory {to}: {moved:?}"),
            );
        }
    }

    /// Fences or unfences a node.
    pub(crate) fn fence(&mut self, at: usize, fenced: bool) {
        let id = NodeId(self.nodes[at].id);
        let broker = self.image.broker(id).unwrap();
        let ensemble = self.ensemble.as_ref();
        if broker.fenced == fenced || ensemble.is_some_and(|ensemble| ensemble.has_request_from(at))
        {
            return;
        }
        let command = Command::ChangeBroker(ChangeBroker::set_fenced(id, broker.epoch, fenced));
        if let Some(reply) = self.call_controller(at, command) {
            assert_eq!(reply, Reply::ChangeBroker(Ok(())));
        }
    }

    /// Performs a controlled shutdown, in which other replicas take over from the node where possible.
    pub(super) fn takes_leave(&mut self, node: usize) {
        let id = NodeId(node as i32);
        let is_silent = self.mutation == Mutation::StopWithoutLeave && self.leader() != id.0;
        if is_silent || !has_other_in_sync(&self.image, id) {
            return;
        }
        let command = Command::ChangeBroker(ChangeBroker {
            in_controlled_shutdown: Some(true),
            ..ChangeBroker::new(id, self.image.broker(id).unwrap().epoch)
        });
        self.call_controller(node - 1, command);
    }

    pub(super) fn register(&mut self, at: usize) {
        let id = self.nodes[at].id;
        if self.mutation == Mutation::ForgetWhoStartsAgain {
            let mut change = PartitionChangeRecord::new(self.topic(), PartitionId(0));
            change.volatile = Some(true);
            commit(&mut self.image, &[Record::PartitionChange(change)]);
        }
        let ended_cleanly = self.nodes[at].ended_cleanly();
        let command = Command::RegisterBroker(RegisterBroker {
            ended_cleanly: ended_cleanly.filter(|_| self.mutation != Mutation::ForgetCleanStops),
            incarnation: Uuid::from_u128(1_000_000 + u128::from(self.chance.next())),
            directories: self.directories(&self.nodes[at]),
            ..registration(id, self.zone_of(id))
        });
        if let Some(reply) = self.call_controller(at, command) {
            assert_eq!(reply, Reply::RegisterBroker(Ok(())));
        }
    }
}

/// The configs of a new topic, with small segments and a short delay before files are deleted.
pub(super) fn options(durable: bool) -> [(&'static str, &'static str); 4] {
    [
        (DURABLE_ACKS, if durable { "true" } else { "false" }),
        (MIN_ISR, "2"),
        ("internal.segment.bytes", "3000"),
        ("file.delete.delay.ms", "100"),
    ]
}

pub(super) fn topic_option(key: &str, value: &str) -> Record {
    Record::topic_config(TOPIC, key, value)
}
