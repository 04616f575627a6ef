//! The options of the bucket transport that the controller reads. The zone service declares them.

use super::overrides::ConfigOverrides;
use super::value::trim;

pub const TRANSPORT: &str = "replication.transport";
/// A broker option of the zone service, for crates that cannot depend on that service.
pub const BUCKET_URL: &str = "zone.bucket.url";
/// Like `BUCKET_URL`.
pub const ADDRESS_RANGES: &str = "zone.client.address.ranges";

/// Whether a topic has `replication.transport=bucket`. The option has no broker default.
pub fn uses_bucket(overrides: &ConfigOverrides) -> bool {
    overrides
        .get(TRANSPORT)
        .is_some_and(|value| trim(value.as_str()) == "bucket")
}
