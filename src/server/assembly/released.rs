//! Items that only the paths of release 0.1 need.

use dohle_base::config::OptionSpec;
use dohle_base::config::service_options::{ServiceOptions, count, merged};

/// This list never grows. `dohle_base::config::broker_options` has the options of all services.
const SERVICES: &[&ServiceOptions] = &[
    &dohle_audit::options::OPTIONS,
    &dohle_bucket::options::OPTIONS,
    &dohle_registry::options::OPTIONS,
    &dohle_tiered::options::OPTIONS,
];

/// The table of broker options.
pub const BROKER_OPTIONS: &[OptionSpec] = &merged::<{ count(SERVICES) }>(SERVICES);
