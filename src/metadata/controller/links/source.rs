//! Compares the source cluster's topics with the mirror topics, to find topics that are new, have more partitions, or were recreated.

use super::{
    AddMirrored, Link, LinkCommand, LinkedTopic, MirrorState, MirrorTopic, PartitionTrouble,
    Report, Trouble,
};
use crate::image::MetadataImage;
use dohle_base::config::TopicPattern;
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, TopicId};

/// A topic in the source cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceTopic {
    pub name: String,
    /// Zero if the source has no topic ids.
    pub id: TopicId,
    /// The leader epochs, in partition order.
    pub epochs: Vec<LeaderEpoch>,
    pub replicas: i16,
}

impl LinkedTopic {
    /// Whether the source topic has been deleted and recreated.
    pub fn was_made_again(&self, found: TopicId) -> bool {
        let has_ids = self.source_id != TopicId::ZERO && found != TopicId::ZERO;
        has_ids && self.source_id != found
    }
}

fn is_wanted(image: &MetadataImage, link: &Link, wanted: &TopicPattern, topic: &str) -> bool {
    // Kafka does not flag its tiered storage metadata as internal, nor Redpanda its own topics. A user's own pattern may select the latter.
    let is_internal = !dohle_base::internal_topics::may_be_mirrored(topic)
        || topic == "__remote_log_metadata"
        || (topic.starts_with("_redpanda.") && link.topics == ".*");
    !is_internal && wanted.matches(topic) && !image.links().was_deleted(&link.name, topic)
}

/// Returns the commands needed to catch up with the source. Changes that are already in the image are omitted.
pub fn news(image: &MetadataImage, link: &Link, source: &[SourceTopic]) -> Vec<LinkCommand> {
    // The pattern of a stored link is always valid.
    let Ok(pattern) = TopicPattern::new(&link.topics) else {
        return Vec::new();
    };
    let change = source.iter().filter_map(|topic| {
        let Some(here) = image.topic(&topic.name) else {
            return is_wanted(image, link, &pattern, &topic.name).then(|| {
                LinkCommand::MirrorTopic(MirrorTopic {
                    link: link.name.clone(),
                    name: topic.name.clone(),
                    source_id: topic.id,
                    epochs: topic.epochs.clone(),
                    configs: Vec::new(),
                    replicas: topic.replicas,
                })
            });
        };
        let linked = image.links().topic(&topic.name);
        let linked = linked.filter(|known| known.link == link.name)?;
        if linked.state == MirrorState::Own {
            return None;
        }
        if linked.was_made_again(topic.id) {
            let mut known = linked.troubles.iter();
            return (!known.any(|known| known.trouble == Trouble::MadeAgain)).then(|| {
                LinkCommand::Report(Report {
                    topic: topic.name.clone(),
                    trouble: PartitionTrouble {
                        partition: PartitionId(0),
                        trouble: Trouble::MadeAgain,
                        from: Offset::ZERO,
                        to: Offset::ZERO,
                    },
                })
            });
        }
        (topic.epochs.len() > here.partition_count()).then(|| {
            LinkCommand::AddPartitions(AddMirrored {
                name: topic.name.clone(),
                epochs: topic.epochs.clone(),
            })
        })
    });
    change.collect()
}

/// Topics that the link should mirror but does not yet.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Absent {
    /// These topics will be created.
    pub coming: Vec<String>,
    /// A local topic already has the same name.
    pub taken: Vec<String>,
}

pub fn absent(image: &MetadataImage, link: &Link, source: &[SourceTopic]) -> Absent {
    let mut absent = Absent::default();
    let Ok(pattern) = TopicPattern::new(&link.topics) else {
        return absent;
    };
    let is_intended = |topic: &&SourceTopic| is_wanted(image, link, &pattern, &topic.name);
    for topic in source.iter().filter(is_intended) {
        let linked = image.links().topic(&topic.name);
        match image.topic(&topic.name) {
            None => absent.coming.push(topic.name.clone()),
            Some(_) if linked.is_some_and(|known| known.link == link.name) => {}
            Some(_) => absent.taken.push(topic.name.clone()),
        }
    }
    absent
}

/// Explains why a topic of `Absent::taken` is not mirrored.
pub fn name_conflict(image: &MetadataImage, topic: &str) -> String {
    let linked = image.links().topic(topic);
    match linked.filter(|linked| linked.state != MirrorState::Own) {
        Some(other) => format!(
            "topic {topic} is not mirrored by this link: cluster link {} already mirrors a topic with that name. \
             Use --topics to give each link its own topics",
            other.link
        ),
        None => name_is_taken(topic),
    }
}

/// The message for a source topic whose name a local topic already has.
pub fn name_is_taken(topic: &str) -> String {
    format!(
        "topic {topic} is not mirrored: a topic with that name already exists on this cluster. \
     Delete the existing topic to start mirroring"
    )
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::command::Command;
    use crate::testing::{cluster_of, make, run, topic};

    #[test]
    fn the_sources_tiered_storage_metadata_is_never_mirrored() {
        let image = cluster_of(&[(1, None)]);
        let source = [SourceTopic {
            name: "__remote_log_metadata".to_owned(),
            id: TopicId(Uuid::from_u128(7)),
            epochs: vec![LeaderEpoch(0)],
            replicas: 1,
        }];
        for topics in [".*", "__remote_log_metadata"] {
            let link = Link::new("old", "old:9092", topics);
            assert_eq!(news(&image, &link, &source), []);
            assert_eq!(absent(&image, &link, &source), Absent::default());
        }
    }

    #[test]
    fn only_the_default_pattern_skips_redpandas_own_topics() {
        let image = cluster_of(&[(1, None)]);
        let source = [SourceTopic {
            name: "_redpanda.audit_log".to_owned(),
            id: TopicId(Uuid::from_u128(7)),
            epochs: vec![LeaderEpoch(0)],
            replicas: 1,
        }];
        for (topics, mirrored) in [(".*", 0), ("_redpanda.*", 1)] {
            let link = Link::new("old", "old:9092", topics);
            assert_eq!(news(&image, &link, &source).len(), mirrored, "{topics}");
        }
    }

    #[test]
    fn a_change_at_the_source_is_requested_once() {
        let mut image = cluster_of(&[(1, None)]);
        let link = Link::new("old", "old:9092", "orders.*|own");
        run(&mut image, Command::Link(LinkCommand::Create(link.clone())));
        make(&mut image, vec![topic("own", 1, 1)]);
        let has = |name: &str, id: u128, partitions: usize| SourceTopic {
            name: name.to_owned(),
            id: TopicId(Uuid::from_u128(id)),
            epochs: vec![LeaderEpoch(0); partitions],
            replicas: 1,
        };
        let source = [has("orders", 7, 1), has("other", 8, 1), has("own", 9, 1)];
        let expected = Absent {
            coming: vec!["orders".to_owned()],
            taken: vec!["own".to_owned()],
        };
        assert_eq!(absent(&image, &link, &source), expected);
        let mut look = |source: &[SourceTopic]| {
            let news = news(&image, &link, source);
            let messages = news.iter().map(|change| match change {
                LinkCommand::MirrorTopic(topic) => format!("make {}", topic.name),
                LinkCommand::AddPartitions(add) => format!("{} has {}", add.name, add.epochs.len()),
                LinkCommand::Report(report) => format!("{:?}", report.trouble.trouble),
                other => panic!("{other:?}"),
            });
            let messages: Vec<String> = messages.collect();
            for command in news {
                run(&mut image, Command::Link(command));
            }
            messages
        };
        // Topics that do not match, or whose name is taken, are not mirrored.
        let first = [has("orders", 7, 1), has("other", 8, 1), has("own", 9, 1)];
        assert_eq!(look(&first), ["make orders"]);
        assert!(look(&first).is_empty());
        assert_eq!(look(&[has("orders", 7, 3)]), ["orders has 3"]);
        assert!(look(&[has("orders", 7, 3)]).is_empty());
        // A source may have had no topic ids before an upgrade, or may not report them.
        assert!(look(&[has("orders", 0, 3)]).is_empty());
        assert_eq!(look(&[has("orders", 70, 5)]), ["MadeAgain"]);
        assert!(look(&[has("orders", 70, 5)]).is_empty());
        assert!(name_conflict(&image, "orders").contains("cluster link old already mirrors"));
        assert!(name_conflict(&image, "own").contains("Delete the existing topic"));
    }
}
