//! The metrics that services declare in their own crates, with [`service_metrics!`](crate::service_metrics).
//!
//! A service adds its samples to each scrape itself. The declarations are collected only for the reference, when the program is loaded.

use super::MetricSpec;
use super::table::{BUILD_INFO, CORE_METRICS};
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
    let mut specs = vec![BUILD_INFO; count(&services)];
    merge(&services, &mut specs);
    specs
}

/// The number of metrics of the core and of `services`.
pub const fn count(mut services: &[&ServiceMetrics]) -> usize {
    let mut count = CORE_METRICS.len();
    while let [service, rest @ ..] = services {
        count += service.specs.len();
        services = rest;
    }
    count
}

/// Like `all`, but a constant, as release 0.1 requires. `N` must be `count(services)`.
pub const fn merged<const N: usize>(services: &[&ServiceMetrics]) -> [MetricSpec; N] {
    let mut specs = [BUILD_INFO; N];
    merge(services, &mut specs);
    specs
}

const fn merge(services: &[&ServiceMetrics], mut free: &mut [MetricSpec]) {
    let mut core = CORE_METRICS;
    while let [spec, rest @ ..] = core {
        free = place(std::slice::from_ref(spec), free);
        let mut remaining = services;
        while let [service, rest @ ..] = remaining {
            // Unlike `==`, this comparison is available in a constant.
            if service.after.eq_ignore_ascii_case(spec.name) {
                free = place(service.specs, free);
            }
            remaining = rest;
        }
        core = rest;
    }
}

/// Writes `specs` to the start of `free`, and returns the remainder.
const fn place<'a>(specs: &[MetricSpec], free: &'a mut [MetricSpec]) -> &'a mut [MetricSpec] {
    let (slots, free) = free.split_at_mut(specs.len());
    slots.copy_from_slice(specs);
    free
}
