//! Lists partition reassignments, and spreads replicas over brokers.

use std::collections::BTreeMap;

use dohle_base::cold::{ColdSort, CollectMap};
use dohle_client::{Client, ClientError, Refusal, To};
use dohle_protocol::messages::{BrokerId, ListPartitionReassignmentsRequest};

const TIMEOUT_MS: i32 = 30_000;

/// Each partition's replica list starts at the next broker, which also spreads the leaders.
pub fn spread(partitions: &[i32], brokers: &[i32], count: usize) -> BTreeMap<i32, Vec<i32>> {
    let of = |at: usize| {
        let ring = brokers.iter().copied().cycle();
        ring.skip(at % brokers.len().max(1)).take(count).collect()
    };
    let partitions = partitions.iter().enumerate();
    partitions
        .map(|(at, partition)| (*partition, of(at)))
        .collect_map()
}

pub struct Moving {
    pub topic: String,
    pub partition: i32,
    pub replicas: Vec<BrokerId>,
    pub adding: Vec<BrokerId>,
    pub removing: Vec<BrokerId>,
}

/// The ongoing reassignments, sorted.
pub async fn moving(client: &Client) -> Result<Vec<Moving>, ClientError> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topics(None);
    let response = client.call(To::Controller, &request).await?;
    if let Some(refusal) = Refusal::of(response.error_code, response.error_message.as_deref()) {
        return Err(refusal.about("listing reassignments"));
    }
    let mut moving = Vec::new();
    for topic in response.topics {
        for partition in topic.partitions {
            moving.push(Moving {
                topic: topic.name.to_string(),
                partition: partition.partition_index,
                replicas: partition.replicas,
                adding: partition.adding_replicas,
                removing: partition.removing_replicas,
            });
        }
    }
    moving.cold_sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(moving)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_spread_over_the_brokers() {
        let spread = spread(&[0, 1, 2, 3], &[5, 6, 7], 2);
        let spread: Vec<Vec<i32>> = spread.into_values().collect();
        assert_eq!(spread, [[5, 6], [6, 7], [7, 5], [5, 6]]);
    }
}
