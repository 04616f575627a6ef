//! `kafka-transactions`: lists and describes transactions and producers, and finds and aborts hanging transactions.

use std::collections::{BTreeMap, BTreeSet};

use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_client::{Client, ClientError, Refusal, To};
use dohle_protocol::messages::describe_producers_response::ProducerState;
use dohle_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use dohle_protocol::messages::{
    ListTransactionsRequest, ProducerId, StrBytes, TopicName, WriteTxnMarkersRequest,
};
use jiff::Timestamp;

use super::flags::{Given, Takes};
use super::table::tabs;
use super::{Ended, ask, client, java};
use crate::print_text;
use crate::transactions::partitions_of;

pub const FLAGS: &[(&str, Takes)] = &[
    ("bootstrap-server", Takes::Value),
    ("command-config", Takes::Value),
    ("duration-filter", Takes::Value),
    ("transactional-id-pattern", Takes::Value),
    ("transactional-id", Takes::Value),
    ("transactionalId", Takes::Value),
    ("broker-id", Takes::Value),
    ("topic", Takes::Value),
    ("partition", Takes::Value),
    ("start-offset", Takes::Value),
    ("producer-id", Takes::Value),
    ("producer-epoch", Takes::Value),
    ("coordinator-epoch", Takes::Value),
    ("max-transaction-timeout", Takes::Value),
];

const MINUTE_MS: i64 = 60_000;

pub fn run(given: &Given) -> Result<(), Ended> {
    let command = match given.words.as_slice() {
        [command] => command.as_str(),
        _ => "",
    };
    let needs: &[&str] = match command {
        "list" | "find-hanging" => &[],
        "describe" => &["transactional-id"],
        "describe-producers" | "abort" => &["topic", "partition"],
        "forceTerminateTransaction" => &["transactionalId"],
        _ => {
            return Err(Ended::usage(
                "kafka-transactions.sh: error: expected one of list, describe, describe-producers, abort, find-hanging, forceTerminateTransaction",
            ));
        }
    };
    if !given.has("bootstrap-server") {
        return Err(Ended::usage(
            "kafka-transactions.sh: error: argument --bootstrap-server is required",
        ));
    }
    given.needs(needs)?;
    let client = client(given)?;
    ask(async {
        match command {
            "list" => list(&client, given).await,
            "describe" => describe(&client, given).await,
            "describe-producers" => describe_producers(&client, given).await,
            "abort" => abort(&client, given).await,
            "find-hanging" => find_hanging(&client, given).await,
            _ => terminate(&client, given).await,
        }
    })
}

/// Formats an error as Kafka's tool does: the operation, then the cause.
fn failed(what: String, why: &str) -> Ended {
    Ended::failed(format!(
        "{what}: {why}. Enable debug logging for additional detail."
    ))
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

async fn list(client: &Client, given: &Given) -> Result<(), Ended> {
    let mut request = ListTransactionsRequest::default().with_duration_filter(-1);
    if let Some(ms) = given.number("duration-filter")? {
        request.duration_filter = ms;
    }
    request.transactional_id_pattern = given.text("transactional-id-pattern").map(text);
    let found = client.transactions(&request).await;
    let found = found.map_err(|error| {
        failed(
            "Failed to list transactions".to_owned(),
            &java::error_message(&error),
        )
    })?;
    let rows = found.into_iter().map(|(coordinator, state)| {
        vec![
            state.transactional_id.to_string(),
            coordinator.to_string(),
            state.producer_id.0.to_string(),
            state.transaction_state.to_string(),
        ]
    });
    let head = [
        "TransactionalId",
        "Coordinator",
        "ProducerId",
        "TransactionState",
    ];
    print_text(&tabs(&head, &rows.collect::<Vec<_>>()));
    Ok(())
}

async fn describe(client: &Client, given: &Given) -> Result<(), Ended> {
    let id = given.text("transactional-id").unwrap_or_default();
    let (coordinator, state) = client.transaction(id).await.map_err(|error| {
        let why = match &error {
            ClientError::Refused { refusal, .. }
                if refusal.code == ErrorCode::TransactionalIdNotFound =>
            {
                format!("DescribeTransactions request for transactionalId `{id}` failed because the ID could not be found")
            }
            error => java::error_message(error),
        };
        failed(format!("Failed to describe transaction state of transactional-id `{id}`"), &why)
    })?;
    let since = state.transaction_start_time_ms;
    let (began, lasts) = match since {
        0.. => {
            let lasts = Timestamp::now().as_millisecond() - since;
            (since.to_string(), lasts.to_string())
        }
        _ => ("None".to_owned(), "None".to_owned()),
    };
    let row = vec![
        coordinator.to_string(),
        id.to_owned(),
        state.producer_id.0.to_string(),
        state.producer_epoch.to_string(),
        state.transaction_state.to_string(),
        state.transaction_timeout_ms.to_string(),
        began,
        lasts,
        partitions_of(&state).join(","),
    ];
    let head = [
        "CoordinatorId",
        "TransactionalId",
        "ProducerId",
        "ProducerEpoch",
        "TransactionState",
        "TransactionTimeoutMs",
        "CurrentTransactionStartTimeMs",
        "TransactionDurationMs",
        "TopicPartitions",
    ];
    print_text(&tabs(&head, &[row]));
    Ok(())
}

fn partition(given: &Given) -> Result<TopicPartition, Ended> {
    let index = given.number("partition")?.unwrap_or_default();
    let topic = given.text("topic").unwrap_or_default();
    Ok(TopicPartition::new(topic, index))
}

async fn describe_producers(client: &Client, given: &Given) -> Result<(), Ended> {
    let partition = partition(given)?;
    let broker = given.number("broker-id")?;
    let found = client
        .producers(&BTreeSet::from([partition.clone()]), broker)
        .await;
    let found = found.map_err(|error| {
        let whom = broker.map_or("leader".to_owned(), |id| format!("broker {id}"));
        let what = format!("Failed to describe producers for partition {partition} on {whom}");
        failed(what, &java::error_message(&error))
    })?;
    let states = found.into_iter().flat_map(|(_, states)| states);
    let rows = states.map(|state| {
        let open = state.current_txn_start_offset;
        vec![
            state.producer_id.0.to_string(),
            state.producer_epoch.to_string(),
            state.coordinator_epoch.to_string(),
            state.last_sequence.to_string(),
            state.last_timestamp.to_string(),
            if open >= 0 {
                open.to_string()
            } else {
                "None".to_owned()
            },
        ]
    });
    let head = [
        "ProducerId",
        "ProducerEpoch",
        "LatestCoordinatorEpoch",
        "LastSequence",
        "LastTimestamp",
        "CurrentTransactionStartOffset",
    ];
    print_text(&tabs(&head, &rows.collect::<Vec<_>>()));
    Ok(())
}

/// The producer and epochs of the marker that ends a transaction.
struct Marker {
    producer: i64,
    epoch: i16,
    coordinator_epoch: i32,
}

async fn marker(
    client: &Client,
    given: &Given,
    partition: &TopicPartition,
) -> Result<Marker, Ended> {
    let start: Option<i64> = given.number("start-offset")?;
    let producer: Option<i64> = given.number("producer-id")?;
    match (start, producer) {
        (Some(start), _) => {
            let found = client
                .producers(&BTreeSet::from([partition.clone()]), None)
                .await;
            let found = found.map_err(|error| {
                let what = format!("Failed to validate producer state for partition {partition}");
                failed(what, &java::error_message(&error))
            })?;
            let mut states = found.into_iter().flat_map(|(_, states)| states);
            let state = states.find(|state| state.current_txn_start_offset == start);
            let state = state.ok_or_else(|| {
                Ended::failed(format!(
                    "Could not find any open transactions starting at offset {start} on partition {partition}"
                ))
            })?;
            Ok(Marker {
                producer: state.producer_id.0,
                epoch: i16::try_from(state.producer_epoch).unwrap_or(i16::MAX),
                coordinator_epoch: state.coordinator_epoch.max(0),
            })
        }
        (None, Some(producer)) => {
            let missing = |name: &str| Ended::failed(format!("Missing required argument --{name}"));
            let epoch = given.number("producer-epoch")?;
            let coordinator_epoch: Option<i32> = given.number("coordinator-epoch")?;
            Ok(Marker {
                producer,
                epoch: epoch.ok_or_else(|| missing("producer-epoch"))?,
                // The epoch is -1 if the producer has never completed a transaction.
                coordinator_epoch: coordinator_epoch
                    .ok_or_else(|| missing("coordinator-epoch"))?
                    .max(0),
            })
        }
        (None, None) => Err(Ended::failed(
            "The transaction to abort must be identified either with --start-offset (for brokers on 3.0 or above) or with --producer-id, --producer-epoch, and --coordinator-epoch (for older brokers)",
        )),
    }
}

async fn abort(client: &Client, given: &Given) -> Result<(), Ended> {
    let partition = partition(given)?;
    let Marker {
        producer,
        epoch,
        coordinator_epoch,
    } = marker(client, given, &partition).await?;
    let leaders = client.leaders_of([&partition].into_iter()).await?;
    let leader = leaders.get(&partition).copied().unwrap_or(-1);
    let topic = WritableTxnMarkerTopic {
        name: TopicName(text(&partition.topic)),
        partition_indexes: vec![partition.partition.0],
        ..WritableTxnMarkerTopic::default()
    };
    let marker = WritableTxnMarker {
        producer_id: ProducerId(producer),
        producer_epoch: epoch,
        transaction_result: false,
        topics: vec![topic],
        coordinator_epoch,
        ..WritableTxnMarker::default()
    };
    let request = WriteTxnMarkersRequest {
        markers: vec![marker],
        ..WriteTxnMarkersRequest::default()
    };
    let answer = client.ask(To::Broker(leader), &request).await?;
    let topics = answer.markers.iter().flat_map(|marker| &marker.topics);
    let mut partitions = topics.flat_map(|topic| &topic.partitions);
    match partitions.find_map(|state| Refusal::of(state.error_code, None)) {
        None => Ok(()),
        Some(refusal) => {
            let what = format!(
                "Failed to abort transaction AbortTransactionSpec(topicPartition={partition}, producerId={producer}, producerEpoch={epoch}, coordinatorEpoch={coordinator_epoch})"
            );
            Err(failed(what, &java::message(&refusal)))
        }
    }
}

/// Requests a new producer epoch, which aborts the id's open transaction.
async fn terminate(client: &Client, given: &Given) -> Result<(), Ended> {
    let id = given.text("transactionalId").unwrap_or_default();
    client.fence_producer(id).await.map_err(|error| {
        let what = format!("Failed to force terminate transactionalId `{id}`");
        failed(what, &java::error_message(&error))
    })
}

/// The partitions to search.
async fn searched(client: &Client, given: &Given) -> Result<BTreeSet<TopicPartition>, Ended> {
    let broker: Option<i32> = given.number("broker-id")?;
    if given.has("partition") {
        return Ok(BTreeSet::from([partition(given)?]));
    }
    let topic = given.text("topic");
    let named: Option<Vec<&str>> = topic.map(|topic| vec![topic]);
    let mut found = BTreeSet::new();
    for topic in client.metadata(named.as_deref(), false).await?.topics {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        if let Some(refusal) = Refusal::of(topic.error_code, None) {
            let what = "Failed to describe 1 topics".to_owned();
            return Err(failed(what, &java::message(&refusal)));
        }
        for state in &topic.partitions {
            let holds = |id: i32| state.replica_nodes.iter().any(|node| node.0 == id);
            if broker.is_none_or(holds) {
                found.insert(TopicPartition::new(name, state.partition_index));
            }
        }
    }
    Ok(found)
}

/// Finds transactions that have been open for longer than a coordinator allows, and that no coordinator will complete.
async fn find_hanging(client: &Client, given: &Given) -> Result<(), Ended> {
    if !given.has("topic") && !given.has("broker-id") {
        return Err(Ended::failed(
            "The `find-hanging` command requires either --topic or --broker-id to limit the scope of the search",
        ));
    }
    if given.has("partition") && !given.has("topic") {
        return Err(Ended::failed(
            "The --partition argument requires --topic to be provided",
        ));
    }
    let timeout: i64 = given.number("max-transaction-timeout")?.unwrap_or(15);
    let partitions = searched(client, given).await?;
    let found = client
        .producers(&partitions, given.number("broker-id")?)
        .await?;
    let now = Timestamp::now().as_millisecond();
    let mut open = Vec::new();
    for (partition, states) in found {
        for state in states {
            let lasts = now - state.last_timestamp;
            if state.current_txn_start_offset >= 0 && lasts > timeout.saturating_mul(MINUTE_MS) {
                open.push((partition.clone(), state));
            }
        }
    }
    let mut awaited: BTreeMap<i64, Vec<String>> = BTreeMap::new();
    if !open.is_empty() {
        let ids = open
            .iter()
            .map(|(_, state)| ProducerId(state.producer_id.0));
        let request = ListTransactionsRequest::default()
            .with_duration_filter(-1)
            .with_producer_id_filters(ids.collect());
        for (_, state) in client.transactions(&request).await? {
            // Skip transactional ids that have disappeared since the listing.
            if let Ok((_, state)) = client.transaction(state.transactional_id.as_str()).await {
                awaited.insert(state.producer_id.0, partitions_of(&state));
            }
        }
    }
    let is_awaited = |partition: &TopicPartition, state: &ProducerState| {
        let partitions = awaited.get(&state.producer_id.0);
        partitions.is_some_and(|partitions| partitions.contains(&partition.to_string()))
    };
    let hanging = open
        .iter()
        .filter(|(partition, state)| !is_awaited(partition, state));
    let rows = hanging.map(|(partition, state)| {
        vec![
            partition.topic.to_string(),
            partition.partition.to_string(),
            state.producer_id.0.to_string(),
            state.producer_epoch.to_string(),
            state.coordinator_epoch.to_string(),
            state.current_txn_start_offset.to_string(),
            state.last_timestamp.to_string(),
            ((now - state.last_timestamp) / MINUTE_MS).to_string(),
        ]
    });
    let head = [
        "Topic",
        "Partition",
        "ProducerId",
        "ProducerEpoch",
        "CoordinatorEpoch",
        "StartOffset",
        "LastTimestamp",
        "Duration(min)",
    ];
    print_text(&tabs(&head, &rows.collect::<Vec<_>>()));
    Ok(())
}
