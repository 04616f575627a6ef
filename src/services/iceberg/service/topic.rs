//! Derives a table's settings and its committer from the metadata.

use std::sync::Arc;

use crate::topic_options::{
    self, PartitionBy, TableKeyScope, TableMode, TableOptions, TableValueFormat,
};
use dohle_base::config::table_options::{has_table, table_name};
use dohle_base::config::{BrokerConfig, ConfigOverrides, topic};
use dohle_base::types::{NodeId, TopicId};
use dohle_controller::lineage::Lineage;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::topic_restore::is_loading;
use dohle_controller::{MetadataImage, TopicImage};
use dohle_iceberg_format::{PartitionTerm, Transform};
use dohle_iceberg_logic::rows::{Mode, ValueFormat};
use dohle_iceberg_logic::{Ancestor, Identity, KeyScope, Settings};

/// A topic with `iceberg.enable=true`.
pub(crate) struct TopicTable {
    pub topic: Arc<TopicImage>,
    /// The table's name.
    pub name: String,
    pub options: TableOptions,
    /// A restore has not completed the log yet, so a position would seem to be beyond its end.
    pub is_loading: bool,
    overrides: ConfigOverrides,
    lineage: Lineage,
}

fn leaders(topic: &TopicImage) -> impl Iterator<Item = Option<NodeId>> {
    topic
        .partitions()
        .map(|(_, state)| (state.leader != NodeId::NONE).then_some(state.leader))
}

/// The leader of the topic's first partition that has one.
pub(crate) fn committer_of(image: &MetadataImage, topic: TopicId) -> Option<NodeId> {
    leaders(image.topic_by_id(topic)?).flatten().next()
}

fn ancestors(lineage: &Lineage) -> Vec<Ancestor> {
    let mut all = Vec::from_iter(lineage.0.iter().map(|ancestor| Ancestor {
        topic_id: ancestor.id.to_string(),
        partitions: Vec::from_iter(ancestor.partitions.iter().map(|own| (own.end.0, own.shift))),
        merged_after: None,
    }));
    Ancestor::link_merges(&mut all);
    all.retain(|ancestor| !ancestor.partitions.is_empty());
    all
}

impl TopicTable {
    pub(crate) fn of(image: &MetadataImage, id: TopicId) -> Option<Self> {
        let topic = image.topic_by_id(id)?;
        let overrides = image.configs(ConfigResourceType::Topic, &topic.name);
        has_table(overrides).then(|| {
            let options = TableOptions::effective(overrides);
            Self {
                topic: Arc::clone(topic),
                name: table_name(overrides, &topic.name),
                options,
                is_loading: is_loading(image, topic),
                overrides: overrides.clone(),
                lineage: Lineage::of(image, id),
            }
        })
    }

    pub(crate) fn settings(
        &self,
        config: &BrokerConfig,
        owner: String,
        cleanup_interval_ms: i64,
        threads: usize,
    ) -> Settings {
        let options = &self.options;
        let log = topic::resolve(config, &self.overrides);
        let is_compacted = log.cleanup_policy.compact;
        Settings {
            topic: self.topic.name.to_string(),
            identity: Identity {
                topic_id: self.topic.id.to_string(),
                owner,
            },
            ancestors: ancestors(&self.lineage),
            leaders: leaders(&self.topic).map(|leader| Some(leader?.0)).collect(),
            mode: match options.mode {
                TableMode::Auto => is_compacted.then_some(Mode::Upsert),
                TableMode::Append => Some(Mode::Append),
                TableMode::Upsert => Some(Mode::Upsert),
            },
            key_scope: match options.key_scope {
                TableKeyScope::Auto => None,
                TableKeyScope::Topic => Some(KeyScope::Topic),
                TableKeyScope::Partition => Some(KeyScope::Partition),
            },
            value_format: match options.value_format {
                TableValueFormat::Auto => ValueFormat::Auto,
                TableValueFormat::Schema => ValueFormat::Schema,
                TableValueFormat::Bytes => ValueFormat::Bytes,
                TableValueFormat::Latest => ValueFormat::Latest,
            },
            partition_by: match &options.partition_by {
                PartitionBy::Auto => None,
                PartitionBy::Terms(terms) => Some(terms.iter().map(partition_term).collect()),
            },
            commit_interval_ms: options.commit_interval_ms,
            cleanup_interval_ms,
            target_file_bytes: options.target_file_bytes as usize,
            snapshot_retention_ms: options.snapshot_retention_ms,
            max_snapshots: options.max_snapshots as usize,
            is_max_snapshots_set: self.overrides.contains_key("iceberg.max.snapshots"),
            max_metadata_bytes: crate::options::max_metadata_bytes(config),
            is_max_metadata_bytes_set: crate::options::TablesOptions::of(config)
                .iceberg_catalog_max_metadata_bytes
                .is_some(),
            max_compaction_lag_ms: Some(log.max_compaction_lag_ms).filter(|ms| *ms < i64::MAX),
            allows_stale_rows: options.stale_rows_allowed,
            is_maintained: options.maintenance_enable,
            jobs_per_broker: threads,
        }
    }
}

fn partition_term(term: &topic_options::PartitionTerm) -> PartitionTerm {
    use topic_options::Transform as Configured;
    let transform = match term.transform {
        Configured::Identity => Transform::Identity,
        Configured::Year => Transform::Year,
        Configured::Month => Transform::Month,
        Configured::Day => Transform::Day,
        Configured::Hour => Transform::Hour,
        Configured::Bucket(count) => Transform::Bucket(count),
        Configured::Truncate(width) => Transform::Truncate(width),
    };
    PartitionTerm {
        column: term.column.clone(),
        transform,
    }
}
