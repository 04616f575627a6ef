//! The topic options of Iceberg tables. The core reads three of them, through `dohle_base::config::table_options`.

mod partitioning;

use dohle_base::config::Valid::{Any, AtLeast};
use dohle_base::config::service_options::trim;
use dohle_base::config::service_topic_options::Handling;
use dohle_base::config::table_options::{self, TABLE_NAME};
use dohle_base::config::{ConfigOverrides, InvalidConfig};
pub use partitioning::{PartitionBy, PartitionTerm, Transform};

/// Leaves room for suffixes in a directory name.
const MAX_NAME_BYTES: usize = 200;

dohle_base::topic_options! {
    /// A topic's options for its Iceberg table.
    pub struct TableOptions {
        enable: bool = "iceberg.enable" "false" Any, None, "Whether the topic's committed records are written to an Iceberg table, from the start of the log.";
        mode: TableMode = "iceberg.mode" "auto" Any, None, "append for one row per record, upsert for the current row per key, or auto to upsert compacted topics and Debezium's change events. A table keeps the mode of its first records.";
        value_format: TableValueFormat = "iceberg.value.format" "auto" Any, None, "schema to decode every value with its schema id or embedded schema, latest to also decode other values with the latest version of the topic's subject, bytes to store values undecoded, or auto to decode the values that have a schema.";
        key_scope: TableKeyScope = "iceberg.key.scope" "auto" Any, None, "topic for one row per key in an upsert table, partition for one row per key and Kafka partition, or auto for topic unless producers write the same key to several partitions.";
        table_name: Option<String> = "iceberg.table.name" "" Any, None, "The table's name, of lowercase letters, digits and underscores. If unset, it is the topic's name in lowercase, with underscores for periods and hyphens.";
        partition_by: PartitionBy = "iceberg.partition.by" "auto" Any, None, "The table's partitioning: none, or a list such as region,hour(kafka_timestamp),bucket(16,id),truncate(4,name). auto is day(kafka_timestamp) in append mode, and none in upsert mode.";
        commit_interval_ms: i64 = "iceberg.commit.interval.ms" "30000" AtLeast(100), Ms, "How often new records are committed to the table.";
        target_file_bytes: i64 = "iceberg.target.file.bytes" "67108864" AtLeast(65_536), Bytes, "The size up to which data files are written and merged.";
        snapshot_retention_ms: i64 = "iceberg.snapshot.retention.ms" "86400000" AtLeast(-1), Ms, "How long the table keeps its earlier snapshots, unless a branch or a history.expire.* property of the table specifies otherwise. -1 means no time limit.";
        max_snapshots: i32 = "iceberg.max.snapshots" "100" AtLeast(1), None, "The number of snapshots above which the oldest ones expire early. If unset, the table property dohle.max-snapshots replaces the default. New tables get that property with the value 4000.";
        maintenance_enable: bool = "iceberg.maintenance.enable" "true" Any, None, "Whether dohle maintains the table's files and snapshots. Disable it if the catalog or another engine does so.";
        retention_wait_ms: i64 = "iceberg.retention.wait.ms" "86400000" AtLeast(-1), Ms, "How long retention, compaction, DeleteRecords and the deletion of the topic wait for records that the table lacks, unless the table is catching up in that partition. Only the deletion of the topic waits while the disk is low on space. -1 means no time limit.";
        stale_rows_allowed: bool = "iceberg.stale.rows.allowed" "false" Any, None, "Whether an update that an upsert table cannot apply becomes a dead letter, which leaves the key's previous row in place. Otherwise, the table pauses that partition.";
        delete_with_topic: bool = "iceberg.delete.with.topic" "false" Any, None, "Whether deleting the topic also drops its table.";
    }
    with Handling {
        title: "Iceberg tables",
        position: 30,
        is_mirrored: false,
        audits_values: true,
    };
    requires check_name;
}

dohle_base::choice! {
    /// `iceberg.mode`.
    TableMode { Auto = "auto", Append = "append", Upsert = "upsert" }
    "auto, append, upsert"
}
dohle_base::choice! {
    /// `iceberg.value.format`.
    TableValueFormat { Auto = "auto", Schema = "schema", Bytes = "bytes", Latest = "latest" }
    "auto, schema, bytes, latest"
}
dohle_base::choice! {
    /// `iceberg.key.scope`.
    TableKeyScope { Auto = "auto", Topic = "topic", Partition = "partition" }
    "auto, topic, partition"
}

impl TableOptions {
    /// Like `of`, but an unlimited time becomes `i64::MAX`.
    pub fn effective(overrides: &ConfigOverrides) -> Self {
        let mut options = Self::of(overrides);
        options.retention_wait_ms = table_options::retention_wait_ms(overrides);
        if options.snapshot_retention_ms < 0 {
            options.snapshot_retention_ms = i64::MAX;
        }
        options
    }

    pub fn table_name(&self, topic: &str) -> String {
        self.table_name
            .clone()
            .unwrap_or_else(|| table_options::default_table_name(topic))
    }
}

fn check_name(overrides: &ConfigOverrides) -> Result<(), InvalidConfig> {
    let Some(name) = overrides.get(TABLE_NAME).map(|name| trim(name)) else {
        return Ok(());
    };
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

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::topic_policy::EffectiveConfigs;
    use dohle_base::config::{BrokerConfig, declared_topics, describe, load, topic};
    use dohle_controller::links::options::{Fate, fate};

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
            ConfigOverrides::from([(table_options::ENABLE, " True")]),
        );
        assert!(table_options::has_table(&overrides));
        assert_eq!(
            table_options::table_name(&overrides, "Shop.new-orders"),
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
        let options = TableOptions::effective(&ConfigOverrides::from([
            ("iceberg.retention.wait.ms", "-1"),
            ("iceberg.snapshot.retention.ms", "-1"),
        ]));
        assert_eq!(
            [options.retention_wait_ms, options.snapshot_retention_ms],
            [i64::MAX; 2]
        );
    }

    #[test]
    fn the_core_reads_the_declared_defaults() {
        let unset = ConfigOverrides::new();
        assert_eq!(TableOptions::effective(&unset), TableOptions::of(&unset));
    }

    #[test]
    fn a_declared_topic_takes_its_partitioning_in_brackets() {
        let option = "create.topics=a:iceberg.partition.by=[x,bucket(2,y)],b";
        let config = load(None, &[option.to_owned()]).unwrap();
        let topics = declared_topics::of(&config);
        let expected = ConfigOverrides::from([("iceberg.partition.by", "x,bucket(2,y)")]);
        assert_eq!((topics.len(), &topics[0].configs), (2, &expected));
    }

    #[test]
    fn cluster_links_drop_the_options() {
        assert_eq!(fate("iceberg.enable", "true"), Fate::Dropped);
    }
}
