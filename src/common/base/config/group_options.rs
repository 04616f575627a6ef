//! The table of all group options (KIP-848, KIP-932, KIP-1071): those of Kafka 4.4.0, plus two for delayed redelivery.
//!
//! This module validates, stores and describes them. Each group type reads its own options in its `config.rs`.

use super::options::Valid::{Any, AtLeast};
use super::options::option_table;

option_table! {
    /// A group's effective options.
    pub struct GROUP_OPTIONS as GroupConfig {
        consumer_assignment_interval_ms: i32 = "consumer.assignment.interval.ms" "1000" AtLeast(0), Ms, ClusterWide, ["group.consumer.assignment.interval.ms"] "The minimum time between two assignment calculations for a consumer group.";
        consumer_heartbeat_interval_ms: i32 = "consumer.heartbeat.interval.ms" "5000" AtLeast(1), Ms, ClusterWide, ["group.consumer.heartbeat.interval.ms"] "How often the members of a stable consumer group send heartbeats. During a rebalance they are told to send them more often.";
        consumer_session_timeout_ms: i32 = "consumer.session.timeout.ms" "45000" AtLeast(1), Ms, ClusterWide, ["group.consumer.session.timeout.ms"] "How long a member of a consumer group may go without a heartbeat before it is removed from the group.";
        consumer_assignor_offload_enable: bool = "consumer.assignor.offload.enable" "true" Any, None, ClusterWide, ["group.consumer.assignor.offload.enable"] "Accepted for compatibility, but without effect: calculating an assignment never blocks the coordinator.";
        errors_deadletterqueue_copy_record_enable: bool = "errors.deadletterqueue.copy.record.enable" "false" Any, None, ClusterWide, [] "Whether the dead letter queue receives a copy of the failed record. If false, it receives only the record's location.";
        errors_deadletterqueue_topic_name: String = "errors.deadletterqueue.topic.name" "" Any, None, ClusterWide, [] "The dead letter queue topic for records that a share group fails to process. If empty, there is no dead letter queue.";
        share_assignment_interval_ms: i32 = "share.assignment.interval.ms" "1000" AtLeast(0), Ms, ClusterWide, ["group.share.assignment.interval.ms"] "The minimum time between two assignment calculations for a share group.";
        share_assignor_offload_enable: bool = "share.assignor.offload.enable" "true" Any, None, ClusterWide, ["group.share.assignor.offload.enable"] "Accepted for compatibility, but without effect: calculating an assignment never blocks the coordinator.";
        share_auto_offset_reset: String = "share.auto.offset.reset" "latest" Any, None, ClusterWide, [] "Where a share group starts reading a new partition: earliest, latest, or by_duration: followed by an ISO 8601 duration to go back from now.";
        share_delivery_count_limit: i32 = "share.delivery.count.limit" "5" AtLeast(2), None, ClusterWide, ["group.share.delivery.count.limit"] "The maximum number of times that a record is delivered to a share group.";
        share_heartbeat_interval_ms: i32 = "share.heartbeat.interval.ms" "5000" AtLeast(1), Ms, ClusterWide, ["group.share.heartbeat.interval.ms"] "How often the members of a stable share group send heartbeats. During a rebalance they are told to send them more often.";
        share_isolation_level: String = "share.isolation.level" "read_uncommitted" Any, None, ClusterWide, [] "Which transactional records a share group receives: all of them (read_uncommitted), or only committed ones (read_committed).";
        share_partition_max_record_locks: i32 = "share.partition.max.record.locks" "2000" AtLeast(100), None, ClusterWide, ["group.share.partition.max.record.locks"] "The maximum number of in-flight records per partition for a share group.";
        share_record_lock_duration_ms: i32 = "share.record.lock.duration.ms" "30000" AtLeast(1000), Ms, ClusterWide, ["group.share.record.lock.duration.ms"] "How long a share group member may hold a record before the record becomes available for redelivery.";
        share_redelivery_delay_ms: i32 = "share.redelivery.delay.ms" "0" AtLeast(0), Ms, ClusterWide, [] "The delay before a record that a share group member released is delivered again. The delay doubles with each delivery. Apache Kafka does not have this option.";
        share_redelivery_delay_max_ms: i32 = "share.redelivery.delay.max.ms" "60000" AtLeast(0), Ms, ClusterWide, [] "The maximum redelivery delay. The delay starts at share.redelivery.delay.ms and doubles up to this value. Apache Kafka does not have this option.";
        share_renew_acknowledge_enable: bool = "share.renew.acknowledge.enable" "true" Any, None, ClusterWide, [] "Whether a share group member may renew its lock on a record.";
        share_session_timeout_ms: i32 = "share.session.timeout.ms" "45000" AtLeast(1), Ms, ClusterWide, ["group.share.session.timeout.ms"] "How long a member of a share group may go without a heartbeat before it is removed from the group.";
        streams_acceptable_recovery_lag: i64 = "streams.acceptable.recovery.lag" "10000" AtLeast(0), None, ClusterWide, ["group.streams.acceptable.recovery.lag"] "The maximum changelog lag, in records, at which a client counts as warmed up and can take over a streams task.";
        streams_assignment_interval_ms: i32 = "streams.assignment.interval.ms" "1000" AtLeast(0), Ms, ClusterWide, ["group.streams.assignment.interval.ms"] "The minimum time between two assignment calculations for a streams group.";
        streams_assignor_name: Option<String> = "streams.assignor.name" "" Any, None, ClusterWide, ["group.streams.assignors"] "The assignor that distributes the tasks of a streams group.";
        streams_assignor_offload_enable: bool = "streams.assignor.offload.enable" "true" Any, None, ClusterWide, ["group.streams.assignor.offload.enable"] "Accepted for compatibility, but without effect: calculating an assignment never blocks the coordinator.";
        streams_heartbeat_interval_ms: i32 = "streams.heartbeat.interval.ms" "5000" AtLeast(1), Ms, ClusterWide, ["group.streams.heartbeat.interval.ms"] "How often the members of a stable streams group send heartbeats. During a rebalance they are told to send them more often.";
        streams_initial_rebalance_delay_ms: i32 = "streams.initial.rebalance.delay.ms" "3000" AtLeast(0), Ms, ClusterWide, ["group.streams.initial.rebalance.delay.ms"] "How long a new or empty streams group waits for more members before it assigns tasks.";
        streams_num_standby_replicas: i32 = "streams.num.standby.replicas" "0" AtLeast(0), None, ClusterWide, ["group.streams.num.standby.replicas"] "The number of standby replicas for each stateful task in a streams group.";
        streams_num_warmup_replicas: i32 = "streams.num.warmup.replicas" "2" AtLeast(0), None, ClusterWide, ["group.streams.num.warmup.replicas"] "The maximum number of tasks in a streams group that warm up on a new client at the same time before they move there. 0 moves tasks without warming up.";
        streams_rack_aware_assignment_tags: Vec<String> = "streams.rack.aware.assignment.tags" "" Any, None, ClusterWide, ["group.streams.rack.aware.assignment.tags"] "The client tags used to spread tasks in a streams group: a task and its standby replicas are placed on clients with different values for these tags.";
        streams_session_timeout_ms: i32 = "streams.session.timeout.ms" "45000" AtLeast(1), Ms, ClusterWide, ["group.streams.session.timeout.ms"] "How long a member of a streams group may go without a heartbeat before it is removed from the group.";
        streams_task_offset_interval_ms: i32 = "streams.task.offset.interval.ms" "60000" AtLeast(1), Ms, ClusterWide, ["group.streams.task.offset.interval.ms"] "How often the members of a streams group report their changelog offsets.";
    }
}
