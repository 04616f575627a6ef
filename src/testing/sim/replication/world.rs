//! The cluster and its clients: idempotent producers, one plain producer, consumers, and other brokers.

use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

use super::broker_requests::BrokerRequests;
use super::clients::Client;
use super::cluster::Cluster;
use super::consumer::Consumer;
use super::history::History;
use super::mutation::Mutation;
use crate::chance::Chance;
use dohle_base::types::{LeaderEpoch, Offset, TopicId};
use dohle_partition_driver::partition::CommitOutcome;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

const PRODUCERS: u64 = 2;

/// A record from the plain producer, which uses neither sequence numbers nor retries.
struct Sent {
    topic: TopicId,
    value: u64,
    offset: i64,
    commit: Option<Receiver<CommitOutcome>>,
    /// The node, crash count and leadership term in which the record was appended.
    by: (usize, u64, LeaderEpoch),
}

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) history: History,
    sent: Vec<Sent>,
    next_value: u64,
    clients: Vec<Client>,
    pub(super) consumers: Vec<Consumer>,
    pub(super) errands: BrokerRequests,
}

impl World {
    pub(super) fn new(seed: u64, mutation: Mutation) -> Self {
        let mut chance = Chance::new(seed);
        let durable = mutation != Mutation::None || chance.permille(700);
        let mut cluster = Cluster::new(chance, durable, mutation);
        cluster.remakes_topics = cluster.chance.permille(500);
        if mutation == Mutation::None && seed % 5 == 1 {
            cluster.allow_unclean_elections();
        }
        cluster.mixes_up_disks = mutation == Mutation::None && seed % 4 == 1;
        cluster.mixes_releases = seed % 3 == 2;
        if mutation == Mutation::None && seed.is_multiple_of(2) {
            return Self::with(cluster.with_ensemble());
        }
        Self::with(cluster)
    }

    pub(super) fn with(cluster: Cluster) -> Self {
        Self {
            errands: BrokerRequests::new(&cluster),
            cluster,
            history: History::default(),
            sent: Vec::new(),
            next_value: 0,
            clients: (1..=PRODUCERS).map(Client::new).collect(),
            consumers: vec![Consumer::new(false), Consumer::new(true)],
        }
    }

    pub(super) fn run(&mut self, steps: u64) -> Result<(), String> {
        for _ in 0..steps {
            self.step()?;
        }
        self.run_until_stable()
    }

    /// Ends the faults, and checks that the cluster converges with all records.
    pub(super) fn run_until_stable(&mut self) -> Result<(), String> {
        self.cluster.is_calm = true;
        for _ in 0..40_000 {
            self.step()?;
            if self.is_whole() {
                if let Some(node) = self
                    .cluster
                    .nodes
                    .iter()
                    .find(|one| !one.has_unrelated_files())
                {
                    return Err(format!("node {} has deleted somebody's album", node.id));
                }
                let topic = self.cluster.topic();
                return self.history.judge(topic, &self.cluster.replicas());
            }
        }
        let waiting = self.sent.len();
        let (clients, consumers) = (&self.clients, &self.consumers);
        let cluster = self.cluster.describe();
        Err(format!(
            "it does not become whole again: {cluster}, {waiting} wait, {clients:#?}, {consumers:?}"
        ))
    }

    pub(super) fn is_whole(&self) -> bool {
        if !(self.sent.is_empty()
            && self.clients.iter().all(Client::is_done)
            && self.cluster.is_whole())
        {
            return false;
        }
        let replica = self.cluster.replicas()[0].partition.as_ref();
        let end = replica.map(|partition| partition.offsets().log_end.0);
        let topic = self.cluster.topic();
        self.consumers.iter().all(|one| one.has_read(topic, end))
    }

    pub(super) fn step(&mut self) -> Result<(), String> {
        let stepped = self.cluster.step();
        for (topic, epoch) in std::mem::take(&mut self.cluster.unclean) {
            self.history.lose(topic, epoch);
        }
        if let Some(at) = stepped {
            if !self.cluster.is_calm && self.cluster.chance.permille(150) {
                self.produce(at);
            }
            self.history.show(&mut self.cluster.nodes[at])?;
            if !self.cluster.is_calm && self.cluster.chance.permille(1) {
                self.delete_records(at);
            }
        }
        for node in &mut self.cluster.nodes {
            if let Some(found) = node.found.take() {
                self.history.judge_files(node.id, &found)?;
            }
        }
        self.poll_responses()?;
        self.cluster.check_quorum()?;
        self.errands.step(&self.cluster)?;
        let client = self.cluster.chance.below(PRODUCERS) as usize;
        self.clients[client].step(&mut self.cluster, &mut self.history)?;
        if self.cluster.chance.permille(100) {
            let reader = self.cluster.chance.below(self.consumers.len() as u64) as usize;
            self.consumers[reader].step(&mut self.cluster, &mut self.history)?;
        }
        Ok(())
    }

    /// Deletes records, if the node is the leader.
    pub(super) fn delete_records(&mut self, at: usize) {
        let Cluster { nodes, chance, .. } = &mut self.cluster;
        if let Some((topic, before)) = nodes[at].delete_records(chance) {
            let (_, reign) = self.cluster.reign_known_to(at);
            self.history.delete(topic, reign, before);
            self.cluster
                .note(at, format_args!("deletes records before {before}"));
        }
    }

    pub(super) fn produce(&mut self, at: usize) {
        let Some(partition) = &self.cluster.nodes[at].partition else {
            return;
        };
        let topic = partition.topic_id;
        let value = self.next_value;
        self.next_value += 1;
        let time = self.cluster.time();
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
        batch.append(time, None, Some(&value.to_be_bytes()), &[]);
        if let Ok(appended) = self.cluster.nodes[at].produce(topic, &batch.build(), time) {
            let (deaths, reign) = self.cluster.reign_known_to(at);
            self.sent.push(Sent {
                topic,
                value,
                offset: appended.info.first_offset.0,
                commit: appended.commit,
                by: (at, deaths, reign),
            });
        }
    }

    /// Delivers the produce responses.
    pub(super) fn poll_responses(&mut self) -> Result<(), String> {
        let mut acknowledged = Vec::new();
        let mut sent_away = None;
        self.sent.retain_mut(|sent| {
            let outcome = match &mut sent.commit {
                None => Some(true),
                Some(commit) => match commit.try_recv() {
                    Ok(outcome) => Some(outcome.is_ok()),
                    Err(TryRecvError::Empty) => None,
                    Err(TryRecvError::Closed) => Some(false),
                },
            };
            if outcome == Some(true) {
                let by = (sent.topic, sent.by.2);
                acknowledged.push((by, sent.offset, sent.value));
            }
            let (at, deaths, reign) = sent.by;
            let known = &self.cluster.versions[self.cluster.nodes[at].applied];
            let is_same_reign = || self.cluster.reign_known_to(at) == (deaths, reign);
            if outcome == Some(false) && is_same_reign() && known.topic == sent.topic {
                sent_away = Some((sent.value, at + 1));
            }
            outcome.is_none()
        });
        if let Some((value, node)) = sent_away {
            return Err(format!(
                "who wrote {value} is sent away by node {node}, which goes on leading"
            ));
        }
        for ((topic, reign), offset, value) in acknowledged {
            self.history.acknowledge(topic, reign, offset, value)?;
        }
        Ok(())
    }
}
