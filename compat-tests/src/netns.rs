//! A cluster with a network that can fail. Each node runs in its own network namespace, and all of its traffic to other nodes and to
//! clients passes through a `Switch`. Requires root, iproute2 and `/dev/net/tun`.
//!
//! Node N is on switch port N. Port 0 is an interface of the host, where the clients run. Addresses come from 198.18.0.0/15, which RFC
//! 2544 reserves for testing. Neighbor entries are static, so a cut link drops packets without causing errors.
//!
//! Namespace names contain the id of the process that created them. Dropping a `Network` removes its namespaces. If a process exits
//! without doing so, the next run removes them and kills any processes still running in them.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use anyhow::{Context as _, Result, bail, ensure};
use dohle_testkit::process::{Process, log_tail, output_with_input};
use rustix::process::{Pid, Signal, kill_process};
use tappers::{Interface, Tap};

use crate::ensemble::Nodes;
use crate::switch::Switch;
use crate::switch::fabric::hardware_address;
use crate::{binary, paths};

const PREFIX: &str = "dohle";
const KAFKA: u16 = 9092;
const ENSEMBLE: u16 = 9192;
const HTTP: u16 = 9292;
/// The host number of the clients' address.
const CLIENTS: u16 = 254;
/// The number of /24 subnets in 198.18.0.0/15.
const SUBNETS: u32 = 512;

/// The reason why this machine cannot create such a network, if any.
pub fn forbidden() -> Option<String> {
    static TRIED: OnceLock<Option<String>> = OnceLock::new();
    let tried = TRIED.get_or_init(|| {
        let made = Network::new(1, 1);
        made.err()
            .map(|error| format!("no network namespaces can be made here ({error:#})"))
    });
    tried.clone()
}

/// A namespace for each node, and the switch between them.
pub struct Network {
    /// Dropped first, which also removes the devices.
    pub switch: Switch,
    namespaces: Vec<Namespace>,
    subnet: u32,
}

impl Network {
    pub fn new(nodes: u16, seed: u64) -> Result<Self> {
        ensure!(nodes < CLIENTS, "too many nodes");
        // Prevents two concurrent calls from choosing the same subnet.
        static MAKING: Mutex<()> = Mutex::new(());
        let _alone = MAKING.lock().unwrap_or_else(PoisonError::into_inner);
        remove_stale()?;
        let unique = paths::unique(PREFIX);
        let subnet = free_subnet()?;
        // Interface names are limited to 15 characters.
        let short = unique.trim_start_matches(PREFIX).replace('-', "d");
        let tap = |port: u16| -> Result<(String, Tap)> {
            let name = format!("{short}p{port}");
            let tap = Tap::new_named(Interface::new(&name)?);
            Ok((name, tap.context("/dev/net/tun")?))
        };
        let (name, own) = tap(0)?;
        let mut taps = vec![own];
        ip_batch(None, &interface_up(&name, subnet, 0, nodes))?;
        let mut namespaces = Vec::new();
        for node in 1..=nodes {
            let (name, own) = tap(node)?;
            let namespace = Namespace::new(format!("{unique}-{node}"))?;
            ip(&["link", "set", "dev", &name, "netns", &namespace.0])?;
            let mut lines = vec!["link set dev lo up".to_owned()];
            lines.extend(interface_up(&name, subnet, node, nodes));
            ip_batch(Some(&namespace.0), &lines)?;
            taps.push(own);
            namespaces.push(namespace);
        }
        Ok(Self {
            switch: Switch::start(taps, seed)?,
            namespaces,
            subnet,
        })
    }

    /// The address of a node.
    pub fn host(&self, port: u16) -> String {
        address(self.subnet, port)
    }

    /// Returns a command that runs `program` in a node's namespace. `ip` execs the program, so signals to the child reach it.
    pub fn command(&self, node: u16, program: impl AsRef<OsStr>) -> Command {
        let namespace = self.namespaces.get(usize::from(node).wrapping_sub(1));
        let name = namespace.map_or("", |namespace| &namespace.0);
        let mut command = Command::new("ip");
        command.args(["netns", "exec", name]).arg(program);
        command
    }

    /// Kills all processes on the nodes.
    pub fn end_all(&self) {
        for namespace in &self.namespaces {
            end_all(&namespace.0);
        }
    }
}

fn address(subnet: u32, port: u16) -> String {
    let host = if port == 0 { CLIENTS } else { port };
    format!("198.{}.{}.{host}", 18 + subnet / 256, subnet % 256)
}

/// The `ip` commands that bring up a port's interface, with its address and neighbor entries.
fn interface_up(name: &str, subnet: u32, port: u16, nodes: u16) -> Vec<String> {
    let hardware = |port: u16| {
        let bytes = hardware_address(port.into()).map(|byte| format!("{byte:02x}"));
        bytes.join(":")
    };
    let mut lines = vec![
        format!(
            "link set dev {name} address {} addrgenmode none",
            hardware(port)
        ),
        format!("address add {}/24 dev {name}", address(subnet, port)),
        format!("link set dev {name} up"),
    ];
    lines.extend((0..=nodes).filter(|other| *other != port).map(|other| {
        format!(
            "neighbour replace {} lladdr {} dev {name} nud permanent",
            address(subnet, other),
            hardware(other)
        )
    }));
    lines
}

fn ip(args: &[&str]) -> Result<String> {
    let output = Command::new("ip").args(args).output().context("ip")?;
    said(&format!("ip {}", args.join(" ")), output)
}

fn said(what: &str, output: Output) -> Result<String> {
    ensure!(
        output.status.success(),
        "{what}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn ip_batch(namespace: Option<&str>, lines: &[String]) -> Result<()> {
    let mut command = Command::new("ip");
    command.args(namespace.iter().flat_map(|name| ["-netns", name]));
    let output = output_with_input(command.args(["-batch", "-"]), lines.join("\n").as_bytes())?;
    said("ip -batch", output).map(drop)
}

/// Finds a subnet that no local interface uses.
fn free_subnet() -> Result<u32> {
    let taken = ip(&["-4", "-oneline", "address", "show"])?;
    let first = std::process::id();
    (0..SUBNETS)
        .map(|next| first.wrapping_add(next) % SUBNETS)
        .find(|subnet| !taken.contains(&format!(" {}/", address(*subnet, 0))))
        .context("no subnet is free")
}

struct Namespace(String);

impl Namespace {
    fn new(name: String) -> Result<Self> {
        ip(&["netns", "add", &name])?;
        Ok(Self(name))
    }
}

/// Kills all processes in a namespace.
fn end_all(name: &str) {
    // Ignore errors, because another test may be cleaning up the same namespace.
    for pid in ip(&["netns", "pids", name]).unwrap_or_default().lines() {
        if let Some(pid) = pid.trim().parse().ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if let Err(error) = ip(&["netns", "delete", &self.0]) {
            eprintln!("{error:#}");
        }
    }
}

/// Removes namespaces whose creator has exited, and kills the processes in them.
fn remove_stale() -> Result<()> {
    for line in ip(&["netns", "list"])?.lines() {
        let name = line.split_whitespace().next().unwrap_or_default();
        let Some(maker) = maker_of(name) else {
            continue;
        };
        if Path::new("/proc").join(maker.to_string()).exists() {
            continue;
        }
        end_all(name);
        let _ = ip(&["netns", "delete", name]);
    }
    Ok(())
}

fn maker_of(namespace: &str) -> Option<u32> {
    let rest = namespace.strip_prefix(PREFIX)?.strip_prefix('-')?;
    rest.split('-').next()?.parse().ok()
}

/// Nodes as processes in the namespaces of a network.
pub struct NetworkCluster {
    dir: PathBuf,
    processes: Mutex<Vec<Option<Process>>>,
    network: Network,
}

impl NetworkCluster {
    /// Starts all nodes, without waiting until they are ready.
    pub fn start(nodes: u16, set: &[&str], seed: u64) -> Result<Self> {
        let dir = paths::work_dir().join("run").join(paths::unique("network"));
        let network = Network::new(nodes, seed)?;
        let voters: Vec<String> = (1..=nodes)
            .map(|node| format!("{node}@{}:{ENSEMBLE}", network.host(node)))
            .collect();
        let secret: u128 = rand::random();
        for node in 1..=nodes {
            let dir = dir.join(format!("node-{node}"));
            fs::create_dir_all(&dir)?;
            let host = network.host(node);
            let mut options = vec![
                ("node.id", node.to_string()),
                ("listeners", format!("PLAINTEXT://{host}:{KAFKA}")),
                ("http.listen", format!("{host}:{HTTP}")),
                ("log.dirs", dir.join("data").display().to_string()),
                ("ensemble.voters", voters.join(",")),
                ("ensemble.secret", format!("{secret:x}")),
            ];
            for option in set {
                let (name, value) = option.split_once('=').context("KEY=VALUE")?;
                options.push((name, value.to_owned()));
            }
            let lines = options.iter();
            let lines: Vec<String> = lines
                .map(|(name, value)| format!("\"{name}\" = {value:?}\n"))
                .collect();
            fs::write(dir.join("dohle.toml"), lines.concat())?;
        }
        let cluster = Self {
            dir,
            processes: Mutex::new((0..nodes).map(|_| None).collect()),
            network,
        };
        for node in 1..=nodes {
            cluster.restart(node)?;
        }
        Ok(cluster)
    }

    fn node_dir(&self, node: u16) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    fn processes(&self) -> MutexGuard<'_, Vec<Option<Process>>> {
        self.processes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Nodes for NetworkCluster {
    fn nodes(&self) -> u16 {
        self.network.namespaces.len() as u16
    }

    fn address(&self, node: u16) -> String {
        format!("{}:{KAFKA}", self.network.host(node))
    }

    fn http(&self, node: u16) -> String {
        format!("{}:{HTTP}", self.network.host(node))
    }

    fn switch(&self) -> Option<&Switch> {
        Some(&self.network.switch)
    }

    fn kill(&self, node: u16) -> Result<()> {
        let slot = &mut self.processes()[usize::from(node) - 1];
        slot.take().context("the node does not run").map(drop)
    }

    fn restart(&self, node: u16) -> Result<()> {
        let slot = &mut self.processes()[usize::from(node) - 1];
        ensure!(slot.is_none(), "node {node} runs already");
        let dir = self.node_dir(node);
        let mut command = self.network.command(node, binary::dohle()?);
        command.arg("--config").arg(dir.join("dohle.toml"));
        command.current_dir(&dir).env("RUST_BACKTRACE", "1");
        *slot = Some(Process::start(&mut command, &dir.join("log"))?);
        Ok(())
    }

    fn signal(&self, node: u16, signal: Signal) -> Result<()> {
        let processes = self.processes();
        let child = processes[usize::from(node) - 1].as_ref();
        child.context("the node does not run")?.signal(signal)
    }

    fn check(&self) -> Result<()> {
        if let Some(failure) = self.network.switch.failure() {
            bail!(failure);
        }
        for (node, slot) in (1..).zip(self.processes().iter_mut()) {
            let child = slot
                .as_mut()
                .with_context(|| format!("node {node} is not there"))?;
            if let Some(status) = child.try_wait()? {
                bail!(
                    "node {node} has ended by itself: {status}\n{}",
                    self.log_tail(node)
                );
            }
        }
        Ok(())
    }

    fn data_dir(&self, node: u16) -> PathBuf {
        self.node_dir(node).join("data")
    }

    fn log_tail(&self, node: u16) -> String {
        log_tail(&self.node_dir(node).join("log"))
    }
}

impl Drop for NetworkCluster {
    fn drop(&mut self) {
        self.processes().clear();
        crate::run_dirs::discard(&self.dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_says_who_made_it() {
        assert_eq!(maker_of("dohle-4711-0-3"), Some(4711));
        assert_eq!(maker_of("dohle-x-0-3"), None);
        assert_eq!(maker_of("dohle"), None);
        assert_eq!(maker_of("other-4711-0-3"), None);
    }

    #[test]
    fn addresses_are_of_the_range_that_is_nobodys() {
        assert_eq!(address(0, 0), "198.18.0.254");
        assert_eq!(address(511, 5), "198.19.255.5");
    }

    #[test]
    fn every_interface_knows_all_the_others() {
        let lines = interface_up("tap", 1, 2, 3);
        let neighbours = lines.iter().filter(|line| line.starts_with("neighbour"));
        let neighbours: Vec<&str> = neighbours.filter_map(|l| l.split(' ').nth(2)).collect();
        assert_eq!(neighbours, ["198.18.1.254", "198.18.1.1", "198.18.1.3"]);
        assert!(lines[0].contains("02:d0:00:00:00:02"));
    }
}
