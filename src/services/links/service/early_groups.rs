//! Remembers the groups whose members ran in this cluster before the link had copied their offsets.
//!
//! Such a member starts at its `auto.offset.reset`. Once it commits, nothing else distinguishes its offset from progress.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use dohle_controller::image::MetadataImage;
use dohle_node::Node;
use dohle_service::records::{ServiceRecord, replace};

const MAX_GROUPS: usize = 100;

/// One topic of each group. The key is the link's name.
#[derive(Debug, Default, Encode, Decode)]
struct EarlyGroups(#[n(0)] BTreeMap<String, String>);

impl ServiceRecord for EarlyGroups {
    const NAME: &'static str = "transient.link.early.groups";
    type Key = String;
}

fn stored(image: &MetadataImage, link: &String) -> EarlyGroups {
    image
        .service_record(link)
        .ok()
        .flatten()
        .unwrap_or_default()
}

pub(super) async fn add(node: &Node, link: &String, group: &str, topic: &str) {
    loop {
        let image = node.metadata();
        let mut known = stored(&image, link);
        if known.0.contains_key(group) || known.0.len() >= MAX_GROUPS {
            return;
        }
        known.0.insert(group.to_owned(), topic.to_owned());
        let result = replace(node, &image, link, Some(&known)).await;
        // Retry only after a conflict with another coordinator.
        if result.is_ok() || stored(&node.metadata(), link).0.len() < known.0.len() {
            dohle_base::warn!(
                link,
                group,
                topic,
                "a group started before its offsets were copied, and may have skipped records"
            );
            return;
        }
    }
}

pub(super) fn remarks(image: &MetadataImage, link: &String) -> impl Iterator<Item = String> {
    stored(image, link).0.into_iter().map(|(group, topic)| {
        format!(
            "group {group} had members on this cluster before its offsets were copied, and may have skipped records of {topic}. \
             Stop it, and reset its offsets to those of the source cluster"
        )
    })
}

/// Returns false if the records of deleted links remain.
pub(super) async fn remove_obsolete(node: &Node, image: &MetadataImage) -> bool {
    let keys = image.service_keys::<EarlyGroups>();
    let obsolete: Vec<String> = keys
        .filter(|link| image.links().link(link).is_none())
        .collect();
    let mut is_done = true;
    for link in obsolete {
        is_done &= replace::<EarlyGroups>(node, image, &link, None)
            .await
            .is_ok();
    }
    is_done
}
