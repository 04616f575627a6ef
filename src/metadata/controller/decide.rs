//! The controller's single entry point: dispatches each command to the module that decides it.

use std::sync::Arc;

use uuid::Uuid;

use crate::brokers::directories;
use crate::brokers::vetting::probation;
use crate::cluster::{features, producer_ids};
use crate::command::{AlterPartition, ApiError, Command, PaidReply, Reply};
use crate::image::MetadataImage;
use crate::image::delta::ConfigResource;
use crate::partitions::balance::{emptied, manual};
use crate::partitions::quorum::QuorumChange;
use crate::partitions::{alter_partition, elect_leaders, elections, proxies, reassignment};
use crate::records::{ConfigResourceType, Record};
use crate::security::security_changes;
use crate::topics::placement::BrokerWeights;
use crate::topics::replication::FollowReplicas;
use crate::topics::topic_policy::Policy;
use crate::{brokers, configs, links, partitions, tiers, topics};
use dohle_base::config::{BrokerConfig, ConfigOverrides};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_security::token_bucket::{Buckets, Payer};

/// The inputs of a decision other than the image.
pub struct Environment<'a> {
    /// Fresh random ids.
    pub new_id: &'a mut dyn FnMut() -> Uuid,
    pub schema: &'a dyn ConfigSchema,
    pub settings: &'a Settings,
    pub mutations: Mutations<'a>,
}

/// Quota accounting for partition mutations.
pub struct Mutations<'a> {
    pub buckets: &'a mut Buckets,
    pub now: Tick,
    /// The requesting client, if it has a quota.
    by: Option<Payer>,
    throttle_ms: u64,
}

impl<'a> Mutations<'a> {
    pub fn new(buckets: &'a mut Buckets, now: Tick) -> Self {
        Self {
            buckets,
            now,
            by: None,
            throttle_ms: 0,
        }
    }

    /// Charges the quota for creating or deleting the given number of partitions.
    pub(crate) fn charge(
        &mut self,
        image: &MetadataImage,
        partitions: usize,
    ) -> Result<(), ApiError> {
        let Some(by) = &self.by else {
            return Ok(());
        };
        let quotas = image.security().quotas();
        let charged = self.buckets.charge(quotas, by, self.now, partitions);
        self.throttle_ms = self.throttle_ms.max(charged.throttle_ms);
        match charged.is_refused {
            true => Err(ErrorCode::ThrottlingQuotaExceeded.into()),
            false => Ok(()),
        }
    }
}

/// The active controller's own options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub node: NodeId,
    pub num_partitions: i32,
    /// `None` follows the number of brokers.
    pub default_replication_factor: Option<i16>,
    /// Becomes the cluster-wide value when eligible leader replicas are enabled (KIP-966).
    pub min_insync_replicas: i32,
    /// Whether the node's own options name that value.
    pub is_min_insync_replicas_set: bool,
    /// False if this node's options forbid unclean elections. Otherwise, the cluster's value applies.
    pub unclean_leader_election: bool,
    /// Whether acknowledged records survive a crash.
    pub durable_acks: bool,
}

/// What the options table knows about the configs of a resource.
pub trait ConfigSchema {
    /// Validates the complete set of overrides that a resource would have. Errors have Kafka's codes and messages.
    fn validate(
        &self,
        resource: &ConfigResource,
        overrides: &ConfigOverrides,
    ) -> Result<(), ApiError>;

    /// Whether values can be appended and subtracted.
    fn is_list(&self, kind: ConfigResourceType, key: &str) -> bool;

    /// The value of a list that has not been set.
    fn default_value(&self, kind: ConfigResourceType, key: &str) -> Option<String>;

    /// Whether the node is a configured voter. A dedicated controller has configs too, but no broker registration.
    fn names_voter(&self, _node: NodeId) -> bool {
        false
    }

    /// The node's current options, which contain the topic policy. Without them, no policy applies.
    fn broker_config(&self) -> Option<Arc<BrokerConfig>> {
        None
    }

    /// The brokers' disks and load. Without them, new partitions are placed by counts.
    fn broker_weights(&self) -> Option<&BrokerWeights> {
        None
    }
}

/// Adds the active controller's observations to a schema.
pub struct WithObservations<'a>(pub &'a dyn ConfigSchema, pub &'a BrokerWeights);

impl ConfigSchema for WithObservations<'_> {
    fn validate(
        &self,
        resource: &ConfigResource,
        overrides: &ConfigOverrides,
    ) -> Result<(), ApiError> {
        self.0.validate(resource, overrides)
    }

    fn is_list(&self, kind: ConfigResourceType, key: &str) -> bool {
        self.0.is_list(kind, key)
    }

    fn default_value(&self, kind: ConfigResourceType, key: &str) -> Option<String> {
        self.0.default_value(kind, key)
    }

    fn names_voter(&self, node: NodeId) -> bool {
        self.0.names_voter(node)
    }

    fn broker_config(&self) -> Option<Arc<BrokerConfig>> {
        self.0.broker_config()
    }

    fn broker_weights(&self) -> Option<&BrokerWeights> {
        Some(self.1)
    }
}

/// The records must be committed atomically before the reply is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub records: Vec<Record>,
    pub reply: Reply,
}

pub fn decide(image: &MetadataImage, command: &Command, env: &mut Environment<'_>) -> Decision {
    let mut decision = dispatch(image, command, env);
    crate::entry_limits::enforce(image, &mut decision);
    let marks = manual::records(image, command, &decision);
    let emptied = emptied::record(image, command, &decision.records);
    let probations = probation::records(image, command, &decision.records);
    decision
        .records
        .extend(marks.into_iter().chain(emptied).chain(probations));
    proxies::raise_epochs(image, &mut decision.records);
    crate::invariants::check_decision(image, &decision);
    decision
}

fn dispatch(image: &MetadataImage, command: &Command, env: &mut Environment<'_>) -> Decision {
    let done = |decided| decide_single(decided, Reply::Done);
    match command {
        Command::AlterQuorum(command) => {
            alter_partitions(image, &command.alter, &command.changes, env.settings)
        }
        Command::Tier(command) => done(tiers::decide(image, command)),
        Command::Ownership(command) => done(command.decide(image)),
        Command::Restore(command) => done(command.decide(image, env)),
        Command::FollowRestore(command) => done(command.decide(image)),
        Command::HandOver(command) => done(command.decide(image, env.settings)),
        Command::FollowReplicas => done(Ok(FollowReplicas::decide(image, env.settings))),
        Command::Swap(swap) => done(swap.decide(image)),
        Command::FormatCluster(command) => {
            let records = features::format(image, command, env.settings);
            decide_single(records, Reply::FormatCluster)
        }
        Command::RegisterBroker(command) => {
            let records = brokers::register(image, command, env.settings).map(|mut records| {
                records.extend(configs::defaults::repair_internal_topics(image));
                records
            });
            decide_single(records, Reply::RegisterBroker)
        }
        Command::ChangeBroker(command) => {
            let records = brokers::change(image, command, env.settings);
            decide_single(records, Reply::ChangeBroker)
        }
        Command::UnregisterBroker(id) => {
            let records = brokers::unregister(image, *id, env.settings);
            decide_single(records, Reply::UnregisterBroker)
        }
        Command::CreateTopics(command) => {
            let (records, results) = topics::create(image, command, env);
            Decision {
                records,
                reply: Reply::CreateTopics(results),
            }
        }
        Command::DeleteTopics(ids) => {
            let (records, results) = topics::delete(image, ids, env);
            Decision {
                records,
                reply: Reply::DeleteTopics(results),
            }
        }
        Command::CreatePartitions(command) => {
            let (records, results) = partitions::create(image, command, env);
            Decision {
                records,
                reply: Reply::CreatePartitions(results),
            }
        }
        Command::ReplaceConfigs(command) => {
            let (mut records, results) = configs::replace(image, command, env.schema);
            records.extend(elections::on_configs(image, &records, env.settings));
            Decision {
                records,
                reply: Reply::AlterConfigs(results),
            }
        }
        Command::IncrementalAlterConfigs(command) => {
            let (mut records, results) = configs::alter_incrementally(image, command, env.schema);
            records.extend(elections::on_configs(image, &records, env.settings));
            Decision {
                records,
                reply: Reply::AlterConfigs(results),
            }
        }
        Command::AssignReplicasToDirs(command) => decide_single(
            directories::assign(image, command, env.settings),
            Reply::AssignReplicasToDirs,
        ),
        Command::AlterPartition(command) => alter_partitions(image, command, &[], env.settings),
        Command::ElectLeaders(command) => {
            let (records, results) = elect_leaders::elect(image, command, env.settings);
            Decision {
                records,
                reply: Reply::ElectLeaders(results),
            }
        }
        Command::RebalanceLeaders(max) => {
            let max = usize::try_from(*max).unwrap_or(usize::MAX);
            let records = elect_leaders::rebalance(image, env.settings, max);
            decide_single(Ok(records), Reply::Done)
        }
        Command::AlterReassignments(command) => {
            let policy = Policy::of(env.schema);
            let (records, results) = reassignment::alter(image, command, env.settings, &policy);
            Decision {
                records,
                reply: Reply::AlterReassignments(results),
            }
        }
        Command::Link(command) => decide_single(links::decide(image, command, env), Reply::Done),
        Command::MarkBrokers(command) => decide_single(brokers::mark(image, command), Reply::Done),
        Command::UpdateFeatures(command) => {
            let records = features::update(image, command, env.settings);
            decide_single(records, Reply::UpdateFeatures)
        }
        Command::Security(command) => {
            let (records, reply) = security_changes::decide(image.security(), command);
            Decision {
                records: records.into_iter().map(Record::Security).collect(),
                reply: Reply::Security(reply),
            }
        }
        Command::Paid(paid) => {
            env.mutations.by = Some(paid.by.clone());
            let decision = decide(image, &paid.command, env);
            Decision {
                records: decision.records,
                reply: Reply::Paid(PaidReply {
                    throttle_ms: env.mutations.throttle_ms,
                    reply: Box::new(decision.reply),
                }),
            }
        }
        Command::AllocateProducerIds(command) => match producer_ids::allocate(image, command) {
            Ok((record, block)) => Decision {
                records: vec![record],
                reply: Reply::ProducerIds(Ok(block)),
            },
            Err(error) => Decision {
                records: Vec::new(),
                reply: Reply::ProducerIds(Err(error)),
            },
        },
    }
}

fn alter_partitions(
    image: &MetadataImage,
    command: &AlterPartition,
    changes: &[Option<QuorumChange>],
    settings: &Settings,
) -> Decision {
    let (records, results) = match alter_partition::alter(image, command, changes, settings) {
        Ok((records, results)) => (records, Ok(results)),
        Err(error) => (Vec::new(), Err(error)),
    };
    Decision {
        records,
        reply: Reply::AlterPartition(results),
    }
}

fn decide_single(
    decided: Result<Vec<Record>, ApiError>,
    reply: impl Fn(Result<(), ApiError>) -> Reply,
) -> Decision {
    match decided {
        Ok(records) => Decision {
            records,
            reply: reply(Ok(())),
        },
        Err(error) => Decision {
            records: Vec::new(),
            reply: reply(Err(error)),
        },
    }
}
