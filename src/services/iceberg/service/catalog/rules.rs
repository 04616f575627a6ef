//! Pure decisions about the records of tables: which topic may write, take over and drop a table.

use crate::records::{self, TableRecord};
use crate::topic_options::TableOptions;
use dohle_controller::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_iceberg_format::TableMetadata;
use dohle_iceberg_logic::{DEAD_LETTER_SUFFIX, ErrorKind, OWNER, Result, TOPIC_ID, TableError};

pub(super) fn not_owner(message: String) -> TableError {
    TableError::new(ErrorKind::NotOwner, message)
}

/// `catalog` is the identity of the configured catalog.
pub(super) fn check_usable(table: &str, record: &TableRecord, catalog: Option<&str>) -> Result<()> {
    if record.catalog.as_deref() != catalog {
        let found = record.catalog.as_deref().unwrap_or("the built-in catalog");
        return Err(not_owner(format!(
            "table {table} is in {found}, but this broker uses another catalog; restore the iceberg.* options, set another iceberg.table.name, or run `dohle tables take-over TOPIC` if the new catalog has the table"
        )));
    }
    if record.is_dropping {
        return Err(TableError::unavailable(format!(
            "table {table} is being dropped; if this persists, run `dohle tables drop {table}` to see the cause"
        )));
    }
    Ok(())
}

pub(super) fn check_writer(table: &str, record: &TableRecord, own: &TableRecord) -> Result<()> {
    if record.topic_id == own.topic_id && record.owner == own.owner {
        return Ok(());
    }
    Err(not_owner(format!(
        "table {table} belongs to another topic or cluster; run `dohle tables take-over {}` to continue this table, or set another iceberg.table.name",
        own.topic
    )))
}

pub(super) fn properties_match(record: &TableRecord, metadata: &TableMetadata) -> bool {
    metadata.properties.get(TOPIC_ID) == Some(&record.topic_id)
        && metadata.properties.get(OWNER) == Some(&record.owner)
}

/// `gc.enabled=false` means that other tables share the files.
pub(super) fn may_purge(record: &TableRecord, metadata: &TableMetadata) -> bool {
    let collects = metadata.properties.get("gc.enabled");
    properties_match(record, metadata)
        && collects.is_none_or(|value| value.eq_ignore_ascii_case("true"))
}

/// The options of the record's topic, and whether they still name `table`. `None` if the topic has been deleted.
fn topic_options(
    image: &MetadataImage,
    table: &str,
    record: &TableRecord,
) -> Option<(TableOptions, bool)> {
    if image.topic_id(&record.topic)?.to_string() != record.topic_id {
        return None;
    }
    let options = TableOptions::effective(image.configs(ConfigResourceType::Topic, &record.topic));
    let suffix = table.strip_prefix(options.table_name(&record.topic).as_str());
    Some((options, matches!(suffix, Some("" | DEAD_LETTER_SUFFIX))))
}

/// The error does not name the other topic, which may be hidden from the user.
pub(crate) fn check_no_other_writer(image: &MetadataImage, table: &str, topic: &str) -> Result<()> {
    match records::get(image, table)? {
        Some(record) if record.topic != topic && is_written(image, table, &record) => {
            Err(crate::store::rejected(format!(
                "another topic still writes table {table}; set another iceberg.table.name on {topic}"
            )))
        }
        _ => Ok(()),
    }
}

fn is_written(image: &MetadataImage, table: &str, record: &TableRecord) -> bool {
    topic_options(image, table, record)
        .is_some_and(|(options, is_named)| is_named && options.enable)
}

/// `None` if the topic has been deleted. A table with an earlier `iceberg.table.name` is kept.
pub(super) fn deletes_with_topic(
    image: &MetadataImage,
    table: &str,
    record: &TableRecord,
) -> Option<bool> {
    topic_options(image, table, record)
        .map(|(options, is_named)| is_named && options.delete_with_topic)
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Upkeep {
    SetDeleteWithTopic(bool),
    Drop,
}

/// `option` is the result of `deletes_with_topic`. `last_seen` is its value when this broker last saw the topic.
pub(super) fn decide_upkeep(
    record: &TableRecord,
    option: Option<bool>,
    last_seen: Option<bool>,
) -> Option<Upkeep> {
    match option.or(last_seen.filter(|deletes| *deletes != record.delete_with_topic)) {
        _ if record.is_dropping => Some(Upkeep::Drop),
        Some(value) => {
            (value != record.delete_with_topic).then_some(Upkeep::SetDeleteWithTopic(value))
        }
        None => record.delete_with_topic.then_some(Upkeep::Drop),
    }
}
