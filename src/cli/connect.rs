//! The connection and authentication flags shared by all client commands.

use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;

use clap::Args;
use dohle_base::config;
use dohle_client::{Client, ClientError, ClientOptions, servers};
use dohle_net::server_certificates;

const DEFAULT_SERVER: &str = "localhost:9092";

#[derive(Debug, Clone, Default, Args)]
pub struct ConnectArgs {
    /// Comma-separated brokers to connect to [default: bootstrap.servers from the client properties, or localhost:9092]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Cluster")]
    pub bootstrap_server: Option<String>,
    /// A client properties file, as used by Kafka's tools: security.protocol, sasl.jaas.config, ssl.truststore.location, …
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub command_config: Option<PathBuf>,
    /// Read the client properties from ~/.config/dohle/NAME.properties [default: DOHLE_CONTEXT]
    #[arg(
        long,
        value_name = "NAME",
        help_heading = "Cluster",
        conflicts_with = "command_config"
    )]
    pub context: Option<String>,
}

impl ConnectArgs {
    fn file(&self) -> Result<Option<PathBuf>, String> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        if self.command_config.is_some() {
            return Ok(self.command_config.clone());
        }
        // An address on the command line is another cluster than that of the environment.
        let of_environment =
            || variable("DOHLE_CONTEXT").filter(|_| self.bootstrap_server.is_none());
        let name = self.context.as_deref().map(Into::into);
        let Some(name) = name.or_else(of_environment) else {
            return Ok(None);
        };
        let home = variable("XDG_CONFIG_HOME").map(PathBuf::from);
        let home = home.or_else(|| Some(PathBuf::from(variable("HOME")?).join(".config")));
        let home = home.ok_or("--context: neither HOME nor XDG_CONFIG_HOME is set")?;
        let file = home
            .join("dohle")
            .join(name)
            .with_added_extension("properties");
        match file.exists() {
            true => Ok(Some(file)),
            false => Err(format!(
                "--context: {} does not exist; create it with bootstrap.servers and any other client properties, as for --command-config",
                file.display()
            )),
        }
    }

    /// Connects to nobody yet.
    pub fn client(&self) -> Result<Client, String> {
        let file = self.file()?;
        let pairs = match &file {
            Some(file) => config::client_options(file).map_err(|error| error.to_string())?,
            None => Vec::new(),
        };
        let named = file.map_or(String::new(), |file| format!("{}: ", file.display()));
        client(&pairs, &named, self.bootstrap_server.as_deref())
    }

    /// Runs what a command has to ask the cluster.
    pub fn run<T>(
        &self,
        command: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, String> {
        let client = self.client()?;
        block_on(command(&client)).map_err(|failure| failure.0)
    }
}

/// Creates a client from Kafka client properties, without connecting. `server` overrides `bootstrap.servers`. Errors in the properties
/// start with `prefix`.
pub fn client(
    pairs: &[(String, String)],
    prefix: &str,
    server: Option<&str>,
) -> Result<Client, String> {
    let mut options = ClientOptions::parse(pairs).map_err(|error| format!("{prefix}{error}"))?;
    if let Some(server) = server {
        options.bootstrap = servers(server).map_err(|why| format!("--bootstrap-server: {why}"))?;
    } else if options.bootstrap.is_empty() {
        options.bootstrap = servers(DEFAULT_SERVER)?;
    }
    let tls = match options.protocol.has_tls() {
        true => {
            let made = server_certificates::client_config(&options.tls, options.checks_host);
            Some(made.map_err(|error| format!("{prefix}{error}"))?)
        }
        false => None,
    };
    Ok(Client::new(options, tls))
}

/// Runs a command on the current thread.
pub fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    block_on_boxed(Box::pin(future))
}

/// Takes a trait object so that tokio's scheduler is compiled once per result type, not once per command.
fn block_on_boxed<T>(
    future: Pin<Box<dyn Future<Output = Result<T, Failure>> + '_>>,
) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Failure(error.to_string()))?;
    let outcome = runtime.block_on(future);
    // Do not wait for a thread that is blocked on standard input.
    runtime.shutdown_background();
    outcome
}

/// What a command has to say when it fails: a line for each thing that went wrong.
#[derive(Debug)]
pub struct Failure(pub String);

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self(error.to_string())
    }
}

impl From<String> for Failure {
    fn from(error: String) -> Self {
        Self(error)
    }
}

impl From<&str> for Failure {
    fn from(error: &str) -> Self {
        Self(error.to_owned())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self(error.to_string())
    }
}

/// Fails with all of these, if there are any.
pub fn all_well(failed: &[String]) -> Result<(), Failure> {
    match failed.is_empty() {
        true => Ok(()),
        false => Err(Failure(failed.join("\n"))),
    }
}
