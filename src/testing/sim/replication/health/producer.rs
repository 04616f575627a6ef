//! A producer without idempotence that retries every failed record. Like librdkafka, it looks for another leader only after an error.

use std::collections::VecDeque;

use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

use crate::replication::cluster::Cluster;
use crate::replication::history::History;
use dohle_base::types::{LeaderEpoch, Offset, TopicId};
use dohle_partition_driver::partition::CommitOutcome;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

const MAX_IN_FLIGHT: usize = 3;

struct InFlight {
    value: u64,
    offset: i64,
    by: (TopicId, LeaderEpoch),
    commit: Option<Receiver<CommitOutcome>>,
}

#[derive(Default)]
pub(super) struct PlainProducer {
    leader: Option<usize>,
    next_value: u64,
    retries: VecDeque<u64>,
    in_flight: VecDeque<InFlight>,
    pub(super) last_ack: u64,
}

impl PlainProducer {
    pub(super) fn step(&mut self, cluster: &Cluster, history: &mut History) -> Result<(), String> {
        while let Some(sent) = self.in_flight.front_mut() {
            match sent.commit.as_mut().map(Receiver::try_recv) {
                Some(Err(TryRecvError::Empty)) => break,
                None | Some(Ok(Ok(()))) => {
                    let (topic, reign) = sent.by;
                    history.acknowledge(topic, reign, sent.offset, sent.value)?;
                    self.last_ack = cluster.now;
                }
                Some(_) => {
                    self.retries.push_back(sent.value);
                    self.leader = None;
                }
            }
            self.in_flight.pop_front();
        }
        let current = usize::try_from(cluster.leader() - 1).ok();
        self.leader = self.leader.or(current);
        if let Some(at) = self.leader.filter(|_| self.in_flight.len() < MAX_IN_FLIGHT) {
            self.send(cluster, at);
        }
        Ok(())
    }

    fn send(&mut self, cluster: &Cluster, at: usize) {
        let value = self.retries.pop_front().unwrap_or_else(|| {
            self.next_value += 1;
            self.next_value
        });
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
        batch.append(cluster.time(), None, Some(&value.to_be_bytes()), &[]);
        match cluster.nodes[at].produce(cluster.topic(), &batch.build(), cluster.time()) {
            Ok(appended) => self.in_flight.push_back(InFlight {
                value,
                offset: appended.info.first_offset.0,
                by: (cluster.topic(), cluster.reign_known_to(at).1),
                commit: appended.commit,
            }),
            Err(_) => {
                self.retries.push_front(value);
                self.leader = None;
            }
        }
    }
}
