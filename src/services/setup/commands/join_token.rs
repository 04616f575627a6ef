//! `dohle join-token`: creates, lists and revokes join tokens through a node's HTTP port.

use anyhow::{Result, bail};
use clap::{Args, value_parser};
use dohle_base::units::counted;
use dohle_command::terminal::output::{OutputArgs, Rows, print_result};
use dohle_command::terminal::print_error;
use dohle_command::{NodeArgs, NodeCommand, admin_http};
use dohle_setup::protocol::{CreatedToken, ListedToken, MAX_TOKEN_MINUTES, MAX_TOKEN_NODES};
use dohle_setup::token::{DEFAULT_LIFETIME_MINUTES, JoinToken};
use serde_json::json;

const MINUTE_MS: i64 = 60_000;

/// Create a join token, and print the `dohle join` command for a new node
///
/// The token gives full access to the cluster, so keep it secret. The command can also list and revoke tokens.
#[derive(Debug, Args)]
pub struct JoinTokenArgs {
    /// The number of nodes that the token admits
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=i64::from(MAX_TOKEN_NODES)))]
    nodes: u32,
    /// The time until the token expires
    #[arg(long, default_value_t = DEFAULT_LIFETIME_MINUTES, value_parser = value_parser!(u32).range(1..=i64::from(MAX_TOKEN_MINUTES)))]
    minutes: u32,
    /// List the tokens that have not expired, with the hosts that they have admitted
    #[arg(long, conflicts_with_all = ["nodes", "minutes", "revoke"])]
    list: bool,
    /// Revoke a token, given its id or the token itself. The nodes that it has admitted stay
    #[arg(long, value_name = "ID", conflicts_with_all = ["nodes", "minutes"])]
    revoke: Option<String>,
    /// The user to log in as. The password is read from DOHLE_PASSWORD or the first line of standard input
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl NodeCommand for JoinTokenArgs {
    fn node(&mut self) -> &mut NodeArgs {
        &mut self.node
    }

    fn is_destructive(&self) -> bool {
        !self.list
    }

    fn run(self, port: &admin_http::HttpPort) -> Result<()> {
        let user = self.user.as_deref();
        if let Some(text) = &self.revoke {
            let id = token_id(text)?;
            admin_http::changed(port, &format!("DELETE /setup/tokens/{id}"), user)?;
            print_result(&format!("revoked the join token {id}"), json!({"id": id}));
        } else if self.list {
            print_list(admin_http::Session::open(port, user)?.json("GET /setup/tokens")?);
        } else {
            let request = format!(
                "POST /setup/tokens?nodes={}&minutes={}",
                self.nodes, self.minutes
            );
            let created: CreatedToken = admin_http::Session::open(port, user)?.json(&request)?;
            let (id, nodes, minutes) = (&created.id, self.nodes, self.minutes);
            let admitted = counted(nodes, "node");
            print_error(&format!(
                "token {id} admits {admitted} within {minutes} min"
            ));
            let fields = json!({"id": id, "token": created.token, "address": created.address, "nodes": nodes, "minutes": minutes});
            print_result(&created.command, fields);
        }
        dohle_command::terminal::check_output()
    }
}

/// Anything but an id is rejected here, because the audit log records the path, and the text may be most of a token.
fn token_id(text: &str) -> Result<String> {
    match text.parse::<JoinToken>() {
        Ok(token) => Ok(token.id()),
        Err(_) if hex::decode(text).is_ok_and(|id| !id.is_empty()) => Ok(text.to_ascii_lowercase()),
        Err(_) => {
            bail!("--revoke: expected a whole token, or an id from `dohle join-token --list`")
        }
    }
}

fn print_list(tokens: Vec<ListedToken>) {
    let mut rows = Rows::new(&["id", "expires_in_ms", "nodes", "admitted"]);
    for token in tokens {
        // Whole minutes, rounded up.
        let left_ms = (token.expires_in_ms + MINUTE_MS - 1) / MINUTE_MS * MINUTE_MS;
        rows.push(vec![
            json!(token.id),
            json!(left_ms),
            json!(token.max_nodes),
            json!(token.hosts),
        ]);
    }
    rows.print(OutputArgs::default());
}
