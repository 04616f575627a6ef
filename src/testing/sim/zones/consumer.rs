//! Clients that read through proxies or need the real leaders. The brokers' side follows `services/zones/service/proxy.rs`, and each request completes at once.

use core::net::{IpAddr, Ipv4Addr};
use std::collections::BTreeMap;

use super::mutation::Mutation;
use super::partition::PARTITIONS;
use super::world::{Faults, World, ZONES};
use crate::chance::Chance;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Offset};
use dohle_zones_logic::proxy::ExemptionTrigger;
use dohle_zones_logic::reading::{Lookup, RangeCheck, may_miss_records};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const SHARE_CONSUMER: &str = "share";
/// Sends no heartbeats.
const MARKER_TOOL: &str = "tool";
/// A misdirected request restores an exemption that was lost this long ago.
const RECOVERY_MS: u64 = 1_000;

pub(super) struct Consumers {
    /// Separate, so that consumers do not change a seed's other events.
    chance: Chance,
    /// Retention runs independently on each replica.
    log_starts: BTreeMap<(NodeId, usize), i64>,
    /// When a broker last lost or missed an exemption.
    pub(super) last_loss: Option<u64>,
}

impl Consumers {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            chance: Chance::new(!seed),
            log_starts: BTreeMap::new(),
            last_loss: None,
        }
    }
}

/// Stands for a search by time. Timestamps are not ordered, so only some records match.
fn is_match(offset: i64) -> bool {
    offset % 3 == 1
}

impl World {
    pub(super) fn step_consumers(&mut self) {
        let chance = &mut self.consumers.chance;
        let (source, zone) = (
            chance.pick(&self.nodes).unwrap(),
            chance.below(ZONES as u64) as i32,
        );
        let metadata = self.broker(source).metadata;
        self.trigger_exemption(
            self.nodes[0],
            SHARE_CONSUMER,
            &ExemptionTrigger::ShareHeartbeat,
        );
        for index in 0..PARTITIONS {
            let Some(node) = self.proxy(metadata, index, zone) else {
                continue;
            };
            self.check_exemptions(source, node, index);
            if self.consumers.chance.permille(50) {
                let start = self.latest(index).min(self.log_range(node, index).end);
                self.consumers.log_starts.insert((node, index), start);
            }
            let (own, leader) = (self.broker(node).metadata, self.metadata.leaders[index]);
            let reaches_leader = self.proxy(own, index, zone) == Some(node)
                && own.leaders[index] == leader
                && !self.loses_request();
            self.check_fetch(node, index, reaches_leader);
            if reaches_leader {
                self.check_lookup(node, index);
            }
        }
    }

    fn loses_request(&mut self) -> bool {
        self.faults == Faults::All && self.consumers.chance.permille(200)
    }

    fn latest(&self, index: usize) -> i64 {
        self.partitions[index].high_watermark(&self.isr(self.metadata, index)) as i64
    }

    fn log_range(&self, node: NodeId, index: usize) -> core::ops::Range<i64> {
        let start = self.consumers.log_starts.get(&(node, index));
        start.copied().unwrap_or(0)..self.partitions[index].high_watermark(&[node]) as i64
    }

    fn check_fetch(&mut self, node: NodeId, index: usize, reaches_leader: bool) {
        let (log, latest) = (self.log_range(node, index), self.latest(index));
        let is_leading = self.metadata.leaders[index] == node;
        for position in [log.start - 1, latest, log.end + 1] {
            if (log.start..=log.end).contains(&position) {
                continue;
            }
            let response = (reaches_leader && self.mutation != Mutation::NeverOutOfRange)
                .then_some(Offset(latest));
            let resets = RangeCheck::start(Offset(position), Offset(log.start), is_leading)
                .filter(|_| self.mutation != Mutation::TrustProxyEnd)
                .is_none_or(|check| check.error(response) == ErrorCode::OffsetOutOfRange);
            let is_valid = (log.start..=latest).contains(&position);
            if resets && is_valid {
                self.history.fail(format!(
                    "broker {node} resets the valid position {position}"
                ));
            }
            if !resets && !is_valid && reaches_leader {
                self.history.fail(format!(
                    "broker {node} keeps the invalid position {position}"
                ));
            }
        }
    }

    fn check_lookup(&mut self, node: NodeId, index: usize) {
        let (log, latest) = (self.log_range(node, index), self.latest(index));
        let leader_start = self.log_range(self.metadata.leaders[index], index).start;
        let search = |start, end| (start..end).find(|offset| is_match(*offset)).unwrap_or(-1);
        for (found, is_by_time) in [(leader_start, false), (search(leader_start, latest), true)] {
            let may_search = is_by_time && self.mutation != Mutation::NoLocalSearch;
            let offset = match Lookup::choose(Offset(found), Offset(log.start), may_search) {
                Lookup::LogStart if self.mutation != Mutation::TrustLeaderStart => log.start,
                Lookup::Leader | Lookup::LogStart => found,
                Lookup::LocalSearch => {
                    // A follower learns the high watermark with its next fetch.
                    let end = log.end.min(latest - self.consumers.chance.below(2) as i64);
                    let offset = search(log.start, end);
                    if offset < 0
                        && may_miss_records(Offset(end), Some(Offset(latest)))
                        && self.mutation != Mutation::TrustLocalSearch
                    {
                        continue;
                    }
                    offset
                }
            };
            if offset < 0 && search(log.start.max(leader_start), latest) >= 0 {
                self.history
                    .fail(format!("broker {node} misses a committed record"));
            }
            if (0..log.start).contains(&offset) {
                self.history
                    .fail(format!("broker {node} returns the deleted offset {offset}"));
            }
            if is_by_time && offset >= 0 && !is_match(offset) {
                self.history.fail(format!(
                    "offset {offset} on broker {node} has the wrong time"
                ));
            }
        }
    }

    /// `source` shows `proxy` as the leader to clients that are not exempt.
    fn check_exemptions(&mut self, source: NodeId, proxy: NodeId, index: usize) {
        if self.consumers.last_loss.is_none() && !self.is_exempt(source, SHARE_CONSUMER) {
            self.history
                .fail(format!("broker {source} shows a proxy to a share consumer"));
        }
        let metadata = self.broker(proxy).metadata;
        let trigger = ExemptionTrigger::LeaderRequest {
            uses_bucket: metadata.uses_bucket,
            is_leader: metadata.leaders[index] == proxy,
        };
        for client in [SHARE_CONSUMER, MARKER_TOOL] {
            if self.is_exempt(source, client) {
                continue;
            }
            self.trigger_exemption(proxy, client, &trigger);
            if metadata == self.broker(source).metadata
                && self
                    .consumers
                    .last_loss
                    .is_none_or(|time| time + RECOVERY_MS <= self.now)
                && !self.is_exempt(source, client)
            {
                self.history
                    .fail(format!("client {client} cannot find the leader"));
            }
        }
    }

    fn is_exempt(&self, node: NodeId, client: &str) -> bool {
        self.brokers[node.0 as usize]
            .exempt
            .contains(Tick(self.now), ADDRESS, client)
    }

    fn trigger_exemption(&mut self, node: NodeId, client: &str, trigger: &ExemptionTrigger) {
        let (now, broker) = (Tick(self.now), &self.brokers[node.0 as usize]);
        let is_due = trigger
            .repeat_after_ms(broker.metadata.uses_bucket)
            .is_some_and(|period_ms| {
                !broker
                    .exempt
                    .was_added_within(now, ADDRESS, client, period_ms)
            });
        let is_skipped = match self.mutation {
            Mutation::ExemptOnce => self.is_exempt(node, client),
            Mutation::IgnoreHeartbeats => matches!(trigger, ExemptionTrigger::ShareHeartbeat),
            _ => false,
        };
        // The coordinator may not know yet that the topic uses the bucket.
        if !broker.metadata.uses_bucket && !self.is_exempt(node, client) {
            self.consumers.last_loss = Some(now.0);
        }
        if !is_due || is_skipped {
            return;
        }
        for to in self.nodes.clone() {
            match to != node && self.loses_request() {
                true => self.consumers.last_loss = Some(now.0),
                false => self.broker(to).exempt.insert(now, ADDRESS, client),
            }
        }
    }
}
