//! Compares the defaults that a link's topics have inherited from the source cluster with this broker's, for `dohle link promote`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::status::LinkStatus;
use dohle_base::cold::CollectMap;
use dohle_base::config::{ConfigOverrides, topic};
use dohle_base::internal_topics;
use dohle_controller::configs::defaults::TopicDefaults;
use dohle_node::Node;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DifferingDefault {
    pub option: String,
    pub source: String,
    pub local: String,
}

/// An element of the response to `GET /links?defaults=true`.
#[derive(Debug, Serialize, Deserialize)]
pub struct StatusWithDefaults {
    #[serde(flatten)]
    pub status: LinkStatus,
    #[serde(default)]
    pub differing_defaults: BTreeSet<DifferingDefault>,
}

impl StatusWithDefaults {
    /// Considers only the topics that `status` names, and so none that are hidden from the caller.
    pub(crate) fn new(node: &Node, status: LinkStatus) -> Self {
        let image = node.metadata();
        let local = topic::resolve(&node.config(), &ConfigOverrides::new());
        let topics = status
            .topics
            .iter()
            .filter(|topic| internal_topics::find(&topic.name).is_none());
        let inherited = topics.flat_map(|topic| TopicDefaults::of(&image, &topic.name).values);
        let differing = inherited.filter_map(|(option, source)| {
            let local = local.get(&option).filter(|local| *local != source)?;
            Some(DifferingDefault {
                option,
                source,
                local,
            })
        });
        Self {
            differing_defaults: differing.collect_set(),
            status,
        }
    }
}
