//! The topic options of Iceberg tables. They are not in `TopicConfig`, which cannot get new fields, and DescribeConfigs lists them only where they are set.

use super::options::Valid::{Any, AtLeast};
use super::options::{InvalidConfig, option_table};
use super::overrides::ConfigOverrides;
pub use super::table_partitioning::{PartitionBy, PartitionTerm, Transform};
use super::value::{OptionValue as _, trim};
pub use super::value::{TableKeyScope, TableMode, TableValueFormat};

pub const ENABLE: &str = "iceberg.enable";
pub const TABLE_NAME: &str = "iceberg.table.name";
/// Broker options of the table service, for crates that cannot depend on that service.
pub const WAREHOUSE_URL: &str = "iceberg.warehouse.url";
pub const CATALOG_URL: &str = "iceberg.catalog.url";
/// The default warehouse of a single broker, in its first log directory.
pub const TABLES_DIR: &str = "tables";
/// Leaves room for suffixes in a directory name.
const MAX_NAME_BYTES: usize = 200;

option_table! {
    /// A topic's options for its Iceberg table.
    #[non_exhaustive]
    pub struct TABLE_OPTIONS as TableOptions {
        enable: bool = "iceberg.enable" "false" Any, None, ClusterWide, [] "Whether the topic's committed records are written to an Iceberg table, from the start of the log.";
        mode: TableMode = "iceberg.mode" "auto" Any, None, ClusterWide, [] "append for one row per record, upsert for the current row per key, or auto to upsert compacted topics and Debezium's change events. A table keeps the mode of its first records.";
        value_format: TableValueFormat = "iceberg.value.format" "auto" Any, None, ClusterWide, [] "schema to decode every value with its schema id or embedded schema, latest to also decode other values with the latest version of the topic's subject, bytes to store values undecoded, or auto to decode the values that have a schema.";
        key_scope: TableKeyScope = "iceberg.key.scope" "auto" Any, None, ClusterWide, [] "topic for one row per key in an upsert table, partition for one row per key and Kafka partition, or auto for topic unless producers write the same key to several partitions.";
        table_name: Option<String> = "iceberg.table.name" "" Any, None, ClusterWide, [] "The table's name, of lowercase letters, digits and underscores. If unset, it is the topic's name in lowercase, with underscores for periods and hyphens.";
        partition_by: PartitionBy = "iceberg.partition.by" "auto" Any, None, ClusterWide, [] "The table's partitioning: none, or a list such as region,hour(kafka_timestamp),bucket(16,id),truncate(4,name). auto is day(kafka_timestamp) in append mode, and none in upsert mode.";
        commit_interval_ms: i64 = "iceberg.commit.interval.ms" "30000" AtLeast(100), Ms, ClusterWide, [] "How often new records are committed to the table.";
        target_file_bytes: i64 = "iceberg.target.file.bytes" "67108864" AtLeast(65_536), Bytes, ClusterWide, [] "The size up to which data files are written and merged.";
        snapshot_retention_ms: i64 = "iceberg.snapshot.retention.ms" "86400000" AtLeast(-1), Ms, ClusterWide, [] "How long the table keeps its earlier snapshots, unless a branch or a history.expire.* property of the table specifies otherwise. -1 means no time limit.";
        max_snapshots: i32 = "iceberg.max.snapshots" "100" AtLeast(1), None, ClusterWide, [] "The number of snapshots above which the oldest ones expire early. If unset, the table property dohle.max-snapshots replaces the default. New tables get that property with the value 4000.";
        maintenance_enable: bool = "iceberg.maintenance.enable" "true" Any, None, ClusterWide, [] "Whether dohle maintains the table's files and snapshots. Disable it if the catalog or another engine does so.";
        retention_wait_ms: i64 = "iceberg.retention.wait.ms" "86400000" AtLeast(-1), Ms, ClusterWide, [] "How long retention and compaction keep records that the table lacks, unless the table is catching up in that partition. They do not wait while the disk is low on space. -1 means no time limit.";
        delete_with_topic: bool = "iceberg.delete.with.topic" "false" Any, None, ClusterWide, [] "Whether deleting the topic also drops its table.";
    }
}

impl TableOptions {
    /// The default replaces an invalid value, which only another release can have accepted. An unlimited time becomes `i64::MAX`.
    pub fn of(overrides: &ConfigOverrides) -> Self {
        let mut options = Self::default();
        for (name, value) in overrides {
            let _ = options.set(name, value);
        }
        for limit_ms in [
            &mut options.retention_wait_ms,
            &mut options.snapshot_retention_ms,
        ] {
            if *limit_ms < 0 {
                *limit_ms = i64::MAX;
            }
        }
        options
    }

    /// Cheaper than `of`. The option has no broker default.
    pub fn is_enabled(overrides: &ConfigOverrides) -> bool {
        overrides
            .get(ENABLE)
            .is_some_and(|value| bool::parse(value) == Ok(true))
    }

    pub fn table_name(&self, topic: &str) -> String {
        self.table_name
            .clone()
            .unwrap_or_else(|| topic.to_ascii_lowercase().replace(['.', '-'], "_"))
    }

    pub(super) fn validate(overrides: &ConfigOverrides) -> Result<(), InvalidConfig> {
        let mut options = Self::default();
        for (name, value) in overrides {
            options.set(name, value).transpose()?;
        }
        overrides
            .get(TABLE_NAME)
            .map_or(Ok(()), |name| check_name(trim(name)))
    }
}

fn check_name(name: &str) -> Result<(), InvalidConfig> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let reason = if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
        format!(
            "A table name consists of 1 to {MAX_NAME_BYTES} lowercase letters, digits and underscores"
        )
    } else if name.ends_with("_dlq") {
        "The suffix _dlq is reserved for dead-letter tables".to_owned()
    } else {
        return Ok(());
    };
    Err(InvalidConfig::value(TABLE_NAME, name, reason))
}

pub fn is_table_option(name: &str) -> bool {
    TABLE_OPTIONS.iter().any(|spec| spec.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::topic_policy::EffectiveConfigs;
    use crate::config::{BrokerConfig, describe, topic};

    #[test]
    fn invalid_values_are_rejected() {
        for (name, value, is_valid) in [
            (TABLE_NAME, " orders_2 ", true),
            (TABLE_NAME, "", false),
            (TABLE_NAME, "Orders", false),
            (TABLE_NAME, "../orders", false),
            (TABLE_NAME, "orders_dlq", false),
            ("iceberg.mode", "merge", false),
            ("iceberg.partition.by", "day(", false),
            ("iceberg.commit.interval.ms", "99", false),
            ("iceberg.target.file.bytes", "1", false),
        ] {
            let result = topic::validate(&ConfigOverrides::from([(name, value)]));
            assert_eq!(result.is_ok(), is_valid, "{name}={value}");
        }
    }

    #[test]
    fn defaults_apply_but_are_not_described() {
        let (broker, overrides) = (
            BrokerConfig::default(),
            ConfigOverrides::from([(ENABLE, " True")]),
        );
        assert!(TableOptions::is_enabled(&overrides));
        assert_eq!(
            TableOptions::of(&overrides).table_name("Shop.new-orders"),
            "shop_new_orders"
        );
        let mut described = describe::topic(&broker, &overrides);
        described.retain(|entry| entry.name.starts_with("iceberg."));
        assert_eq!(described.len(), 1);
        assert_eq!(described[0].value.as_deref(), Some("true"));
        assert_eq!(
            EffectiveConfigs::new(&broker, &overrides)
                .get("iceberg.mode")
                .unwrap(),
            "auto"
        );
    }

    #[test]
    fn minus_one_is_unlimited() {
        let options = TableOptions::of(&ConfigOverrides::from([
            ("iceberg.retention.wait.ms", "-1"),
            ("iceberg.snapshot.retention.ms", "-1"),
        ]));
        assert_eq!(
            [options.retention_wait_ms, options.snapshot_retention_ms],
            [i64::MAX; 2]
        );
    }
}
