//! `dohle brokers`: lists the brokers of a cluster, with the number of replicas and leaders on each. The subcommands are in `remove` and `replace`.

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use dohle_base::cold::ColdSort;
use dohle_client::{Client, Refusal};
use dohle_command::connect::Cluster;
use dohle_command::terminal::output::{OutputArgs, Rows};
use serde_json::json;

use super::remove::{self, RemoveArgs};
use super::replace::{self, ReplaceArgs};

#[derive(Debug, Args)]
pub struct Brokers {
    #[command(subcommand)]
    change: Option<Change>,
    /// Accepted by analogy with `dohle topics list`
    #[arg(hide = true, value_name = "ACTION", value_parser = ["list", "ls"])]
    action: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Replace a node that is permanently down with a running one
    ///
    /// The command gives the old node's vote to the new node, restores the old node's replicas from their other copies, and unregisters the old node. It shows these steps and asks for confirmation first. After an interruption, repeat the command.
    Replace(ReplaceArgs),
    /// Drain a broker, move or remove its vote, and unregister it
    ///
    /// The command shows its steps and asks for confirmation first. It changes nothing if records or the quorum would be lost. After an interruption, repeat the command. Stop the node afterward.
    Remove(RemoveArgs),
}

pub fn run(brokers: Brokers, cluster: &Cluster) -> Result<()> {
    if brokers.change.is_some() && (brokers.action.is_some() || brokers.output.json) {
        bail!("`remove` and `replace` cannot follow `list` or --json");
    }
    cluster.run(async |client| match &brokers.change {
        None => list(client, brokers.output).await,
        Some(Change::Remove(args)) => Ok(remove::run(client, args).await?),
        Some(Change::Replace(args)) => Ok(replace::run(client, args).await?),
    })
}

async fn list(client: &Client, output: OutputArgs) -> Result<()> {
    let topics = client.metadata(None, false).await?.topics;
    let mut cluster = client.describe_cluster().await?;
    if let Some(refusal) = Refusal::of(cluster.error_code, cluster.error_message.as_deref()) {
        return Err(refusal.about("listing the brokers").into());
    }
    cluster
        .brokers
        .cold_sort_by_key(|broker| broker.broker_id.0);
    let mut rows = Rows::new(&[
        "broker", "host", "port", "rack", "state", "replicas", "leaders",
    ]);
    for broker in &cluster.brokers {
        let id = broker.broker_id;
        let partitions = || topics.iter().flat_map(|topic| &topic.partitions);
        let replicas = partitions().filter(|partition| partition.replica_nodes.contains(&id));
        let leaders = partitions().filter(|partition| partition.leader_id == id);
        let (replicas, leaders) = (replicas.count(), leaders.count());
        let state = if broker.is_fenced { "down" } else { "up" };
        rows.push(vec![
            json!(id.0),
            json!(broker.host.as_str()),
            json!(broker.port),
            json!(broker.rack.as_deref()),
            json!(state),
            json!(replicas),
            json!(leaders),
        ]);
    }
    rows.print(output);
    Ok(())
}
