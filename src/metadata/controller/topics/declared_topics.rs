//! Compares a topic in `create.topics` with the metadata, and decides whether to create it. An existing topic is never changed.

use crate::command::{ConfigEntry, CreatableTopic};
use crate::image::MetadataImage;
use crate::records::ConfigResourceType;
use dohle_base::config::BrokerConfig;
use dohle_base::config::declared_topics::DeclaredTopic;
use dohle_base::config::topic_policy::EffectiveConfigs;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The topic exists. Each string describes a difference from the declaration.
    Keep(Vec<String>),
    WaitForBrokers {
        needed: usize,
    },
    Create,
}

pub fn next_step(image: &MetadataImage, config: &BrokerConfig, declared: &DeclaredTopic) -> Step {
    let Some(topic) = image.topic(&declared.name) else {
        let needed = declared.replicas(config);
        let brokers = image.brokers();
        let usable = brokers.filter(|broker| broker.is_active() && broker.takes_replicas());
        return match usable.count() >= needed {
            true => Step::Create,
            false => Step::WaitForBrokers { needed },
        };
    };
    let mut differences = Vec::new();
    for (what, wanted, found) in [
        (
            "partition count",
            declared.partitions,
            topic.partition_count(),
        ),
        (
            "replication factor",
            declared.replication_factor,
            topic.replication_factor(),
        ),
    ] {
        if let Some(wanted) = wanted.filter(|wanted| usize::from(*wanted) != found) {
            differences.push(format!("{what} is {found}, not {wanted}"));
        }
    }
    let overrides = image.configs(ConfigResourceType::Topic, &declared.name);
    let found = EffectiveConfigs::new(config, overrides);
    let wanted = EffectiveConfigs::new(config, &declared.configs);
    for key in declared.configs.keys() {
        let found = found.get(key).unwrap_or_default();
        let wanted = wanted.get(key).unwrap_or_default();
        if found != wanted {
            differences.push(format!("{key} is {found}, not {wanted}"));
        }
    }
    Step::Keep(differences)
}

pub fn creatable(declared: &DeclaredTopic) -> CreatableTopic {
    let configs = declared.configs.iter().map(|(name, value)| ConfigEntry {
        name: name.clone(),
        value: Some(value.clone()),
    });
    let factor = declared.replication_factor;
    CreatableTopic {
        num_partitions: declared.partitions.map_or(-1, i32::from),
        replication_factor: factor.map_or(-1, |factor| i16::try_from(factor).unwrap_or(i16::MAX)),
        configs: configs.collect(),
        ..CreatableTopic::with_defaults(&declared.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster_of, fence, make, topic};
    use dohle_base::config::{declared_topics, load};

    #[test]
    fn only_missing_topics_with_enough_active_brokers_are_created() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("a", 2, 1)]);
        fence(&mut image, 3);
        let differences = [
            "partition count is 2, not 3",
            "retention.ms is 604800000, not 1000",
        ];
        for (entry, expected) in [
            ("b:1:2", Step::Create),
            ("b:1:3", Step::WaitForBrokers { needed: 3 }),
            ("a", Step::Keep(Vec::new())),
            ("a:2:1:retention.ms=7d", Step::Keep(Vec::new())),
            (
                "a:3:retention.ms=1s",
                Step::Keep(differences.map(str::to_owned).to_vec()),
            ),
        ] {
            let config = load(None, &[format!("create.topics={entry}")]).unwrap();
            let declared = &declared_topics::of(&config)[0];
            assert_eq!(next_step(&image, &config, declared), expected, "{entry}");
        }
    }
}
