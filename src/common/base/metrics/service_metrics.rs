//! The metrics that services declare in their own crates, with [`service_metrics!`](crate::service_metrics).
//!
//! A service adds its samples to each scrape itself. The declarations are collected only for the reference, when the program is loaded.

use super::MetricSpec;
use super::table::CORE_METRICS;
use crate::cold::ColdSort;

/// Declares a service's counters and gauges. Generates a constant for each row of a [`metric_table!`](crate::metric_table), and `METRICS`.
///
/// `after` names the core's metric that the rows follow in the reference. `position` orders the services that follow the same metric.
#[macro_export]
macro_rules! service_metrics {
    (after $after:ident, position $position:literal; $($rows:tt)+) => {
        $crate::metric_table! { pub(crate) SPECS; $($rows)+ }

        pub const METRICS: $crate::metrics::service_metrics::ServiceMetrics = $crate::metrics::service_metrics::ServiceMetrics {
            after: $crate::metrics::table::$after.name,
            position: $position,
            specs: SPECS,
        };

        $crate::config::service_options::submit! { METRICS }
    };
}

/// The metrics of one service.
pub struct ServiceMetrics {
    pub after: &'static str,
    pub position: u16,
    pub specs: &'static [MetricSpec],
}

inventory::collect!(ServiceMetrics);

/// Every metric of the core and of the linked services, in the order of the reference.
pub fn all() -> Vec<MetricSpec> {
    let mut services = Vec::from_iter(inventory::iter::<ServiceMetrics>);
    services.cold_sort_by_key(|service| {
        (
            service.position,
            service.specs.first().map(|spec| spec.name),
        )
    });
    let mut specs = Vec::new();
    for spec in CORE_METRICS {
        specs.push(*spec);
        let following = services.iter().filter(|service| service.after == spec.name);
        specs.extend(following.flat_map(|service| service.specs));
    }
    specs
}
