//! Samples the offsets, clients and groups of a whole cluster for `dohle top`. A broker that does not respond affects only its own part.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, join3};

use super::{query_diagnostics, soon};
use crate::lag::{self, PartitionLags};
use crate::{Client, ClientError, To, When};
use dohle_base::cold::join_all;
use dohle_base::small_map::SmallMap;
use dohle_base::types::TopicPartition;
use dohle_explain::diagnostics::{ClientActivity, Question, merged};

#[derive(Debug, Default)]
pub struct Snapshot {
    /// The end offset of every partition, or `None` if its leader did not report it.
    pub ends: BTreeMap<TopicPartition, Option<i64>>,
    pub clients: Vec<ClientActivity>,
    /// The brokers whose clients are missing from `clients`.
    pub unreported_brokers: Vec<i32>,
    pub groups: BTreeMap<String, GroupSnapshot>,
    /// Why the groups could not be listed.
    pub groups_error: Option<String>,
}

#[derive(Debug, Default)]
pub struct GroupSnapshot {
    pub state: String,
    /// Empty if the coordinator did not report the offsets.
    pub partitions: PartitionLags,
}

pub fn snapshot(client: &Client) -> BoxFuture<'_, Result<Snapshot, ClientError>> {
    Box::pin(async move {
        let metadata = soon(client.metadata(None, false)).await?;
        let mut snapshot = Snapshot::default();
        let mut by_leader: SmallMap<i32, BTreeMap<TopicPartition, i32>> = SmallMap::new();
        for topic in &metadata.topics {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            for state in &topic.partitions {
                let partition = TopicPartition::new(name, state.partition_index);
                snapshot.ends.insert(partition.clone(), None);
                let led = by_leader.entry(state.leader_id.0).or_default();
                led.insert(partition, state.leader_id.0);
            }
        }
        let (mut ends, mut clients) = (Vec::new(), Vec::new());
        for leaders in by_leader.values() {
            ends.push(soon(client.offsets(leaders, When::End, false)));
        }
        for broker in &metadata.brokers {
            clients.push(clients_of(client, broker.node_id.0));
        }
        let (ends, clients, groups) =
            join3(join_all(ends), join_all(clients), groups(client)).await;
        for (partition, found) in ends.into_iter().flatten().flatten() {
            let end = found.ok().map(|found| found.offset);
            snapshot.ends.insert(partition, end.filter(|end| *end >= 0));
        }
        for (broker, reported) in clients {
            match reported {
                Some(reported) => snapshot.clients.extend(reported),
                None => snapshot.unreported_brokers.push(broker),
            }
        }
        snapshot.clients = merged(std::mem::take(&mut snapshot.clients));
        match groups {
            Ok(groups) => snapshot.groups = groups,
            Err(error) => snapshot.groups_error = Some(error.to_string()),
        }
        Ok(snapshot)
    })
}

async fn clients_of(client: &Client, broker: i32) -> (i32, Option<Vec<ClientActivity>>) {
    let reported = query_diagnostics(client, To::Broker(broker), &Question::Clients).await;
    (broker, reported.ok().flatten())
}

async fn groups(client: &Client) -> Result<BTreeMap<String, GroupSnapshot>, ClientError> {
    let listed = soon(client.groups()).await?;
    let mut lags = lag::of_groups(client, &listed).await;
    let mut groups = BTreeMap::new();
    for group in listed {
        let snapshot = GroupSnapshot {
            state: group.state,
            partitions: lags
                .get_mut(&group.group)
                .map(std::mem::take)
                .unwrap_or_default(),
        };
        groups.insert(group.group, snapshot);
    }
    Ok(groups)
}
