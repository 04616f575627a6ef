//! Changes a service's own metadata records. `MetadataImage::service_record` reads them, and `MetadataDelta::service_records` lists changes.

use dohle_base::error::ErrorCode;
use dohle_controller::command::ApiError;
pub use dohle_controller::records::services::ServiceRecord;
use dohle_controller::{MetadataImage, Reply};
use dohle_node::Node;

/// Sets or removes a record, if it is still the one in `seen`. On success, this node has applied the change.
///
/// Fails with INVALID_UPDATE_VERSION if the record has changed, and with UNSUPPORTED_VERSION if the active controller runs a release without
/// service records.
pub async fn replace<R: ServiceRecord>(
    node: &Node,
    seen: &MetadataImage,
    key: &R::Key,
    new: Option<&R>,
) -> Result<(), ApiError> {
    let command = seen.replace_service_record(key, new);
    match node.submit_while_led(command).await? {
        Reply::Done(result) => result,
        _ => Err(ErrorCode::UnsupportedVersion.into()),
    }
}
