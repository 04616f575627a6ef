//! The metadata record of each table, by table name. A dead-letter table has its own record.

use std::sync::Arc;
use std::time::Duration;

use crate::omissions::Omitted;
use dohle_controller::MetadataImage;
use dohle_iceberg_logic::{Result, TableError};
use dohle_node::Node;
use dohle_service::records::ServiceRecord;

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
pub struct TableRecord {
    /// The topic whose ACLs protect the table. It may have been deleted.
    #[n(0)]
    pub topic: String,
    #[n(1)]
    pub topic_id: String,
    /// The last known value of `iceberg.delete.with.topic`.
    #[n(2)]
    pub delete_with_topic: bool,
    /// The current metadata file of a table in the built-in catalog.
    #[n(3)]
    pub metadata_location: Option<String>,
    /// `Ownership::owner` when the table was created or taken over.
    #[n(4)]
    pub owner: String,
    /// The URL, warehouse and namespace of an external catalog.
    #[n(5)]
    pub catalog: Option<String>,
    /// The table accepts no commit, and its files are being deleted.
    #[n(6)]
    pub is_dropping: bool,
    /// The records that the table lacked when its topic was deleted.
    #[n(7)]
    pub omitted: Option<Omitted>,
}

impl ServiceRecord for TableRecord {
    const NAME: &'static str = "iceberg.table";
    type Key = String;
}

pub fn all(image: &MetadataImage) -> Vec<(String, TableRecord)> {
    image.service_records::<TableRecord>().collect()
}

pub fn get(image: &MetadataImage, table: &str) -> Result<Option<TableRecord>> {
    let record = image.service_record::<TableRecord>(&table.to_owned());
    record.map_err(|error| TableError::invalid(format!("{error}; upgrade this broker")))
}

/// An image with every change that was committed before the call.
pub(crate) async fn current_image(node: &Node) -> Result<Arc<MetadataImage>> {
    let image = node.current_metadata_with(|_| false, CONTROLLER_TIMEOUT);
    image.await.ok_or_else(|| {
        TableError::unavailable(
            "cannot read the table catalog: the controller did not respond; check dohle status",
        )
    })
}

/// Sets or removes the record, if it is still the one in `seen`.
///
/// Every error is `Unavailable`. Commands are resent after a controller change, and the guarantee of `Conflict` must not depend on the
/// detection of such duplicates.
pub(crate) async fn replace(
    node: &Node,
    seen: &MetadataImage,
    table: &str,
    new: Option<&TableRecord>,
) -> Result<()> {
    let key = table.to_owned();
    let replaced = dohle_service::records::replace(node, seen, &key, new).await;
    replaced.map_err(|error| {
        TableError::unavailable(format!(
            "the controller did not confirm the change of table {table}: {error}"
        ))
    })
}
