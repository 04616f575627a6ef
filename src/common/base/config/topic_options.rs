//! The table of all topic options: those of Kafka 4.4.0, plus `durable.acks` and `delivery.delay.ms`.
//!
//! Options of unsupported features are validated, stored and described like the others, because clients set them.

use super::options::Valid::{Any, AtLeast, Between, BetweenReal, LevelOrDefault};
use super::options::option_table;
use super::value::{CleanupPolicy, CompressionType, ThrottledReplicas, TimestampType};

option_table! {
    /// A topic's effective options.
    pub struct TOPIC_OPTIONS as TopicConfig {
        cleanup_policy: CleanupPolicy = "cleanup.policy" "delete" Any, None, ClusterWide, ["log.cleanup.policy"] "How old data is removed: delete removes old segments, and compact keeps only the latest record for each key. Use compact,delete for both.";
        compression_gzip_level: i32 = "compression.gzip.level" "-1" LevelOrDefault(1, 9), None, ClusterWide, ["compression.gzip.level"] "The gzip level used when the broker recompresses batches. -1 selects gzip's default level.";
        compression_lz4_level: i32 = "compression.lz4.level" "9" Between(1, 17), None, ClusterWide, ["compression.lz4.level"] "The lz4 level used when the broker recompresses batches. Level 9 selects the fast mode; all other levels select the slower high-compression mode. Levels above 12 are treated as 12.";
        compression_type: CompressionType = "compression.type" "producer" Any, None, ClusterWide, ["compression.type"] "The compression codec for stored record batches. The value producer keeps each batch as the producer sent it.";
        compression_zstd_level: i32 = "compression.zstd.level" "3" Between(-131072, 22), None, ClusterWide, ["compression.zstd.level"] "The zstd level used when the broker recompresses batches.";
        delete_retention_ms: i64 = "delete.retention.ms" "86400000" AtLeast(0), Ms, ClusterWide, ["log.cleaner.delete.retention.ms"] "How long tombstones are retained in a compacted topic.";
        delivery_delay_ms: i64 = "delivery.delay.ms" "-1" AtLeast(-1), Ms, ClusterWide, [] "Hides each batch from consumers until its largest timestamp plus this delay. Later batches wait behind it. With 0, the timestamp is the delivery time, and -1 disables delayed delivery. retention.ms must be at least twice the delay, or with CreateTime, twice the sum of the delay and message.timestamp.after.max.ms. DescribeConfigs lists it only where it is set.";
        durable_acks: bool = "durable.acks" "true" Any, None, ClusterWide, ["log.durable.acks"] "Whether records must be flushed to disk before an acks=all write is acknowledged and consumers can read them. If false, writing to the page cache is enough, as in Kafka.";
        errors_deadletterqueue_group_enable: bool = "errors.deadletterqueue.group.enable" "false" Any, None, ClusterWide, [] "Whether share groups may use this topic as a dead letter queue.";
        file_delete_delay_ms: i64 = "file.delete.delay.ms" "60000" AtLeast(0), Ms, ClusterWide, ["log.segment.delete.delay.ms"] "How long deleted log files stay on disk, renamed, before they are removed.";
        flush_messages: i64 = "flush.messages" "9223372036854775807" AtLeast(1), None, ClusterWide, ["log.flush.interval.messages"] "Forces a flush after this many records have been appended to a log, in addition to any other flushes.";
        flush_ms: i64 = "flush.ms" "9223372036854775807" AtLeast(0), Ms, ClusterWide, ["log.flush.interval.ms"] "Forces a flush of a log after this much time, in addition to any other flushes.";
        follower_replication_throttled_replicas: ThrottledReplicas = "follower.replication.throttled.replicas" "" Any, None, ClusterWide, [] "The follower replicas to throttle while they are out of sync, as partition:broker pairs or * for all. follower.replication.throttled.rate sets the rate.";
        index_interval_bytes: i32 = "index.interval.bytes" "4096" AtLeast(0), Bytes, ClusterWide, ["log.index.interval.bytes"] "The number of log bytes between two index entries.";
        internal_segment_bytes: Option<i32> = "internal.segment.bytes" "" Any, Bytes, ClusterWide, [] "For tests only: overrides segment.bytes and has no minimum.";
        leader_replication_throttled_replicas: ThrottledReplicas = "leader.replication.throttled.replicas" "" Any, None, ClusterWide, [] "The leader replicas whose traffic to out-of-sync followers is limited by leader.replication.throttled.rate: partition:broker pairs, or * for all.";
        local_retention_bytes: i64 = "local.retention.bytes" "-2" AtLeast(-2), Bytes, ClusterWide, ["log.local.retention.bytes"] "How many bytes of each partition of a tiered topic stay on local disk. A segment is deleted locally only after its upload. -2 means retention.bytes, and -1 means unlimited.";
        local_retention_ms: i64 = "local.retention.ms" "-2" AtLeast(-2), Ms, ClusterWide, ["log.local.retention.ms"] "How long a segment of a tiered topic stays on local disk. A segment is deleted locally only after its upload. -2 means retention.ms, and -1 means unlimited.";
        max_compaction_lag_ms: i64 = "max.compaction.lag.ms" "9223372036854775807" AtLeast(1), Ms, ClusterWide, ["log.cleaner.max.compaction.lag.ms"] "The maximum time that a record may wait before its log becomes due for compaction.";
        max_decompressed_message_bytes: i32 = "max.decompressed.message.bytes" "2147483639" Between(1, 2147483639), Bytes, ClusterWide, ["max.decompressed.message.bytes"] "The maximum size of a record in a compressed batch, after decompression.";
        max_message_bytes: i32 = "max.message.bytes" "1048588" AtLeast(0), Bytes, ClusterWide, ["message.max.bytes"] "The maximum size of a record batch that a topic accepts.";
        message_timestamp_after_max_ms: i64 = "message.timestamp.after.max.ms" "3600000" AtLeast(0), Ms, ClusterWide, ["log.message.timestamp.after.max.ms"] "How far in the future a record's timestamp may be. Records with later timestamps are rejected.";
        message_timestamp_before_max_ms: i64 = "message.timestamp.before.max.ms" "9223372036854775807" AtLeast(0), Ms, ClusterWide, ["log.message.timestamp.before.max.ms"] "How far in the past a record's timestamp may be. Older records are rejected.";
        message_timestamp_type: TimestampType = "message.timestamp.type" "CreateTime" Any, None, ClusterWide, ["log.message.timestamp.type"] "Whether a record's timestamp is set by the producer (CreateTime) or by the broker when it appends the record (LogAppendTime).";
        min_cleanable_dirty_ratio: f64 = "min.cleanable.dirty.ratio" "0.5" BetweenReal(0.0, 1.0), None, ClusterWide, ["log.cleaner.min.cleanable.ratio"] "The fraction of a log that must be uncompacted before compaction starts.";
        min_compaction_lag_ms: i64 = "min.compaction.lag.ms" "0" AtLeast(0), Ms, ClusterWide, ["log.cleaner.min.compaction.lag.ms"] "The minimum age of a record before it can be compacted.";
        min_insync_replicas: i32 = "min.insync.replicas" "1" AtLeast(1), None, ClusterWide, ["min.insync.replicas"] "The minimum number of in-sync replicas for a write with acks=all. With fewer, the write is rejected.";
        preallocate: bool = "preallocate" "false" Any, None, ClusterWide, ["log.preallocate"] "Whether to allocate disk space ahead of a segment's writes, in steps of an eighth of its size and at most 8 MiB. This reduces fragmentation.";
        remote_copy_lag_bytes: i64 = "remote.copy.lag.bytes" "-1" AtLeast(-1), Bytes, ClusterWide, ["log.remote.copy.lag.bytes"] "Delays the upload of a closed segment until this many newer bytes follow it, or until remote.copy.lag.ms is reached. 0 means no delay, and -1 means the local retention size.";
        remote_copy_lag_ms: i64 = "remote.copy.lag.ms" "0" AtLeast(-1), Ms, ClusterWide, ["log.remote.copy.lag.ms"] "Delays the upload of a closed segment until its newest record has this age, or until remote.copy.lag.bytes is reached. 0 means no delay, and -1 means the local retention time.";
        remote_log_copy_disable: bool = "remote.log.copy.disable" "false" Any, None, ClusterWide, [] "Stops uploads, and keeps the remote data readable until it expires. The local retention must then be -2 or equal to the total retention.";
        remote_log_delete_on_disable: bool = "remote.log.delete.on.disable" "false" Any, None, ClusterWide, [] "Must be true to change remote.storage.enable to false. The change deletes the topic's remote data.";
        remote_storage_enable: bool = "remote.storage.enable" "false" Any, None, ClusterWide, [] "Whether closed segments are uploaded to the remote tier. Requires remote.log.storage.system.enable. Not available for compacted topics.";
        retention_bytes: i64 = "retention.bytes" "-1" Any, Bytes, ClusterWide, ["log.retention.bytes"] "The amount of data retained per partition. -1 means unlimited.";
        retention_ms: i64 = "retention.ms" "604800000" AtLeast(-1), Ms, ClusterWide, ["log.retention.ms", "log.retention.minutes", "log.retention.hours"] "How long records are retained. -1 means forever.";
        segment_bytes: i32 = "segment.bytes" "1073741824" AtLeast(1048576), Bytes, ClusterWide, ["log.segment.bytes"] "The maximum size of a segment file. The log rolls to a new segment before it exceeds this size.";
        segment_index_bytes: i32 = "segment.index.bytes" "10485760" AtLeast(4), Bytes, ClusterWide, ["log.index.size.max.bytes"] "The maximum size of a segment's index. The log rolls to a new segment when the index is full.";
        segment_jitter_ms: i64 = "segment.jitter.ms" "0" AtLeast(0), Ms, ClusterWide, ["log.roll.jitter.ms", "log.roll.jitter.hours"] "The maximum random jitter subtracted from segment.ms, so that segments do not all roll at once.";
        segment_ms: i64 = "segment.ms" "604800000" AtLeast(1), Ms, ClusterWide, ["log.roll.ms", "log.roll.hours"] "How long a segment stays active before the log rolls to a new one, even if it is not full.";
        unclean_leader_election_enable: bool = "unclean.leader.election.enable" "false" Any, None, ClusterWide, ["unclean.leader.election.enable"] "Whether an out-of-sync replica may become leader when no in-sync replica is available. Such an election can lose records.";
    }
}
