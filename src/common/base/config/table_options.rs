//! The options of Iceberg tables that the controller and log retention read. The table service declares them.

use super::options::Valid::{Any, AtLeast};
use super::overrides::ConfigOverrides;
use super::service_topic_options::{handling, value};

pub const ENABLE: &str = "iceberg.enable";
pub const TABLE_NAME: &str = "iceberg.table.name";
/// Broker options of the table service, for crates that cannot depend on that service.
pub const WAREHOUSE_URL: &str = "iceberg.warehouse.url";
pub const CATALOG_URL: &str = "iceberg.catalog.url";
/// The default warehouse of a single broker, in its first log directory.
pub const TABLES_DIR: &str = "tables";

pub fn has_table(overrides: &ConfigOverrides) -> bool {
    value(overrides, ENABLE, "false", Any)
}

pub fn table_name(overrides: &ConfigOverrides, topic: &str) -> String {
    value::<Option<String>>(overrides, TABLE_NAME, "", Any)
        .unwrap_or_else(|| default_table_name(topic))
}

pub fn default_table_name(topic: &str) -> String {
    topic.to_ascii_lowercase().replace(['.', '-'], "_")
}

/// `i64::MAX` if the time is unlimited.
pub fn retention_wait_ms(overrides: &ConfigOverrides) -> i64 {
    match value::<i64>(
        overrides,
        "iceberg.retention.wait.ms",
        "86400000",
        AtLeast(-1),
    ) {
        -1 => i64::MAX,
        limit_ms => limit_ms,
    }
}

/// These topic options are easily mistaken for the broker options with the same prefix.
pub fn is_table_option(name: &str) -> bool {
    name.starts_with("iceberg.") && handling(name).is_some()
}
