//! The table of all metrics: names, types, labels and help texts.

use super::MetricKind::{self, Counter, Gauge, Histogram};

/// One row of an option table.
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

        /// All metrics.
        pub const METRICS: &[MetricSpec] = &[$($constant,)*];
    };
}

metrics! {
    BUILD_INFO: Gauge "dohle_build_info" ["version", "kafka_version"] "Always 1; the labels give the dohle version and the Kafka version that it is compatible with";
    REQUESTS: Counter "dohle_requests_total" ["api"] "Completed requests";
    REQUEST_DURATION: Histogram "dohle_request_duration_seconds" ["api"] "Time from fully reading a request until its response is ready";
    STAGED_REQUESTS: Counter "dohle_staged_requests_total" ["api"] "Requests measured in dohle_request_stage_seconds_total. Fetches are split into FetchConsumer and FetchFollower";
    REQUEST_STAGES: Counter "dohle_request_stage_seconds_total" ["api", "stage"] "Total request time by stage: local (processing until the first wait), remote (waiting for disks, replicas or new records), response_queue (waiting for earlier responses) and throttle (delayed by quotas)";
    THROTTLED_REQUESTS: Counter "dohle_throttled_requests_total" ["api"] "Requests throttled by a quota";
    FETCH_DURATION: Histogram "dohle_fetch_duration_seconds" ["by"] "Duration of consumer and follower fetches, including the time spent waiting for records";
    REQUEST_ERRORS: Counter "dohle_request_errors_total" ["api", "error"] "Errors returned in responses, by Kafka error name";
    LEGACY_REQUESTS: Counter "dohle_legacy_requests_total" ["client_id", "api", "version"] "Served or rejected requests in a version that Apache Kafka 4.0 removed (see legacy.api.versions)";
    FETCHES_PACED: Counter "dohle_fetches_paced_total" [] "Fetches that were paced because the consumer had paused after a burst (see fetch.pacing.enable)";
    NETWORK_IN: Counter "dohle_network_received_bytes_total" [] "Bytes received from Kafka clients";
    NETWORK_OUT: Counter "dohle_network_sent_bytes_total" [] "Bytes sent to Kafka clients";
    CONNECTIONS: Gauge "dohle_connections" [] "Open Kafka connections";
    LISTENER_CONNECTIONS: Gauge "dohle_listener_connections" ["listener"] "Open Kafka connections, by listener";
    CONNECTIONS_ACCEPTED: Counter "dohle_connections_accepted_total" [] "Kafka connections accepted";
    CONNECTIONS_REFUSED: Counter "dohle_connections_refused_total" ["limit"] "Kafka connections refused, by the option whose limit was reached";
    CONNECTIONS_CLOSED: Counter "dohle_connections_closed_total" ["reason"] "Kafka connections closed, by reason";
    MEMORY_BUDGET: Gauge "dohle_memory_budget_bytes" [] "The memory budget (see memory.budget.bytes)";
    MEMORY_USED: Gauge "dohle_memory_used_bytes" ["purpose"] "Memory that is charged to the budget";
    MEMORY_WAITERS: Gauge "dohle_memory_waiters" ["purpose"] "Requests and tasks that are waiting for memory";
    MEMORY_WAITS: Counter "dohle_memory_waits_total" ["purpose"] "Times that a request or task had to wait for memory";
    CLIENT_STATE: Gauge "dohle_client_state_ratio" ["state", "user", "client_id", "name", "host"] "The part of a limit that one application holds. Reported for at most seven applications per state, while nine tenths of the limit are in use";
    PARTITION_CAPACITY: Gauge "dohle_partition_capacity_bytes" [] "The memory that this node has for replicas and metadata (see memory.partitions.bytes)";
    PARTITION_CAPACITY_USED: Gauge "dohle_partition_capacity_used_bytes" [] "The part of the partition capacity that existing topics use";
    CERTIFICATE_ENDS: Gauge "dohle_certificate_end_time_seconds" ["listener"] "Expiration time of a listener's certificate, as a Unix timestamp. The listener ensemble stands for peer connections";
    READY: Gauge "dohle_ready" [] "1 if the node is fully able to serve clients, so that /health/ready returns 200";
    RECOVERY_LOGS: Gauge "dohle_recovery_logs_left" [] "Logs that remain to be opened before this node starts serving";
    RECOVERY_BYTES: Gauge "dohle_recovery_bytes_left" [] "Log bytes that remain to be read for recovery before this node starts serving";
    FETCH_SESSIONS: Gauge "dohle_fetch_sessions" [] "Cached incremental fetch sessions";
    REGISTRY_REQUESTS: Counter "dohle_registry_requests_total" [] "HTTP requests to the schema registry";
    REGISTRY_ERRORS: Counter "dohle_registry_errors_total" [] "Schema registry requests that failed with a status of 500 or above";
    REGISTRY_SCHEMAS: Gauge "dohle_registry_schemas" [] "Schema versions, including soft-deleted ones, as of the last use of the registry on this broker";
    REGISTRY_SUBJECTS: Gauge "dohle_registry_subjects" [] "Subjects that are not deleted, as of the last use of the registry on this broker";
    REGISTRY_BYTES: Gauge "dohle_registry_bytes" [] "Estimated memory of the schema registry (see schema.registry.max.bytes)";
    REGISTRY_SKIPPED_RECORDS: Gauge "dohle_registry_skipped_records" [] "Records in _schemas that are unknown, unreadable, or lost a race between Redpanda writers";
    REGISTRY_REJECTED_RECORDS: Counter "dohle_registry_rejected_records_total" [] "Produced records that failed schema validation";
    AUDIT_WRITTEN: Counter "dohle_audit_written_events_total" ["destination"] "Audit events that were written; a summary counts as one";
    AUDIT_DROPPED: Counter "dohle_audit_dropped_events_total" ["destination"] "Audit events that were lost because the queue was full";
    AUDIT_WRITE_ERRORS: Counter "dohle_audit_write_errors_total" ["destination"] "Failed attempts to write the audit log";
    AUDIT_QUEUED_BYTES: Gauge "dohle_audit_queued_bytes" ["destination"] "The size of the audit events that wait to be written";
    CLIENT_GAUGE: Gauge "dohle_client_metric" ["client_id", "client_instance_id", "name", "attributes"] "A gauge that a client pushed to this broker for a kafka-client-metrics subscription";
    CLIENT_COUNTER: Counter "dohle_client_metric_total" ["client_id", "client_instance_id", "name", "attributes"] "A counter that a client pushed to this broker for a kafka-client-metrics subscription";
    CLIENT_VALUES_LEFT_OUT: Counter "dohle_client_metrics_left_out_total" [] "Client metric values dropped because they exceed a limit: 1,000 values per client, 50,000 in total, or 512 bytes of names per value";
    LOG_FLUSH_DURATION: Histogram "dohle_log_flush_duration_seconds" [] "Time to flush one partition to disk";
    OFFLINE_LOG_DIRS: Gauge "dohle_offline_log_directories" [] "Log directories that have failed";
    OFFLINE_PARTITIONS: Gauge "dohle_offline_partitions" [] "Partitions on this broker that are unusable because their log directory has failed. For Kafka's OfflinePartitionsCount, see dohle_leaderless_partitions";
    UNDER_REPLICATED_PARTITIONS: Gauge "dohle_under_replicated_partitions" [] "Partitions led by this broker that have fewer in-sync replicas than their replication factor, which excludes replicas that a reassignment is adding. While the ensemble has no quorum, a replica that is not fetching counts as out of sync";
    UNDER_MIN_ISR_PARTITIONS: Gauge "dohle_under_min_isr_partitions" [] "Partitions led by this broker that cannot acknowledge acks=all writes because fewer than min.insync.replicas replicas are in sync. While the ensemble has no quorum, a replica that is not fetching counts as out of sync";
    QUORUM_PARTITIONS: Gauge "dohle_quorum_partitions" [] "Partitions led by this broker that commit records without waiting for their slowest in-sync replica (see quorum.acks)";
    UNCONFIRMED_LEADERS: Gauge "dohle_unconfirmed_leaders" [] "Partitions with quorum.acks that this broker was elected to lead, and that accept no writes until another replica has confirmed its log";
    REPLICA_LAG: Gauge "dohle_replica_lag" ["replica"] "Committed records that the in-sync replicas on a broker have not flushed, summed over the partitions with quorum.acks that this broker leads";
    REPLICA_LAG_SECONDS: Gauge "dohle_replica_lag_seconds" ["replica"] "How far the in-sync replicas on a broker are behind the committed records: the maximum over the partitions with quorum.acks that this broker leads";
    ISR_SHRINKS: Counter "dohle_isr_shrinks_total" [] "Times that a replica left the ISR of a partition led by this broker";
    ISR_EXPANDS: Counter "dohle_isr_expands_total" [] "Times that a replica rejoined the ISR of a partition led by this broker";
    UNCLEAN_ELECTIONS: Counter "dohle_unclean_elections_total" [] "Unclean elections in which this broker became leader without having all of the partition's records";
    CLUSTER_UNCLEAN_ELECTIONS: Counter "dohle_cluster_unclean_elections_total" [] "Unclean elections in the whole cluster since this node joined it. Every node counts each election";
    LEADERS: Gauge "dohle_leaders" [] "Partitions led by this broker";
    REPLICATION: Counter "dohle_replication_bytes_total" ["side"] "Bytes of record batches sent to followers (side leader) or fetched from leaders (side follower)";
    THROTTLED_REPLICATION: Counter "dohle_throttled_replication_bytes_total" ["side"] "Bytes of throttled replicas sent to followers (side leader) or fetched from leaders (side follower)";
    REPLICATION_HELD_BACK: Gauge "dohle_replication_held_back" ["side"] "1 while replication of throttled replicas is paused because it has exceeded its rate limit";
    PARTITIONS_WITH_LATE_TRANSACTIONS: Gauge "dohle_partitions_with_late_transactions" [] "Partitions led by this broker whose oldest open transaction is at least five minutes overdue";
    LOG_DIR_ONLINE: Gauge "dohle_log_dir_online" ["dir"] "1 if the log directory is online";
    LOG_DIR_CORDONED: Gauge "dohle_log_dir_cordoned" ["dir"] "1 if the log directory is cordoned and receives no new logs";
    LOG_DIR_LOGS: Gauge "dohle_log_dir_logs" ["dir"] "Number of logs in the log directory";
    LOG_DIR_STRAYS: Gauge "dohle_log_dir_stray_logs" ["dir"] "Stray logs in the log directory: logs that belong to no partition and were renamed to *-stray with their records intact. Includes those found at startup and since";
    LOG_DIR_FULL: Gauge "dohle_log_dir_full" ["dir"] "1 while produce requests are rejected because the log directory is low on disk space";
    LOG_DIR_FREE: Gauge "dohle_log_dir_free_bytes" ["dir"] "Free space on the log directory's disk, in bytes";
    LOG_DIR_FLOOR: Gauge "dohle_log_dir_min_free_bytes" ["dir"] "Free space threshold below which produce requests are rejected, in bytes";
    LOG_DIR_REFUSED: Counter "dohle_log_dir_refused_appends_total" ["dir"] "Appends rejected because of low disk space";
    LOG_DIR_STALLED: Gauge "dohle_log_dir_stalled" ["dir"] "1 from the time the log directory stalls (see log.flush.timeout.ms) until it recovers";
    LOG_DIR_STALLS: Counter "dohle_log_dir_stalls_total" ["dir"] "Times that the log directory has stalled";
    LOG_DIR_PROBE: Gauge "dohle_log_dir_probe_seconds" ["dir"] "Duration of the last test write and flush in the log directory, or of the one in progress if that is longer";
    JOURNAL_FLUSH_DURATION: Histogram "dohle_log_journal_flush_duration_seconds" [] "Time for one write and flush of a log directory's journal";
    JOURNAL_BYTES: Counter "dohle_log_journal_bytes_total" [] "Bytes of record batches written to a journal in addition to their log";
    COLD_READS: Counter "dohle_cold_reads_total" [] "Cold reads: chunks of logs and indexes that a reader had to wait for because they were not in memory";
    LOG_DAMAGED_REPLICAS: Gauge "dohle_log_damaged_replicas" ["status"] "Replicas on this broker with damaged files, by status: repairing, waiting (for an unreachable replica), no_copy (no replica has an intact copy) or failing (the repair cannot be written)";
    LOG_DAMAGE_FOUND: Counter "dohle_log_damage_found_total" [] "Damaged segment ranges and damaged indexes that this broker has detected";
    LOG_SEGMENTS_REPAIRED: Counter "dohle_log_segments_repaired_total" [] "Damaged segments that were rewritten and are now intact";
    LOG_SCRUBBED_BYTES: Counter "dohle_log_scrubbed_bytes_total" [] "Segment bytes checked by the scrubber or by dohle log verify";
    LOG_SCRUB_LAST_PASS: Gauge "dohle_log_scrub_last_pass_time_seconds" [] "Time at which the scrubber last completed a pass over all replicas, as a Unix timestamp; 0 if no pass has completed since startup";
    COLD_READ_BYTES: Counter "dohle_cold_read_bytes_total" [] "Bytes of logs and indexes read from disk because they were not in memory";
    COLD_READ_WAIT: Histogram "dohle_cold_read_wait_seconds" [] "Time that a reader waited for log or index data that was not in memory";
    TOPIC_MESSAGES_IN: Counter "dohle_topic_messages_in_total" ["topic"] "Records appended";
    TOPIC_BYTES_IN: Counter "dohle_topic_bytes_in_total" ["topic"] "Bytes of record batches appended";
    TOPIC_MESSAGES_OUT: Counter "dohle_topic_messages_out_total" ["topic"] "Records sent to consumers, counted by offset";
    TOPIC_BYTES_OUT: Counter "dohle_topic_bytes_out_total" ["topic"] "Bytes of record batches sent to consumers. For followers, see dohle_replication_bytes_total";
    TOPIC_FAILED_PRODUCES: Counter "dohle_topic_failed_produces_total" ["topic"] "Rejected appends";
    TOPIC_LEADERS: Gauge "dohle_topic_leaders" ["topic"] "Partitions of the topic that are led by this broker";
    TOPIC_UNDER_REPLICATED: Gauge "dohle_topic_under_replicated_partitions" ["topic"] "Partitions of the topic that are led by this broker and have an out-of-sync replica";
    LOG_START_OFFSET: Gauge "dohle_log_start_offset" ["topic", "partition"] "The earliest offset in the log";
    LOG_END_OFFSET: Gauge "dohle_log_end_offset" ["topic", "partition"] "The next offset to be written";
    HIGH_WATERMARK: Gauge "dohle_high_watermark" ["topic", "partition"] "The high watermark; consumers can read only records below this offset";
    LOG_SIZE: Gauge "dohle_log_size_bytes" ["topic", "partition"] "Total size of the partition's segment files, in bytes";
    LOG_SEGMENTS: Gauge "dohle_log_segments" ["topic", "partition"] "Number of segment files in the partition";
    CLEANER_CLEANINGS: Counter "dohle_log_cleaner_cleanings_total" [] "Completed log compaction runs";
    CLEANER_BYTES_READ: Counter "dohle_log_cleaner_read_bytes_total" [] "Bytes of record batches read by compaction; uncompacted batches are read and counted twice";
    CLEANER_BYTES_WRITTEN: Counter "dohle_log_cleaner_written_bytes_total" [] "Bytes of record batches retained by compaction";
    CLEANER_MAX_BUFFER_UTILIZATION: Gauge "dohle_log_cleaner_max_buffer_utilization_percent" [] "Highest deduplication buffer usage in the latest run of any compaction thread, in percent";
    CLEANER_RECOPY: Gauge "dohle_log_cleaner_recopy_percent" [] "Percentage of the bytes read that were retained, over the latest run of each compaction thread";
    CLEANER_MAX_CLEAN_TIME: Gauge "dohle_log_cleaner_max_clean_time_seconds" [] "Longest duration of the latest run of any compaction thread";
    CLEANER_MAX_COMPACTION_DELAY: Gauge "dohle_log_cleaner_max_compaction_delay_seconds" [] "Delay of compaction beyond max.compaction.lag.ms: the maximum over the latest run of each compaction thread";
    CLEANER_MAX_DIRTY: Gauge "dohle_log_cleaner_max_dirty_percent" [] "Highest percentage of uncompacted data in any compacted log";
    CLEANER_TIME_SINCE_LAST_RUN: Gauge "dohle_log_cleaner_time_since_last_run_seconds" [] "Time since the log cleaner last checked for logs to compact";
    CLEANER_DEAD_THREADS: Gauge "dohle_log_cleaner_dead_threads" [] "Compaction threads that have stopped because of an internal error";
    CLEANER_UNCLEANABLE_PARTITIONS: Gauge "dohle_log_cleaner_uncleanable_partitions" ["directory"] "Partitions that the log cleaner skips because their compaction failed";
    CLEANER_UNCLEANABLE_BYTES: Gauge "dohle_log_cleaner_uncleanable_bytes" ["directory"] "Uncompacted bytes in partitions whose compaction failed";
    GROUPS: Gauge "dohle_groups" ["state"] "Groups coordinated by this broker, by state";
    GROUP_OFFSET: Gauge "dohle_group_committed_offset" ["group", "topic", "partition"] "The group's committed offset";
    GROUP_LAG: Gauge "dohle_group_lag" ["group", "topic", "partition"] "Records between the group's committed offset and the high watermark. For partitions led by another broker, the high watermark is refreshed every ten seconds. For a share group, the records that it has not finished processing";
    GROUP_LAG_UNKNOWN: Gauge "dohle_group_lag_unknown_partitions" ["group", "topic"] "Partitions whose lag is unknown, because they have no reachable leader, or have records but no committed offset. Reported only while there are any";
    SHARE_SESSIONS: Gauge "dohle_share_sessions" [] "Share group members fetching from this broker, limited by group.share.max.share.sessions";
    SHARE_RECORDS_IN_FLIGHT: Gauge "dohle_share_records_in_flight" ["group", "topic", "partition"] "Number of records between a share group's first unfinished record and its last delivered record. When it reaches share.partition.max.record.locks, the group receives no new records";
    SHARE_DELIVERIES: Counter "dohle_share_deliveries_total" ["outcome"] "Record deliveries to share groups, by outcome: accepted, released, rejected, expired (the lock or the member timed out) or exhausted (released or expired on the last allowed attempt)";
    DEAD_LETTERS: Counter "dohle_dead_letters_total" ["result"] "Records sent to a dead letter queue, by result: written, without_record (written without the copy, which was too large) or lost";
    TRANSACTIONS: Gauge "dohle_transactional_ids" ["state"] "Transactional ids coordinated by this broker, by transaction state";
    TRANSACTIONS_OLDEST: Gauge "dohle_transactions_oldest_seconds" ["state"] "Age of the oldest unfinished transaction in each state";
    TRANSACTION_MARKERS: Gauge "dohle_transaction_markers_waiting" [] "Partitions still waiting for a commit or abort marker from this coordinator";
    REMOTE_BYTES: Gauge "dohle_remote_log_size_bytes" ["topic", "partition"] "Size of the remote tier of a partition led by this broker";
    REMOTE_SEGMENTS: Gauge "dohle_remote_log_segments" ["topic", "partition"] "Segments in the remote tier of a partition led by this broker";
    REMOTE_COPY_LAG_BYTES: Gauge "dohle_remote_copy_lag_bytes" ["topic", "partition"] "Bytes that are due for upload to the remote tier";
    REMOTE_COPY_LAG_SEGMENTS: Gauge "dohle_remote_copy_lag_segments" ["topic", "partition"] "Segments that are due for upload to the remote tier";
    REMOTE_FAILING: Gauge "dohle_remote_failing_partitions" [] "Partitions whose last upload, verification or cleanup in the remote tier failed on this broker";
    REMOTE_READ_ONLY: Gauge "dohle_remote_read_only" [] "1 while this broker neither writes nor deletes objects, because another cluster may own the bucket";
    REMOTE_BACKUP_AGE: Gauge "dohle_remote_backup_age_seconds" ["data"] "Time since the backup in the object store was last known to be current, for the metadata and for the oldest partition led by this broker";
    REMOTE_BACKUP_INTERVAL: Gauge "dohle_remote_backup_interval_seconds" [] "The configured time between backups to the object store";
    REMOTE_UPLOADED: Counter "dohle_remote_uploaded_bytes_total" [] "Bytes uploaded to the object store";
    REMOTE_DOWNLOADED: Counter "dohle_remote_downloaded_bytes_total" [] "Bytes downloaded from the object store, including those that verify an upload";
    REMOTE_REQUESTS: Counter "dohle_remote_requests_total" ["operation"] "Operations on the object store: put, get, list or delete";
    REMOTE_ERRORS: Counter "dohle_remote_errors_total" ["operation"] "Operations on the object store that failed after their retries";
    REMOTE_DAMAGED: Counter "dohle_remote_damaged_objects_total" [] "Times that an object of a remote segment was missing or failed its checksum";
    REMOTE_CACHE_BYTES: Gauge "dohle_remote_cache_bytes" [] "Space in use in the cache of downloaded data";
    ZONE_BYTES: Counter "dohle_zone_bytes_total" ["purpose", "from", "to"] "Record bytes by purpose (produce, replicate, consume or rebalance) and zone, on brokers with a rack. A zone that is no broker's rack is reported as unknown";
    ZONE_BUCKET_REQUESTS: Counter "dohle_zone_bucket_requests_total" ["operation"] "Store requests of the bucket transport: put, get, delete or list";
    ZONE_BUCKET_BYTES: Counter "dohle_zone_bucket_bytes_total" ["operation"] "Bytes in the put and get requests of the bucket transport";
    ZONE_FALLBACK_BYTES: Counter "dohle_zone_fallback_bytes_total" ["reason"] "Produced bytes that were replicated directly despite replication.transport=bucket, by reason: quiet, store, memory, timeout or mixed";
    ZONE_UNRESOLVED_POINTERS: Counter "dohle_zone_unresolved_pointers_total" [] "Times that this broker received a pointer to a batch that was not in its cache, so that the batch was sent again directly";
    TABLE_LAG: Gauge "dohle_table_lag" ["topic"] "Offsets of the topic that its Iceberg table has yet to commit; an upper bound until the table has been loaded. Only a table's committer reports the table's metrics";
    TABLE_LAG_SECONDS: Gauge "dohle_table_lag_seconds" ["topic"] "Time since the table last had all records of its topic, or since its committer started if the table has not caught up since";
    TABLE_COMMIT_INTERVAL_SECONDS: Gauge "dohle_table_commit_interval_seconds" ["topic"] "The topic's iceberg.commit.interval.ms";
    TABLE_ROWS: Gauge "dohle_table_rows" ["topic"] "Rows in the table";
    TABLE_FILES: Gauge "dohle_table_files" ["topic"] "Data files in the table's current snapshot";
    TABLE_SIZE_BYTES: Gauge "dohle_table_size_bytes" ["topic"] "Size of the files in the table's current snapshot";
    TABLE_DEAD_LETTERS: Gauge "dohle_table_dead_letters" ["topic"] "Records written to the dead-letter table over the table's lifetime";
    TABLE_MISSING_OFFSETS: Gauge "dohle_table_missing_offsets" ["topic"] "Offsets that were deleted from the log before they reached the table, over the table's lifetime";
    TABLE_FAILING: Gauge "dohle_table_failing" ["topic"] "1 while the table cannot be updated";
    TABLE_ERRORS: Counter "dohle_table_errors_total" ["topic"] "Failed attempts to update the table";
    LINK_LAG: Gauge "dohle_link_lag" ["link", "topic", "partition"] "Records that a mirror partition led by this broker has yet to copy from the source cluster";
    LINK_FAILING: Gauge "dohle_link_failing" ["link"] "1 while the cluster link is failing on this broker";
    HELD_BACK: Gauge "dohle_last_stable_offset_lag" ["topic", "partition", "producer_id"] "Records that read_committed consumers cannot read yet because of an open transaction; producer_id identifies its producer";
    RETENTION_HOLD: Gauge "dohle_retention_hold" [] "1 while retention is on hold after a restore or an import. Nothing expires until you run dohle retention resume";
    CLUSTER_INFO: Gauge "dohle_cluster_info" ["cluster_uid"] "Always 1; the label has the cluster id, and a suffix that distinguishes clusters with the same id";
    TOPICS: Gauge "dohle_topics" [] "Topics in the cluster";
    PARTITIONS: Gauge "dohle_partitions" [] "Partitions in the cluster";
    LEADERLESS_PARTITIONS: Gauge "dohle_leaderless_partitions" [] "Partitions in the cluster without a leader, like Kafka's OfflinePartitionsCount. While the ensemble has no quorum, this includes partitions whose leader this node cannot reach";
    BROKERS: Gauge "dohle_brokers" ["state"] "Brokers in the cluster, by state: active or fenced";
    MOVING_PARTITIONS: Gauge "dohle_moving_partitions" [] "Partitions in the cluster that are being reassigned, manually or by automatic rebalancing";
    REPLICAS_TO_COPY: Gauge "dohle_replicas_to_copy" [] "Replicas that must still be copied to balance the cluster, not counting moves in progress. Only the ensemble leader reports this; other nodes report 0";
    REBALANCE_REMAINING_BYTES: Gauge "dohle_rebalance_remaining_bytes" [] "Bytes that the current rebalance must still copy. Only the ensemble leader reports this; other nodes report 0";
    REBALANCE_PLANS: Counter "dohle_rebalance_plans_total" [] "Rebalance plans that this node has computed, including empty ones";
    METADATA_PROPOSALS: Counter "dohle_metadata_proposals_total" [] "Metadata transactions proposed by this node";
    METADATA_PERSIST_DURATION: Histogram "dohle_metadata_persist_duration_seconds" [] "Time for one write and flush of metadata transactions";
    METADATA_LOG_BYTES: Gauge "dohle_metadata_log_bytes" [] "Bytes of metadata transactions since the last snapshot, which a restart would replay";
    METADATA_REWRITES: Counter "dohle_metadata_log_rewrites_total" ["kind"] "Times that an ensemble leader truncated this node's metadata log (truncate) or replaced it (install)";
    METADATA_DAMAGE: Counter "dohle_metadata_damage_total" ["kind"] "Times since startup that this node found damaged metadata, by kind: files (ZAB files), identity (meta.properties) or diverged (its history differs from the ensemble leader's)";
    METADATA_ZXID: Gauge "dohle_metadata_applied_zxid" [] "The zxid of the last metadata transaction applied on this node";
    ZAB_ROLE: Gauge "dohle_zab_role" ["role"] "1 for this node's current role in the ensemble: leader, follower, observer or looking";
    ZAB_EPOCH: Gauge "dohle_zab_epoch" [] "The ZAB epoch of this node's metadata history";
    ZAB_ZXID: Gauge "dohle_zab_zxid" ["point"] "The counter part of the last zxid that this node has logged, committed or applied, depending on the point label";
    ZAB_ELECTIONS: Counter "dohle_zab_elections_total" [] "Ensemble leader elections that this node has taken part in since startup";
    ZAB_ELECTION_DURATION: Histogram "dohle_zab_election_duration_seconds" [] "Time from startup or the loss of the ensemble leader until this node is in sync with a leader";
    ZAB_COMMIT_DURATION: Histogram "dohle_zab_commit_duration_seconds" [] "Time from proposing a metadata transaction until it is committed and applied, measured on the ensemble leader";
    ZAB_VOTERS: Gauge "dohle_zab_voters" [] "Number of voters in the ensemble, according to this node's metadata log";
    ZAB_LEARNERS: Gauge "dohle_zab_learners_up_to_date" ["role"] "Followers and observers that are up to date, reported by the ensemble leader";
    ZAB_LEARNER_LAG: Gauge "dohle_zab_learner_lag" ["node"] "Metadata transactions of the current epoch that a follower or observer has not acknowledged, reported by the ensemble leader";
    ZAB_SNAPSHOT_BYTES: Gauge "dohle_zab_snapshot_bytes" [] "Size of the last metadata snapshot that this process wrote, in bytes";
    ZAB_LINKS: Gauge "dohle_zab_links" [] "Number of nodes to which this node has a peer connection";
    ZAB_LINK_CLOSED: Counter "dohle_zab_links_closed_total" ["reason"] "Peer connections closed, by reason";
    ZAB_LINK_REFUSED: Counter "dohle_zab_links_refused_total" ["reason"] "Incoming and outgoing peer connections that could not be established, by reason";
    ZAB_LINK_SENT: Counter "dohle_zab_link_sent_bytes_total" [] "Bytes sent over peer connections";
    ZAB_LINK_RECEIVED: Counter "dohle_zab_link_received_bytes_total" [] "Bytes received over peer connections";
    ZAB_LINK_QUEUE: Gauge "dohle_zab_link_queue_bytes" ["node"] "Bytes queued for sending on a peer connection";
    PROCESS_CPU: Counter "process_cpu_seconds_total" [] "User and system CPU time of the process";
    PROCESS_RSS: Gauge "process_resident_memory_bytes" [] "Resident memory of the process";
    PROCESS_VIRTUAL: Gauge "process_virtual_memory_bytes" [] "Virtual memory of the process";
    PROCESS_FDS: Gauge "process_open_fds" [] "Open file descriptors";
    PROCESS_START: Gauge "process_start_time_seconds" [] "Start time of the process, as a Unix timestamp";
}

/// Upper bounds of the latency histograms' buckets, in seconds.
pub const LATENCY_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 5.0, 10.0, 30.0,
];

/// The reference list under `common/base/config/`.
pub fn reference() -> String {
    use std::fmt::Write as _;
    let mut text = String::from(
        "# Metrics\n\nThe metrics served at `/metrics`. Generated from the metrics table.\n\n| name | kind | labels | meaning |\n| --- | --- | --- | --- |\n",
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
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../config/metrics.md");
        if std::env::var_os("DOHLE_BLESS").is_some() {
            std::fs::write(path, reference()).unwrap();
        }
        let stored = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            stored == reference(),
            "config/metrics.md is out of date: run DOHLE_BLESS=1 cargo test to regenerate it"
        );
    }

    /// The names of dohle's metrics that occur in `text`.
    fn named(text: &str) -> Vec<&str> {
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let words = text.split(|c| !is_word(c));
        let ours = words.filter(|word| word.starts_with("dohle_") || word.starts_with("process_"));
        ours.collect()
    }

    #[test]
    fn alerts_and_dashboard_name_metrics_that_exist() {
        for (file, text) in [
            ("alerts.yml", include_str!("../../../../config/alerts.yml")),
            (
                "grafana-dashboard.json",
                include_str!("../../../../config/grafana-dashboard.json"),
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

    /// Checks every `by (…)` and legend in the dashboard against the labels of its metrics.
    #[test]
    fn the_dashboard_goes_by_labels_that_exist() {
        let text = include_str!("../../../../config/grafana-dashboard.json");
        let dashboard: serde_json::Value = serde_json::from_str(text).unwrap();
        let panels = dashboard["panels"].as_array().unwrap();
        let targets = panels
            .iter()
            .filter_map(|panel| panel["targets"].as_array());
        let mut seen = 0;
        for target in targets.flatten() {
            let (expr, legend) = (&target["expr"], &target["legendFormat"]);
            let (expr, legend) = (expr.as_str().unwrap(), legend.as_str().unwrap());
            assert!(expr.contains("$cluster"), "{expr} mixes clusters");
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
