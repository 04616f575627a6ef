//! The admin requests that both dohle's commands and Kafka's tools send.

pub mod acl_bindings;
pub mod configs;
pub mod groups;
pub mod quotas;
pub mod reassignments;
pub mod users;

use dohle_protocol::messages::StrBytes;
use dohle_protocol::messages::describe_transactions_response::TransactionState as Described;

pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub fn partitions_of(state: &Described) -> Vec<String> {
    let partitions = state.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|partition| format!("{}-{partition}", topic.topic.as_str()))
    });
    partitions.collect()
}
