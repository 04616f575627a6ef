//! Stores the progress of a reverse link in two groups on the source cluster.
//!
//! The first group has the offsets on both clusters. A second group has the local leader epoch of the
//! last copied record.

use std::collections::BTreeMap;

use super::commits;
use super::epochs::{self, EpochEnd, EpochEnds};
use super::offset_lookup::{self, NOTES};
use super::reverse_link::{LedPromotions, WrittenPositions, is_compacted};
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, TopicPartition};
use dohle_client::{Client, ClientError};
use dohle_controller::links::Link;
use dohle_links_logic::reverse_link::{Promotion, Written};
use dohle_node::Node;

fn offsets_group(link: &Link) -> String {
    format!("{NOTES}{}", link.name)
}

/// Its checkpoints have the epoch in place of `Written::there`. No link's name contains a plus sign.
fn epochs_group(link: &Link) -> String {
    format!("{NOTES}{}+epochs", link.name)
}

/// A link whose user may access only the first group works without epochs.
fn unless_denied<T: Default>(result: Result<T, ClientError>) -> Result<T, ClientError> {
    match result {
        Err(error) if error.code() == Some(ErrorCode::GroupAuthorizationFailed) => Ok(T::default()),
        result => result,
    }
}

/// How far each partition is copied back.
pub(super) async fn noted(
    node: &Node,
    source: &Client,
    link: &Link,
) -> Result<WrittenPositions, ClientError> {
    read(node, source, &offsets_group(link)).await
}

async fn read(node: &Node, source: &Client, group: &str) -> Result<WrittenPositions, ClientError> {
    let coordinator = source.coordinator(group).await?;
    let committed = source.committed(group, coordinator).await?.into_iter();
    let image = node.metadata();
    let written = committed.filter_map(|(partition, at)| {
        let promotion = Promotion::of(&image, &partition.topic, partition.partition)?;
        Some((partition, promotion.progress(&commits::from_client(&at))?))
    });
    Ok(written.collect_map())
}

pub(super) async fn store(
    node: &Node,
    source: &Client,
    link: &Link,
    own: &LedPromotions,
    positions: &WrittenPositions,
) -> Result<(), ClientError> {
    let (mut offsets, mut epochs) = (Vec::new(), Vec::new());
    for (key, &written) in positions {
        let Some(promotion) = own.get(key) else {
            continue;
        };
        offsets.push((key.clone(), promotion.checkpoint(written)));
        if written.here > promotion.own_from
            && let Ok(partition) = node.partitions.by_name(&key.topic, key.partition)
            && let Some(epoch) = partition.with_log(|log| log.epoch_of(Offset(written.here - 1)))
        {
            let there = epoch.0.into();
            epochs.push((
                key.clone(),
                promotion.checkpoint(Written { there, ..written }),
            ));
        }
    }
    unless_denied(commits::write_to_source(source, &epochs_group(link), &epochs).await)?;
    commits::write_to_source(source, &offsets_group(link), &offsets).await
}

/// The selected partitions that have lost records after they were copied back, each with an explanation.
pub(super) async fn truncated(
    node: &Node,
    source: &Client,
    link: &Link,
    is_selected: impl Fn(&TopicPartition) -> bool,
) -> Result<BTreeMap<TopicPartition, String>, ClientError> {
    let mut copied = EpochEnds::new();
    for (key, written) in unless_denied(read(node, source, &epochs_group(link)).await)? {
        if is_selected(&key)
            && let Ok(epoch) = i32::try_from(written.there)
        {
            copied.insert(
                key,
                EpochEnd {
                    epoch,
                    offset: written.here,
                },
            );
        }
    }
    let ends = epochs::ends(&offset_lookup::own_client(node)?, &copied).await?;
    let truncated = copied.into_iter().filter_map(|(key, copied)| {
        let end = ends.get(&key)?;
        // Compaction can remove all records of an epoch.
        let lacks_epoch = end.epoch < copied.epoch && !is_compacted(node, &key);
        (end.offset < copied.offset || lacks_epoch).then(|| {
            let reason = format!(
                "this cluster lost records before offset {} after they were copied back, so the two logs have diverged",
                copied.offset
            );
            (key, reason)
        })
    });
    Ok(truncated.collect_map())
}
