//! `dohle brokers`: lists the brokers of a cluster, with the number of replicas and leaders on each.

use clap::Args;
use dohle_base::cold::ColdSort;
use dohle_client::{Client, Refusal, To};
use dohle_command::connect::{Cluster, Failure};
use dohle_command::terminal::output::{OutputArgs, Rows};
use dohle_protocol::messages::DescribeClusterRequest;
use serde_json::json;

#[derive(Debug, Args)]
pub struct Brokers {
    /// Accepted by analogy with `dohle topics list`
    #[arg(hide = true, value_name = "ACTION", value_parser = ["list", "ls"])]
    _action: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

pub fn run(brokers: Brokers, cluster: &Cluster) -> Result<(), String> {
    cluster.run(async |client| list(client, brokers.output).await)
}

async fn list(client: &Client, output: OutputArgs) -> Result<(), Failure> {
    let topics = client.metadata(None, false).await?.topics;
    let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
    let mut cluster = match client.call(To::Any, &request).await {
        Ok(response) => response,
        // Kafka cannot list fenced brokers before 4.0.
        Err(_) => {
            client
                .call(To::Any, &DescribeClusterRequest::default())
                .await?
        }
    };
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
