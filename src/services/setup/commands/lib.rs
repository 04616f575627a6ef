//! `dohle init`, `dohle join` and `dohle join-token`. The first two only create a node's files. The caller then starts the node as usual.

mod join_client;
mod join_token;
mod layout;
mod node_files;
mod ports;
pub mod rotate_secret;
mod systemd;

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, anyhow, bail};
use clap::{Args, value_parser};
use dohle_base::config::{self, BrokerConfig, HostPort};
use dohle_base::disk::log_dir::META_PROPERTIES;
use dohle_command::terminal::output::print_result;
use dohle_command::terminal::{eprint_text, is_json, print_text};
use dohle_setup::certificates::{Authority, NodeKey};
use dohle_setup::options::SetupOptions;
use dohle_setup::protocol::{self, Admission, DEFAULT_HTTP_PORT, JoinRequest};
use dohle_setup::token::{DEFAULT_LIFETIME_MINUTES, JoinToken};
use dohle_setup::{files, random, sha256};

pub use join_token::JoinTokenArgs;
use layout::Layout;
use node_files::NewNode;
use ports::Ports;

const TOKEN_VARIABLE: &str = "DOHLE_JOIN_TOKEN";
/// Tells the restarted process that its predecessor has just created the node's files.
const JOINED_VARIABLE: &str = "DOHLE_JOINED";
/// The token of `dohle init` admits the other two voters.
const FIRST_TOKEN_NODES: u32 = 2;

/// The flags that `init` and `join` share.
#[derive(Debug, Args)]
struct NodeFlags {
    /// The name or IP address at which clients and other nodes reach this machine [default: its host name]
    #[arg(long)]
    host: Option<String>,
    /// The directory for the node's configuration, keys and data [default: the working directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The port for Kafka clients
    #[arg(long, default_value_t = 9093, value_parser = value_parser!(u16).range(1..))]
    port: u16,
    /// The port for peer connections
    #[arg(long, value_name = "PORT", default_value_t = 9192, value_parser = value_parser!(u16).range(1..))]
    peer_port: u16,
    /// The port for the console, metrics and joining nodes
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_HTTP_PORT, value_parser = value_parser!(u16).range(1..))]
    http_port: u16,
    /// Add an option to the new configuration file. May be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Save the administrator's login as the context of this name
    #[arg(long, value_name = "NAME", default_value = "admin")]
    save_as: String,
    /// Save no context. The login is still in admin.properties
    #[arg(long, conflicts_with = "save_as")]
    no_context: bool,
    /// Run the node as the systemd service of the Debian package, with its files in /var/lib/dohle-node. Needs root
    #[arg(long, conflicts_with = "dir")]
    service: bool,
    /// Create the files, but do not start the node
    #[arg(long)]
    no_start: bool,
}

/// Create a secure cluster, and run its first node
///
/// The cluster has its own CA, TLS on every port, logins and ACLs. The command prints the `dohle join` command for the next two nodes. If the node is already set up, the command only starts it.
#[derive(Debug, Args)]
pub struct InitArgs {
    #[command(flatten)]
    node: NodeFlags,
}

/// Add this machine to a cluster that `dohle init` has created, and run its node
///
/// If the node is already set up, the command only starts it. Repeat an interrupted join with the same token.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// A voter of the cluster, with its HTTP port if that is not 9404
    #[arg(value_name = "HOST[:PORT]")]
    cluster: String,
    /// The token from `dohle init` or `dohle join-token` [default: DOHLE_JOIN_TOKEN]
    #[arg(long)]
    token: Option<String>,
    /// Take the place of the stopped node with the same host, which has lost its files
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    node: NodeFlags,
}

/// A node that the caller should run in the foreground.
pub struct Start {
    pub config_file: PathBuf,
    /// The text to print once the node is ready.
    pub next_steps: String,
}

impl InitArgs {
    pub fn run(&self) -> Result<Option<Start>> {
        let (flags, layout) = (&self.node, Layout::of(&self.node)?);
        if layout.is_set_up()? {
            return finish(flags, &layout, &Outcome::Unchanged);
        }
        let (host, key) = (flags.host()?, NodeKey::generate()?);
        let options = node_files::user_options(&flags.set)?;
        layout.check_unused(&options)?;
        layout::check_no_context(flags)?;
        let ports = Ports::bind(flags, &host, key.public_key())?;
        protocol::check_address(&host, flags.peer_port, key.public_key()).map_err(|error| {
            let address = HostPort::new(&host, flags.peer_port);
            anyhow!("cannot reach this machine at {address} ({error}): pass the name at which clients and other nodes reach it with --host")
        })?;
        let now_ms = dohle_host::wall_clock().0;
        let authority = Authority::generate(now_ms)?;
        let token = JoinToken::generate(authority.certificate())?;
        let stored = token.stored(now_ms, DEFAULT_LIFETIME_MINUTES, FIRST_TOKEN_NODES);
        let admission = Admission {
            node_id: 1,
            certificate: authority.issue(&host, key.public_key(), now_ms, flags.lifetime_ms()?)?,
            voters: format!("1@{}", HostPort::new(&host, flags.peer_port)),
            peer_secret: hex::encode(random::<32>()?),
            first_users: Some(protocol::first_users(&hex::encode(random::<16>()?))),
            is_admin_password_current: true,
            running_hosts: Vec::new(),
        };
        let node = NewNode {
            flags,
            host: &host,
            key,
            ca: authority.certificate().to_vec(),
            admission,
            options,
            more_files: vec![
                (files::CA_KEY, authority.key_pem()),
                (files::FIRST_TOKEN, serde_json::to_string(&stored)?),
            ],
        };
        layout.create(&node)?;
        drop(ports);
        let command = protocol::join_command(&host, flags.http_port, &token.text());
        let command = match flags.service {
            true => format!("sudo {command} --service"),
            false => command,
        };
        let place = match config::is_loopback(&host) {
            true => "twice on this machine, each with its own --dir and loopback --host,",
            false => "on each of their machines",
        };
        let invitation = format!(
            "To add two nodes, run this command {place} within {DEFAULT_LIFETIME_MINUTES} minutes. Keep it secret:\n\n  {command}\n\n"
        );
        let token = token.text();
        finish(flags, &layout, &Outcome::Created { token, invitation })
    }
}

impl JoinArgs {
    pub fn run(&self) -> Result<Option<Start>> {
        if let Some(token) = &self.token {
            return Err(this_command()?.env(TOKEN_VARIABLE, token).exec().into());
        }
        let (flags, layout) = (&self.node, Layout::of(&self.node)?);
        let token = std::env::var(TOKEN_VARIABLE).ok();
        let token = token.map(|text| text.parse::<JoinToken>()).transpose()?;
        if layout.is_set_up()? {
            let Some(token) = token else {
                let joined = std::env::var_os(JOINED_VARIABLE).map(|_| Outcome::Joined);
                return finish(flags, &layout, &joined.unwrap_or(Outcome::Unchanged));
            };
            if token.ca_hash != sha256(&layout.setup.ca_certificate()?) {
                bail!(
                    "{} describes a node of another cluster than the token's: choose another --dir, or delete that node first",
                    layout.config_file.display()
                );
            }
            return Err(this_command()?.exec().into());
        }
        if self.cluster.parse::<JoinToken>().is_ok() {
            bail!(
                "the first argument is a join token, not a host: use `dohle join HOST --token TOKEN`"
            );
        }
        let token = token.ok_or_else(|| {
            anyhow!("no join token: pass --token, or set {TOKEN_VARIABLE}. `dohle join-token` on a node of the cluster creates one")
        })?;
        let cluster = HostPort::remote(&self.cluster, Some(DEFAULT_HTTP_PORT))?;
        let (host, key) = (flags.host()?, NodeKey::generate()?);
        let options = node_files::user_options(&flags.set)?;
        layout.check_unused(&options)?;
        let ports = Ports::bind(flags, &host, key.public_key())?;
        let request = JoinRequest {
            host: host.clone(),
            peer_port: flags.peer_port,
            public_key: hex::encode(key.public_key()),
            replace: self.replace,
        };
        let (ca, admission) = join_client::join(&cluster, &token, &request)?;
        let node = NewNode {
            flags,
            host: &host,
            key,
            ca,
            admission,
            options,
            more_files: Vec::new(),
        };
        layout.create(&node)?;
        drop(ports);
        Err(this_command()?.env(JOINED_VARIABLE, "1").exec().into())
    }
}

/// This process's command, without the token. The process becomes the node, so it executes itself again to remove the token: at once from its
/// arguments, which every account can read, and after the join from its environment.
fn this_command() -> std::io::Result<Command> {
    let (mut arguments, mut kept) = (std::env::args_os(), Vec::new());
    let program = arguments.next().unwrap_or_default();
    while let Some(argument) = arguments.next() {
        if argument == "--token" {
            arguments.next();
        } else if !argument.as_encoded_bytes().starts_with(b"--token=") {
            kept.push(argument);
        }
    }
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(program).args(kept).env_remove(TOKEN_VARIABLE);
    Ok(command)
}

/// Fails if the only voter has lost its data. It would create an empty cluster with the same keys, which clients would trust.
pub fn check_has_data(config: &BrokerConfig) -> Result<()> {
    let Some(dir) = SetupOptions::of(config).setup_dir.clone() else {
        return Ok(());
    };
    let is_only_voter = matches!(&*config.ensemble_voters, [voter] if voter.node == config.node_id);
    let has_data = |dir: &PathBuf| dir.join(META_PROPERTIES).exists();
    // The first start removes that file.
    if is_only_voter
        && !dir.join(files::FIRST_TOKEN).exists()
        && !config.log_dirs.iter().any(has_data)
    {
        bail!(
            "log.dirs is empty, although this node is the only voter of a cluster: mount its volume, restore a backup, or run `dohle standalone` on another node. \
             To create a new cluster instead, run `dohle init` in an empty directory"
        );
    }
    Ok(())
}

impl NodeFlags {
    fn host(&self) -> Result<String> {
        let machine = || {
            rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned()
        };
        let host = self
            .host
            .clone()
            .unwrap_or_else(machine)
            .to_ascii_lowercase();
        // A certificate stores an IP address in binary, so only its canonical text matches later.
        let host = host
            .parse::<std::net::IpAddr>()
            .map_or(host, |ip| ip.to_string());
        match protocol::is_valid_host(&host) {
            true => Ok(host),
            false => bail!("--host: {host:?} is not a host name or an IP address of one machine"),
        }
    }

    fn lifetime_ms(&self) -> Result<i64> {
        let mut set = self.set.clone();
        set.retain(|pair| pair.trim_start().starts_with("setup.certificate."));
        Ok(SetupOptions::of(&config::load(None, &set)?).setup_certificate_lifetime_ms)
    }
}

enum Outcome {
    Created { token: String, invitation: String },
    Joined,
    Unchanged,
}

/// Saves the context, and starts the node or leaves that to the caller.
fn finish(flags: &NodeFlags, layout: &Layout, outcome: &Outcome) -> Result<Option<Start>> {
    let file = layout.config_file.display().to_string();
    let mut text = format!("\nThe node's configuration is in {file}.\n");
    if matches!(outcome, Outcome::Unchanged) {
        eprint_text(&format!(
            "The node is already set up. Its options come from {file}, not from this command's flags; to change them, edit that file.\n"
        ));
    }
    text += &layout.save_context(flags);
    let token = if let Outcome::Created { token, invitation } = outcome {
        text += invitation;
        Some(token)
    } else {
        text += &format!("To add a node, run: dohle join-token {file}\n\n");
        None
    };
    if is_json() {
        let changed = !matches!(outcome, Outcome::Unchanged);
        let fields = serde_json::json!({"file": file, "changed": changed, "token": token});
        print_result(std::mem::take(&mut text).trim(), fields);
    }
    if flags.no_start {
        print_text(&text);
    } else if flags.service {
        // Print first, so that the token is not lost if the service fails.
        print_text(&text);
        systemd::start()?;
    } else if layout.is_running()? {
        print_text(&format!("The node is already running.{text}"));
    } else {
        return Ok(Some(Start {
            config_file: layout.config_file.clone(),
            next_steps: text,
        }));
    }
    Ok(None)
}
