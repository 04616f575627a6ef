//! The ONE table of metrics: names, kinds, labels, and what they mean.

use super::MetricKind::{self, Counter, Gauge, Histogram};

/// A row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetricSpec {
    pub name: &'static str,
    pub kind: MetricKind,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

macro_rules! metrics {
    ($($constant:ident: $kind:ident $name:literal [$($label:literal),*] $help:literal;)*) => {
        $(pub const $constant: MetricSpec = MetricSpec {
            name: $name,
            kind: $kind,
            labels: &[$($label),*],
            help: $help,
        };)*

        /// Every metric there is.
        pub const METRICS: &[MetricSpec] = &[$($constant,)*];
    };
}

metrics! {
    BUILD_INFO: Gauge "dohle_build_info" ["version", "kafka_version"] "Always 1; the labels say what runs";
    REQUESTS: Counter "dohle_requests_total" ["api"] "Requests answered";
    REQUEST_DURATION: Histogram "dohle_request_duration_seconds" ["api"] "From a request being read whole to its reply being ready";
    STAGED_REQUESTS: Counter "dohle_staged_requests_total" ["api"] "Requests in dohle_request_stage_seconds_total, with the fetches of consumers (FetchConsumer) and replicas (FetchFollower) apart";
    REQUEST_STAGES: Counter "dohle_request_stage_seconds_total" ["api", "stage"] "Time of requests by stage: local until they first wait, remote for disks, replicas and records to come, response_queue for the answers before, throttle for quotas";
    THROTTLED_REQUESTS: Counter "dohle_throttled_requests_total" ["api"] "Requests whose client had to rest for a quota";
    FETCH_DURATION: Histogram "dohle_fetch_duration_seconds" ["by"] "Fetches of consumers and followers, with the time that they wait for records";
    REQUEST_ERRORS: Counter "dohle_request_errors_total" ["api", "error"] "Error codes in replies, by Kafka's names";
    FETCHES_PACED: Counter "dohle_fetches_paced_total" [] "Fetches that were answered at an even pace, since their consumer had paused after a burst";
    NETWORK_IN: Counter "dohle_network_received_bytes_total" [] "Bytes read from Kafka clients";
    NETWORK_OUT: Counter "dohle_network_sent_bytes_total" [] "Bytes sent to Kafka clients";
    CONNECTIONS: Gauge "dohle_connections" [] "Kafka connections that are open";
    LISTENER_CONNECTIONS: Gauge "dohle_listener_connections" ["listener"] "Kafka connections that are open, by listener";
    CONNECTIONS_ACCEPTED: Counter "dohle_connections_accepted_total" [] "Kafka connections accepted";
    CONNECTIONS_REFUSED: Counter "dohle_connections_refused_total" ["limit"] "Kafka connections refused, by the option that limits them";
    CONNECTIONS_CLOSED: Counter "dohle_connections_closed_total" ["reason"] "Kafka connections closed, by reason";
    CERTIFICATE_ENDS: Gauge "dohle_certificate_end_time_seconds" ["listener"] "When the certificate of a listener, or of the links between servers (ensemble), ends, in seconds since 1970";
    READY: Gauge "dohle_ready" [] "1 while /health/ready answers 200: clients can do everything here";
    RECOVERY_LOGS: Gauge "dohle_recovery_logs_left" [] "Logs that are still to be opened before this node serves";
    RECOVERY_BYTES: Gauge "dohle_recovery_bytes_left" [] "Bytes that are still to be read for that";
    FETCH_SESSIONS: Gauge "dohle_fetch_sessions" [] "Incremental fetch sessions that are remembered";
    CLIENT_GAUGE: Gauge "dohle_client_metric" ["client_id", "client_instance_id", "name", "attributes"] "A gauge that a client has pushed here, for a subscription of kafka-client-metrics";
    CLIENT_COUNTER: Counter "dohle_client_metric_total" ["client_id", "client_instance_id", "name", "attributes"] "A counter that a client has pushed here";
    CLIENT_VALUES_LEFT_OUT: Counter "dohle_client_metrics_left_out_total" [] "Values that clients have pushed and that are not shown: beyond 1,000 of one client or 50,000 of all, or with more than 512 bytes of names";
    LOG_FLUSH_DURATION: Histogram "dohle_log_flush_duration_seconds" [] "One flush of one partition to disk";
    OFFLINE_LOG_DIRS: Gauge "dohle_offline_log_directories" [] "Log directories that have failed";
    OFFLINE_PARTITIONS: Gauge "dohle_offline_partitions" [] "Partitions of this node whose log cannot be used, since its directory has failed. Kafka's OfflinePartitionsCount is dohle_leaderless_partitions";
    UNDER_REPLICATED_PARTITIONS: Gauge "dohle_under_replicated_partitions" [] "Partitions led here of which not every replica is in sync; without a quorum, of which not every replica fetches";
    UNDER_MIN_ISR_PARTITIONS: Gauge "dohle_under_min_isr_partitions" [] "Partitions led here that do not answer acks=all: fewer replicas are in sync, or without a quorum fetch, than min.insync.replicas asks for";
    ISR_SHRINKS: Counter "dohle_isr_shrinks_total" [] "Times that a replica fell out of sync with a partition led here";
    ISR_EXPANDS: Counter "dohle_isr_expands_total" [] "Times that a replica came back in sync with a partition led here";
    UNCLEAN_ELECTIONS: Counter "dohle_unclean_elections_total" [] "Partitions that this node began to lead without all of their records";
    LEADERS: Gauge "dohle_leaders" [] "Partitions led here";
    REPLICATION: Counter "dohle_replication_bytes_total" ["side"] "Bytes of record batches that followers have fetched here (leader), and that were fetched from leaders (follower)";
    THROTTLED_REPLICATION: Counter "dohle_throttled_replication_bytes_total" ["side"] "Bytes of throttled replicas that were given to followers (leader) and fetched (follower)";
    REPLICATION_HELD_BACK: Gauge "dohle_replication_held_back" ["side"] "1 while throttled replicas wait, since more was copied than their quota allows";
    PARTITIONS_WITH_LATE_TRANSACTIONS: Gauge "dohle_partitions_with_late_transactions" [] "Partitions led here whose oldest open transaction should have been ended at least five minutes ago";
    LOG_DIR_ONLINE: Gauge "dohle_log_dir_online" ["dir"] "1 while a log directory can be used";
    LOG_DIR_CORDONED: Gauge "dohle_log_dir_cordoned" ["dir"] "1 while a log directory gets no new logs";
    LOG_DIR_LOGS: Gauge "dohle_log_dir_logs" ["dir"] "Logs that lie in a log directory";
    LOG_DIR_STRAYS: Gauge "dohle_log_dir_stray_logs" ["dir"] "Logs that belonged to no partition and were put aside in a log directory (*-stray), with their records; as of the last start, and since";
    LOG_DIR_FULL: Gauge "dohle_log_dir_full" ["dir"] "1 while producers are refused for want of room in a log directory";
    LOG_DIR_FREE: Gauge "dohle_log_dir_free_bytes" ["dir"] "Bytes that are free on a log directory's disk";
    LOG_DIR_FLOOR: Gauge "dohle_log_dir_min_free_bytes" ["dir"] "Bytes below which producers are refused";
    LOG_DIR_REFUSED: Counter "dohle_log_dir_refused_appends_total" ["dir"] "Appends refused for want of room";
    LOG_DIR_STALLED: Gauge "dohle_log_dir_stalled" ["dir"] "1 while flushes in a log directory are too slow for log.flush.timeout.ms, and until it has recovered";
    LOG_DIR_STALLS: Counter "dohle_log_dir_stalls_total" ["dir"] "Times that a log directory has stalled";
    LOG_DIR_PROBE: Gauge "dohle_log_dir_probe_seconds" ["dir"] "Duration of the last test write and flush in a log directory, or of the running one if that is longer";
    JOURNAL_FLUSH_DURATION: Histogram "dohle_log_journal_flush_duration_seconds" [] "One write and flush of a log directory's journal";
    JOURNAL_BYTES: Counter "dohle_log_journal_bytes_total" [] "Bytes of record batches written a second time, to a journal";
    COLD_READS: Counter "dohle_cold_reads_total" [] "Pieces of logs and indexes that a reader waited for since they were not in memory";
    LOG_DAMAGED_REPLICAS: Gauge "dohle_log_damaged_replicas" ["status"] "Replicas on this broker with damaged files: repairing, waiting (for an unreachable replica), no_copy (on any replica) or failing (the repair cannot be written)";
    LOG_DAMAGE_FOUND: Counter "dohle_log_damage_found_total" [] "Damaged ranges of segments, and damaged indexes, that this broker has detected";
    LOG_SEGMENTS_REPAIRED: Counter "dohle_log_segments_repaired_total" [] "Damaged segments that were rewritten and are now intact";
    LOG_SCRUBBED_BYTES: Counter "dohle_log_scrubbed_bytes_total" [] "Bytes of segments that the scrubber and dohle log verify have checked";
    LOG_SCRUB_LAST_PASS: Gauge "dohle_log_scrub_last_pass_time_seconds" [] "When the scrubber last completed a pass over all replicas, in seconds since 1970; 0 if it has not since the start";
    COLD_READ_BYTES: Counter "dohle_cold_read_bytes_total" [] "Bytes in these pieces";
    COLD_READ_WAIT: Histogram "dohle_cold_read_wait_seconds" [] "How long a reader waited for such a piece";
    TOPIC_MESSAGES_IN: Counter "dohle_topic_messages_in_total" ["topic"] "Records appended";
    TOPIC_BYTES_IN: Counter "dohle_topic_bytes_in_total" ["topic"] "Bytes of record batches appended";
    TOPIC_MESSAGES_OUT: Counter "dohle_topic_messages_out_total" ["topic"] "Offsets handed out to consumers";
    TOPIC_BYTES_OUT: Counter "dohle_topic_bytes_out_total" ["topic"] "Bytes of record batches read by consumers; dohle_replication_bytes_total has those of followers";
    TOPIC_FAILED_PRODUCES: Counter "dohle_topic_failed_produces_total" ["topic"] "Appends refused";
    TOPIC_LEADERS: Gauge "dohle_topic_leaders" ["topic"] "Partitions of a topic that are led here";
    TOPIC_UNDER_REPLICATED: Gauge "dohle_topic_under_replicated_partitions" ["topic"] "Those of them of which not every replica is in sync";
    LOG_START_OFFSET: Gauge "dohle_log_start_offset" ["topic", "partition"] "The first offset there is";
    LOG_END_OFFSET: Gauge "dohle_log_end_offset" ["topic", "partition"] "The next offset to be written";
    HIGH_WATERMARK: Gauge "dohle_high_watermark" ["topic", "partition"] "Consumers read below this offset";
    LOG_SIZE: Gauge "dohle_log_size_bytes" ["topic", "partition"] "Bytes of segment files";
    LOG_SEGMENTS: Gauge "dohle_log_segments" ["topic", "partition"] "Segment files";
    CLEANER_CLEANINGS: Counter "dohle_log_cleaner_cleanings_total" [] "Logs compacted, each time anew";
    CLEANER_BYTES_READ: Counter "dohle_log_cleaner_read_bytes_total" [] "Bytes of record batches that compaction has read, dirty ones twice";
    CLEANER_BYTES_WRITTEN: Counter "dohle_log_cleaner_written_bytes_total" [] "Bytes of record batches that compaction has kept";
    CLEANER_MAX_BUFFER_UTILIZATION: Gauge "dohle_log_cleaner_max_buffer_utilization_percent" [] "How full the fullest dedupe buffer was in its thread's last cleaning";
    CLEANER_RECOPY: Gauge "dohle_log_cleaner_recopy_percent" [] "What was kept of what was read, in the last cleaning of each thread";
    CLEANER_MAX_CLEAN_TIME: Gauge "dohle_log_cleaner_max_clean_time_seconds" [] "The longest of each thread's last cleanings";
    CLEANER_MAX_COMPACTION_DELAY: Gauge "dohle_log_cleaner_max_compaction_delay_seconds" [] "How much longer than max.compaction.lag.ms something had waited before each thread's last cleaning";
    CLEANER_MAX_DIRTY: Gauge "dohle_log_cleaner_max_dirty_percent" [] "The dirty part of the dirtiest log";
    CLEANER_TIME_SINCE_LAST_RUN: Gauge "dohle_log_cleaner_time_since_last_run_seconds" [] "Since a log to compact was looked for";
    CLEANER_DEAD_THREADS: Gauge "dohle_log_cleaner_dead_threads" [] "Compacting threads that have ended by an error of their own";
    CLEANER_UNCLEANABLE_PARTITIONS: Gauge "dohle_log_cleaner_uncleanable_partitions" ["directory"] "Partitions that could not be compacted and are left as they are";
    CLEANER_UNCLEANABLE_BYTES: Gauge "dohle_log_cleaner_uncleanable_bytes" ["directory"] "Bytes in them that were to be compacted";
    GROUPS: Gauge "dohle_groups" ["state"] "Groups coordinated here, by state";
    GROUP_OFFSET: Gauge "dohle_group_committed_offset" ["group", "topic", "partition"] "The offset a group has committed";
    GROUP_LAG: Gauge "dohle_group_lag" ["group", "topic", "partition"] "Records between a group's committed offset and the high watermark; where another broker leads the partition, as of a look every ten seconds. Of a share group, the records that it is not done with";
    SHARE_SESSIONS: Gauge "dohle_share_sessions" [] "Members of share groups that read here; group.share.max.share.sessions is the limit";
    SHARE_RECORDS_IN_FLIGHT: Gauge "dohle_share_records_in_flight" ["group", "topic", "partition"] "Records from the first that a share group is not done with to the last that it was given; at share.partition.max.record.locks it gets no new ones";
    SHARE_DELIVERIES: Counter "dohle_share_deliveries_total" ["outcome"] "Records that share groups were given, by how that ended: accepted, released, rejected, expired (with the lock or the member), or exhausted (released or expired for the last time)";
    DEAD_LETTERS: Counter "dohle_dead_letters_total" ["result"] "Records that were meant for a dead letter queue: written, without_record where the copy was too large, or lost";
    TRANSACTIONS: Gauge "dohle_transactional_ids" ["state"] "Transactional ids coordinated here, by the state of their transaction";
    TRANSACTIONS_OLDEST: Gauge "dohle_transactions_oldest_seconds" ["state"] "How long ago the oldest transaction in a state that is not over began";
    TRANSACTION_MARKERS: Gauge "dohle_transaction_markers_waiting" [] "Partitions that have not got the marker of a transaction which has been decided here";
    LINK_LAG: Gauge "dohle_link_lag" ["link", "topic", "partition"] "Records that a partition led here still has to copy from the cluster that it is linked to";
    LINK_FAILING: Gauge "dohle_link_failing" ["link"] "1 while a link does not get on from this node";
    HELD_BACK: Gauge "dohle_last_stable_offset_lag" ["topic", "partition", "producer_id"] "Records that who reads only what is committed waits for, and the producer whose transaction holds them back";
    TOPICS: Gauge "dohle_topics" [] "Topics in the cluster";
    PARTITIONS: Gauge "dohle_partitions" [] "Partitions in the cluster";
    LEADERLESS_PARTITIONS: Gauge "dohle_leaderless_partitions" [] "Partitions in the cluster that nobody leads: Kafka's OfflinePartitionsCount. Without a quorum those count, too, whose leader this server cannot reach";
    BROKERS: Gauge "dohle_brokers" ["state"] "Brokers of the cluster that are there (active), or not (fenced)";
    MOVING_PARTITIONS: Gauge "dohle_moving_partitions" [] "Partitions in the cluster that are getting other replicas, by hand or by themselves";
    REPLICAS_TO_COPY: Gauge "dohle_replicas_to_copy" [] "What is still to be copied, behind what moves now, before the cluster is even; as the ensemble's leader plans it, 0 on the others";
    METADATA_PROPOSALS: Counter "dohle_metadata_proposals_total" [] "Metadata transactions proposed here";
    METADATA_PERSIST_DURATION: Histogram "dohle_metadata_persist_duration_seconds" [] "One write and flush of metadata transactions";
    METADATA_LOG_BYTES: Gauge "dohle_metadata_log_bytes" [] "Bytes of metadata transactions that a restart would read behind its snapshot";
    METADATA_REWRITES: Counter "dohle_metadata_log_rewrites_total" ["kind"] "How often a leader has cut this server's metadata history (truncate) or replaced it (install)";
    METADATA_DAMAGE: Counter "dohle_metadata_damage_total" ["kind"] "How often this node has found its metadata damaged since its start: ZAB files (files), meta.properties (identity), or a history that differs from the leader's (diverged)";
    METADATA_ZXID: Gauge "dohle_metadata_applied_zxid" [] "The last metadata transaction applied here";
    ZAB_ROLE: Gauge "dohle_zab_role" ["role"] "1 for what this node is in the ensemble: leader, follower, observer or looking";
    ZAB_EPOCH: Gauge "dohle_zab_epoch" [] "The epoch whose history this node has";
    ZAB_ZXID: Gauge "dohle_zab_zxid" ["point"] "Counter, within its epoch, of the last transaction in the log, committed and applied";
    ZAB_ELECTIONS: Counter "dohle_zab_elections_total" [] "Elections that this node took part in since its start";
    ZAB_ELECTION_DURATION: Histogram "dohle_zab_election_duration_seconds" [] "From the start, or the loss of a leader, until this node was up to date with one";
    ZAB_COMMIT_DURATION: Histogram "dohle_zab_commit_duration_seconds" [] "From a proposal of this leader until it was committed and applied here";
    ZAB_VOTERS: Gauge "dohle_zab_voters" [] "Voters of the ensemble, as this node's log has them";
    ZAB_LEARNERS: Gauge "dohle_zab_learners_up_to_date" ["role"] "Followers and observers that are up to date with this leader";
    ZAB_LEARNER_LAG: Gauge "dohle_zab_learner_lag" ["node"] "Transactions of this leader's epoch that a learner has not acknowledged";
    ZAB_SNAPSHOT_BYTES: Gauge "dohle_zab_snapshot_bytes" [] "The last snapshot of the metadata that this process wrote";
    ZAB_LINKS: Gauge "dohle_zab_links" [] "Servers of the ensemble that this one has a link to";
    ZAB_LINK_CLOSED: Counter "dohle_zab_links_closed_total" ["reason"] "Links to servers of the ensemble that have ended, by reason";
    ZAB_LINK_REFUSED: Counter "dohle_zab_links_refused_total" ["reason"] "Connections to or from servers of the ensemble that did not become a link, by reason";
    ZAB_LINK_SENT: Counter "dohle_zab_link_sent_bytes_total" [] "Bytes sent to servers of the ensemble";
    ZAB_LINK_RECEIVED: Counter "dohle_zab_link_received_bytes_total" [] "Bytes received from servers of the ensemble";
    ZAB_LINK_QUEUE: Gauge "dohle_zab_link_queue_bytes" ["node"] "Bytes that wait for a server of the ensemble to read them";
    PROCESS_CPU: Counter "process_cpu_seconds_total" [] "User and system CPU time of the process";
    PROCESS_RSS: Gauge "process_resident_memory_bytes" [] "Resident memory of the process";
    PROCESS_VIRTUAL: Gauge "process_virtual_memory_bytes" [] "Virtual memory of the process";
    PROCESS_FDS: Gauge "process_open_fds" [] "File descriptors that are open";
    PROCESS_START: Gauge "process_start_time_seconds" [] "When the process started, in seconds since 1970";
}

/// Upper bounds of the latency histograms' buckets, in seconds.
pub const LATENCY_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 5.0, 10.0, 30.0,
];

/// The reference list under `config/`.
pub fn reference() -> String {
    use std::fmt::Write as _;
    let mut text = String::from(
        "# Metrics\n\nWhat `/metrics` shows. Generated from the metrics table.\n\n| name | kind | labels | meaning |\n| --- | --- | --- | --- |\n",
    );
    for spec in METRICS {
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "| `{}` | {} | {} | {} |",
            spec.name,
            spec.kind.name(),
            spec.labels.join(", "),
            spec.help
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_list_is_the_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/config/metrics.md");
        if std::env::var_os("DOHLE_BLESS").is_some() {
            std::fs::write(path, reference()).unwrap();
        }
        let stored = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            stored == reference(),
            "config/metrics.md is behind the metrics table: DOHLE_BLESS=1 cargo test writes it anew"
        );
    }

    /// Metrics by name, as far as it is one of ours.
    fn named(text: &str) -> Vec<&str> {
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let words = text.split(|c| !is_word(c));
        let ours = words.filter(|word| word.starts_with("dohle_") || word.starts_with("process_"));
        ours.collect()
    }

    #[test]
    fn alerts_and_dashboard_name_metrics_that_exist() {
        for (file, text) in [
            ("alerts.yml", include_str!("../../config/alerts.yml")),
            (
                "grafana-dashboard.json",
                include_str!("../../config/grafana-dashboard.json"),
            ),
        ] {
            let named = named(text);
            assert!(named.len() > 10, "{file}");
            for name in named {
                let histogram = |spec: &MetricSpec| {
                    let part = name.strip_prefix(spec.name);
                    spec.kind == Histogram && part == Some("_bucket")
                };
                let exists = METRICS
                    .iter()
                    .any(|spec| histogram(spec) || spec.kind != Histogram && spec.name == name);
                assert!(exists, "{file} names {name}");
            }
        }
    }

    /// Every `by (…)` and every legend of the dashboard, against the labels of the metrics beside it.
    #[test]
    fn the_dashboard_goes_by_labels_that_exist() {
        let text = include_str!("../../config/grafana-dashboard.json");
        let dashboard: serde_json::Value = serde_json::from_str(text).unwrap();
        let panels = dashboard["panels"].as_array().unwrap();
        let targets = panels
            .iter()
            .filter_map(|panel| panel["targets"].as_array());
        let mut seen = 0;
        for target in targets.flatten() {
            let (expr, legend) = (&target["expr"], &target["legendFormat"]);
            let (expr, legend) = (expr.as_str().unwrap(), legend.as_str().unwrap());
            let of_metrics = METRICS.iter().filter(|spec| expr.contains(spec.name));
            let mut known: Vec<&str> = of_metrics.flat_map(|spec| spec.labels).copied().collect();
            known.extend(["instance", "le"]);
            let groups = expr.split("by (").skip(1);
            let groups = groups.flat_map(|rest| rest.split(')').next().unwrap().split(", "));
            let shown = legend.split("{{").skip(1);
            let shown = shown.map(|rest| rest.split("}}").next().unwrap());
            for label in groups.chain(shown) {
                assert!(known.contains(&label), "{label} in {expr} ({legend})");
                seen += 1;
            }
        }
        assert!(seen > 50, "{seen}");
    }

    #[test]
    fn names_are_as_prometheus_wants_them() {
        for spec in METRICS {
            let counter = spec.kind == Counter;
            assert_eq!(spec.name.ends_with("_total"), counter, "{}", spec.name);
            assert!(
                !spec.help.is_empty() && !spec.help.ends_with('.'),
                "{}",
                spec.name
            );
        }
        let mut names: Vec<_> = METRICS.iter().map(|spec| spec.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), METRICS.len());
    }
}
