//! The procedures that change the options of running nodes: logins, the peers' credentials, and features that need a rolling restart.

use super::Act::{self, *};
use super::{ClientChange, Condition, Procedure, Promise, Step, THREE_NODES, on};

const SECURING: &str = "securing-a-running-cluster.md";
const PEER_CREDENTIALS: (&str, &[&str]) = (
    "security.md",
    &["Change the secret or TLS without downtime"],
);

/// The checks log in as `tester`, whom no slip locks out.
const ADD_LISTENER: &str = "listeners=CLIENT://{client},SECURED://{other-client} advertised.listeners=CLIENT://{client},SECURED://{other-client}
    listener.security.protocol.map=CLIENT:PLAINTEXT,SECURED:SASL_PLAINTEXT sasl.enabled.mechanisms=SCRAM-SHA-256
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer super.users=User:tester;User:admin;User:ANONYMOUS";
const CREATE_ADMIN: Step = on(1, Run("DOHLE_PASSWORD=admin-secret dohle users set admin"));
const CREATE_ALICE: Step = on(
    1,
    Run("DOHLE_PASSWORD=alice-secret dohle users set alice --command-config {admin}"),
);
const ALLOW_ALICE: Step = on(
    1,
    Run("dohle acls allow User:alice write topic/* --command-config {admin}"),
);
const MOVE_CLIENTS: Step = on(1, Clients(ClientChange::LogIn));
const MOVE_BROKERS: Step = on(1, Roll("inter.broker.listener.name=SECURED"));
const REMOVE_OPEN_LISTENER: Act = Roll(
    "listeners=SECURED://{other-client} advertised.listeners=SECURED://{other-client} super.users=User:tester;User:admin",
);
const DECLARE_RESCUE: Step = on(
    1,
    Roll("declared.users=rescue=rescue-secret super.users=User:tester;User:admin;User:rescue"),
);

pub const PROCEDURES: &[Procedure] = &[
    Procedure {
        name: "secure-cluster",
        manual: (
            SECURING,
            &[
                "1. Create an administrator",
                "2. Add the listener and the authorizer",
                "3. Move the clients",
                "4. Move the brokers",
                "5. Remove the open listener",
            ],
        ),
        promise: Promise::Logins,
        steps: &[
            CREATE_ADMIN,
            on(1, Roll(ADD_LISTENER)),
            CREATE_ALICE,
            ALLOW_ALICE,
            MOVE_CLIENTS,
            MOVE_BROKERS,
            on(1, Await(Condition::OpenListenerIsUnused)),
            on(1, REMOVE_OPEN_LISTENER),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "recover-administrator",
        manual: (SECURING, &["If no administrator can log in"]),
        promise: Promise::Logins,
        options: ADD_LISTENER,
        setup: &[
            CREATE_ADMIN,
            CREATE_ALICE,
            ALLOW_ALICE,
            MOVE_CLIENTS,
            on(1, Run("DOHLE_PASSWORD=forgotten dohle users set admin")),
            MOVE_BROKERS,
            on(1, REMOVE_OPEN_LISTENER),
        ],
        reset: &[DECLARE_RESCUE],
        steps: &[
            DECLARE_RESCUE,
            on(
                1,
                Run("DOHLE_PASSWORD=admin-secret dohle users set admin --command-config {rescue}"),
            ),
            on(
                1,
                Roll("declared.users= super.users=User:tester;User:admin"),
            ),
            on(1, Run("dohle users delete rescue --command-config {admin}")),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "turn-on-peer-secret",
        manual: PEER_CREDENTIALS,
        options: "ensemble.secret=",
        steps: &[
            on(
                1,
                Roll("ensemble.secret=the-secret-of-the-swarm-test ensemble.secret.mode=allow"),
            ),
            on(1, Roll("ensemble.secret.mode=prefer")),
            on(1, Roll("ensemble.secret.mode=")),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "change-peer-secret",
        manual: PEER_CREDENTIALS,
        steps: &[
            on(
                1,
                Roll("ensemble.secret.alternate=the-new-secret-of-the-swarm-test"),
            ),
            on(
                1,
                Roll(
                    "ensemble.secret=the-new-secret-of-the-swarm-test ensemble.secret.alternate=the-secret-of-the-swarm-test",
                ),
            ),
            on(1, Roll("ensemble.secret.alternate=")),
        ],
        ..THREE_NODES
    },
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
];
