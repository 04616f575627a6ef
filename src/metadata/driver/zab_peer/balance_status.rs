//! The data for `dohle balance`: how evenly the cluster is balanced and which moves are in progress. Also implements the command's pause and drain
//! operations.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::MetadataHandle;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_controller::balance::coordinators::without_spare;
use dohle_controller::balance::drain_blockers::{DrainBlockers, staying};
use dohle_controller::balance::steps;
use dohle_controller::brokers::capacity::is_admin_only;
use dohle_controller::command::{AlterConfigOp, ApiError, Command, MarkBrokers, OpType, Reply};
use dohle_controller::delta::ConfigResource;
use dohle_controller::image::MetadataImage;
use dohle_controller::placement::BrokerWeights;
use dohle_controller::records::ConfigResourceType;

const ENABLE: &str = "auto.rebalance.enable";

/// The response of `/balance`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Spread {
    /// Automatic rebalancing is disabled.
    pub paused: bool,
    /// There is no active controller, so this data may be stale.
    #[serde(default)]
    pub leaderless: bool,
    /// The number of partitions that are being reassigned.
    pub moving: usize,
    pub copies_to_come: usize,
    pub partitions_to_come: usize,
    pub brokers: Vec<BrokerShare>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BrokerShare {
    pub id: i32,
    pub rack: Option<String>,
    pub fenced: bool,
    pub draining: bool,
    /// The broker only copies partitions for nearby consumers. Its copies do not count as replicas.
    #[serde(default)]
    pub observes: bool,
    pub replicas: u32,
    pub preferred_leaders: u32,
    /// For a draining broker: the partitions that cannot move, because every other broker already has a replica or accepts none.
    #[serde(default)]
    pub nowhere_to_go: Named,
    /// Partitions that cannot move because they have no leader.
    #[serde(default)]
    pub leaderless: Named,
}

/// A count of partitions, with the names of the first few.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Named {
    pub count: usize,
    pub first: Vec<String>,
}

impl Named {
    const NAMES: usize = 10;

    fn of(image: &MetadataImage, partitions: &[(TopicId, PartitionId)]) -> Self {
        let first = partitions.iter().take(Self::NAMES);
        let first = first.filter_map(|(id, partition)| {
            let topic = image.topic_by_id(*id)?;
            Some(format!("{}-{partition}", topic.name))
        });
        Self {
            count: partitions.len(),
            first: first.collect(),
        }
    }
}

/// The brokers' loads and the current plan. `by_file` is `auto.rebalance.enable` in the config file, which a dynamic config overrides.
pub fn of(metadata: &MetadataHandle, by_file: bool) -> Spread {
    shown(&metadata.image(), metadata.leader(), by_file)
}

fn shown(image: &MetadataImage, leader: Option<NodeId>, by_file: bool) -> Spread {
    let enabled = is_enabled(image, leader, by_file);
    let task = steps::task(image, &BTreeSet::new(), enabled);
    let steps = task.map(|task| steps::next(image, &task, 0, &|_, _| 0));
    let mut steps = steps.unwrap_or_default();
    steps.plan.stuck = without_spare(image, steps.plan.stuck);
    let brokers = image.brokers().map(|broker| {
        let load = image.load(broker.id);
        let staying = match broker.draining {
            true => staying(image, &steps.plan, broker.id),
            false => DrainBlockers::default(),
        };
        BrokerShare {
            id: broker.id.0,
            rack: broker.rack.as_ref().map(ToString::to_string),
            fenced: broker.fenced || is_admin_only(image, broker.id),
            draining: broker.draining,
            observes: broker.observes,
            replicas: load.replicas,
            preferred_leaders: load.preferred_leaders,
            nowhere_to_go: Named::of(image, &staying.nowhere),
            leaderless: Named::of(image, &staying.leaderless),
        }
    });
    Spread {
        paused: !enabled,
        leaderless: leader.is_none(),
        moving: steps::moving(image),
        copies_to_come: steps
            .plan
            .moves
            .iter()
            .map(|planned_move| planned_move.copies)
            .sum(),
        partitions_to_come: steps.plan.moves.len(),
        brokers: brokers.collect(),
    }
}

/// Resolves the option for the active controller, with Kafka's config precedence.
fn is_enabled(image: &MetadataImage, leader: Option<NodeId>, by_file: bool) -> bool {
    let leader = leader.map(|id| id.to_string()).unwrap_or_default();
    let own = image.configs(ConfigResourceType::Broker, &leader);
    let all = image.configs(ConfigResourceType::Broker, "");
    let set = own.get(ENABLE).or_else(|| all.get(ENABLE));
    set.map_or(by_file, |value| value.trim().eq_ignore_ascii_case("true"))
}

/// The config change that pauses or resumes rebalancing. Resuming removes the dynamic override if the config file enables rebalancing. In all other
/// cases, an override is set.
fn switch(paused: bool, by_file: bool) -> AlterConfigOp {
    let (op, value) = match (paused, by_file) {
        (true, _) => (OpType::Set, Some("false".into())),
        (false, false) => (OpType::Set, Some("true".into())),
        (false, true) => (OpType::Delete, None),
    };
    AlterConfigOp {
        name: ENABLE.into(),
        op,
        value,
    }
}

/// Pauses or resumes automatic rebalancing on all brokers, until it is changed again.
pub async fn pause(metadata: &MetadataHandle, paused: bool, by_file: bool) -> Result<(), ApiError> {
    let command = Command::alter_configs(
        ConfigResource::new(ConfigResourceType::Broker, ""),
        vec![switch(paused, by_file)],
    );
    match metadata.submit(command).await? {
        Reply::AlterConfigs(results) => results.into_iter().collect(),
        _ => Err(ErrorCode::UnknownServerError.into()),
    }
}

impl MetadataHandle {
    /// Sets the weights with which this node places new partitions while it is the active controller.
    pub fn set_broker_weights(&self, weights: BrokerWeights) {
        self.status.broker_weights.store(Arc::new(weights));
    }
}

/// Requests a full rebalance, as if a broker had joined.
pub async fn request_rebalance(metadata: &MetadataHandle) -> Result<(), ApiError> {
    let image = metadata.image();
    let ids = image
        .brokers()
        .filter(|broker| broker.is_active() && broker.takes_replicas())
        .map(|broker| broker.id)
        .collect();
    mark(
        metadata,
        MarkBrokers {
            ids,
            draining: None,
            unsettled: Some(true),
        },
    )
    .await
}

/// Starts or stops draining a broker.
pub async fn drain(metadata: &MetadataHandle, id: NodeId, draining: bool) -> Result<(), ApiError> {
    let command = MarkBrokers {
        ids: vec![id],
        draining: Some(draining),
        unsettled: None,
    };
    mark(metadata, command).await
}

async fn mark(metadata: &MetadataHandle, command: MarkBrokers) -> Result<(), ApiError> {
    match metadata.submit(Command::MarkBrokers(command)).await? {
        Reply::Done(result) => result,
        _ => Err(ErrorCode::UnknownServerError.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::command::{AlterReassignments, Reassignment};
    use dohle_controller::records::Record;
    use dohle_controller::testing::{cluster_of, commit, make, run, topic};

    #[test]
    fn what_is_moved_by_hand_is_shown_too() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("a", 1, 1)]);
        let partition = image.topic("a").unwrap().partition(PartitionId(0));
        let holder = partition.unwrap().leader.0;
        let reassignment = Reassignment {
            topic: "a".to_owned(),
            partition: PartitionId(0),
            replicas: Some(vec![NodeId(holder % 3 + 1)]),
        };
        let command = Command::AlterReassignments(AlterReassignments {
            partitions: vec![reassignment],
            allow_replication_factor_change: true,
            throttled: None,
        });
        run(&mut image, command);
        let seen = shown(&image, Some(NodeId(1)), true);
        assert_eq!((seen.moving, seen.copies_to_come), (1, 0));
        assert!(!seen.leaderless && shown(&image, None, true).leaderless);
    }

    #[test]
    fn the_pause_state_follows_the_leader_instead_of_the_local_file() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        let paused = |image: &MetadataImage, by_file| shown(image, Some(NodeId(1)), by_file).paused;
        assert!(!paused(&image, true) && paused(&image, false));
        let set = |name: &str, value: &str| {
            Record::config(ConfigResourceType::Broker, name, ENABLE, value)
        };
        commit(&mut image, &[set("", "false"), set("2", "true")]);
        assert!(paused(&image, true));
        commit(&mut image, &[set("", "true")]);
        assert!(!paused(&image, false));
        commit(&mut image, &[set("1", "false")]);
        assert!(paused(&image, true));
        let done = |paused, by_file| {
            let op = switch(paused, by_file);
            (op.op, op.value)
        };
        assert_eq!(done(true, true), (OpType::Set, Some("false".into())));
        assert_eq!(done(false, true), (OpType::Delete, None));
        assert_eq!(done(false, false), (OpType::Set, Some("true".into())));
    }
}
