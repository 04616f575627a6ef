//! The connections from idempotent producers to their leader. They preserve order and can break, and a broken one may deliver its batches much later.

use std::collections::VecDeque;

use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

use super::cluster::Cluster;
use super::history::History;
use super::mutation::Mutation;
use super::producer::{Batch, Producer};
use super::versions::Version;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, TopicId};
use dohle_partition_driver::partition::CommitOutcome;

/// The maximum number of broken connections whose last batches may still arrive.
const MAX_STRAYS: usize = 8;

#[derive(Debug)]
struct ProduceReply {
    /// The leadership term in which the batch was appended.
    reign: LeaderEpoch,
    offset: i64,
    commit: Option<Receiver<CommitOutcome>>,
}

/// A connection to one process of a node.
#[derive(Debug)]
struct Connection {
    topic: TopicId,
    to: usize,
    deaths: u64,
    batches: VecDeque<Batch>,
    answers: VecDeque<Result<ProduceReply, ErrorCode>>,
}

#[derive(Debug)]
pub(super) struct Client {
    producer: Producer,
    /// The topic that the producer writes to.
    topic: TopicId,
    /// The metadata version that this client knows.
    knows: usize,
    connection: Option<Connection>,
    strays: Vec<Connection>,
}

impl Client {
    pub(super) fn new(number: u64) -> Self {
        Self {
            producer: Producer::new(number),
            topic: TopicId::ZERO,
            knows: 0,
            connection: None,
            strays: Vec::new(),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.producer.is_done()
    }

    pub(super) fn step(
        &mut self,
        cluster: &mut Cluster,
        history: &mut History,
    ) -> Result<(), String> {
        let is_calm = cluster.is_calm;
        match cluster.chance.below(100) {
            0..=29 => self.send(cluster),
            30..=64 => deliver(self.connection.as_mut(), cluster),
            65..=94 => return self.poll_responses(cluster, history),
            95..=97 if !is_calm => {
                let stray = cluster.chance.below(MAX_STRAYS as u64) as usize;
                deliver(self.strays.get_mut(stray), cluster);
            }
            98 if !is_calm && cluster.chance.permille(200) => self.break_off(),
            99 if !is_calm && cluster.chance.permille(50) => {
                self.producer.abandon_batches();
                self.break_off();
            }
            _ => {}
        }
        Ok(())
    }

    fn send(&mut self, cluster: &mut Cluster) {
        if self.connection.is_none() {
            self.knows = cluster.refresh_metadata(self.knows);
            let Version { topic, state, .. } = &cluster.versions[self.knows];
            if state.leader == NodeId::NONE {
                return;
            }
            if std::mem::replace(&mut self.topic, *topic) != *topic {
                // Everything written to the previous topic is gone.
                self.producer.abandon_batches();
            }
            let to = state.leader.0 as usize - 1;
            self.connection = Some(Connection {
                topic: *topic,
                to,
                deaths: cluster.nodes[to].deaths,
                batches: VecDeque::new(),
                answers: VecDeque::new(),
            });
        }
        let next = self.producer.next(!cluster.is_calm, &mut cluster.chance);
        if let (Some(connection), Some(batch)) = (&mut self.connection, next) {
            connection.batches.push_back(batch);
        }
    }

    fn break_off(&mut self) {
        self.producer.begins_again();
        if let Some(connection) = self.connection.take() {
            if self.strays.len() == MAX_STRAYS {
                self.strays.remove(0);
            }
            self.strays.push(connection);
        }
    }

    fn poll_responses(&mut self, cluster: &Cluster, history: &mut History) -> Result<(), String> {
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        if cluster.nodes[connection.to].deaths != connection.deaths {
            self.break_off();
            return Ok(());
        }
        let Some(answer) = connection.answers.front_mut() else {
            return Ok(());
        };
        let outcome = match answer {
            Err(error) => Err(*error),
            Ok(ProduceReply {
                reign,
                offset,
                commit,
            }) => match commit.as_mut().map(Receiver::try_recv) {
                None | Some(Ok(Ok(()))) => Ok((*reign, *offset)),
                Some(Ok(Err(error))) => Err(error),
                Some(Err(TryRecvError::Empty)) => return Ok(()),
                Some(Err(TryRecvError::Closed)) => Err(ErrorCode::NotLeaderOrFollower),
            },
        };
        connection.answers.pop_front();
        match outcome {
            Ok((reign, offset)) => {
                let values = self.producer.acknowledged().values;
                (offset..).zip(values).try_for_each(|(offset, value)| {
                    history.acknowledge(self.topic, reign, offset, value)
                })
            }
            Err(
                ErrorCode::NotLeaderOrFollower
                | ErrorCode::NotEnoughReplicas
                | ErrorCode::UnknownTopicId
                | ErrorCode::UnknownTopicOrPartition,
            ) => {
                self.break_off();
                Ok(())
            }
            // As in Kafka, a snapshot stores only each producer's last batch. So after a restart, the log may reject the retry of an earlier
            // batch that it has stored but not acknowledged.
            Err(ErrorCode::OutOfOrderSequenceNumber)
                if history.is_lossy(self.topic)
                    || cluster.nodes[connection.to].has(self.producer.waits_for()) =>
            {
                self.producer.abandon_batches();
                self.break_off();
                Ok(())
            }
            Err(error) => {
                let partition = cluster.nodes[connection.to].partition.as_ref();
                let known = partition.map(|partition| partition.producers());
                Err(format!(
                    "{:?} is refused its next batch: {error}, the log knows {known:?}",
                    self.producer
                ))
            }
        }
    }
}

/// Delivers the next batch, if its node is still running.
fn deliver(connection: Option<&mut Connection>, cluster: &mut Cluster) {
    let Some(connection) = connection else { return };
    let node = &cluster.nodes[connection.to];
    if cluster.is_paused(connection.to) || node.deaths != connection.deaths {
        return;
    }
    if let Some(batch) = connection.batches.pop_front() {
        let now = cluster.time();
        let has_sequence = cluster.mutation != Mutation::ForgetSequences;
        let appended = node.produce(connection.topic, &batch.to_bytes(now, has_sequence), now);
        let (_, reign) = cluster.reign_known_to(connection.to);
        connection
            .answers
            .push_back(appended.map(|appended| ProduceReply {
                reign,
                offset: appended.info.first_offset.0,
                commit: appended.commit,
            }));
    }
}
