//! Fills the kinds of state in every order, on brokers of equal and different sizes.

use super::*;
use crate::command::Command;
use crate::records::{ConfigResourceType, Record};
use crate::testing::{cluster_of, commit, make, run, topic};
use dohle_base::config::BrokerConfig;

const BUDGET: u64 = 8 << 20;
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

struct Cluster(MetadataImage);

impl Cluster {
    fn new(budgets: [u64; 3]) -> Self {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic(CONSUMER_OFFSETS, 6, 3)]);
        for (node, budget) in NODES.into_iter().zip(budgets) {
            let capacity = Capacity::configured(&BrokerConfig::default(), budget as usize);
            let report = capacity.report(&image, node).unwrap();
            run(&mut image, report);
        }
        Self(image)
    }

    fn capacity(&self, node: NodeId) -> Capacity {
        Capacity::of(&self.0, node).unwrap()
    }

    fn limits(&self, node: NodeId) -> Limits {
        let capacity = self.capacity(node);
        Neighbors::of(&self.0, node, &capacity)
            .limits(&self.0, &capacity)
            .unwrap()
    }

    fn report(&mut self, node: NodeId, change: impl Fn(&mut StoredState, Limits)) {
        let mut capacity = self.capacity(node);
        let [reported, mut measured] = [capacity.state.unwrap(); 2];
        change(&mut measured, self.limits(node));
        capacity.state =
            Some(Neighbors::of(&self.0, node, &capacity).next_report(reported, measured));
        if let Some(report) = capacity.report(&self.0, node) {
            run(&mut self.0, report);
        }
    }

    fn used_bytes(&self) -> u64 {
        rooms(&self.0)
            .map(|(_, room)| room.used_bytes)
            .max()
            .unwrap()
    }

    fn add_topic(&mut self) -> bool {
        let count = self.0.topic_count();
        let create = Command::create_topics(vec![topic(&format!("t{count}"), 30, 3)]);
        run(&mut self.0, create);
        self.0.topic_count() > count
    }

    fn add_config(&mut self) -> bool {
        let records = [Record::config(
            ConfigResourceType::Group,
            self.0.entry_bytes().to_string(),
            "key",
            "x".repeat(20_000),
        )];
        let fits = crate::entry_limits::check(&self.0, &records, usize::MAX).is_ok();
        if fits {
            commit(&mut self.0, &records);
        }
        fits
    }

    /// Returns the growth of the fullest node.
    fn fill(&mut self, kind: usize) -> u64 {
        let before = self.used_bytes();
        for node in NODES {
            match kind {
                0 => while self.add_topic() {},
                1 => self.report(node, |state, limits| {
                    state.coordinators = limits.coordinators
                }),
                2 => self.report(node, |state, limits| state.producers = limits.producers),
                3 => self.report(NodeId(1), |state, limits| state.schemas = limits.schemas),
                _ => while self.add_config() {},
            }
        }
        for node in NODES {
            self.report(node, |_, _| {});
        }
        self.used_bytes() - before
    }
}

#[test]
fn one_kind_alone_reaches_its_maximum() {
    for (kind, eighths) in [6, 6, 3, 2, 1].into_iter().enumerate() {
        let bytes = Cluster::new([BUDGET; 3]).fill(kind);
        assert!(
            bytes.abs_diff(BUDGET / 8 * eighths) < BUDGET / 24,
            "kind {kind}: {bytes}"
        );
    }
}

#[test]
fn all_kinds_together_are_bounded_and_none_is_locked_out() {
    fn fill_remaining(cluster: &Cluster, order: &[usize]) {
        // Each kind may always use an eighth of its maximum, even if the budget is full.
        assert!(cluster.used_bytes() < BUDGET / 4 * 5, "{order:?}");
        for kind in (0..5).filter(|kind| !order.contains(kind)) {
            let (mut next, order) = (Cluster(cluster.0.clone()), [order, &[kind]].concat());
            assert!(next.fill(kind) > BUDGET / 100, "{order:?}");
            fill_remaining(&next, &order);
        }
    }
    fill_remaining(&Cluster::new([BUDGET; 3]), &[]);
}

#[test]
fn the_smallest_node_sets_the_limits() {
    let mut cluster = Cluster::new([10 * BUDGET, 10 * BUDGET, BUDGET]);
    let limits = cluster.limits(NodeId(1));
    assert_eq!(
        (limits.coordinators, limits.schemas),
        (BUDGET / 4, BUDGET / 4)
    );
    assert_eq!(limits.follower_producers, Some((BUDGET / 8 * 3, 0)));
    assert!(cluster.fill(4) <= BUDGET / 8);
}

#[test]
fn a_leader_counts_the_producers_that_its_follower_has_from_other_leaders() {
    let mut cluster = Cluster::new([BUDGET; 3]);
    assert_eq!(cluster.limits(NodeId(1)).follower_producers, None);
    cluster.report(NodeId(2), |state, _| state.producers = 1 << 20);
    assert_eq!(
        cluster.limits(NodeId(1)).follower_producers,
        Some((BUDGET / 8 * 3, 1 << 20))
    );
}

#[test]
fn small_changes_are_not_reported() {
    let mut cluster = Cluster::new([BUDGET; 3]);
    let before = cluster.0.applied();
    cluster.report(NodeId(1), |state, _| state.producers = BUDGET / 100);
    assert_eq!(cluster.0.applied(), before);
}

#[test]
fn schemas_count_until_they_are_loaded_again() {
    let mut cluster = Cluster::new([BUDGET; 3]);
    let empty = cluster.used_bytes();
    for (loaded, counted) in [(1 << 20, 1 << 20), (0, 1 << 20), (100, 100)] {
        cluster.report(NodeId(1), |state, _| state.schemas = loaded);
        assert_eq!(cluster.used_bytes() - empty, counted);
    }
}
