//! The `dohle` commands and the console, on a cluster with TLS, authentication and ACLs.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use dohle_testkit::process::output_with_input;
use serde_json::Value;

use super::Test;
use super::explain::dated;
use super::security::certificates;
use crate::binary;
use crate::broker::Broker;

pub fn listed() -> Vec<Test> {
    vec![Test::new("dohle::command_line", |_| command_line()).ours_only()]
}

/// A command-line user with their own config file.
struct Person {
    address: String,
    config: PathBuf,
}

/// A command's exit status and output.
struct Said {
    is_ok: bool,
    out: String,
    err: String,
}

impl Person {
    fn types(&self, words: &str, input: &str) -> Result<Said> {
        let mut command = Command::new(binary::dohle()?);
        command
            .args(words.split_whitespace())
            .args(["--bootstrap-server", &self.address, "--command-config"])
            .arg(&self.config)
            .env("DOHLE_PASSWORD", "alices");
        let ended = output_with_input(&mut command, input.as_bytes())?;
        Ok(Said {
            is_ok: ended.status.success(),
            out: String::from_utf8(ended.stdout)?,
            err: String::from_utf8(ended.stderr)?,
        })
    }

    fn gets(&self, words: &str, input: &str) -> Result<String> {
        let said = self.types(words, input)?;
        ensure!(said.is_ok, "{words}: {}{}", said.out, said.err);
        Ok(said.out)
    }

    /// Checks that the command fails with a message that contains `part`.
    fn hears(&self, words: &str, part: &str) -> Result<()> {
        let said = self.types(words, "")?;
        ensure!(
            !said.is_ok && said.err.contains(part),
            "{words}: {}{}",
            said.out,
            said.err
        );
        Ok(())
    }
}

const JAAS: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
const HOSTILE: &str = "<script>alert(1)</script>";

fn command_line() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (ca, store) = certificates(dir.path())?;
    let (broker, address) = Broker::start_secured(&[
        &format!("ssl.keystore.location={}", store.display()),
        "sasl.enabled.mechanisms=SCRAM-SHA-256",
        "scram.first.users=SCRAM-SHA-256=[name=admin,password=admins]",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:admin",
    ])?;
    let person = |name: &str, password: &str| {
        let config = dir.path().join(format!("{name}-{password}.properties"));
        let login = format!("{JAAS} username=\"{name}\" password=\"{password}\";");
        let ca = ca.display();
        fs::write(
            &config,
            format!(
                "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\nsasl.jaas.config={login}\nssl.truststore.location={ca}\n"
            ),
        )?;
        anyhow::Ok(Person {
            address: address.clone(),
            config,
        })
    };
    let (admin, alice) = (person("admin", "admins")?, person("alice", "alices")?);
    records(&admin)?;

    alice.hears(
        "topics list",
        "authentication failed for alice (SCRAM-SHA-256)",
    )?;
    admin.gets("users set alice", "")?;
    ensure!(admin.gets("users list", "")?.contains("alice"), "no alice");
    let topics = alice.gets("topics list --json", "")?;
    ensure!(topics.is_empty(), "alice sees {topics}");
    alice.hears("consume orders", "TOPIC_AUTHORIZATION_FAILED")?;
    admin.gets("acls allow User:alice read topic/ord*", "")?;
    let read = alice.gets("consume orders --raw --key ^b", "")?;
    ensure!(read == format!("{HOSTILE}\n"), "{read}");
    admin.gets("topics create secret timed --partitions 2", "")?;
    admin.gets("produce secret a b", "")?;
    admin.gets("groups reset watched --topic secret --to start --yes", "")?;
    admin.gets("acls allow User:alice describe group/watched", "")?;
    let timed = |partition| {
        let records = [dated("early", 9_000)?, dated("late", 0)?];
        admin.gets(
            &format!("produce timed --json --partition {partition}"),
            &records.concat(),
        )
    };
    timed(0).and_then(|_| timed(1))?;
    console(&broker)?;
    // Quotas require more than the Describe permission on the cluster.
    admin.gets("acls allow User:alice describe cluster", "")?;
    admin.gets("quotas set --client limited produce=1000", "")?;
    for (name, sees) in [("alice", false), ("admin", true)] {
        let (status, page) = broker.http_ask("/access", &login(name))?;
        ensure!(
            status == 200 && page.contains("limited") == sees,
            "{name}: {page}"
        );
    }
    Ok(())
}

fn login(name: &str) -> String {
    let login = BASE64.encode(format!("{name}:{name}s"));
    format!("Authorization: Basic {login}\r\n")
}

fn records(admin: &Person) -> Result<()> {
    admin.gets("topics create orders copy --partitions 3", "")?;
    admin.hears("topics create orders", "TOPIC_ALREADY_EXISTS")?;
    admin.gets(
        "produce orders --separator : --header via=test --compression zstd",
        &format!("a:1\na:2\nb:{HOSTILE}\n"),
    )?;
    let read = admin.gets("consume orders --json", "")?;
    ensure!(read.lines().count() == 3, "{read}");
    admin.gets("produce copy --json", &read)?;
    let copied = admin.gets("consume copy --json", "")?;
    // Extracts the contents of the records, preserving their order within each partition.
    let content = |text: &str| -> Result<Vec<[String; 5]>> {
        let lines = text.lines().map(|line| {
            let record: Value = serde_json::from_str(line)?;
            let fields = ["partition", "offset", "timestamp", "key", "value"];
            Ok(fields.map(|field| record[field].to_string()))
        });
        let mut records = lines.collect::<Result<Vec<_>>>()?;
        records.sort();
        Ok(records)
    };
    ensure!(content(&read)? == content(&copied)?, "{read}\n{copied}");
    let last = admin.gets("consume orders --from -1 --value ^2 --raw", "")?;
    ensure!(last == "2\n", "{last}");

    admin.hears(
        "log trim orders --before 1798006500000",
        "nothing was deleted",
    )?;
    let full = Command::new(binary::dohle()?)
        .args([
            "consume",
            "orders",
            "--bootstrap-server",
            &admin.address,
            "--command-config",
        ])
        .arg(&admin.config)
        .stdout(fs::File::options().write(true).open("/dev/full")?)
        .output()?;
    ensure!(
        full.status.code() == Some(1),
        "a full disk is no success: {full:?}"
    );

    admin.gets("configs set topic/orders retention.ms=60s --yes", "")?;
    admin.hears(
        "topics alter orders --partitions 1 --config retention.ms=1ms",
        "INVALID_PARTITIONS",
    )?;
    let described = admin.gets("topics describe orders", "")?;
    ensure!(described.contains("retention.ms=1min"), "{described}");
    admin.gets("groups reset readers --to end --topic orders --yes", "")?;
    let group = admin.gets("groups describe readers", "")?;
    ensure!(group.contains("lag 0"), "{group}");
    admin.gets("topics delete copy", "")?;
    admin.hears("consume copy", "UNKNOWN_TOPIC_OR_PARTITION")
}

fn console(broker: &Broker) -> Result<()> {
    let (status, page) = broker.http_ask("/console", "")?;
    ensure!(status == 401, "a stranger: {status} {page}");
    let (status, page) = broker.http_ask("/console/topics", &login("alice"))?;
    ensure!(status == 200 && page.contains("orders"), "{status} {page}");
    let (status, page) = broker.http_ask("/console/topics/orders", &login("alice"))?;
    ensure!(
        status == 200 && page.contains("alert(1)"),
        "{status} {page}"
    );
    ensure!(!page.contains(HOSTILE), "{page}");
    // Resources that the user may not see are reported as nonexistent.
    let hidden = "/console/topics/__consumer_offsets";
    let (status, page) = broker.http_ask(hidden, &login("alice"))?;
    ensure!(status == 404, "{status} {page}");
    let (status, page) = broker.http_ask(hidden, &login("admin"))?;
    ensure!(status == 200, "{status} {page}");
    for (path, refused) in [
        ("/explain", 403),
        ("/explain/disk", 403),
        ("/explain/broker/1", 403),
        ("/explain/client/dohle", 403),
        ("/explain/retention/orders", 403),
        ("/clients", 403),
        ("/memory", 403),
        ("/zones", 403),
        ("/explain/group/readers", 404),
        ("/explain/partition/__consumer_offsets-0", 404),
        ("/topics/__consumer_offsets/messages.csv", 404),
    ] {
        let statuses = [
            broker.http_ask(path, &login("alice"))?.0,
            broker.http_ask(path, &login("admin"))?.0,
        ];
        ensure!(statuses == [refused, 200], "{path}: {statuses:?}");
    }
    // The user may see this group, but not the topic in which it lags.
    for path in ["/groups", "/groups/watched", "/explain/group/watched"] {
        let (status, page) = broker.http_ask(path, &login("alice"))?;
        let is_told = ["secret", "\"lag\":2", "lag of 2", "2]"]
            .iter()
            .any(|part| page.contains(part));
        ensure!(
            status == 200 && page.contains("watched") && !is_told,
            "{path}: {page}"
        );
    }
    // Reading from a point in time returns the earliest records across all partitions.
    let (_, first) =
        broker.http_ask("/topics/timed/messages?from=start&count=2", &login("admin"))?;
    ensure!(
        first.lines().count() == 2 && !first.contains("late"),
        "{first}"
    );
    Ok(())
}
