//! Clusters of real `dohle` processes. `Nodes` is the interface that tests use to control any cluster. `Cluster` implements it on
//! loopback, using `dohle cluster` to start and kill nodes. See `netns` for a cluster with network faults.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::process::{self, Process, log_tail};
use dohle_testkit::{http, ports, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::broker::Broker;
use crate::switch::Switch;
use crate::{binary, paths};

/// The distance from a node's Kafka port to its HTTP port.
const HTTP: u16 = 200;

/// The nodes of a cluster, numbered from 1.
pub trait Nodes: Sync {
    fn nodes(&self) -> u16;
    /// The number of brokers. They are the first nodes, and the remaining nodes are dedicated controllers.
    fn brokers(&self) -> u16 {
        self.nodes()
    }
    fn address(&self, node: u16) -> String;
    fn http(&self, node: u16) -> String;
    fn kill(&self, node: u16) -> Result<()>;
    /// Restarts a node. The node may not be ready yet when this returns.
    fn restart(&self, node: u16) -> Result<()>;
    /// Kills all nodes at once.
    fn kill_all(&self) -> Result<()> {
        (1..=self.nodes()).try_for_each(|node| self.kill(node))
    }

    fn restart_all(&self) -> Result<()> {
        (1..=self.nodes()).try_for_each(|node| self.restart(node))
    }

    fn signal(&self, node: u16, signal: Signal) -> Result<()>;
    fn log_tail(&self, node: u16) -> String;
    /// The node's log directory.
    fn data_dir(&self, node: u16) -> PathBuf;
    /// Fails if a process that should be running has exited.
    fn check(&self) -> Result<()>;

    /// The network switch between the nodes, if the cluster supports network faults.
    fn switch(&self) -> Option<&Switch> {
        None
    }

    /// A node's view of the ensemble.
    fn ensemble(&self, node: u16) -> Result<Value> {
        Ok(serde_json::from_str(&self.http_get(node, "/ensemble")?)?)
    }

    fn http_get(&self, node: u16, path: &str) -> Result<String> {
        let login = http::metrics_login(&self.data_dir(node), path);
        http::get_with(&self.http(node), path, &login, Duration::from_secs(10))
    }

    /// Waits until the segment files of every broker contain all of its records. All brokers must be running.
    fn wait_for_segment_files(&self) -> Result<()> {
        (1..=self.brokers())
            .try_for_each(|node| wait::for_segment_files(|path| self.http_get(node, path)))
    }

    /// The node that reports itself as the ensemble leader.
    fn leader(&self) -> Result<u16> {
        wait::until("a node leads", wait::SOON, || {
            Ok((1..=self.nodes()).find(|node| {
                self.ensemble(*node)
                    .is_ok_and(|shown| shown["role"] == "leader" && shown["quorum"].is_object())
            }))
        })
    }

    /// Waits until every node is up to date and no broker is fenced.
    fn wait_until_whole(&self) -> Result<()> {
        let whole = wait::until("all nodes are up to date", wait::SOON, || {
            self.check()?;
            let Ok(shown) = self.ensemble(self.leader()?) else {
                return Ok(None);
            };
            let all = |list: &Value, count: u16, right: fn(&Value) -> bool| {
                let list = list.as_array();
                list.is_some_and(|l| l.len() == usize::from(count) && l.iter().all(right))
            };
            let members = &shown["quorum"]["members"];
            let members = all(members, self.nodes(), |m| m["up_to_date"] == true);
            let brokers = all(&shown["brokers"], self.brokers(), |b| b["fenced"] == false);
            Ok((members && brokers).then_some(()))
        });
        whole.with_context(|| self.state())
    }

    /// Each node's view of the ensemble and the end of its log, for diagnosing a failure.
    fn state(&self) -> String {
        let nodes = (1..=self.nodes()).map(|node| {
            let shown = match self.ensemble(node) {
                Ok(shown) => shown.to_string(),
                Err(error) => format!("{error:#}"),
            };
            format!("node {node}: {shown}\n{}\n", self.log_tail(node))
        });
        nodes.collect()
    }
}

/// A cluster on the loopback interface.
pub struct Cluster {
    pub nodes: u16,
    brokers: u16,
    dir: PathBuf,
    port: u16,
    command: Process,
}

impl Cluster {
    /// Starts a cluster, and returns when all nodes are ready.
    pub fn start(nodes: u16, set: &[&str]) -> Result<Self> {
        Self::start_of(&binary::dohle()?, nodes, set)
    }

    /// Starts the given numbers of brokers and dedicated controllers. The controllers' ids follow the brokers'.
    pub fn start_apart(brokers: u16, controllers: u16, set: &[&str]) -> Result<Self> {
        Self::start_layout(&binary::dohle()?, brokers, controllers, set)
    }

    /// Starts the nodes with another release's binary. A node that is restarted later runs the current release.
    pub fn start_of(program: &Path, nodes: u16, set: &[&str]) -> Result<Self> {
        Self::start_layout(program, nodes, 0, set)
    }

    /// Starts a cluster of an older release, and upgrades every node without finishing the upgrade.
    pub fn upgraded(older: &Path, nodes: u16, set: &[&str]) -> Result<Self> {
        let cluster = Self::start_of(older, nodes, set)?;
        cluster.restart_all()?;
        cluster.wait_until_whole()?;
        Ok(cluster)
    }

    /// Restarts a node with another release's binary.
    pub fn restart_with(&self, program: &Path, node: u16) -> Result<()> {
        let mut command = Command::new(program);
        command.args(["cluster", "restart", &node.to_string(), "--dir"]);
        process::run(command.arg(&self.dir)).with_context(|| self.log_tail(node))?;
        let running = fs::read_link(format!("/proc/{}/exe", self.pid(node)?.as_raw_nonzero()))?;
        ensure!(
            running == program.canonicalize()?,
            "node {node} runs {running:?}"
        );
        Ok(())
    }

    fn start_layout(program: &Path, brokers: u16, controllers: u16, set: &[&str]) -> Result<Self> {
        let nodes = brokers + controllers;
        let dir = paths::work_dir().join("run").join(paths::unique("cluster"));
        fs::create_dir_all(&dir)?;
        let port = ports::for_cluster(nodes)?;
        let log = dir.join("cluster.log");
        let mut command = Command::new(program);
        for option in set {
            command.args(["--set", option]);
        }
        command
            .args(["cluster", "--nodes", &brokers.to_string()])
            .args(["--port", &port.to_string(), "--dir"])
            .arg(&dir);
        // An older release does not know the option.
        if controllers > 0 {
            command.args(["--controllers", &controllers.to_string()]);
        }
        let mut cluster = Self {
            nodes,
            brokers,
            dir,
            port,
            command: Process::start(&mut command, &log)?,
        };
        let ready = cluster.command.wait_until(&log, wait::SOON, &|| {
            fs::read_to_string(&log).is_ok_and(|text| text.contains("bootstrap.servers="))
        });
        ready.with_context(|| cluster.state())?;
        Ok(cluster)
    }

    /// Starts an additional node as an observer. The other nodes reach it on port `listener`.
    pub fn join(&self, node: u16, listener: u16, options: &[&str]) -> Result<Broker> {
        let ours = fs::read_to_string(self.node_dir(1).join("dohle.toml"))?;
        let mut lines = ours.lines();
        let voters = lines.find_map(|line| line.strip_prefix("\"ensemble.voters\" = "));
        let voters = voters.context("no ensemble.voters")?.trim_matches('"');
        let own = [
            format!("node.id={node}"),
            format!("ensemble.voters={voters}"),
            format!("ensemble.listener=localhost:{listener}"),
            format!("ensemble.secret.file={}", self.dir.join("secret").display()),
        ];
        let own = own.iter().map(String::as_str);
        Broker::start(&own.chain(options.iter().copied()).collect::<Vec<_>>())
    }

    /// Closes the terminal of `dohle cluster`, and waits until the command has ended.
    pub fn hang_up(&mut self) -> Result<()> {
        self.command.stop(Signal::HUP, wait::SOON).map(drop)
    }

    pub fn bootstrap(&self) -> String {
        let all: Vec<_> = (1..=self.brokers).map(|node| self.address(node)).collect();
        all.join(",")
    }

    pub fn node_dir(&self, node: u16) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    /// Runs a `dohle cluster` subcommand on this cluster's directory.
    pub fn tell(&self, words: &[&str]) -> Result<String> {
        let mut command = Command::new(binary::dohle()?);
        command.current_dir(&self.dir).arg("cluster").args(words);
        process::run(command.arg("--dir").arg(&self.dir))
    }

    fn tell_all(&self, word: &str) -> Result<()> {
        let nodes: Vec<String> = (1..=self.nodes).map(|node| node.to_string()).collect();
        let words = std::iter::once(word).chain(nodes.iter().map(String::as_str));
        self.tell(&words.collect::<Vec<_>>()).map(drop)
    }

    pub fn pid(&self, node: u16) -> Result<Pid> {
        let text = fs::read_to_string(self.node_dir(node).join("pid"))?;
        Pid::from_raw(text.trim().parse()?).context("no such process")
    }
}

impl Nodes for Cluster {
    fn nodes(&self) -> u16 {
        self.nodes
    }

    fn brokers(&self) -> u16 {
        self.brokers
    }

    fn address(&self, node: u16) -> String {
        format!("localhost:{}", self.port + node - 1)
    }

    fn http(&self, node: u16) -> String {
        format!("localhost:{}", self.port + node - 1 + HTTP)
    }

    fn kill(&self, node: u16) -> Result<()> {
        self.tell(&["kill", &node.to_string()]).map(drop)
    }

    fn restart(&self, node: u16) -> Result<()> {
        self.tell(&["restart", &node.to_string()]).map(drop)
    }

    fn kill_all(&self) -> Result<()> {
        self.tell_all("kill")
    }

    /// Restarts all nodes together, because they need each other to become ready.
    fn restart_all(&self) -> Result<()> {
        self.tell_all("restart")
    }

    fn signal(&self, node: u16, signal: Signal) -> Result<()> {
        let pid = self.pid(node)?;
        kill_process(pid, signal)?;
        // Wait until the process has stopped. On a busy machine, its threads keep running until one of them has handled the signal.
        wait::soon("the node stands still", || {
            let stat = || fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
            Ok(signal != Signal::STOP || stat()?.contains(") T "))
        })
    }

    fn log_tail(&self, node: u16) -> String {
        log_tail(&self.node_dir(node).join("log"))
    }

    fn data_dir(&self, node: u16) -> PathBuf {
        self.node_dir(node).join("data")
    }

    /// Nothing to check, because `dohle cluster` monitors the nodes itself.
    fn check(&self) -> Result<()> {
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Resume any paused nodes, which could not otherwise handle the shutdown signal.
        for node in 1..=self.nodes {
            let _ = self.signal(node, Signal::CONT);
        }
        if matches!(self.command.try_wait(), Ok(None)) {
            let _ = self.command.signal(Signal::TERM);
        }
        let _ = self.command.wait();
        crate::run_dirs::discard(&self.dir);
    }
}
