//! Parses the command line into a command and the options that select its cluster. `selection` decides what those options mean.

use std::ffi::OsString;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, CommandFactory as _, FromArgMatches as _, Subcommand as _};
use dohle_base::config::{self, BrokerConfig};
use dohle_command::NodeArgs;
use dohle_command::connect::Properties;
use dohle_command::terminal::secrets;

use crate::client_command::ClientCommand;
use crate::selection::{Inputs, Invocation, Kind};
use crate::service_command::ServiceCommand;
use crate::{Cli, Command, help, lines, variables};

pub const BOOTSTRAP_SERVER: &str = "bootstrap-server";
pub const COMMAND_CONFIG: &str = "command-config";
pub const CONTEXT: &str = "context";
/// The id of `--broker`. It differs from the flag's name, which other commands may use for their own arguments.
const BROKER: &str = "selected-broker";
/// The id of the shared `--json` flag.
const JSON: &str = "shared-json";
const PASSWORD_TIP: &str =
    "the password is read from DOHLE_PASSWORD or standard input, not from an argument";

/// The core's commands that use a node's HTTP port. Those of the services are in `ServiceCommand`.
const HTTP_COMMANDS: [&str; 4] = ["balance", "drain", "health", "status"];
/// The commands that have `--broker`.
const BROKER_COMMANDS: [&str; 4] = ["health", "log skip", "log verify", "status"];

/// The commands that run nodes or generate files, and so have no `--json`.
pub const WITHOUT_RESULT: [&str; 5] = [
    "cluster",
    "completions",
    "install-tools",
    "man-pages",
    "run",
];

/// All commands and flags. The connection flags are added here, so that no command can read them itself. A command that does not define `--json`
/// gets the shared flag, which `terminal::select_json` implements.
pub fn definition() -> clap::Command {
    help::with_groups(
        Cli::command().mut_subcommands(|command| with_shared_flags(command, "", false)),
    )
}

/// `parent` is empty, or ends with a space.
fn with_shared_flags(command: clap::Command, parent: &str, inherits_json: bool) -> clap::Command {
    let path = format!("{parent}{}", command.get_name());
    let is_global_json = |arg: &Arg| arg.get_long() == Some("json") && arg.is_global_set();
    let inherits_json = inherits_json || command.get_arguments().any(is_global_json);
    let mut command = command.mut_subcommands(|action| {
        with_shared_flags(with_short_name(action), &format!("{path} "), inherits_json)
    });
    if let Some(examples) = help::examples(&path) {
        command = command.after_help(examples);
    }
    if command.is_subcommand_required_set() {
        return command;
    }
    let has_result = !WITHOUT_RESULT.contains(&path.as_str()) && !command.is_hide_set();
    if has_result && !inherits_json && !has_flag(&command, "json") {
        let json = Arg::new(JSON).long("json").action(ArgAction::SetTrue);
        command = command.arg(json.help("Print one JSON object per line instead of text"));
    }
    let first = path.split(' ').next().unwrap_or_default();
    let is_client = ClientCommand::has_subcommand(first) && path != "log adopt";
    if is_client || ServiceCommand::has_subcommand(first) || HTTP_COMMANDS.contains(&first) {
        command = with_connection_flags(command, &path);
    }
    command
}

/// The full name of the command that `word` names.
pub fn command_name(word: &str) -> Option<String> {
    let definition = Cli::command();
    let found = definition
        .find_subcommand(word)
        .map(clap::Command::get_name);
    found
        .or((word == "help").then_some(word))
        .map(str::to_owned)
}

fn with_short_name(action: clap::Command) -> clap::Command {
    let alias = match action.get_name() {
        "list" => "ls",
        "delete" | "remove" => "rm",
        _ => return action,
    };
    action.visible_alias(alias)
}

fn has_flag(command: &clap::Command, name: &str) -> bool {
    command
        .get_arguments()
        .any(|arg| arg.get_long() == Some(name))
}

fn with_connection_flags(mut command: clap::Command, path: &str) -> clap::Command {
    let flag = |name: &'static str, value: &'static str, help: &'static str| {
        let flag = Arg::new(name).long(name).value_name(value);
        flag.help(help).help_heading("Cluster")
    };
    let (servers_help, context_help) = match has_flag(&command, "set") {
        true => (
            "Comma-separated brokers of the cluster, instead of a node's configuration",
            "Select the cluster and the login with ~/.config/dohle/NAME.properties, instead of a node's configuration",
        ),
        false => (
            "Comma-separated brokers to connect to [default: bootstrap.servers from the client properties, or localhost:9092]",
            "Read the client properties from ~/.config/dohle/NAME.properties [default: DOHLE_CONTEXT]",
        ),
    };
    command = command.arg(flag(BOOTSTRAP_SERVER, "HOST:PORT", servers_help).short('b'));
    // In `link create`, `--command-config` describes the source cluster.
    if !has_flag(&command, COMMAND_CONFIG) {
        let help = "A client properties file, as used by Kafka's tools: security.protocol, sasl.jaas.config, ssl.truststore.location, …";
        let file = flag(COMMAND_CONFIG, "FILE", help).value_parser(clap::value_parser!(PathBuf));
        command = command.arg(file.conflicts_with(CONTEXT));
    }
    command = command.arg(flag(CONTEXT, "NAME", context_help));
    if BROKER_COMMANDS.contains(&path) {
        let id = flag(
            BROKER,
            "ID",
            "The broker of that cluster to run the command on",
        );
        command = command.arg(id.long("broker").value_parser(clap::value_parser!(i32)));
    }
    command
}

pub fn parse(
    words: impl IntoIterator<Item: Into<OsString> + Clone>,
) -> Result<(Cli, Invocation), clap::Error> {
    let words: Vec<OsString> = words.into_iter().map(Into::into).collect();
    let matches = definition().try_get_matches_from(&words);
    let matches = matches.map_err(|error| explain_unexpected(error, &words))?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    let levels: Vec<(&str, &ArgMatches)> =
        std::iter::successors(matches.subcommand(), |(_, level)| level.subcommand()).collect();
    let names: Vec<&str> = levels.iter().map(|(name, _)| *name).collect();
    let (kind, own) = match &mut cli.command {
        Some(command) => selectors(command),
        None => (Kind::LocalNode, NodeArgs::default()),
    };
    let before = std::mem::take(&mut cli.options);
    let files = [
        cli.file.clone(),
        before.config,
        own.file,
        own.options.config,
    ];
    cli.prints_json = values::<bool>(&levels, JSON).contains(&true);
    let is_running = matches!(kind, Kind::Client | Kind::RunningNode);
    let levels: &[_] = if is_running { &levels } else { &[] };
    let invocation = Invocation {
        command: names.join(" "),
        kind,
        files: files.into_iter().flatten().collect(),
        set: [before.set, own.options.set].concat(),
        bootstrap_servers: values(levels, BOOTSTRAP_SERVER),
        command_configs: values(levels, COMMAND_CONFIG),
        contexts: values(levels, CONTEXT),
        broker: values(levels, BROKER).pop(),
        layout_flag: match &cli.command {
            Some(Command::Cluster(args)) => args.layout_flag(),
            _ => None,
        },
        is_destructive: match &cli.command {
            Some(Command::Balance {
                pause, resume, now, ..
            }) => *pause || *resume || *now,
            Some(Command::Service(command)) => command.is_destructive(),
            _ => false,
        },
        is_offline: matches!(&cli.command, Some(Command::Client(ClientCommand::Log(log))) if log.is_offline()),
    };
    Ok((cli, invocation))
}

/// Replaces clap's tip for an unexpected argument, and hides an argument that may be a password.
fn explain_unexpected(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    let argument = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(argument))) => argument.clone(),
        _ => return error,
    };
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let position = words.iter().rposition(|word| *word == argument);
    let previous = position.and_then(|position| words.get(position.checked_sub(1)?));
    let sets_password = words
        .windows(2)
        .any(|pair| pair == ["users", "set"] || pair == ["user", "set"]);
    let follows_secret = previous.is_some_and(|word| secrets::may_continue(word));
    let flag = match argument.as_str() {
        "-b" => Some(BOOTSTRAP_SERVER),
        argument => argument.strip_prefix("--"),
    };
    let tip = match flag {
        Some(BOOTSTRAP_SERVER | COMMAND_CONFIG | CONTEXT) => format!(
            "{argument} goes after the name of a command that acts on a running cluster, as in `dohle topics list {argument} …`. \
             Commands such as check, import and restore take a node's configuration instead: --config FILE"
        ),
        Some("password") => PASSWORD_TIP.to_owned(),
        None if sets_password => PASSWORD_TIP.to_owned(),
        None if follows_secret => {
            "put quotation marks around a value that contains spaces".to_owned()
        }
        _ => return error,
    };
    if flag.is_none() {
        let hidden = ContextValue::String(secrets::HIDDEN.to_owned());
        error.insert(ContextKind::InvalidArg, hidden);
    }
    error.remove(ContextKind::SuggestedArg);
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![tip.into()]),
    );
    error
}

/// Collects the values of `flag` from every command level, because `dohle explain` accepts a flag both before and after its subcommand.
fn values<T: Clone + Send + Sync + 'static>(levels: &[(&str, &ArgMatches)], flag: &str) -> Vec<T> {
    let values = levels.iter();
    let values = values.filter_map(|(_, level)| level.try_get_one::<T>(flag).ok().flatten());
    values.cloned().collect()
}

/// The kind of a command, and the node options that follow its name.
fn selectors(command: &mut Command) -> (Kind, NodeArgs) {
    use std::mem::take;
    match command {
        Command::Client(ClientCommand::Log(log)) => match (log.is_local(), log.node()) {
            (true, Some(node)) => (Kind::LocalNode, take(node)),
            (false, Some(node)) => (Kind::RunningNode, take(node)),
            (_, None) => (Kind::Client, NodeArgs::default()),
        },
        Command::Client(_) => (Kind::Client, NodeArgs::default()),
        Command::Service(command) => (Kind::RunningNode, take(command.node())),
        Command::Health { options: node, .. }
        | Command::Status(node)
        | Command::Balance { options: node, .. }
        | Command::Drain { options: node, .. } => (Kind::RunningNode, take(node)),
        Command::Run(node) | Command::Config(node) | Command::Standalone { options: node, .. } => {
            (Kind::LocalNode, take(node))
        }
        Command::Import(import) => (Kind::LocalNode, take(&mut import.options)),
        Command::Restore(restore) => (Kind::LocalNode, take(&mut restore.options)),
        Command::Check { file, options } => {
            let (file, options) = (file.take(), take(options));
            (Kind::LocalNode, NodeArgs { file, options })
        }
        Command::Cluster(args) => {
            let mut node = NodeArgs::default();
            node.options.set = take(&mut args.set);
            match args.starts() {
                true => (Kind::StartCluster, node),
                false => (Kind::StartedCluster, node),
            }
        }
        Command::Init(_)
        | Command::Join(_)
        | Command::AsOwnerOf { .. }
        | Command::KubernetesSecret(_)
        | Command::InstallTools { .. }
        | Command::Completions { .. }
        | Command::ManPages { .. } => (Kind::NoCluster, NodeArgs::default()),
    }
}

/// The environment and the files of this process.
pub struct Process;

impl Inputs for Process {
    fn variable(&self, name: &str) -> Option<String> {
        let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
        Some(value.to_string_lossy().into_owned())
    }

    fn exists(&self, file: &Path) -> bool {
        file.exists()
    }

    fn is_this_machine(&self, host: &str) -> bool {
        // Binding succeeds only for a local address, and sends no packet.
        UdpSocket::bind((host, 0_u16)).is_ok()
    }

    fn client_properties(&self, file: &Path) -> Result<Properties> {
        config::client_options(file).map_err(anyhow::Error::from)
    }

    fn node_config(&self, file: Option<&Path>, set: &[String]) -> Result<BrokerConfig> {
        match config::examine(file, set, &variables()) {
            (config, faults) if faults.is_empty() => Ok(config),
            (_, faults) => Err(lines(&faults)),
        }
    }
}
