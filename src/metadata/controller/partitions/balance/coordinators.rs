//! Adjusts the replication factor of dohle's own topics (`common/base/internal_topics.rs`) to the size of the cluster.
//!
//! An internal topic is created on first use, with at most one replica per broker that exists at that time. It gets the missing replicas
//! when brokers join, so that its records survive the loss of a machine. `min.insync.replicas`, which was capped at the replica
//! count, is raised with it. If a draining broker's replica has no other broker to go to, the replication factor is reduced instead.

use std::collections::BTreeMap;

use super::steps::can_progress;
use crate::brokers::capacity::{self, Limit};
use crate::command::{
    AlterConfigOp, AlterReassignments, AlterResourceConfigs, Command, IncrementalAlterConfigs,
    Reassignment,
};
use crate::image::MetadataImage;
use crate::image::delta::ConfigResource;
use crate::image::topic_image::PartitionState;
use crate::records::ConfigResourceType;
use crate::topics::replication;
use dohle_base::config::BrokerConfig;
use dohle_base::internal_topics::{self, InternalTopic};
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, PartitionId, TopicId};

const MIN_ISR: &str = "min.insync.replicas";

/// The existing internal topics whose replicas dohle chooses.
fn managed(image: &MetadataImage) -> impl Iterator<Item = &'static InternalTopic> {
    internal_topics::ALL.iter().copied().filter(|topic| {
        image.topic(topic.name).is_some()
            && topic.is_managed(image.configs(ConfigResourceType::Topic, topic.name))
    })
}

/// Whether the topic's replication factor follows the number of brokers.
fn follows_brokers(image: &MetadataImage, name: &str) -> bool {
    image.links().wanted_replicas(name).is_some() || managed(image).any(|topic| topic.name == name)
}

/// The next step toward the intended replication of all topics. The internal ones come first.
pub fn grow(image: &MetadataImage, config: &BrokerConfig, max_moves: usize) -> Option<Command> {
    let internal = config
        .auto_rebalance_enable
        .then(|| grow_internal(image, config, max_moves));
    internal
        .flatten()
        .or_else(|| replication::add_replicas(image, max_moves))
}

fn grow_internal(
    image: &MetadataImage,
    config: &BrokerConfig,
    max_moves: usize,
) -> Option<Command> {
    let layouts = || managed(image).map(|topic| (topic.name, (topic.layout)(config)));
    let wanted = layouts().map(|(name, layout)| (name, layout.replication_factor));
    missing_copies(image, &wanted.collect::<Vec<_>>(), max_moves).or_else(|| {
        layouts().find_map(|(name, layout)| missing_min_isr(image, name, layout.min_isr?))
    })
}

/// The internal topics that have fewer replicas than configured although a broker could hold another, each with its lowest replica
/// count and its configured replication factor.
pub fn lacking_replicas(
    image: &MetadataImage,
    config: &BrokerConfig,
) -> Vec<(&'static str, usize, usize)> {
    let lacking = managed(image).filter_map(|topic| {
        let wanted = usize::try_from((topic.layout)(config).replication_factor).ok()?;
        let states = image.topic(topic.name)?.partitions();
        let replicas = states.map(|(_, state)| &state.replicas).filter(|replicas| {
            replicas.len() < wanted
                && next_replica(image, replicas, &SmallMap::new(), &SmallMap::new()).is_some()
        });
        Some((
            topic.name,
            replicas.map(|replicas| replicas.len()).min()?,
            wanted,
        ))
    });
    lacking.collect()
}

/// Adds missing replicas, to at most `max_moves` partitions at a time. Other reassignments do not count, because this is a repair. `wanted` lists
/// topics and their target replication factors, which apply if there are enough brokers.
pub fn missing_copies(
    image: &MetadataImage,
    wanted: &[(&str, i16)],
    max_moves: usize,
) -> Option<Command> {
    let mut lacking = Vec::new();
    let mut given: SmallMap<NodeId, u32> = SmallMap::new();
    let limit = |id: &NodeId| {
        (
            *id,
            capacity::max_replicas(image, *id, 0, Limit::WithReserve),
        )
    };
    let (limited, unlimited) = (image.brokers.keys().map(limit).collect(), SmallMap::new());
    for (name, factor) in wanted {
        if lacking.len() >= max_moves {
            break;
        }
        let count = image.topic(name).map_or(0, |topic| topic.partition_count());
        let limits = if capacity::is_exempt(name, count) {
            &unlimited
        } else {
            &limited
        };
        let partitions = image.topic(name).into_iter().flat_map(|t| t.partitions());
        for (partition, state) in partitions.filter(|(_, state)| !state.is_reassigned()) {
            let mut replicas: Vec<NodeId> = state.replicas.iter().copied().collect();
            while replicas.len() < usize::try_from(*factor).unwrap_or(0) {
                let Some(next) = next_replica(image, &replicas, &given, limits) else {
                    break;
                };
                *given.entry(next).or_default() += 1;
                replicas.push(next);
            }
            if replicas.len() > state.replicas.len() {
                lacking.push(Reassignment {
                    topic: (*name).to_owned(),
                    partition,
                    replicas: Some(replicas),
                });
            }
        }
    }
    if lacking.is_empty() {
        return None;
    }
    let states = image.topics().flat_map(|topic| topic.partitions());
    let growing = states.filter(|(_, state)| {
        state.is_throttled() && state.removing_replicas().is_empty() && can_progress(image, state)
    });
    lacking.truncate(max_moves.saturating_sub(growing.count()));
    let command = AlterReassignments {
        partitions: lacking,
        allow_replication_factor_change: true,
        throttled: Some(true),
    };
    (!command.partitions.is_empty()).then_some(Command::AlterReassignments(command))
}

/// Removes from draining brokers the replicas of topics that follow the number of brokers. `stuck` lists the replicas that have no destination. Returns `None` if a replica
/// of another topic is also stuck, which keeps the broker in use anyway, or if too few in-sync replicas would remain.
pub fn spare_copies(
    image: &MetadataImage,
    stuck: &[(NodeId, TopicId, PartitionId)],
) -> Option<Command> {
    let is_draining = |id: &NodeId| image.broker(*id).is_some_and(|broker| broker.draining);
    let mut fewer = BTreeMap::new();
    for (_, id, partition) in stuck.iter().filter(|(broker, ..)| is_draining(broker)) {
        let topic = image.topic_by_id(*id)?;
        let state = topic.partition(*partition)?;
        let left = state.replicas.iter().filter(|id| !is_draining(id));
        let left: Vec<NodeId> = left.copied().collect();
        let configs = image.configs(ConfigResourceType::Topic, &topic.name);
        let min_isr = configs.get(MIN_ISR);
        let min_isr: Option<usize> = min_isr.and_then(|min| min.as_str().trim().parse().ok());
        let in_sync = left.iter().filter(|id| state.isr.contains(id)).count();
        if !follows_brokers(image, &topic.name) || in_sync < min_isr.unwrap_or(1) {
            return None;
        }
        let change = Reassignment {
            topic: topic.name.to_string(),
            partition: *partition,
            replicas: Some(left),
        };
        fewer.insert((*id, *partition), change);
    }
    let command = AlterReassignments {
        partitions: fewer.into_values().collect(),
        allow_replication_factor_change: true,
        throttled: None,
    };
    (!command.partitions.is_empty()).then_some(Command::AlterReassignments(command))
}

/// Reduces `stuck` to the replicas that should be reported as blocking a drain. Those of topics that follow the number of brokers are normally omitted, because the
/// balancer removes them once all other replicas have moved.
pub fn without_spare(
    image: &MetadataImage,
    mut stuck: Vec<(NodeId, TopicId, PartitionId)>,
) -> Vec<(NodeId, TopicId, PartitionId)> {
    let is_other = |(_, id, _): &(NodeId, TopicId, PartitionId)| {
        let topic = image.topic_by_id(*id);
        topic.is_none_or(|topic| !follows_brokers(image, &topic.name))
    };
    if spare_copies(image, &stuck).is_some() {
        stuck.clear();
    } else if stuck.iter().any(is_other) {
        stuck.retain(is_other);
    }
    stuck
}

/// Raises a topic's existing `min.insync.replicas` to `wanted`, once the topic has that many replicas and all are in sync. A value that an operator
/// lowers in an emergency is therefore restored afterwards.
pub fn missing_min_isr(image: &MetadataImage, name: &str, wanted: i32) -> Option<Command> {
    let states = || image.topic(name).into_iter().flat_map(|t| t.partitions());
    let is_whole =
        |state: &PartitionState| !state.is_reassigned() && state.isr.len() == state.replicas.len();
    if !states().all(|(_, state)| is_whole(state)) {
        return None;
    }
    let copies = states().map(|(_, state)| state.replicas.len()).min()?;
    let wanted = wanted.min(i32::try_from(copies).unwrap_or(i32::MAX));
    let configs = image.configs(ConfigResourceType::Topic, name);
    let set: i32 = configs.get(MIN_ISR)?.as_str().trim().parse().ok()?;
    let op = AlterConfigOp::set(MIN_ISR, wanted.to_string());
    let resource = AlterResourceConfigs {
        resource: ConfigResource::new(ConfigResourceType::Topic, name),
        ops: vec![op],
    };
    let command = IncrementalAlterConfigs {
        resources: vec![resource],
        validate_only: false,
    };
    (set < wanted).then_some(Command::IncrementalAlterConfigs(command))
}

/// Among the brokers without a replica, picks the least loaded one in the rack with the fewest of the partition's replicas.
fn next_replica(
    image: &MetadataImage,
    replicas: &[NodeId],
    given: &SmallMap<NodeId, u32>,
    max_replicas: &SmallMap<NodeId, u32>,
) -> Option<NodeId> {
    let rack = |id: NodeId| image.broker(id)?.rack.as_deref();
    let racks: Vec<_> = match image.has_racks() {
        true => replicas.iter().filter_map(|id| rack(*id)).collect(),
        false => Vec::new(),
    };
    let load = |id| image.load(id).replicas + given.get(&id).copied().unwrap_or(0);
    let free = image.brokers().filter(|broker| {
        image.is_proved(broker.id)
            && broker.takes_replicas()
            && !replicas.contains(&broker.id)
            && max_replicas
                .get(&broker.id)
                .is_none_or(|max| load(broker.id) < *max)
    });
    let best = free.min_by_key(|broker| {
        let rack = rack(broker.id);
        let neighbours = racks.iter().filter(|known| Some(**known) == rack).count();
        (neighbours, load(broker.id), broker.id)
    });
    best.map(|broker| broker.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ConfigEntry;
    use crate::partitions::balance::{Scope, plan};
    use crate::records::{BrokerChangeRecord, PartitionChangeRecord, Record};
    use crate::testing::{cluster_of, commit, make, registration, run, topic};
    use dohle_base::config::schema_options::WRITABLE;
    use dohle_base::internal_topics::{AUDIT, CONSUMER_OFFSETS, SCHEMAS};

    #[test]
    fn every_internal_topic_grows_except_the_schemas_of_another_registry() {
        let config = BrokerConfig::default();
        let own = internal_topics::ALL.iter().map(|topic| (topic.name, true));
        for (name, is_own) in own.chain([(SCHEMAS, false), (&AUDIT[1..], false)]) {
            let mut image = cluster_of(&[(1, None)]);
            make(&mut image, vec![topic(name, 1, 1)]);
            if name == SCHEMAS && is_own {
                let writable = Record::topic_config(name, WRITABLE, "true");
                commit(&mut image, &[writable]);
            }
            assert_eq!(
                lacking_replicas(&image, &config),
                [],
                "{name} on one broker"
            );
            for id in [2, 3] {
                run(&mut image, Command::RegisterBroker(registration(id, None)));
            }
            let expected = Vec::from_iter(is_own.then_some((name, 1, 3)));
            assert_eq!(lacking_replicas(&image, &config), expected);
            let command = grow(&image, &config, 5);
            assert_eq!(command.is_some(), is_own, "{name}");
            if let Some(command) = command {
                run(&mut image, command);
            }
            assert_eq!(lacking_replicas(&image, &config), [], "{name}");
        }
    }

    #[test]
    fn the_copies_that_have_to_be_in_sync_follow_those_that_are_there() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        let mut state = topic("state", 2, 1);
        state.configs.push(ConfigEntry {
            name: MIN_ISR.into(),
            value: Some("1".into()),
        });
        make(&mut image, vec![state, topic("other", 2, 1)]);
        assert_eq!(missing_min_isr(&image, "state", 2), None, "one copy");
        let id = image.topic("state").unwrap().id;
        let mut copies = |partition, isr: &[i32]| {
            let mut change = PartitionChangeRecord::new(id, PartitionId(partition));
            change.replicas = Some([1, 2, 3].into());
            change.isr = Some(isr.iter().copied().map(NodeId).collect());
            commit(&mut image, &[Record::PartitionChange(change)]);
            missing_min_isr(&image, "state", 2)
        };
        assert_eq!(copies(0, &[1, 2, 3]), None, "the other has one");
        assert_eq!(copies(1, &[1, 2]), None, "one is behind");
        let command = copies(1, &[1, 2, 3]).unwrap();
        run(&mut image, command);
        let configs = image.configs(ConfigResourceType::Topic, "state");
        assert_eq!(configs.get(MIN_ISR).unwrap().as_str(), "2");
        assert_eq!(missing_min_isr(&image, "state", 2), None);
        assert_eq!(
            missing_min_isr(&image, "other", 2),
            None,
            "it has none of its own"
        );
        assert_eq!(missing_min_isr(&image, "missing", 2), None);
    }

    #[test]
    fn a_broker_is_emptied_of_copies_that_have_no_other_place() {
        let no_bytes = |_, _| 0;
        let leaving = [NodeId(2)].into();
        for (other_copies, min_isr, copies_left) in
            [(2, "2", Some(2)), (3, "2", None), (2, "3", None)]
        {
            let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
            let mut offsets = topic(CONSUMER_OFFSETS, 4, 3);
            offsets.configs.push(ConfigEntry {
                name: MIN_ISR.into(),
                value: Some(min_isr.into()),
            });
            make(&mut image, vec![offsets, topic("other", 4, other_copies)]);
            let stuck = |image: &MetadataImage| {
                let plan = plan(image, &leaving, Scope::Leaving, &no_bytes);
                (spare_copies(image, &plan.stuck), plan.stuck.len())
            };
            let rendered = |image: &MetadataImage| {
                let plan = plan(image, &leaving, Scope::Leaving, &no_bytes);
                without_spare(image, plan.stuck).len()
            };
            let row = format!("{other_copies} copies of the other, {min_isr} in sync");
            assert_eq!(stuck(&image).0, None, "{row}: nobody has asked for it");
            // Write the record directly, because the command rejects a drain that cannot finish.
            let draining = BrokerChangeRecord {
                id: NodeId(2),
                epoch: image.broker(NodeId(2)).unwrap().epoch,
                fenced: None,
                in_controlled_shutdown: None,
                directories: None,
                cordoned_directories: None,
                draining: Some(true),
                unsettled: None,
                disk_health: None,
            };
            commit(&mut image, &[Record::BrokerChange(draining)]);
            let command = stuck(&image).0;
            assert_eq!(command.is_some(), copies_left.is_some(), "{row}");
            // If no replica can be removed, the four replicas of one topic are reported as blocking the drain.
            assert_eq!(
                rendered(&image),
                if command.is_some() { 0 } else { 4 },
                "{row}"
            );
            let Some(command) = command else {
                continue;
            };
            run(&mut image, command);
            assert_eq!(stuck(&image), (None, 0), "{row}");
            for (_, state) in image.topic(CONSUMER_OFFSETS).unwrap().partitions() {
                assert_eq!(Some(state.replicas.len()), copies_left, "{row}");
            }
            let wanted = [(CONSUMER_OFFSETS, 3)];
            assert_eq!(missing_copies(&image, &wanted, 9), None, "{row}");
        }
    }

    #[test]
    fn what_was_made_with_too_few_brokers_gets_its_copies_when_there_are_more() {
        let mut image = cluster_of(&[(1, Some("a"))]);
        make(
            &mut image,
            vec![topic("offsets", 4, 1), topic("other", 4, 1)],
        );
        let wanted = [("offsets", 3), ("missing", 3)];
        assert_eq!(
            missing_copies(&image, &wanted, 9),
            None,
            "there is nobody else"
        );
        for (id, rack) in [(2, "a"), (3, "b"), (4, "b")] {
            run(
                &mut image,
                Command::RegisterBroker(registration(id, Some(rack))),
            );
        }
        let command = missing_copies(&image, &wanted, 3).unwrap();
        let Command::AlterReassignments(request) = &command else {
            panic!("{command:?}");
        };
        assert_eq!(request.partitions.len(), 3, "a few at a time");
        for partition in &request.partitions {
            assert_eq!(partition.topic, "offsets");
            let replicas = partition.replicas.as_ref().unwrap();
            assert_eq!((replicas.len(), replicas[0]), (3, NodeId(1)));
            assert!(
                replicas.iter().any(|id| id.0 > 2),
                "both racks: {partition:?}"
            );
        }
        run(&mut image, command);
        assert_eq!(missing_copies(&image, &wanted, 3), None, "three are copied");
        assert!(missing_copies(&image, &wanted, 4).is_some());
    }
}
