//! The procedures of "Change the secret or TLS without downtime" in `docs/security.md`, in one cluster under a producer's load.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::Result;
use dohle_testkit::certificates::Authority;
use dohle_testkit::{process, wait};
use rdkafka::producer::Producer as _;

use super::Test;
use super::load::{self, PARTITIONS, TOPIC};
use super::replication::{create, wait_until_in_sync};
use super::rolling::under_load;
use crate::binary;
use crate::ensemble::{Cluster, Nodes as _};

const OLD_SECRET: &str = "the-old-secret-of-the-test";
const NEW_SECRET: &str = "the-new-secret-of-the-test";

pub fn listed() -> Vec<Test> {
    vec![Test::new("peer_credentials::change_without_a_failed_write", change).ours_only()]
}

fn change(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    let mut operator = Operator {
        cluster: &cluster,
        restarts: Vec::new(),
    };
    // `dohle cluster` always configures a secret.
    for node in 1..=cluster.nodes {
        operator.edit(node, &[("secret.file", "")])?;
    }
    cluster.restart_all()?;
    cluster.wait_until_whole()?;
    create(&cluster.bootstrap(), TOPIC, PARTITIONS)?;
    let producer = load::producer(&cluster.bootstrap())?;
    let files = tempfile::tempdir()?;
    under_load(&producer, || {
        turn_on_and_change_the_secret(&mut operator)?;
        turn_on_tls_and_change_the_ca(&mut operator, files.path())?;
        Ok(operator.restarts)
    })?;
    producer.context().check_all_read(&cluster.bootstrap())
}

fn turn_on_and_change_the_secret(operator: &mut Operator<'_>) -> Result<()> {
    operator.roll(&[("secret", OLD_SECRET), ("secret.mode", "allow")])?;
    operator.wait_for_finding(Some("set ensemble.secret.mode=prefer on nodes 1, 2 and 3"))?;
    operator.roll(&[("secret.mode", "prefer")])?;
    operator.roll(&[("secret.mode", "")])?;

    operator.roll(&[("secret.alternate", NEW_SECRET)])?;
    operator.roll(&[("secret", NEW_SECRET), ("secret.alternate", OLD_SECRET)])?;
    operator.wait_for_finding(Some("remove ensemble.secret.alternate"))?;
    operator.roll(&[("secret.alternate", "")])?;
    operator.wait_for_finding(None)
}

fn turn_on_tls_and_change_the_ca(operator: &mut Operator<'_>, dir: &Path) -> Result<()> {
    let create = |name: &str| -> Result<(String, String)> {
        let path = dir.join(name);
        let node = Authority::create(&path).issue("node", &["localhost"], 2099);
        let store = node.key.serialize_pem() + &node.certificate.pem();
        Ok((fs::read_to_string(path)?, store))
    };
    let ((old_ca, old_store), (new_ca, new_store)) = (create("old")?, create("new")?);
    let [ca, store] = ["ca.pem", "node.pem"].map(|name| dir.join(name).display().to_string());
    fs::write(&ca, &old_ca)?;
    fs::write(&store, old_store)?;
    operator.roll(&[
        ("tls.ca.file", &ca),
        ("tls.certificate.file", &store),
        ("tls.key.file", &store),
        ("tls.mode", "allow"),
    ])?;
    operator.roll(&[("tls.mode", "prefer")])?;
    operator.wait_for_finding(Some("set ensemble.tls.mode=require on nodes 1, 2 and 3"))?;
    operator.roll(&[("tls.mode", "")])?;

    // The procedure needs no restart. Here, node 1 restarts to open new connections, for which nodes 2 and 3 must have reloaded the files.
    for (file, text, remedy) in [
        (
            &ca,
            old_ca + &new_ca,
            Some("from the new CA on nodes 1, 2 and 3"),
        ),
        (
            &store,
            new_store,
            Some("remove the old CA from ensemble.tls.ca.file on nodes 1, 2 and 3"),
        ),
        (&ca, new_ca, None),
    ] {
        let next = dir.join("next");
        fs::write(&next, text)?;
        fs::rename(&next, file)?;
        operator.restart(1)?;
        operator.wait_for_finding(remedy)?;
    }
    Ok(())
}

struct Operator<'a> {
    cluster: &'a Cluster,
    restarts: Vec<Instant>,
}

impl Operator<'_> {
    /// The names lack the prefix `ensemble.`. An empty value removes the option.
    fn edit(&self, node: u16, options: &[(&str, &str)]) -> Result<()> {
        let file = self.cluster.node_dir(node).join("dohle.toml");
        let text = fs::read_to_string(&file)?;
        let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
        for (name, value) in options {
            let start = format!("\"ensemble.{name}\" = ");
            lines.retain(|line| !line.starts_with(&start));
            lines.extend((!value.is_empty()).then(|| format!("{start}{value:?}")));
        }
        Ok(fs::write(file, lines.join("\n"))?)
    }

    fn restart(&mut self, node: u16) -> Result<()> {
        self.restarts.push(Instant::now());
        self.cluster.restart(node)?;
        self.cluster.wait_until_whole()?;
        wait_until_in_sync(self.cluster, TOPIC)
    }

    fn roll(&mut self, options: &[(&str, &str)]) -> Result<()> {
        (1..=self.cluster.nodes).try_for_each(|node| {
            self.edit(node, options)?;
            self.restart(node)
        })
    }

    /// Waits until `dohle explain` reports this remedy, or nothing about peer connections.
    fn wait_for_finding(&self, remedy: Option<&str>) -> Result<()> {
        let mut explain = Command::new(binary::dohle()?);
        explain.args(["explain", "--json", "-b", &self.cluster.address(1)]);
        wait::soon(remedy.unwrap_or("no unfinished change"), || {
            let text = process::printed(&mut explain);
            Ok(match remedy {
                Some(remedy) => text.contains(remedy),
                None => !text.contains("are still accepted"),
            })
        })
    }
}
