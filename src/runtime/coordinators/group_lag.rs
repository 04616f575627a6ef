//! Current lag and one hour of lag history for the groups that this node coordinates.
//!
//! End offsets of remote partitions are fetched from their leaders, once for all groups. The sampling interval adapts to the cost of a
//! sample.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::long_work;
use crate::node::Node;
use dohle_base::types::{Offset, PartitionId, TopicPartition};
use dohle_client::{Client, When};

const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Of the time between two looks no more than this share is spent on them.
const SHARE: u32 = 50;
/// An hour.
const LOOKS_KEPT: usize = 360;
const KEPT_FOR: Duration = Duration::from_secs(3600);
/// Groups of other brokers that are remembered.
const SEEN: usize = 100;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct GroupLag {
    /// Of partitions that are not held here.
    ends: RwLock<BTreeMap<TopicPartition, i64>>,
    past: Mutex<Past>,
    /// Of groups that another broker coordinates, as somebody has looked at them here.
    seen: Mutex<BTreeMap<String, VecDeque<(i64, u64)>>>,
}

/// What each look has found.
#[derive(Debug, Default)]
struct Past {
    /// In milliseconds since 1970, the last one at the end.
    looks: VecDeque<i64>,
    lags: BTreeMap<Arc<str>, LagHistory>,
}

/// The lag samples of one group, oldest first. The first value is stored with a count, so a constant lag needs no allocation.
#[derive(Debug, Default)]
struct LagHistory {
    first: u64,
    first_count: usize,
    later: VecDeque<u64>,
}

impl LagHistory {
    fn push(&mut self, lag: u64) {
        if self.later.is_empty() && (self.first_count == 0 || self.first == lag) {
            self.first = lag;
            self.first_count = LOOKS_KEPT.min(self.first_count + 1);
            return;
        }
        push(&mut self.later, lag);
        self.first_count = self.first_count.min(LOOKS_KEPT - self.later.len());
        if self.first_count == 0 && self.later.iter().all(|earlier| *earlier == lag) {
            (self.first, self.first_count) = (lag, std::mem::take(&mut self.later).len());
        }
    }

    fn newest_first(&self) -> impl Iterator<Item = u64> {
        let first = std::iter::repeat_n(self.first, self.first_count);
        self.later.iter().rev().copied().chain(first)
    }
}

impl Past {
    fn add(&mut self, at_ms: i64, found: BTreeMap<Arc<str>, u64>) {
        self.lags.retain(|group, _| found.contains_key(group));
        for (group, lag) in found {
            self.lags.entry(group).or_default().push(lag);
        }
        push(&mut self.looks, at_ms);
    }

    fn of(&self, group: &str) -> Vec<(i64, u64)> {
        let lags = self.lags.get(group).into_iter();
        let latest = self
            .looks
            .iter()
            .rev()
            .zip(lags.flat_map(LagHistory::newest_first));
        let mut points: Vec<(i64, u64)> = latest.map(|(at, lag)| (*at, lag)).collect();
        points.reverse();
        points
    }
}

fn push<T>(looks: &mut VecDeque<T>, look: T) {
    if looks.len() == LOOKS_KEPT {
        looks.pop_front();
    }
    looks.push_back(look);
}

impl GroupLag {
    /// When it was, and how many records the group had to read, the earliest first.
    pub fn past(&self, group: &str) -> Vec<(i64, u64)> {
        let own = self.past.lock().of(group);
        match own.is_empty() {
            true => {
                let seen = self.seen.lock();
                let points = seen.get(group).into_iter().flatten();
                points.copied().collect()
            }
            false => own,
        }
    }

    /// What somebody has just seen of a group that is coordinated elsewhere.
    pub fn note(&self, group: &str, at_ms: i64, lag: u64) {
        let mut seen = self.seen.lock();
        let oldest = at_ms - i64::try_from(KEPT_FOR.as_millis()).unwrap_or(i64::MAX);
        seen.retain(|_, points| points.back().is_some_and(|(at, _)| *at > oldest));
        if seen.len() < SEEN || seen.contains_key(group) {
            push(seen.entry(group.to_owned()).or_default(), (at_ms, lag));
        }
    }
}

impl Node {
    /// Where consumers could read up to, here or as of the last look; `None` before it was asked for, and where nobody leads.
    pub fn end_of(&self, topic: &str, index: PartitionId) -> Option<Offset> {
        if let Ok(partition) = self.partitions.by_name(topic, index) {
            return Some(partition.offsets().high_watermark);
        }
        let ends = self.group_lag.ends.read();
        let end = ends.get(&TopicPartition::new(topic, index.0))?;
        Some(Offset(*end))
    }

    /// Records behind a committed offset.
    pub fn lag_of(&self, topic: &str, index: PartitionId, committed: Offset) -> Option<u64> {
        let end = self.end_of(topic, index)?;
        Some(u64::try_from(end.0 - committed.0).unwrap_or(0))
    }
}

/// The task's life.
pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let mut client = None;
    let mut pause = Duration::from_secs(1);
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            // The sender gone means the same.
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        }
        let began = Instant::now();
        let elsewhere = long_work::at_once(|| elsewhere(&node));
        let cost = began.elapsed();
        if elsewhere.is_empty() {
            node.group_lag.ends.write().clear();
        } else {
            let asked = client.take().or_else(|| node.client().ok());
            if let Some(asked) = asked {
                let (ends, all_answered) = ask(&asked, elsewhere).await;
                *node.group_lag.ends.write() = ends;
                // A broker that was replaced knows this server by another key.
                client = all_answered.then_some(asked);
            }
        }
        // Waiting for a silent leader costs nothing.
        let began = Instant::now();
        long_work::at_once(|| {
            let found = look(&node);
            node.group_lag.past.lock().add(node.now().0, found);
        });
        pause = LOOK_EVERY.max((cost + began.elapsed()) * SHARE);
    }
}

/// What the groups read and this node does not hold, by leader.
fn elsewhere(node: &Node) -> BTreeMap<i32, BTreeMap<TopicPartition, i32>> {
    let image = node.metadata();
    let mut by_leader: BTreeMap<i32, BTreeMap<TopicPartition, i32>> = BTreeMap::new();
    let mut note = |topic: &Arc<str>, index: PartitionId| {
        let state = image.partition(topic, index);
        let leader = state
            .map(|state| state.leader.0)
            .filter(|leader| *leader >= 0);
        if let Some(leader) = leader.filter(|_| node.partitions.by_name(topic, index).is_err()) {
            let partition = TopicPartition::new(Arc::clone(topic), index.0);
            by_leader
                .entry(leader)
                .or_default()
                .insert(partition, leader);
        }
    };
    node.groups
        .for_each_offset(|_, topic, index, _| note(topic, index));
    node.for_each_share_offset(|_, topic, index, _| note(topic, index));
    by_leader
}

/// False: one of the leaders has not answered.
async fn ask(
    client: &Client,
    by_leader: BTreeMap<i32, BTreeMap<TopicPartition, i32>>,
) -> (BTreeMap<TopicPartition, i64>, bool) {
    let asked = by_leader.values().map(|partitions| {
        let offsets = client.offsets(partitions, When::End, false);
        tokio::time::timeout(ANSWER_WITHIN, offsets)
    });
    let (mut ends, mut all_answered) = (BTreeMap::new(), true);
    for answer in join_all(asked).await {
        let Ok(Ok(found)) = answer else {
            all_answered = false;
            continue;
        };
        let known = found.into_iter();
        ends.extend(known.filter_map(|(partition, end)| Some((partition, end.ok()?.offset))));
    }
    (ends, all_answered)
}

fn look(node: &Node) -> BTreeMap<Arc<str>, u64> {
    let mut found: BTreeMap<Arc<str>, u64> = BTreeMap::new();
    node.groups.for_each_offset(|group, topic, index, offset| {
        let lag = node.lag_of(topic, index, offset).unwrap_or(0);
        match found.get_mut(group) {
            Some(sum) => *sum += lag,
            None => drop(found.insert(Arc::clone(group), lag)),
        }
    });
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_constant_lag_needs_no_allocation() {
        let (mut history, mut expected) = (LagHistory::default(), VecDeque::new());
        for (lag, samples, is_constant) in [(5, 400, true), (6, 3, false), (0, LOOKS_KEPT, true)] {
            for _ in 0..samples {
                history.push(lag);
                push(&mut expected, lag);
                assert!(history.newest_first().eq(expected.iter().rev().copied()));
            }
            assert_eq!(history.later.capacity() == 0, is_constant);
        }
    }

    #[test]
    fn the_past_of_a_group_ends_now_and_is_no_longer_than_an_hour() {
        let mut past = Past::default();
        let found = |groups: &[(&str, u64)]| {
            let groups = groups.iter().map(|(group, lag)| (Arc::from(*group), *lag));
            groups.collect::<BTreeMap<Arc<str>, u64>>()
        };
        past.add(10, found(&[("old", 5)]));
        past.add(20, found(&[("old", 3), ("new", 7)]));
        assert_eq!(past.of("old"), [(10, 5), (20, 3)]);
        assert_eq!(past.of("new"), [(20, 7)]);
        assert_eq!(past.of("unknown"), []);
        for at in 0..400 {
            past.add(100 + at, found(&[("new", 1)]));
        }
        assert_eq!(past.of("old"), [], "it is gone");
        let points = past.of("new");
        assert_eq!(
            (points.len(), points[0], points[359]),
            (360, (140, 1), (499, 1))
        );
    }
}
