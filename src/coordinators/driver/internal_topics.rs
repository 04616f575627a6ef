//! Creates the topics of `common/base/internal_topics.rs` on first use, and reports those that lack replicas.
//!
//! Kafka refuses to create these topics if there are fewer brokers than the replication factor. dohle uses the available brokers instead,
//! so a single node works without configuration.

use futures_util::future::BoxFuture;

use dohle_base::error::ErrorCode;
use dohle_base::internal_topics::InternalTopic;
use dohle_controller::balance::coordinators::lacking_replicas;
use dohle_controller::command::{ApiError, Command, CreatableTopic, Reply};
use dohle_controller::topics::creatable_internal;
use dohle_explain::internal_topics::MissingReplicas;
use dohle_metadata_driver::Cluster;
use dohle_partition_driver::Replicas;

/// For `dohle explain`.
pub fn missing_replicas(cluster: &Cluster) -> Vec<MissingReplicas> {
    let config = cluster.config();
    let lacking = lacking_replicas(&cluster.metadata(), &config).into_iter();
    let missing = lacking.map(|(topic, replicas, wanted)| MissingReplicas {
        topic: topic.to_owned(),
        replicas,
        wanted,
        is_rebalancing_enabled: config.auto_rebalance_enable,
    });
    missing.collect()
}

/// Clients retry on this error.
pub fn unavailable(reason: Option<String>) -> ApiError {
    ApiError {
        message: reason,
        ..ErrorCode::CoordinatorNotAvailable.into()
    }
}

/// Converts a failed topic creation into the error for the client. A full disk keeps its own error code, which librdkafka shows with the reason.
/// Errors that a retry cannot fix, such as an invalid name, also keep their code.
fn creation_error(reply: Reply) -> ApiError {
    let refused = match reply {
        Reply::CreateTopics(made) => made.into_iter().find_map(Result::err),
        _ => None,
    };
    match refused {
        Some(error) if error.error == ErrorCode::KafkaStorageError => error,
        Some(error) if error.error == ErrorCode::InvalidTopicException => error,
        Some(error) if error.error == ErrorCode::PolicyViolation => error,
        error => unavailable(error.and_then(|error| error.message)),
    }
}

/// The settings for creating an internal topic on the brokers that are active now.
pub fn creatable_internal_topic(cluster: &Cluster, topic: &InternalTopic) -> CreatableTopic {
    let live = cluster
        .metadata()
        .brokers()
        .filter(|b| b.is_active())
        .count();
    creatable_internal(topic, &cluster.config(), live)
}

/// Creates an internal topic if it does not exist.
pub async fn make_internal_topic(replicas: &Replicas, name: &str) -> Result<(), ApiError> {
    match replicas.cluster.metadata().topic(name) {
        Some(_) => Ok(()),
        None => make_topic(replicas, creatable_topic(&replicas.cluster, name)).await,
    }
}

/// Creates a topic. Also succeeds if it is created concurrently.
pub fn make_topic(
    replicas: &Replicas,
    topic: CreatableTopic,
) -> BoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        let name = &topic.name.clone();
        let command = Command::create_topics(vec![topic]);
        // The metadata image shows whether another request created the topic first.
        match replicas.submit_soon(command).await {
            Ok(Reply::CreateTopics(made)) if made.iter().all(Result::is_ok) => {
                dohle_base::info!("created internal topic {name}");
                Ok(())
            }
            Ok(_) if replicas.cluster.metadata().topic(name).is_some() => Ok(()),
            Ok(reply) => {
                let error = creation_error(reply);
                dohle_base::warn!(%error, "failed to create internal topic {name}");
                Err(error)
            }
            Err(error) => {
                dohle_base::warn!(%error, "failed to create internal topic {name}");
                Err(unavailable(Some(error.to_string())))
            }
        }
    })
}

/// The settings for creating a topic automatically. Internal topics and those in `create.topics` have their own.
pub fn creatable_topic(cluster: &Cluster, name: &str) -> CreatableTopic {
    let config = cluster.config();
    let declared = dohle_base::config::declared_topics::of(&config);
    let declared = declared.iter().find(|topic| topic.name == name);
    dohle_base::internal_topics::of_coordinator(name)
        .map(|topic| creatable_internal_topic(cluster, topic))
        .or_else(|| declared.map(dohle_controller::declared_topics::creatable))
        .unwrap_or_else(|| CreatableTopic::with_defaults(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::{BrokerConfig, Origin};
    use dohle_base::internal_topics::{
        CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE, find,
    };

    #[test]
    fn each_has_its_own_options_and_fits_the_brokers_there_are() {
        let mut config = BrokerConfig::default();
        for (name, value) in [
            ("offsets.topic.num.partitions", "2"),
            ("offsets.topic.segment.bytes", "1048576"),
            ("transaction.state.log.num.partitions", "3"),
            ("share.coordinator.state.topic.num.partitions", "4"),
        ] {
            config.set_static(name, value, Origin::File).unwrap();
        }
        let offsets = "cleanup.policy=compact compression.type=producer segment.bytes=1048576";
        let transactions = "cleanup.policy=compact compression.type=uncompressed min.insync.replicas=2 \
            segment.bytes=104857600 unclean.leader.election.enable=false";
        let shares = "cleanup.policy=delete compression.type=producer min.insync.replicas=2 retention.ms=-1 \
            segment.bytes=104857600";
        for (name, partitions, options) in [
            (CONSUMER_OFFSETS, 2, offsets),
            (TRANSACTION_STATE, 3, transactions),
            (SHARE_GROUP_STATE, 4, shares),
        ] {
            for (live, copies) in [(0, 1), (1, 1), (2, 2), (5, 3)] {
                let topic = creatable_internal(find(name).unwrap(), &config, live);
                let made = (topic.num_partitions, topic.replication_factor);
                assert_eq!(made, (partitions, copies), "{name} on {live}");
                let entries = topic.configs.iter();
                let set: Vec<String> = entries
                    .map(|entry| format!("{}={}", entry.name, entry.value.as_deref().unwrap()))
                    .collect();
                let alone = options.replace("replicas=2", "replicas=1");
                let expected = if copies == 1 { &alone } else { options };
                assert_eq!(set.join(" "), expected, "{name} on {live}");
            }
        }
    }

    #[test]
    fn a_failed_coordinator_lookup_reports_the_cause() {
        let (full, few) = (
            ErrorCode::KafkaStorageError,
            ErrorCode::InvalidReplicationFactor,
        );
        for (error, message) in [(full, full), (few, ErrorCode::CoordinatorNotAvailable)] {
            let refused = vec![Err(ApiError::new(error, "why"))];
            let expected = ApiError::new(message, "why");
            assert_eq!(creation_error(Reply::CreateTopics(refused)), expected);
        }
    }
}
