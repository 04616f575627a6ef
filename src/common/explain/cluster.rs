//! Collects the current findings for a whole cluster, most severe first.

use super::Finding;
use super::broker::{self};
use super::partition::{self};
use crate::broker::BrokerFacts;
use crate::partition::PartitionFacts;
use dohle_base::cold::ColdSort;

/// The number of partitions to report individually. The findings about brokers cover the rest.
pub const PARTITIONS: usize = 10;

/// The message when there are no findings.
pub const HEALTHY_SUMMARY: &str = "no problems found with brokers, disks or partitions";

/// `disks` has the findings of `disk::explain`.
pub fn explain(
    brokers: &[BrokerFacts],
    partitions: &[PartitionFacts],
    disks: Vec<Finding>,
) -> Vec<Finding> {
    // Report root causes first: a lost quorum, then missing brokers, then their effects on other brokers.
    let mut brokers: Vec<&BrokerFacts> = brokers.iter().collect();
    brokers.cold_sort_by_key(|facts| {
        let health = facts.health.as_ref();
        let has_quorum = health.is_none_or(|health| health.cut_off.is_none());
        (has_quorum, facts.state == broker::State::Alive)
    });
    let mut findings: Vec<Finding> = brokers.into_iter().flat_map(broker::explain).collect();
    findings.extend(disks);
    let leaderless = partitions.iter().filter(|facts| facts.leader.is_none());
    let refusing = partitions
        .iter()
        .filter(|facts| facts.leader.is_some())
        .filter(|facts| facts.refusal.is_some() || facts.in_sync.len() < facts.required_in_sync());
    findings.extend(
        leaderless
            .chain(refusing)
            .take(PARTITIONS)
            .flat_map(partition::explain),
    );
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::State;
    use dohle_base::types::TopicPartition;

    #[test]
    fn an_offline_broker_is_reported_once() {
        let partition = |index, leader| PartitionFacts {
            partition: TopicPartition::new("t", index),
            leader,
            replicas: vec![1, 2],
            in_sync: vec![1],
            eligible: Vec::new(),
            offline: Vec::new(),
            alive: vec![1],
            min_in_sync: if index == 7 { 2 } else { 1 },
            refusal: None,
        };
        let gone = BrokerFacts {
            id: 2,
            state: State::Gone,
            holds: 20,
            lacking: 20,
            leaderless: 1,
            ..BrokerFacts::default()
        };
        let partitions: Vec<_> = (0..20)
            .map(|index| partition(index, (index > 0).then_some(1)))
            .collect();
        let behind = BrokerFacts {
            lacking: 1,
            ..BrokerFacts::default()
        };
        let both = explain(&[behind, gone.clone()], &[], Vec::new());
        assert!(both[0].cause.starts_with("broker 2 is down"), "{both:?}");
        let findings = explain(&[gone], &partitions, Vec::new());
        let causes: Vec<&str> = findings
            .iter()
            .map(|finding| finding.cause.as_str())
            .collect();
        assert_eq!(causes.len(), 3, "{causes:?}");
        assert!(
            causes[0].starts_with("broker 2 is down") && causes[1].starts_with("t-0 has no leader")
        );
        assert!(
            causes[2].contains("acks=all writes are rejected"),
            "{causes:?}"
        );
        assert_eq!(explain(&[BrokerFacts::default()], &[], Vec::new()), []);
    }

    #[test]
    fn partitions_with_one_replica_do_not_hide_rejected_writes() {
        let partition = |topic: &str, replicas: &[i32]| PartitionFacts {
            partition: TopicPartition::new(topic, 0),
            leader: Some(1),
            replicas: replicas.to_vec(),
            in_sync: vec![1],
            eligible: Vec::new(),
            offline: Vec::new(),
            alive: vec![1],
            min_in_sync: 2,
            refusal: None,
        };
        let mut partitions = vec![partition("single", &[1]); PARTITIONS];
        partitions.push(partition("orders", &[1, 2]));
        let findings = explain(&[], &partitions, Vec::new());
        assert_eq!(findings.len(), 1, "{findings:?}");
        let cause = &findings[0].cause;
        assert!(cause.starts_with("orders-0") && cause.contains("writes are rejected"));
    }
}
