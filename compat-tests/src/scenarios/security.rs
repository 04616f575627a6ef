//! Clients in four languages authenticate over TLS, and get the same errors as from Kafka when they are denied access.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::certificates::Authority;
use serde_json::{Value, json};

use super::Test;
use super::security_changes::{LANGUAGES, each};
use crate::broker::Broker;
use crate::client::{CLIENTS, Client};
use crate::{kcat, paths, tools};

pub(super) const ACLS: &str = "org.apache.kafka.tools.AclCommand";

pub fn listed() -> Vec<Test> {
    let needs = [
        super::tools::NEEDS,
        &["python3", "go", "node", "npm", "kcat"],
    ]
    .concat();
    vec![
        Test::new("security::clients_log_in_over_tls", |_| clients())
            .needs(&needs)
            .ours_only(),
    ]
}

/// Writes a CA certificate, and a server key and certificate for localhost.
pub(super) fn certificates(dir: &Path) -> Result<(PathBuf, PathBuf)> {
    certificates_for(dir, &["127.0.0.1", "localhost"])
}

/// Writes `ca.pem`, and `server.pem` with a key and a certificate for these hosts.
pub(crate) fn certificates_for(dir: &Path, hosts: &[&str]) -> Result<(PathBuf, PathBuf)> {
    let (ca, store) = (dir.join("ca.pem"), dir.join("server.pem"));
    let authority = Authority::create(&ca);
    authority.issue("broker", hosts, 4000).write(&store);
    Ok((ca, store))
}

fn clients() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (ca, store) = certificates(dir.path())?;
    let (broker, secured) = Broker::start_secured(&[
        &format!("ssl.keystore.location={}", store.display()),
        "sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512,PLAIN",
        "listener.name.sasl_ssl.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_carol=\"carols\";",
        "scram.first.users=SCRAM-SHA-512=[name=admin,password=admins]",
        // Clients that use this mechanism must re-authenticate during the test.
        "listener.name.sasl_ssl.scram-sha-512.connections.max.reauth.ms=3000",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        // The test administers the broker through the unauthenticated listener.
        "super.users=User:admin;User:ANONYMOUS",
    ])?;
    let plain = ["--bootstrap-server", broker.address.as_str()];
    let add = "SCRAM-SHA-256=[password=alices]";
    let user = [
        "--alter",
        "--entity-type",
        "users",
        "--entity-name",
        "alice",
        "--add-config",
        add,
    ];
    tools::ok(tools::CONFIGS, &[&plain[..], &user].concat(), "")?;
    let shown = ["--describe", "--entity-type", "users"];
    let shown = tools::ok(tools::CONFIGS, &[&plain[..], &shown].concat(), "")?;
    ensure!(
        shown.contains("user-principal 'alice'") && shown.contains("iterations=4096"),
        "{shown}"
    );
    for user in ["alice", "carol"] {
        let principal = format!("User:{user}");
        let allow = ["--add", "--allow-principal", &principal];
        let open = ["--topic", "open-", "--resource-pattern-type", "prefixed"];
        // The user needs group permissions too: librdkafka always looks up its group's coordinator, and kafkajs creates and deletes a temporary group.
        for what in [
            [&["--producer"], &open[..]].concat(),
            [&["--operation", "Read"], &open[..]].concat(),
            vec![
                "--operation",
                "Read",
                "--operation",
                "Delete",
                "--group",
                "*",
            ],
        ] {
            tools::ok(ACLS, &[&plain[..], &allow, &what].concat(), "")?;
        }
    }
    let listed = tools::ok(
        ACLS,
        &[
            &plain[..],
            &[
                "--list",
                "--topic",
                "open-x",
                "--resource-pattern-type",
                "match",
            ],
        ]
        .concat(),
        "",
    )?;
    ensure!(
        listed.contains("principal=User:alice") && listed.contains("operation=WRITE"),
        "{listed}"
    );
    old_librdkafka(&secured, &ca)?;
    // These two clients also have their own SASL implementations.
    let clients = LANGUAGES.into_iter().chain(["python-kafka", "go-sarama"]);
    each(clients.map(|name| (name, ())).collect(), |name, ()| {
        let client = CLIENTS.iter().find(|client| client.name == name);
        one_client(client.context("no such client")?, &secured, &ca)
    })?;
    Ok(())
}

/// Debian's kcat sends its nonce twice.
fn old_librdkafka(address: &str, ca: &Path) -> Result<()> {
    let ca = format!("ssl.ca.location={}", ca.display());
    let log_in = |password: &str| {
        let password = format!("sasl.password={password}");
        let options = [
            "security.protocol=SASL_SSL",
            "sasl.mechanisms=SCRAM-SHA-256",
            "sasl.username=alice",
            &password,
            &ca,
        ];
        let options = options.iter().flat_map(|option| ["-X", option]);
        kcat::run(
            address,
            &[&["-L", "-m", "10"], &options.collect::<Vec<_>>()[..]].concat(),
            b"",
        )
    };
    let listed = String::from_utf8(log_in("alices")?)?;
    ensure!(listed.contains("1 brokers"), "{listed}");
    ensure!(
        log_in("wrong").is_err(),
        "it was let in with a wrong password"
    );
    Ok(())
}

fn one_client(client: &Client, address: &str, ca: &Path) -> Result<()> {
    let log_in = |how: &str| {
        let login = format!("{how} {}", ca.display());
        let name = format!("{}-{}", client.name, how.replace(' ', "-"));
        client.new_driver_as(&name, address, &login)
    };
    let (open, closed) = (paths::unique("open"), paths::unique("closed"));
    let mut admin = log_in("SCRAM-SHA-512 admin admins")?;
    let started = Instant::now();
    for topic in [&open, &closed] {
        admin.call("create_topic", json!({"topic": topic, "partitions": 1}))?;
    }
    let records = json!([{"key": null, "value": "YQ=="}]);
    let produce = |topic: &str| json!({"topic": topic, "records": records});
    for how in ["SCRAM-SHA-256 alice alices", "PLAIN carol carols"] {
        let mut user = log_in(how)?;
        user.call("produce", produce(&open))
            .with_context(|| how.to_owned())?;
        let from =
            json!({"topic": open, "partition": 0, "offset": 0, "count": 1, "timeout_ms": 20_000});
        let read: Vec<Value> = user.get("consume", from, "records")?;
        ensure!(read.len() == 1, "{how}: {read:?}");
        // Matches both "authorization" and "not authorized".
        refused(user.call("produce", produce(&closed)), "authoriz")?;
    }
    // These clients report the authentication error only in their logs, or their drivers exit, so any message is accepted.
    let told = match client.name {
        "python-confluent" | "node-kafkajs" | "python-kafka" | "go-sarama" => "",
        _ => "authentication",
    };
    let strangers = [
        "SCRAM-SHA-256 alice wrong",
        "SCRAM-SHA-512 admin wrong",
        "PLAIN carol wrong",
    ];
    each(strangers.map(|how| (how, ())).into(), |how, ()| {
        let stranger = log_in(how);
        refused(
            stranger.and_then(|mut stranger| stranger.call("list_topics", json!({}))),
            told,
        )
    })?;
    // Wait until the first session has expired.
    thread::sleep(Duration::from_millis(3000).saturating_sub(started.elapsed()));
    admin.call("list_topics", json!({}))?;
    Ok(())
}

/// Checks that the call failed with an error that contains `told`, ignoring case.
pub(super) fn refused(outcome: Result<Value>, told: &str) -> Result<()> {
    let error = format!("{:#}", outcome.err().context("it was let through")?);
    ensure!(error.to_lowercase().contains(told), "{error}");
    Ok(())
}
