//! The table of the topics that dohle creates for itself. Their creation, protection and replication follow from it.
//!
//! Every topic here is exempt from the topic policy. It is created with at most one replica per broker, so a single node works without
//! configuration, and it gets the missing replicas when brokers join (`metadata/controller/partitions/balance/coordinators.rs`).

use crate::config::schema_options::{SchemasTopicOptions, WRITABLE};
use crate::config::{BrokerConfig, ConfigOverrides};

pub const CONSUMER_OFFSETS: &str = "__consumer_offsets";
pub const TRANSACTION_STATE: &str = "__transaction_state";
pub const SHARE_GROUP_STATE: &str = "__share_group_state";
pub const SCHEMAS: &str = "_schemas";
pub const AUDIT: &str = "__dohle_audit";
/// KRaft's metadata topic. The name stays reserved, so that no topic is mistaken for it.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

/// The part of dohle that writes a topic. It determines what clients may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// Internal in Kafka's sense: flagged in Metadata responses, created on first use, and closed to producers.
    Coordinator,
    /// Clients see an ordinary topic, because another schema registry may own it.
    Registry,
    /// Closed to all changes by clients while the audit log uses it (`common/security/audit_topic.rs`).
    AuditLog,
}

#[derive(Debug)]
pub struct InternalTopic {
    pub name: &'static str,
    pub owner: Owner,
    /// Whether a cluster link may mirror the topic. Topics that describe only their own cluster may not be mirrored.
    pub may_be_mirrored: bool,
    /// The configs without which retention would delete the topic's state. They are its topic defaults, even if a client created it.
    pub essential_configs: &'static [(&'static str, &'static str)],
    /// The topic's settings in a cluster with enough brokers.
    pub layout: fn(&BrokerConfig) -> Layout,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    pub partitions: i32,
    pub replication_factor: i16,
    /// Capped at the number of replicas, and raised as replicas are added.
    pub min_isr: Option<i32>,
    pub configs: Vec<(&'static str, String)>,
}

const COMPACTED: &[(&str, &str)] = &[("cleanup.policy", "compact")];

pub static ALL: [&InternalTopic; 5] = [
    &OFFSETS_TOPIC,
    &TRANSACTIONS_TOPIC,
    &SHARES_TOPIC,
    &SCHEMAS_TOPIC,
    &AUDIT_TOPIC,
];

pub static OFFSETS_TOPIC: InternalTopic = InternalTopic {
    name: CONSUMER_OFFSETS,
    owner: Owner::Coordinator,
    may_be_mirrored: false,
    essential_configs: COMPACTED,
    layout: |config| Layout {
        partitions: config.offsets_topic_num_partitions,
        replication_factor: config.offsets_topic_replication_factor,
        min_isr: None,
        configs: vec![
            ("cleanup.policy", "compact".into()),
            ("compression.type", "producer".into()),
            (
                "segment.bytes",
                config.offsets_topic_segment_bytes.to_string(),
            ),
        ],
    },
};

static TRANSACTIONS_TOPIC: InternalTopic = InternalTopic {
    name: TRANSACTION_STATE,
    owner: Owner::Coordinator,
    may_be_mirrored: false,
    essential_configs: COMPACTED,
    layout: |config| Layout {
        partitions: config.transaction_state_log_num_partitions,
        replication_factor: config.transaction_state_log_replication_factor,
        min_isr: Some(config.transaction_state_log_min_isr),
        configs: vec![
            ("cleanup.policy", "compact".into()),
            ("compression.type", "uncompressed".into()),
            (
                "segment.bytes",
                config.transaction_state_log_segment_bytes.to_string(),
            ),
            ("unclean.leader.election.enable", "false".into()),
        ],
    },
};

static SHARES_TOPIC: InternalTopic = InternalTopic {
    name: SHARE_GROUP_STATE,
    owner: Owner::Coordinator,
    may_be_mirrored: false,
    essential_configs: &[
        ("cleanup.policy", "delete"),
        ("retention.bytes", "-1"),
        ("retention.ms", "-1"),
    ],
    layout: |config| Layout {
        partitions: config.share_coordinator_state_topic_num_partitions,
        replication_factor: config.share_coordinator_state_topic_replication_factor,
        min_isr: Some(config.share_coordinator_state_topic_min_isr.into()),
        configs: vec![
            ("cleanup.policy", "delete".into()),
            ("compression.type", "producer".into()),
            // No retention is needed, because the coordinator itself deletes the records that it has rewritten.
            ("retention.ms", "-1".into()),
            (
                "segment.bytes",
                config
                    .share_coordinator_state_topic_segment_bytes
                    .to_string(),
            ),
        ],
    },
};

pub static SCHEMAS_TOPIC: InternalTopic = InternalTopic {
    name: SCHEMAS,
    owner: Owner::Registry,
    may_be_mirrored: true,
    essential_configs: COMPACTED,
    layout: |config| Layout {
        partitions: 1,
        replication_factor: config.offsets_topic_replication_factor,
        min_isr: None,
        configs: vec![
            ("cleanup.policy", "compact".into()),
            ("durable.acks", "true".into()),
            // Room for the largest schema after JSON escaping.
            ("max.message.bytes", "8388608".into()),
            ("unclean.leader.election.enable", "false".into()),
            (WRITABLE, "true".into()),
        ],
    },
};

/// Sets every config whose broker default could delete or reject events, because clients can change those defaults.
pub static AUDIT_TOPIC: InternalTopic = InternalTopic {
    name: AUDIT,
    owner: Owner::AuditLog,
    may_be_mirrored: false,
    // The audit log applies the whole layout when it starts.
    essential_configs: &[],
    layout: |config| Layout {
        partitions: 1,
        replication_factor: config.offsets_topic_replication_factor,
        min_isr: None,
        configs: vec![
            ("cleanup.policy", "delete".into()),
            ("durable.acks", "true".into()),
            ("max.message.bytes", "1048588".into()),
            ("message.timestamp.type", "LogAppendTime".into()),
            ("min.insync.replicas", "1".into()),
            ("retention.bytes", "-1".into()),
            (
                "retention.ms",
                config.audit_log_topic_retention_ms.to_string(),
            ),
            ("unclean.leader.election.enable", "false".into()),
        ],
    },
};

pub fn find(name: &str) -> Option<&'static InternalTopic> {
    ALL.iter().copied().find(|topic| topic.name == name)
}

/// The topic with this name, if a coordinator owns it.
pub fn of_coordinator(name: &str) -> Option<&'static InternalTopic> {
    find(name).filter(|topic| topic.owner == Owner::Coordinator)
}

/// Whether a cluster link may mirror the topic with this name.
pub fn may_be_mirrored(name: &str) -> bool {
    find(name).is_none_or(|topic| topic.may_be_mirrored)
}

impl InternalTopic {
    /// Whether dohle chooses the number of replicas of an existing topic with these configs. A `_schemas` topic from an operator or
    /// another registry is left alone until `dohle schemas take-over`.
    pub fn is_managed(&self, configs: &ConfigOverrides) -> bool {
        self.owner != Owner::Registry || SchemasTopicOptions::of(configs).is_writable
    }
}
