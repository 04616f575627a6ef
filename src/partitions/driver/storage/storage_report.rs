//! Collects the facts of `dohle_explain::storage`. Uses no disk.

use std::collections::BTreeMap;

use super::repairs::old_copies;
use crate::Replicas;
use dohle_controller::MetadataImage;
use dohle_controller::topics::used_ids;
use dohle_explain::storage::{Report, StrayGroup, StrayReason};
use dohle_log::{LogManager, Stray};
use dohle_partition_logic::stray_check::{Review, review};

const MAX_EXAMPLES: usize = 5;

/// `None` for a stray that is left to the operator, whatever the metadata says.
pub fn review_stray(image: &MetadataImage, stray: &Stray) -> Option<Review> {
    let topic = stray.topic_id.filter(|_| !stray.is_kept)?;
    Some(review(image, topic, stray.name.partition))
}

/// Whether the metadata has neither the stray's topic nor a trace of its deletion.
fn is_of_lost_topic(image: &MetadataImage, stray: &Stray) -> bool {
    stray
        .topic_id
        .is_some_and(|id| !used_ids::is_used(image, id))
}

/// This state lasts until a second replica joins the ISR, which never happens in a partition with one replica.
fn follows_unclean_election(image: &MetadataImage, stray: &Stray) -> bool {
    let topic = stray.topic_id.and_then(|id| image.topic_by_id(id));
    let state = topic.and_then(|topic| topic.partition(stray.name.partition));
    state.is_some_and(|state| state.recovering)
}

/// Whether a stray shows that the cluster has lost committed metadata. Leader epochs may then have been used twice, so they cannot prove any stray
/// redundant.
pub fn shows_rollback(logs: &LogManager, image: &MetadataImage) -> bool {
    let mut strays = logs.stores().iter().flat_map(|store| store.strays());
    strays.any(|stray| is_of_lost_topic(image, &stray))
}

/// Names only the topics for which `is_visible` returns true.
pub fn report(replicas: &Replicas, is_visible: &dyn Fn(&str) -> bool) -> Report {
    let image = replicas.cluster.metadata();
    let keeps_all = shows_rollback(replicas.partitions.logs(), &image);
    let mut report = Report {
        shows_rollback: keeps_all,
        ..Report::default()
    };
    let reason_of = |stray: &Stray| match review_stray(&image, stray) {
        None => StrayReason::MayHaveLostRecords,
        Some(Review::UnknownPartition) => StrayReason::UnknownPartition,
        Some(_) if keeps_all || follows_unclean_election(&image, stray) => {
            StrayReason::MayHaveLostRecords
        }
        Some(Review::Wait | Review::Compare(..)) => StrayReason::AwaitsReplicas,
    };
    for store in replicas.partitions.logs().stores() {
        let dir = store.dir().path().display().to_string();
        let mut groups = BTreeMap::new();
        for stray in store.strays() {
            let reason = reason_of(&stray);
            let group = groups.entry(reason).or_insert_with(|| StrayGroup {
                dir: dir.clone(),
                reason,
                count: 0,
                bytes: 0,
                examples: Vec::new(),
            });
            (group.count, group.bytes) = (group.count + 1, group.bytes + stray.bytes);
            if group.examples.len() < MAX_EXAMPLES && is_visible(&stray.name.topic) {
                let name = stray.path.file_name().unwrap_or_default();
                group.examples.push(name.to_string_lossy().into_owned());
            }
        }
        report.strays.extend(groups.into_values());
        if store.accepted_loss().is_some() {
            report.accepted_losses.push(dir);
        }
    }
    let recopied = replicas.partitions.upkeep.recopied.lock().clone();
    let visible = recopied.iter().filter(|name| is_visible(&name.topic));
    report.old_copies = visible.map(ToString::to_string).collect();
    let mut stale = old_copies::listed(replicas);
    stale.retain(|partition| is_visible(&partition.topic));
    report.stale_logs = (stale.iter())
        .filter_map(|partition| Some((partition.to_string(), partition.old_copy_status()?)))
        .collect();
    report
}
