//! The procedures that copy from another cluster, or back to it. A single dohle node stands in for Kafka and Redpanda.

use super::Act::*;
use super::recovery::STOP_CLIENTS;
use super::{ClientChange, Condition, Procedure, Promise, SOURCE, Step, THREE_NODES, on};

const CREATE_LINK: Step = on(1, Run("dohle link create old --from {source}"));
const PROMOTE: Step = on(1, Run("dohle link promote old"));
const START_CLIENTS: Step = on(1, Clients(ClientChange::Start));
const REGISTER_AT_SOURCE: Step = on(
    SOURCE,
    Run("dohle schemas register birds {schema} --schema-registry http://{source-http}"),
);
const HAS_SCHEMA: Step = on(
    1,
    Await(Condition::Prints(
        "dohle schemas list --schema-registry http://{http}",
        "birds",
    )),
);

pub const PROCEDURES: &[Procedure] = &[
    // The file of the last broker to start is a copy of the source's.
    Procedure {
        name: "migrate-with-link",
        manual: (
            "migrating.md",
            &[
                "1. Start dohle next to Kafka",
                "2. Create the link",
                "3. Move the clients",
            ],
        ),
        promise: Promise::Migration,
        setup: &[
            on(3, Stop),
            on(3, Edit("advertised.listeners=CLIENT://{source}")),
        ],
        steps: &[
            on(3, Edit("advertised.listeners=CLIENT://{client}")),
            on(3, Start),
            CREATE_LINK,
            STOP_CLIENTS,
            PROMOTE,
            START_CLIENTS,
            on(1, Run("dohle link delete old")),
        ],
        reset: &[on(3, Stop)],
        ..THREE_NODES
    },
    Procedure {
        name: "migrate-from-redpanda",
        manual: ("migrating.md", &["Migrate from Redpanda"]),
        promise: Promise::Migration,
        setup: &[REGISTER_AT_SOURCE],
        steps: &[
            CREATE_LINK,
            on(1, Run("DOHLE_PASSWORD=alice-secret dohle users set alice")),
            on(1, Run("dohle link access old")),
            STOP_CLIENTS,
            PROMOTE,
            on(
                1,
                Run("dohle schemas take-over --schema-registry http://{http}"),
            ),
            START_CLIENTS,
            HAS_SCHEMA,
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "fail-back",
        manual: ("migrating.md", &["Fail back to Kafka"]),
        promise: Promise::Failback,
        setup: &[CREATE_LINK, STOP_CLIENTS, PROMOTE, START_CLIENTS],
        steps: &[
            on(1, Run("dohle link reverse old")),
            STOP_CLIENTS,
            on(1, Run("dohle link reverse old --finish")),
            on(SOURCE, Clients(ClientChange::Start)),
        ],
        ..THREE_NODES
    },
    Procedure {
        name: "import-schemas",
        manual: ("schemas.md", &["Migrate from another registry"]),
        setup: &[on(SOURCE, Start), REGISTER_AT_SOURCE],
        steps: &[
            on(
                1,
                Run("dohle schemas import http://{source-http} --schema-registry http://{http}"),
            ),
            HAS_SCHEMA,
        ],
        ..THREE_NODES
    },
];
