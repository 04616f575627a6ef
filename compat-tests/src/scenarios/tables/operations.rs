//! Access control of the built-in catalog, and the monitoring of tables.

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use dohle_testkit::wait::eventually;
use serde_json::Value;

use super::fixture::{ENABLE, OPTIONS, Topic, avro, record, wait_for_text};
use crate::broker::Broker;
use crate::scenarios::security::certificates;
use crate::scenarios::tiered::fixture::{metric, wait_for};
use crate::table_scanner::{Catalog, TABLES_PATH};

/// Writes three rows and one dead letter.
fn write_orders(topic: &mut Topic) -> Result<()> {
    let mut records = vec![record("good", Some(avro(topic.register_schema()?, "eu"))); 3];
    records.push(record("bad", Some("no schema id".into())));
    topic.produce(records)?;
    topic.committed.pop();
    topic.check()?;
    eventually("the dead-letter table exists", || {
        topic.catalog.load(&format!("{}_dlq", topic.table))
    })
    .map(drop)
}

pub fn acls() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (_, store) = certificates(dir.path())?;
    let (broker, _) = Broker::start_secured(&[
        &format!("ssl.keystore.location={}", store.display()),
        "sasl.enabled.mechanisms=SCRAM-SHA-256",
        "scram.first.users=SCRAM-SHA-256=[name=admin,password=admins];SCRAM-SHA-256=[name=alice,password=alices]",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:admin;User:ANONYMOUS",
    ])?;
    let http = broker.http_address()?;
    let login = |credentials: &str| Catalog {
        address: http.to_owned(),
        headers: format!("Authorization: Basic {}\r\n", BASE64.encode(credentials)),
    };
    let command = |line: &str| broker.client_command(&Vec::from_iter(line.split(' ')));
    let mut topic = Topic::on(
        &broker,
        "orders",
        &[
            ENABLE,
            ("iceberg.table.name", "sales"),
            ("iceberg.value.format", "schema"),
        ],
    )?;
    (topic.table, topic.catalog) = ("sales", login("admin:admins"));
    write_orders(&mut topic)?;

    let alice = login("alice:alices");
    let is_denied = |user: &Catalog, request: &str| -> Result<()> {
        let (status, body) = user.send(request)?;
        ensure!(
            (401..=406).contains(&status) && !body.contains("metadata.json"),
            "{request}: {status} {body}"
        );
        Ok(())
    };
    let cannot_read = |user: &Catalog| {
        ["sales", "sales_dlq"]
            .iter()
            .try_for_each(|table| is_denied(user, &format!("GET {TABLES_PATH}/{table}")))
    };
    // The ACLs of the topic apply, not those of a topic that is named like the table.
    command("acls allow User:alice read topic/sales")?;
    cannot_read(&alice)?;
    for path in [TABLES_PATH, "/tables"] {
        let listed = alice.get(path)?.to_string();
        ensure!(!listed.contains("sales"), "{path}: {listed}");
    }
    command("acls allow User:alice describe topic/orders")?;
    cannot_read(&alice)?;
    command("acls allow User:alice read topic/orders")?;
    eventually("a reader of the topic loads its tables", || {
        alice.load("sales").and(alice.load("sales_dlq"))
    })?;
    wait_for_text("sales", || Ok(alice.get(TABLES_PATH)?.to_string()))?;
    is_denied(&alice, "DELETE /tables?table=sales")?;
    is_denied(&alice, "PUT /tables/owner?topic=orders")?;
    // The catalog is read-only even for a super user.
    for method in ["POST", "DELETE"] {
        is_denied(&topic.catalog, &format!("{method} {TABLES_PATH}/sales"))?;
    }
    command("acls deny User:alice read topic/orders")?;
    eventually("the denial takes effect", || cannot_read(&alice))?;
    topic.check()?;
    cannot_read(&login("admin:wrong"))
}

pub fn monitoring() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::on(
        &broker,
        "orders",
        &[ENABLE, ("iceberg.value.format", "schema")],
    )?;
    write_orders(&mut topic)?;
    let mut blocked = Topic::on(
        &broker,
        "blocked",
        &[ENABLE, ("iceberg.table.name", "orders")],
    )?;
    blocked.write(0..5)?;
    for (name, topic, value) in [
        ("rows", "orders", 3.0),
        ("dead_letters", "orders", 1.0),
        ("lag", "orders", 0.0),
        ("failing", "orders", 0.0),
        ("failing", "blocked", 1.0),
    ] {
        let sample = format!("dohle_table_{name}{{topic=\"{topic}\"}}");
        wait_for(&sample, Some(value), || {
            let metrics = broker.http_get("/metrics")?;
            Ok(metrics.contains(&sample).then(|| metric(&metrics, &sample)))
        })?;
    }
    let listed = broker.command(&["tables", "list", "--json"])?;
    let rows = listed
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<Vec<Value>, _>>()?;
    ensure!(
        rows.iter()
            .any(|row| row["topic"] == "orders" && row["rows"] == 3 && row["mode"] == "append"),
        "{listed}"
    );
    wait_for_text("ATTACH", || {
        broker.command(&["tables", "describe", "orders"])
    })?;
    wait_for_text("another topic still writes", || {
        broker.command(&["tables", "describe", "blocked"])
    })?;
    wait_for_text("1 dead letter sent to orders_dlq", || {
        broker.client_command(&["explain"])
    })?;
    wait_for_text("ATTACH", || broker.http_get("/console/topics/orders/table"))?;

    let unconfirmed = broker.command(&["tables", "drop", "orders"]);
    ensure!(
        unconfirmed
            .as_ref()
            .is_err_and(|error| error.to_string().contains("--yes")),
        "{unconfirmed:?}"
    );
    topic.check()
}
