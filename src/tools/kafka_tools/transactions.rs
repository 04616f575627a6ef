//! `kafka-transactions`: lists and describes transactions and producers, and finds and aborts hanging transactions.

use std::collections::{BTreeMap, BTreeSet};

use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_client::{Client, ClientError, Refusal, To};
use dohle_command::admin::partitions_of;
use dohle_command::terminal::print_text;
use dohle_protocol::messages::describe_producers_response::ProducerState;
use dohle_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use dohle_protocol::messages::{
    ListTransactionsRequest, ProducerId, StrBytes, TopicName, WriteTxnMarkersRequest,
};
use jiff::Timestamp;

use super::flags::{Arity, ToolArgs};
use super::table::tabs;
use super::{ToolExit, client, java, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("duration-filter", Arity::Value),
    ("transactional-id-pattern", Arity::Value),
    ("transactional-id", Arity::Value),
    ("transactionalId", Arity::Value),
    ("broker-id", Arity::Value),
    ("topic", Arity::Value),
    ("partition", Arity::Value),
    ("start-offset", Arity::Value),
    ("producer-id", Arity::Value),
    ("producer-epoch", Arity::Value),
    ("coordinator-epoch", Arity::Value),
    ("max-transaction-timeout", Arity::Value),
];

const MINUTE_MS: i64 = 60_000;

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let command = match args.words.as_slice() {
        [command] => command.as_str(),
        _ => "",
    };
    let needs: &[&str] = match command {
        "list" | "find-hanging" => &[],
        "describe" => &["transactional-id"],
        "describe-producers" | "abort" => &["topic", "partition"],
        "forceTerminateTransaction" => &["transactionalId"],
        _ => {
            return Err(ToolExit::usage(
                "kafka-transactions.sh: error: expected one of list, describe, describe-producers, abort, find-hanging, forceTerminateTransaction",
            ));
        }
    };
    if !args.has("bootstrap-server") {
        return Err(ToolExit::usage(
            "kafka-transactions.sh: error: argument --bootstrap-server is required",
        ));
    }
    args.needs(needs)?;
    let client = client(args)?;
    run_async(async {
        match command {
            "list" => list(&client, args).await,
            "describe" => describe(&client, args).await,
            "describe-producers" => describe_producers(&client, args).await,
            "abort" => abort(&client, args).await,
            "find-hanging" => find_hanging(&client, args).await,
            _ => terminate(&client, args).await,
        }
    })
}

/// Formats an error as Kafka's tool does: the operation, then the cause.
fn failed(what: String, reason: &str) -> ToolExit {
    ToolExit::failed(format!(
        "{what}: {reason}. Enable debug logging for additional detail."
    ))
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

async fn list(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let mut request = ListTransactionsRequest::default().with_duration_filter(-1);
    if let Some(ms) = args.number("duration-filter")? {
        request.duration_filter = ms;
    }
    request.transactional_id_pattern = args.text("transactional-id-pattern").map(text);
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

async fn describe(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let id = args.text("transactional-id").unwrap_or_default();
    let (coordinator, state) = client.transaction(id).await.map_err(|error| {
        let reason = match &error {
            ClientError::Refused { refusal, .. }
                if refusal.code == ErrorCode::TransactionalIdNotFound =>
            {
                format!("DescribeTransactions request for transactionalId `{id}` failed because the ID could not be found")
            }
            error => java::error_message(error),
        };
        failed(format!("Failed to describe transaction state of transactional-id `{id}`"), &reason)
    })?;
    let since = state.transaction_start_time_ms;
    let (started, lasts) = match since {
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
        started,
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

fn partition(args: &ToolArgs) -> Result<TopicPartition, ToolExit> {
    let index = args.number("partition")?.unwrap_or_default();
    let topic = args.text("topic").unwrap_or_default();
    Ok(TopicPartition::new(topic, index))
}

async fn describe_producers(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let partition = partition(args)?;
    let broker = args.number("broker-id")?;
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
    args: &ToolArgs,
    partition: &TopicPartition,
) -> Result<Marker, ToolExit> {
    let start: Option<i64> = args.number("start-offset")?;
    let producer: Option<i64> = args.number("producer-id")?;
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
                ToolExit::failed(format!(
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
            let missing =
                |name: &str| ToolExit::failed(format!("Missing required argument --{name}"));
            let epoch = args.number("producer-epoch")?;
            let coordinator_epoch: Option<i32> = args.number("coordinator-epoch")?;
            Ok(Marker {
                producer,
                epoch: epoch.ok_or_else(|| missing("producer-epoch"))?,
                // The epoch is -1 if the producer has never completed a transaction.
                coordinator_epoch: coordinator_epoch
                    .ok_or_else(|| missing("coordinator-epoch"))?
                    .max(0),
            })
        }
        (None, None) => Err(ToolExit::failed(
            "The transaction to abort must be identified either with --start-offset (for brokers on 3.0 or above) or with --producer-id, --producer-epoch, and --coordinator-epoch (for older brokers)",
        )),
    }
}

async fn abort(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let partition = partition(args)?;
    let Marker {
        producer,
        epoch,
        coordinator_epoch,
    } = marker(client, args, &partition).await?;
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
    let response = client.call(To::Broker(leader), &request).await?;
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    let mut partitions = topics.flat_map(|topic| &topic.partitions);
    match partitions.find_map(|partition| Refusal::of(partition.error_code, None)) {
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
async fn terminate(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let id = args.text("transactionalId").unwrap_or_default();
    client.fence_producer(id).await.map_err(|error| {
        let what = format!("Failed to force terminate transactionalId `{id}`");
        failed(what, &java::error_message(&error))
    })
}

/// The partitions to search.
async fn searched(client: &Client, args: &ToolArgs) -> Result<BTreeSet<TopicPartition>, ToolExit> {
    let broker: Option<i32> = args.number("broker-id")?;
    if args.has("partition") {
        return Ok(BTreeSet::from([partition(args)?]));
    }
    let topic = args.text("topic");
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
async fn find_hanging(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    if !args.has("topic") && !args.has("broker-id") {
        return Err(ToolExit::failed(
            "The `find-hanging` command requires either --topic or --broker-id to limit the scope of the search",
        ));
    }
    if args.has("partition") && !args.has("topic") {
        return Err(ToolExit::failed(
            "The --partition argument requires --topic to be provided",
        ));
    }
    let timeout: i64 = args.number("max-transaction-timeout")?.unwrap_or(15);
    let partitions = searched(client, args).await?;
    let found = client
        .producers(&partitions, args.number("broker-id")?)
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
