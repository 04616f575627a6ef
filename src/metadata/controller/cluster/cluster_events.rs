//! Turns the difference between two metadata images into log lines for operators.
//!
//! Pure. The caller compares images once a second, so related changes share one line: a broker failure may affect hundreds of partitions.
//! Topic creation and deletion are logged where the request is handled, because the image does not record who requested them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::image::topic_image::PartitionState;
use crate::image::{BrokerRegistration, MetadataImage};
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, PartitionId};
use dohle_base::units::counted;

/// The maximum number of topics named in one line, and of partitions per topic.
const TOPICS: usize = 8;
const PARTITIONS: usize = 8;

/// One log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// An operator may need to act.
    pub is_trouble: bool,
    pub text: String,
}

/// Partitions by topic, displayed as `orders (0, 3), payments (1)`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Partitions(BTreeMap<Arc<str>, Vec<i32>>);

impl Partitions {
    pub fn add(&mut self, topic: &Arc<str>, partition: PartitionId) {
        match self.0.get_mut(topic) {
            Some(known) => known.push(partition.0),
            None => drop(self.0.insert(Arc::clone(topic), vec![partition.0])),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }
}

impl fmt::Display for Partitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (topic, partitions)) in self.0.iter().take(TOPICS).enumerate() {
            let between = if at > 0 { ", " } else { "" };
            let named = partitions.iter().take(PARTITIONS);
            let mut named: Vec<String> = named.map(i32::to_string).collect();
            if partitions.len() > PARTITIONS {
                named.push(format!("{} more", partitions.len() - PARTITIONS));
            }
            write!(f, "{between}{topic} ({})", named.join(", "))?;
        }
        match self.0.len().saturating_sub(TOPICS) {
            0 => Ok(()),
            1 => f.write_str(", and one more topic"),
            more => write!(f, ", and {more} more topics"),
        }
    }
}

/// Partition changes, grouped by the broker under which they are reported.
#[derive(Debug, Default)]
struct Changes {
    /// Partitions that this broker led, and that another broker leads now.
    taken_over: SmallMap<NodeId, usize>,
    /// Partitions that this broker led, and that have no leader now.
    orphaned: SmallMap<NodeId, Partitions>,
    regained_leader: Partitions,
    fell_behind: SmallMap<NodeId, Partitions>,
    caught_up: BTreeSet<NodeId>,
}

impl Changes {
    fn between(before: &MetadataImage, after: &MetadataImage) -> Self {
        let mut changes = Self::default();
        for topic in after.topics() {
            let old = before.topic_by_id(topic.id);
            let Some(old) = old.filter(|old| !Arc::ptr_eq(old, topic)) else {
                continue;
            };
            for ((index, was), (_, is)) in old.partitions().zip(topic.partitions()) {
                if was != is {
                    changes.record_change(&topic.name, index, was, is);
                }
            }
        }
        changes
    }

    fn record_change(
        &mut self,
        topic: &Arc<str>,
        index: PartitionId,
        was: &PartitionState,
        is: &PartitionState,
    ) {
        match (was.leader, is.leader) {
            (before, now) if before == now => {}
            (NodeId::NONE, _) => self.regained_leader.add(topic, index),
            (before, NodeId::NONE) => {
                let orphaned = self.orphaned.entry(before).or_default();
                orphaned.add(topic, index);
            }
            (before, _) => *self.taken_over.entry(before).or_default() += 1,
        }
        let left = was.isr.iter().filter(|node| !is.isr.contains(node));
        for node in left.filter(|node| is.replicas.contains(node)) {
            self.fell_behind.entry(*node).or_default().add(topic, index);
        }
        let joined = is.isr.iter().filter(|node| !was.isr.contains(node));
        self.caught_up.extend(joined);
    }

    /// Describes what happened to the partitions that a broker led. The text is appended to the broker's line.
    fn describe_leader_changes(&mut self, node: NodeId) -> (bool, String) {
        let moved = self.taken_over.remove(&node).unwrap_or_default();
        let orphaned = self.orphaned.remove(&node).unwrap_or_default();
        let mut text = match moved {
            0 => String::new(),
            moved => format!(
                "; leadership of {} moved to other brokers",
                counted(moved, "partition")
            ),
        };
        if !orphaned.is_empty() {
            text += &format!("; no leader for {orphaned}: no other live replica has all records");
        }
        (!orphaned.is_empty(), text)
    }
}

/// Describes the change in a broker's state, and whether that change is a problem in itself.
fn describe_state_change(
    before: &BrokerRegistration,
    after: Option<&BrokerRegistration>,
) -> Option<(bool, &'static str)> {
    let Some(after) = after else {
        return Some((false, "was unregistered"));
    };
    match (before.is_active(), after.is_active()) {
        (true, false) if after.in_controlled_shutdown => Some((false, "is shutting down")),
        (true, false) => Some((
            true,
            "is down: its process exited or it did not respond within broker.session.timeout.ms",
        )),
        (false, true) => Some((false, "is back online")),
        (true, true) if before.incarnation != after.incarnation => Some((false, "has restarted")),
        _ => None,
    }
}

/// Returns broker events first and partition events second, which is the easiest order to follow.
pub fn between(before: &MetadataImage, after: &MetadataImage) -> Vec<Event> {
    let mut changes = Changes::between(before, after);
    let mut events = Vec::new();
    let mut add_event = |is_trouble, text| events.push(Event { is_trouble, text });
    let mut reported = BTreeSet::new();
    for broker in before.brokers() {
        let now = after.broker(broker.id).map(Arc::as_ref);
        let Some((is_trouble, change)) = describe_state_change(broker, now) else {
            continue;
        };
        reported.insert(broker.id);
        let (lacks_leaders, mut text) = changes.describe_leader_changes(broker.id);
        if now.is_some_and(BrokerRegistration::is_active) {
            text += &match after.partitions_behind(broker.id) {
                0 => String::new(),
                1 => "; it is catching up on 1 partition".to_owned(),
                behind => format!("; it is catching up on {behind} partitions"),
            };
        }
        let text = format!("broker {} {change}{text}", broker.id);
        add_event(is_trouble || lacks_leaders, text);
    }
    let new = after
        .brokers()
        .filter(|entry| before.broker(entry.id).is_none());
    for broker in new {
        add_event(
            false,
            format!("broker {} has joined the cluster", broker.id),
        );
    }
    for (node, partitions) in &changes.orphaned {
        let text = format!("no leader for {partitions}; the previous leader was broker {node}");
        add_event(true, text);
    }
    if !changes.regained_leader.is_empty() {
        let text = format!(
            "leader elected for previously offline partitions: {}",
            changes.regained_leader
        );
        add_event(false, text);
    }
    for (node, partitions) in &changes.fell_behind {
        if !reported.contains(node) && after.is_active(*node) {
            let text = format!(
                "broker {node} dropped out of the ISR of {partitions}: it is slow or cannot reach the partition leaders"
            );
            add_event(true, text);
        }
    }
    for node in &changes.caught_up {
        if after.is_active(*node) && after.partitions_behind(*node) == 0 {
            let text = format!("broker {node} is in sync on all of its partitions");
            add_event(false, text);
        }
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ChangeBroker, Command, Reply};
    use crate::records::{PartitionChangeRecord, Record};
    use crate::testing::*;
    use dohle_base::types::TopicId;

    fn change_broker(
        image: &mut MetadataImage,
        id: i32,
        fenced: Option<bool>,
        leaving: Option<bool>,
    ) {
        let command = Command::ChangeBroker(ChangeBroker {
            fenced,
            in_controlled_shutdown: leaving,
            ..ChangeBroker::new(NodeId(id), image.broker(NodeId(id)).unwrap().epoch)
        });
        assert_eq!(run(image, command), Reply::ChangeBroker(Ok(())));
    }

    fn isr(image: &mut MetadataImage, isr: &[i32]) {
        let id = TopicId(uuid::Uuid::from_u128(5));
        let mut change = PartitionChangeRecord::new(id, PartitionId(0));
        change.isr = Some(isr.iter().copied().map(NodeId).collect());
        commit(image, &[Record::PartitionChange(change)]);
    }

    const GONE: &str = "broker 1 is down: its process exited or it did not respond within broker.session.timeout.ms; \
                        leadership of 1 partition moved to other brokers";

    /// Each step changes the cluster further, and lists the expected log lines.
    #[test]
    fn each_event_is_reported_once() {
        type Step = (
            &'static str,
            fn(&mut MetadataImage),
            &'static [(bool, &'static str)],
        );
        let steps: [Step; 9] = [
            ("nothing", |_| {}, &[]),
            (
                "a topic is made",
                |image| partition_of(image, &[1, 2], &[1, 2], 1),
                &[],
            ),
            (
                "a follower is slow",
                |image| isr(image, &[1]),
                &[(
                    true,
                    "broker 2 dropped out of the ISR of t (0): it is slow or cannot reach the partition leaders",
                )],
            ),
            (
                "and catches up",
                |image| isr(image, &[1, 2]),
                &[(false, "broker 2 is in sync on all of its partitions")],
            ),
            ("the leader dies", |image| fence(image, 1), &[(true, GONE)]),
            (
                "it is back",
                |image| change_broker(image, 1, Some(false), None),
                &[(
                    false,
                    "broker 1 is back online; it is catching up on 1 partition",
                )],
            ),
            (
                "the other one stops",
                |image| change_broker(image, 2, None, Some(true)),
                &[(
                    true,
                    "broker 2 is shutting down; no leader for t (0): no other live replica has all records",
                )],
            ),
            ("its process ends", |image| fence(image, 2), &[]),
            (
                "a third one joins",
                |image| {
                    let command = Command::RegisterBroker(registration(3, None));
                    assert_eq!(run(image, command), Reply::RegisterBroker(Ok(())));
                },
                &[(false, "broker 3 has joined the cluster")],
            ),
        ];
        let mut image = cluster_of(&[(1, None), (2, None)]);
        for (step, change, expected) in steps {
            let before = image.clone();
            change(&mut image);
            let messages = between(&before, &image);
            let messages: Vec<(bool, &str)> =
                messages.iter().map(|e| (e.is_trouble, &*e.text)).collect();
            assert_eq!(messages, expected, "{step}");
        }
    }

    #[test]
    fn a_line_names_some_and_counts_the_others() {
        let mut named = Partitions::default();
        for topic in 0..10 {
            for partition in 0..if topic == 0 { 10 } else { 1 } {
                named.add(&format!("t{topic}").into(), PartitionId(partition));
            }
        }
        assert_eq!(named.len(), 19);
        assert_eq!(
            named.to_string(),
            "t0 (0, 1, 2, 3, 4, 5, 6, 7, 2 more), t1 (0), t2 (0), t3 (0), t4 (0), t5 (0), t6 (0), t7 (0), and 2 more topics"
        );
    }
}
