//! Changes certificates, users and ACLs while clients are connected. For example, `kafka-configs` gives a running broker certificates
//! that clients must reject.

use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context as _, Result, anyhow};
use dohle_testkit::certificates::Authority;
use dohle_testkit::wait;
use serde_json::{Value, json};

use super::Test;
use super::security::{ACLS, refused};
use super::security_tokens::{client, list_topics};
use crate::broker::Broker;
use crate::driver::Driver;
use crate::{paths, tools};

pub(super) const LANGUAGES: [&str; 4] =
    ["java-4.4.0", "python-confluent", "go-franz", "node-kafkajs"];

pub fn listed() -> Vec<Test> {
    let needs = [super::tools::NEEDS, &["python3", "go", "node", "npm"]].concat();
    vec![
        Test::new("security::certificates_that_nobody_believes", |_| {
            certificates()
        })
        .needs(&needs)
        .ours_only(),
        Test::new("security::users_changed_while_connected", |_| users())
            .needs(&needs)
            .ours_only(),
    ]
}

fn write_store(by: &Authority, path: PathBuf, host: &str, last_year: i32) -> PathBuf {
    by.issue("broker", &[host], last_year).write(&path);
    path
}

/// Runs `check` for all clients concurrently.
pub(super) fn each<T: Send>(
    clients: Vec<(&'static str, T)>,
    check: impl Fn(&str, &mut T) -> Result<()> + Sync,
) -> Result<Vec<(&'static str, T)>> {
    let check = &check;
    thread::scope(|scope| {
        let running = clients.into_iter().map(|(name, mut client)| {
            scope.spawn(move || {
                check(name, &mut client).with_context(|| name)?;
                Ok((name, client))
            })
        });
        let running: Vec<_> = running.collect();
        let ended = running.into_iter().map(|running| running.join());
        ended
            .map(|ended| ended.map_err(|_| anyhow!("a client's thread ended by a panic"))?)
            .collect()
    })
}

fn certificates() -> Result<()> {
    const LATE: i32 = 2090;
    let dir = tempfile::tempdir()?;
    let file = |name: &str| dir.path().join(name);
    let ca = file("ca.pem");
    let (known, stranger) = (
        Authority::create(&ca),
        Authority::create(&file("stranger.pem")),
    );
    let good = write_store(&known, file("good.pem"), "127.0.0.1", LATE);
    let (broker, secured) = Broker::start_secured(&[
        &format!(
            "listener.name.sasl_ssl.ssl.keystore.location={}",
            good.display()
        ),
        // Otherwise the broker rejects a new certificate for a different host.
        "ssl.allow.san.changes=true",
        "sasl.enabled.mechanisms=SCRAM-SHA-256",
        "scram.first.users=SCRAM-SHA-256=[name=alice,password=alices]",
    ])?;
    let show = |store: &Path| {
        let option = format!(
            "listener.name.sasl_ssl.ssl.keystore.location={}",
            store.display()
        );
        let server = ["--bootstrap-server", &broker.address];
        let broker = ["--alter", "--entity-type", "brokers", "--entity-name", "1"];
        let args = [&server[..], &broker, &["--add-config", &option]].concat();
        tools::ok(tools::CONFIGS, &args, "")
    };
    let log_in = |name: &str| -> Result<Value> {
        list_topics(&mut client(
            name,
            &secured,
            "SCRAM-SHA-256 alice alices",
            &ca,
        )?)
    };
    let all = || LANGUAGES.map(|name| (name, ())).to_vec();
    each(all(), |name, ()| log_in(name).map(drop))?;
    let mut inside = client("java-4.4.0", &secured, "SCRAM-SHA-256 alice alices", &ca)?;
    // The client connects first to the bootstrap address, and then to the advertised one.
    for _ in 0..3 {
        list_topics(&mut inside)?;
    }
    let bad = [
        write_store(&known, file("elsewhere.pem"), "elsewhere.example", LATE),
        write_store(&stranger, file("strangers.pem"), "127.0.0.1", LATE),
    ];
    for store in bad {
        show(&store)?;
        wait::soon("the other key is shown", || Ok(log_in("go-franz").is_err()))?;
        let outcome = each(all(), |name, ()| {
            // librdkafka and kafkajs report the error only in their logs.
            let told = match name {
                "java-4.4.0" => "ssl handshake failed",
                "go-franz" => "certificate",
                _ => "",
            };
            refused(log_in(name), told)
        });
        outcome.with_context(|| store.display().to_string())?;
        // Existing connections are unaffected by the new certificate.
        list_topics(&mut inside)?;
    }
    show(&good)?;
    wait::until("the good key is shown again", wait::SOON, || {
        Ok(log_in("go-franz").ok())
    })?;
    each(all(), |name, ()| log_in(name).map(drop))?;
    let expired = write_store(&known, file("expired.pem"), "127.0.0.1", 2021);
    for (store, reason) in [
        (expired, "has expired"),
        (file("missing.pem"), "missing.pem"),
    ] {
        let taken = show(&store).err().context("it was taken")?;
        let told = format!("{taken:#}");
        anyhow::ensure!(told.contains(reason), "{told}");
    }
    each(all(), |name, ()| log_in(name).map(drop))?;
    Ok(())
}

fn users() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (ca, store) = super::security::certificates(dir.path())?;
    let (broker, secured) = Broker::start_secured(&[
        &format!("ssl.keystore.location={}", store.display()),
        "sasl.enabled.mechanisms=SCRAM-SHA-256",
        "scram.first.users=SCRAM-SHA-256=[name=alice,password=old]",
        "connections.max.reauth.ms=4000",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS",
    ])?;
    let server = ["--bootstrap-server", broker.address.as_str()];
    let topic = paths::unique("changing");
    let create = ["--create", "--topic", &topic, "--partitions", "1"];
    tools::ok(tools::TOPICS, &[&server[..], &create].concat(), "")?;
    let acl = |what: &[&str]| {
        let whose = ["--allow-principal", "User:alice", "--topic", &topic];
        let args = [&server[..], what, &whose, &["--producer"]].concat();
        tools::ok(ACLS, &args, "")
    };
    let produce = |driver: &mut Driver| {
        let records = json!([{"key": null, "value": "YQ=="}]);
        driver.call("produce", json!({"topic": topic, "records": records}))
    };
    let log_in = |name: &str, password: &str| {
        let how = format!("SCRAM-SHA-256 alice {password}");
        client(name, &secured, &how, &ca)
    };
    acl(&["--add"])?;
    let drivers = LANGUAGES.map(|name| Ok((name, log_in(name, "old")?)));
    let drivers = drivers.into_iter().collect::<Result<Vec<_>>>()?;
    let drivers = each(drivers, |_, driver| produce(driver).map(drop))?;
    // Deleting an ACL also affects existing connections.
    acl(&["--remove", "--force"])?;
    let drivers = each(drivers, |_, driver| {
        refused(produce(driver), "authorization")
    })?;
    acl(&["--add"])?;
    let drivers = each(drivers, |_, driver| produce(driver).map(drop))?;
    // The password is checked again when a session expires.
    let user = [
        "--alter",
        "--entity-type",
        "users",
        "--entity-name",
        "alice",
    ];
    let change = ["--add-config", "SCRAM-SHA-256=[password=new]"];
    tools::ok(tools::CONFIGS, &[&server[..], &user, &change].concat(), "")?;
    each(drivers, |_, driver| {
        wait::soon("it is out", || Ok(produce(driver).is_err()))
    })?;
    let drivers = LANGUAGES.map(|name| Ok((name, log_in(name, "new")?)));
    let drivers = drivers.into_iter().collect::<Result<Vec<_>>>()?;
    let drivers = each(drivers, |_, driver| produce(driver).map(drop))?;
    let remove = ["--delete-config", "SCRAM-SHA-256"];
    tools::ok(tools::CONFIGS, &[&server[..], &user, &remove].concat(), "")?;
    each(drivers, |_, driver| {
        wait::soon("it is out", || Ok(produce(driver).is_err()))
    })?;
    Ok(())
}
