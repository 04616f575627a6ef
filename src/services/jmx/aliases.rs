//! Kafka's names for values that dohle's own metrics already have, including those of services.

use std::collections::BTreeMap;

use crate::page::Page;
use dohle_base::metrics::{MetricSpec, Samples, table};
use dohle_tiered_logic::metrics;

/// Each is the sum of all series of a metric.
const TOTALS: &[(MetricSpec, &str)] = &[
    (
        table::OFFLINE_LOG_DIRS,
        "log_logmanager_offlinelogdirectorycount",
    ),
    (
        table::OFFLINE_PARTITIONS,
        "server_replicamanager_offlinereplicacount",
    ),
    (
        table::PARTITIONS_WITH_LATE_TRANSACTIONS,
        "server_replicamanager_partitionswithlatetransactionscount",
    ),
    (
        table::FETCH_SESSIONS,
        "server_fetchsessioncache_numincrementalfetchsessions",
    ),
    (
        table::CLEANER_DEAD_THREADS,
        "log_logcleaner_deadthreadcount",
    ),
    (
        table::CLEANER_RECOPY,
        "log_logcleaner_cleaner_recopy_percent",
    ),
    (
        table::CLEANER_MAX_BUFFER_UTILIZATION,
        "log_logcleaner_max_buffer_utilization_percent",
    ),
    (
        table::CLEANER_MAX_CLEAN_TIME,
        "log_logcleaner_max_clean_time_secs",
    ),
    (
        table::CLEANER_MAX_COMPACTION_DELAY,
        "log_logcleaner_max_compaction_delay_secs",
    ),
    (
        table::CLEANER_MAX_DIRTY,
        "log_logcleanermanager_max_dirty_percent",
    ),
    // Only Confluent Server has the rest.
    (
        table::LOG_DIR_STRAYS,
        "server_replicamanager_straypartitionscount",
    ),
    (
        metrics::REMOTE_COPY_LAG_BYTES,
        "tier_tasks_archive_tierarchiver_totallag",
    ),
    (
        metrics::REMOTE_FAILING,
        "tier_tasks_tiertasks_numpartitionsinerror",
    ),
];

/// Each is the sum over a topic's partitions.
const BY_TOPIC: &[(MetricSpec, &str)] = &[
    (
        metrics::REMOTE_BYTES,
        "server_brokertopicmetrics_remotelogsizebytes",
    ),
    (
        metrics::REMOTE_COPY_LAG_BYTES,
        "server_brokertopicmetrics_remotecopylagbytes",
    ),
    (
        metrics::REMOTE_COPY_LAG_SEGMENTS,
        "server_brokertopicmetrics_remotecopylagsegments",
    ),
];

/// The first two label values of each series, and its value. The labels are right only if they need no escapes, like topic names.
fn series(samples: &Samples, spec: MetricSpec) -> impl Iterator<Item = ([&str; 2], f64)> {
    samples.lines(spec).filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        let labels = [1, 3].map(|at| series.split('"').nth(at).unwrap_or_default());
        Some((labels, value.parse::<f64>().ok()?))
    })
}

pub(crate) fn render(samples: &Samples, page: &mut Page) {
    for (spec, name) in TOTALS {
        if let Some(sum) = series(samples, *spec)
            .map(|(_, value)| value)
            .reduce(|a, b| a + b)
        {
            page.gauge(name, &[], sum);
        }
    }
    for (_, seconds) in series(samples, table::CLEANER_TIME_SINCE_LAST_RUN) {
        page.gauge(
            "log_logcleanermanager_time_since_last_run_ms",
            &[],
            (seconds * 1000.0).round(),
        );
    }
    for ([side, _], bytes) in series(samples, table::REPLICATION) {
        let direction = if side == "leader" { "out" } else { "in" };
        page.meter(
            &format!("server_brokertopicmetrics_replicationbytes{direction}"),
            &[],
            bytes as u64,
        );
    }
    for (spec, name) in BY_TOPIC {
        let mut sums: BTreeMap<&str, f64> = BTreeMap::new();
        for ([topic, _], value) in series(samples, *spec) {
            *sums.entry(topic).or_default() += value;
        }
        for (topic, sum) in sums {
            if page.admit() {
                page.gauge(name, &[("topic", topic)], sum);
            }
        }
    }
    for ([topic, partition], bytes) in series(samples, metrics::REMOTE_BYTES) {
        if page.admit() {
            page.gauge(
                "log_log_tiersize",
                &[("topic", topic), ("partition", partition)],
                bytes,
            );
        }
    }
}
