//! The procedures that change logins, or the peers' credentials.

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
const ADD_LISTENER_ONLY: &str = "listeners=CLIENT://{client},SECURED://{other-client} advertised.listeners=CLIENT://{client},SECURED://{other-client}
    listener.security.protocol.map=CLIENT:PLAINTEXT,SECURED:SASL_PLAINTEXT sasl.enabled.mechanisms=SCRAM-SHA-256";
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
const ALLOW_PEER_TLS: &str = "ensemble.tls.ca.file=peer-ca.pem ensemble.tls.certificate.file=peer.crt ensemble.tls.key.file=peer.key ensemble.tls.mode=allow";
const ONLY_PEER_TLS: &str = "ensemble.tls.ca.file=peer-ca.pem ensemble.tls.certificate.file=peer.crt ensemble.tls.key.file=peer.key ensemble.secret=";

/// A step in the change of the CA, after which `dohle explain` names the next one.
const fn distribute(files: &'static [Act], next: &'static str) -> Step {
    on(
        1,
        InTurn(files, Some(Condition::Prints("dohle explain", next))),
    )
}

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
        name: "turn-on-peer-tls",
        manual: PEER_CREDENTIALS,
        steps: &[
            on(1, Roll(ALLOW_PEER_TLS)),
            on(1, Roll("ensemble.tls.mode=prefer")),
            on(1, Roll("ensemble.tls.mode=")),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "turn-off-peer-tls",
        manual: PEER_CREDENTIALS,
        options: ONLY_PEER_TLS,
        steps: &[
            on(1, Roll("ensemble.tls.mode=prefer")),
            on(1, Roll("ensemble.tls.mode=allow")),
            on(
                1,
                Roll(
                    "ensemble.tls.ca.file= ensemble.tls.certificate.file= ensemble.tls.key.file= ensemble.tls.mode=",
                ),
            ),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "turn-off-peer-secret",
        manual: PEER_CREDENTIALS,
        steps: &[
            on(1, Roll("ensemble.secret.mode=prefer")),
            on(1, Roll("ensemble.secret.mode=allow")),
            on(1, Roll("ensemble.secret= ensemble.secret.mode=")),
        ],
        ..THREE_NODES
    },
    // Open connections are not checked again, so only the rolling restart shows whether the nodes accept each other.
    Procedure {
        name: "change-peer-ca",
        manual: PEER_CREDENTIALS,
        options: ONLY_PEER_TLS,
        steps: &[
            distribute(
                &[CopyFiles("peer-ca.pem=old-ca.pem+new-ca.pem")],
                "install a certificate",
            ),
            distribute(
                &[CopyFiles("peer.crt=new-{id}.crt peer.key=new-{id}.key")],
                "remove the old CA",
            ),
            on(1, InTurn(&[CopyFiles("peer-ca.pem=new-ca.pem")], None)),
            on(1, Roll("")),
        ],
        ..THREE_NODES
    },
    // The last step is the registry's client.
    Procedure {
        name: "secure-schema-registry",
        manual: (SECURING, &["Clients of the schema registry"]),
        options: ADD_LISTENER_ONLY,
        setup: &[CREATE_ADMIN],
        steps: &[
            on(
                1,
                InTurn(
                    &[Edit(
                        "ssl.keystore.type=PEM ssl.keystore.location={dir}/server.pem",
                    )],
                    None,
                ),
            ),
            on(1, Roll("http.tls=true")),
            CREATE_ALICE,
            on(
                1,
                Roll(
                    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer super.users=User:admin;User:ANONYMOUS;User:alice",
                ),
            ),
            on(
                1,
                Run(
                    "dohle acls allow User:alice write topic/subject:birds --command-config {admin}",
                ),
            ),
            on(1, Roll("super.users=User:admin;User:ANONYMOUS")),
            on(
                1,
                Await(Condition::Prints(
                    "dohle schemas register birds {schema} --schema-registry https://{http} --command-config {alice}",
                    "birds",
                )),
            ),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "change-declared-users",
        manual: ("declared-access.md", &["Change a list"]),
        options: "declared.users=admin=admin-secret;shop=shop-secret",
        steps: &[on(
            1,
            Roll("declared.users=admin=admin-secret;billing=billing-secret"),
        )],
        ..THREE_NODES
    },
];
