//! The broker options that were added after `BrokerOptions` was released. A new broker option is one row in this table.
//!
//! Programs can construct and destructure `BrokerOptions`, so a new field there would break them. This struct is non-exhaustive.
//! Rows have the format of `broker_options`. They cannot be set for a single listener.

use super::options::Valid::Any;
use super::options::option_table;

option_table! {
    /// The options of a node's services. `BrokerConfig::services` returns their current values.
    #[non_exhaustive]
    pub struct SERVICE_OPTIONS as ServiceOptions {
        http_metrics_login_required: bool = "http.metrics.login.required" "false" Any, None, ReadOnly, [] "Whether /metrics requires http.token, or the login of a user who may describe the cluster. A user gets only the series of the topics and groups that the user may describe. If false, anyone who can reach http.listen can read all metrics, including the names of topics and groups.";
    }
}
