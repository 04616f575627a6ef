//! Warns before the console writes a key of a compacted topic to another partition than the key's earlier records.

use crate::admission::viewer::Viewer;
use crate::records::memory;
use dohle_client::Partitioner;
use dohle_client::key_placement::KeyPlacement;
use dohle_client::record_json::OwnedRecord;
use dohle_pages::response::PageError;

/// As in `dohle produce`, sampling the keys needs `Read` on the topic, and the cleanup policy is known only with `DescribeConfigs`.
pub(crate) async fn placement(viewer: &Viewer, topic: &str) -> KeyPlacement {
    let (Ok(_lease), Ok(client)) = (memory::lease_page().await.map_err(drop), viewer.client())
    else {
        return KeyPlacement::default();
    };
    KeyPlacement::check(&client, topic, Partitioner::default()).await
}

/// The warning for a record of the form, and the partition to propose.
pub(crate) async fn for_form(
    viewer: &Viewer,
    topic: &str,
    record: &OwnedRecord,
) -> Result<Option<(String, Option<i32>)>, PageError> {
    let (Some(key), None) = (&record.key, record.partition) else {
        return Ok(None);
    };
    let found = placement(viewer, topic).await;
    let Some(warning) = found.warning_for(topic, key, record.value.is_none()) else {
        return Ok(None);
    };
    let image = viewer.state().node()?.metadata();
    let count = image
        .topic(topic)
        .map_or(1, |topic| topic.partition_count());
    let count = i32::try_from(count).unwrap_or(i32::MAX);
    let proposed = found
        .detected_for(key)
        .map(|partitioner| partitioner.partition(key, count));
    let next = match proposed {
        Some(partition) => format!(
            "This key belongs in partition {partition}, which is now filled in. Click Write again."
        ),
        None => format!(
            "Search the records for the key, and enter its partition. For a new key, Java clients choose partition {}.",
            Partitioner::default().partition(key, count)
        ),
    };
    Ok(Some((
        format!("Nothing was written, because of a warning: {warning}. {next}"),
        proposed,
    )))
}

/// Describes why a tombstone may miss its key, and whether that is certain. Scripts may send many requests, so only tombstones pay for a check.
pub(crate) async fn for_json(
    viewer: &Viewer,
    topic: &str,
    records: &[OwnedRecord],
) -> Option<(String, bool)> {
    let is_placed_by_key =
        |record: &OwnedRecord| record.key.is_some() && record.partition.is_none();
    if !records
        .iter()
        .any(|record| is_placed_by_key(record) && record.value.is_none())
    {
        return None;
    }
    let placement = placement(viewer, topic).await;
    let cause = placement.warning(topic, true)?;
    Some((
        format!("{cause}. Set the field partition"),
        placement.is_misplaced(),
    ))
}
