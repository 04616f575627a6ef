//! A consumer that reads throughout the run, from the leader in its metadata, from its zone's proxy or from any replica.
//!
//! The records that it has read must never change, and its position must never be past the end of the log.

use super::cluster::Cluster;
use super::history::History;
use super::mutation::Mutation;
use crate::runner::count;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, Offset, TopicId};
use dohle_partition_driver::partition::{Isolation, Partition, ReadRequest};
use dohle_zones_logic::reading::{Lookup, RangeCheck};

#[derive(Debug)]
pub(super) struct Consumer {
    topic: TopicId,
    pub(super) position: i64,
    /// The leader epoch of the last record read.
    last_epoch: LeaderEpoch,
    /// The metadata version that this consumer knows.
    pub(super) knows: usize,
    /// Whether it fetches from any replica (KIP-392).
    anywhere: bool,
    zone: Option<&'static str>,
}

impl Consumer {
    pub(super) fn new(anywhere: bool) -> Self {
        Self {
            topic: TopicId::ZERO,
            position: 0,
            last_epoch: LeaderEpoch::UNKNOWN,
            knows: 0,
            anywhere,
            zone: None,
        }
    }

    pub(super) fn in_zone(zone: &'static str, knows: usize) -> Self {
        Self {
            zone: Some(zone),
            knows,
            ..Self::new(false)
        }
    }

    fn proxy(&self, cluster: &Cluster) -> Option<NodeId> {
        cluster.versions[self.knows].proxy(self.zone?)
    }

    fn replica<'a>(&self, cluster: &'a Cluster, id: NodeId) -> Option<&'a Partition> {
        let at = usize::try_from(id.0 - 1).ok()?;
        let replica: &Partition = cluster.nodes[at].partition_of(self.topic).ok()?;
        (!cluster.is_paused(at)).then_some(replica)
    }

    /// The error that a proxy returns for OFFSET_OUT_OF_RANGE, if the leader must confirm that error.
    fn confirm_out_of_range(&self, cluster: &Cluster) -> Option<ErrorCode> {
        let proxy = self.replica(cluster, self.proxy(cluster)?)?;
        let check = RangeCheck::start(
            Offset(self.position),
            proxy.offsets().log_start,
            proxy.leader_epoch().is_ok(),
        )?;
        count("range checks of proxies", 1);
        let leader = self.replica(cluster, cluster.versions[self.knows].state.leader);
        let latest = leader.and_then(|leader| {
            leader
                .with_leader_log(LeaderEpoch::UNKNOWN, |view| {
                    (view.leading_from <= view.high_watermark).then_some(view.high_watermark)
                })
                .ok()
        });
        Some(check.error(latest.flatten()))
    }

    pub(super) fn has_read(&self, topic: TopicId, end: Option<i64>) -> bool {
        self.topic == topic && Some(self.position) == end
    }

    pub(super) fn step(
        &mut self,
        cluster: &mut Cluster,
        history: &mut History,
    ) -> Result<(), String> {
        let state = &cluster.versions[self.knows].state;
        let mut from = self.proxy(cluster).unwrap_or(state.leader);
        let at_replica = self.anywhere && !cluster.is_calm;
        if at_replica {
            from = cluster.chance.pick(&state.replicas).unwrap_or(from);
        }
        let node = from.0.wrapping_sub(1) as usize;
        if from == NodeId::NONE || !cluster.nodes[node].is_running || cluster.is_paused(node) {
            self.knows = cluster.refresh_metadata(self.knows);
            return Ok(());
        }
        self.read(node, at_replica, cluster, history)
    }

    /// Resets to the leader's log start offset (`auto.offset.reset=earliest`). Retries later if the leader does not return it.
    fn begins_again(&mut self, cluster: &mut Cluster) {
        let state = &cluster.versions[self.knows].state;
        let at = state.leader.0.wrapping_sub(1) as usize;
        let leader = cluster.nodes.get(at).filter(|_| !cluster.is_paused(at));
        match leader.and_then(|node| node.first_offset(self.topic, state.leader_epoch)) {
            Some(first) => {
                let proxy = self.proxy(cluster).and_then(|id| self.replica(cluster, id));
                let start = proxy.map_or(Offset::ZERO, |proxy| proxy.offsets().log_start);
                self.begins_at(match Lookup::choose(Offset(first), start, false) {
                    Lookup::Leader => first,
                    _ => start.0,
                });
            }
            None => self.knows = cluster.refresh_metadata(self.knows),
        }
    }

    fn begins_at(&mut self, position: i64) {
        self.position = position;
        self.last_epoch = LeaderEpoch::UNKNOWN;
    }

    pub(super) fn read(
        &mut self,
        node: usize,
        at_replica: bool,
        cluster: &mut Cluster,
        history: &mut History,
    ) -> Result<(), String> {
        let topic = cluster.versions[self.knows].topic;
        if self.topic != topic {
            self.topic = topic;
            self.begins_at(0);
        }
        let has_proxy = self.proxy(cluster).is_some();
        count("fetches from proxies", has_proxy.into());
        let names_epochs = cluster.mutation != Mutation::ReadWithoutEpoch;
        let unless = |named: bool, epoch| if named { epoch } else { LeaderEpoch::UNKNOWN };
        let state = &cluster.versions[self.knows].state;
        let read = cluster.nodes[node].read(
            topic,
            ReadRequest {
                offset: Offset(self.position),
                max_bytes: 500,
                min_one_batch: true,
                isolation: match cluster.mutation {
                    Mutation::ShowEverything => Isolation::LogEnd,
                    _ => Isolation::ReadUncommitted,
                },
                current_leader_epoch: unless(names_epochs, state.leader_epoch),
                last_fetched_epoch: unless(names_epochs && !at_replica, self.last_epoch),
                any_replica: at_replica || has_proxy,
            },
        );
        let read = read.map_err(|error| match error {
            ErrorCode::OffsetOutOfRange => self.confirm_out_of_range(cluster).unwrap_or(error),
            _ => error,
        });
        let read = match read {
            Ok(read) => read,
            // The next records were deleted, or an unclean election lost those already read.
            Err(ErrorCode::OffsetOutOfRange)
                if self.position < history.start(topic) || history.is_lossy(topic) =>
            {
                self.begins_again(cluster);
                return Ok(());
            }
            // This error is allowed only if the consumer fetches from any replica, because a follower may lag.
            Err(ErrorCode::OffsetOutOfRange) if !at_replica => {
                return Err(format!("a consumer at {} is out of range", self.position));
            }
            Err(_) => {
                self.knows = cluster.refresh_metadata(self.knows);
                return Ok(());
            }
        };
        if read.diverges && history.is_lossy(topic) {
            self.begins_again(cluster);
            return Ok(());
        }
        if read.diverges {
            return Err(format!("a consumer at {} has read too far", self.position));
        }
        for record in read.records {
            if record.offset != self.position {
                let at = self.position;
                return Err(format!("a consumer at {at} is given {record:?}"));
            }
            if record.offset >= read.high_watermark {
                return Err(format!("{record:?} is shown and not committed"));
            }
            history.shown(topic, record)?;
            self.position += 1;
            self.last_epoch = record.epoch;
        }
        Ok(())
    }
}
