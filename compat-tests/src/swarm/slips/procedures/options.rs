//! The procedures that enable features or change the options of a running cluster.

use super::Act::*;
use super::recovery::TIERED;
use super::{Act, Condition, FOUR_NODES, Procedure, THREE_NODES, on};

/// All nodes have the same URL, but `share` is a link in each node's working directory, like a mount point.
pub const TIERED_ON_SHARE: &str =
    "remote.log.storage.system.enable=true remote.log.storage.url=file:///proc/self/cwd/share
    remote.log.manager.task.interval.ms=500 remote.log.backup.interval.ms=1500";
const TIER_PLAIN: Act = Run(
    "dohle topics alter plain --config remote.storage.enable=true --config local.retention.ms=1000",
);

pub const PROCEDURES: &[Procedure] = &[
    Procedure {
        name: "write-audit-topic",
        manual: ("audit.md", &["Write to a topic"]),
        steps: &[on(
            1,
            Roll(
                "audit.log.topic.enable=true super.users=User:ANONYMOUS
                authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            ),
        )],
        ..THREE_NODES
    },
    Procedure {
        name: "change-log-level",
        manual: ("monitoring.md", &["Logging"]),
        steps: &[
            on(2, Http("PUT /loggers/dohle::net?level=debug")),
            on(2, Http("DELETE /loggers/dohle::net")),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "replicate-through-bucket",
        manual: ("zones.md", &["Replicate through a bucket"]),
        options: "broker.rack=zone-{id} zone.bucket.interval.ms=50 zone.bucket.min.bytes.per.second=0",
        steps: &[
            on(1, Roll("zone.bucket.url=file://{dir}/bucket")),
            on(
                1,
                Run("dohle configs set topic/plain replication.transport=bucket"),
            ),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "read-nearby",
        manual: ("replicas.md", &["Consumers that read nearby"]),
        options: "broker.rack=zone-{id}",
        steps: &[on(
            1,
            Roll("replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector"),
        )],
        ..THREE_NODES
    },
    Procedure {
        name: "enable-tiered-storage",
        manual: ("tiered-storage.md", &["First use"]),
        steps: &[on(1, Roll(TIERED)), on(1, TIER_PLAIN)],
        ..THREE_NODES
    },
    Procedure {
        name: "restart-with-tiered-storage",
        manual: ("tiered-storage.md", &["Stores"]),
        options: TIERED_ON_SHARE,
        setup: &[
            on(1, TIER_PLAIN),
            on(1, Await(Condition::Tiered)),
            on(2, Kill),
        ],
        steps: &[on(2, Start)],
        has_start_slips: true,
        ..FOUR_NODES
    },
    Procedure {
        name: "add-broker-with-tiered-storage",
        manual: ("replicas.md", &["Add a node"]),
        options: TIERED_ON_SHARE,
        setup: &[on(1, TIER_PLAIN), on(1, Await(Condition::Tiered))],
        steps: &[on(4, Start)],
        has_start_slips: true,
        ..THREE_NODES
    },
    Procedure {
        name: "alter-topic",
        manual: ("everyday-tasks.md", &["Raise retention", "Add partitions"]),
        steps: &[
            on(1, Run("dohle topics alter plain -c retention.ms=60d --yes")),
            on(1, Run("dohle topics alter plain -p {more-partitions}")),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "enable-quorum-acks",
        manual: ("slow-replicas.md", &["Enable quorum acknowledgments"]),
        steps: &[on(
            1,
            Run("dohle configs set broker log.quorum.acks=true min.insync.replicas=2"),
        )],
        ..THREE_NODES
    },
];
