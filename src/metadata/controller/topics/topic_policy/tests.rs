use uuid::Uuid;

use super::*;
use crate::command::{
    AlterConfigOp, Command, ConfigEntry, CreatableTopic, CreateTopics, OpType, ReplaceConfigs,
    ReplaceResourceConfigs, ReplicaAssignment, Reply,
};
use crate::configs::schema::OptionsTables;
use crate::decide::{Environment, Mutations, decide};
use crate::testing::{SETTINGS, cluster_of, make, topic};
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, PartitionId};
use dohle_security::token_bucket::Buckets;

const RULES: [&str; 7] = [
    "remote.log.storage.system.enable=true",
    "remote.log.storage.url=file:///tier",
    "topic.policy.name.pattern=app-.*",
    "topic.policy.exempt.pattern=free-.*",
    "topic.policy.partitions=..4",
    "topic.policy.replication.factor=2..",
    "topic.policy.configs=retention.ms=..1d,cleanup.policy=delete,segment.ms=1h..,local.retention.bytes=..1000",
];

struct WithRules;

impl ConfigSchema for WithRules {
    fn validate(
        &self,
        resource: &ConfigResource,
        overrides: &ConfigOverrides,
    ) -> Result<(), ApiError> {
        OptionsTables.validate(resource, overrides)
    }

    fn is_list(&self, kind: ConfigResourceType, key: &str) -> bool {
        OptionsTables.is_list(kind, key)
    }

    fn default_value(&self, kind: ConfigResourceType, key: &str) -> Option<String> {
        OptionsTables.default_value(kind, key)
    }

    fn broker_config(&self) -> Option<Arc<BrokerConfig>> {
        let config = dohle_base::config::load(None, &RULES.map(str::to_owned));
        Some(Arc::new(config.unwrap()))
    }
}

fn short_lived(name: &str, partitions: i32, factor: i16) -> CreatableTopic {
    let retention = ConfigEntry {
        name: "retention.ms".into(),
        value: Some("1000".into()),
    };
    CreatableTopic {
        configs: vec![retention],
        ..topic(name, partitions, factor)
    }
}

/// The setting that the policy rejects, or `ok`. The topic `app-a` complies with the rules, and the topic `old` predates them.
fn outcome(command: &Command) -> String {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    make(
        &mut image,
        vec![short_lived("app-a", 1, 2), topic("old", 9, 1)],
    );
    let mut buckets = Buckets::default();
    let mut env = Environment {
        new_id: &mut || Uuid::from_u128(u128::MAX / 3),
        schema: &WithRules,
        settings: &SETTINGS,
        mutations: Mutations::new(&mut buckets, Tick(0)),
    };
    let decision = decide(&image, command, &mut env);
    let error = match decision.reply {
        Reply::CreateTopics(results) => results.into_iter().find_map(Result::err),
        Reply::CreatePartitions(results) => results.into_iter().find_map(Result::err),
        Reply::AlterConfigs(results) => results.into_iter().find_map(Result::err),
        Reply::AlterReassignments(results) => results.into_iter().find_map(Result::err),
        other => panic!("{other:?}"),
    };
    let Some(error) = error else {
        return "ok".to_owned();
    };
    assert_eq!(error.error, ErrorCode::PolicyViolation, "{error}");
    assert!(decision.records.is_empty());
    let message = error.message.unwrap();
    let (_, violation) = message.split_once("violates the topic policy: ").unwrap();
    let (setting, _) = violation
        .split_once(" is not allowed by topic.policy.")
        .unwrap();
    setting.to_owned()
}

#[test]
fn new_topics_are_checked_with_their_defaults() {
    let manual = CreatableTopic {
        assignments: vec![ReplicaAssignment {
            partition: 0,
            brokers: vec![NodeId(1)],
        }],
        ..short_lived("app-b", -1, -1)
    };
    for (topic, expected) in [
        (short_lived("app-b", -1, 2), "ok"),
        (short_lived("my-app-b", 1, 2), "the name my-app-b"),
        (short_lived("app-b", 5, 2), "partition count 5"),
        (short_lived("app-b", 1, -1), "replication factor 1"),
        (manual, "replication factor 1"),
        (topic("app-b", 1, 2), "retention.ms=604800000"),
        (topic("free-b", 9, 1), "ok"),
        (topic("__consumer_offsets", 50, 1), "ok"),
        (topic("_schemas", 1, 1), "ok"),
        (topic("__other", 1, 2), "the name __other"),
    ] {
        for validate_only in [false, true] {
            let command = Command::CreateTopics(CreateTopics {
                topics: vec![topic.clone()],
                validate_only,
            });
            assert_eq!(outcome(&command), expected, "{topic:?}");
        }
    }
}

#[test]
fn added_partitions_are_checked() {
    for (count, expected) in [(4, "ok"), (5, "partition count 5")] {
        let command = Command::create_partitions("app-a", count);
        assert_eq!(outcome(&command), expected);
    }
}

#[test]
fn only_changed_configs_are_checked() {
    use ConfigResourceType::{Broker, Topic};
    use OpType::{Append, Delete, Set, Subtract};
    for (kind, name, op, config, expected) in [
        (Topic, "app-a", Set, "retention.ms=5", "ok"),
        (Topic, "app-a", Set, "retention.ms=-1", "retention.ms=-1"),
        (
            Topic,
            "app-a",
            Delete,
            "retention.ms=",
            "retention.ms=604800000",
        ),
        (
            Topic,
            "app-a",
            Append,
            "cleanup.policy=compact",
            "cleanup.policy=compact,delete",
        ),
        (
            Topic,
            "app-a",
            Subtract,
            "cleanup.policy=delete",
            "an empty cleanup.policy, which implies retention.ms=-1,",
        ),
        (Topic, "old", Set, "flush.ms=5", "ok"),
        (Topic, "old", Set, "retention.ms=-1", "retention.ms=-1"),
        (Broker, "", Set, "log.roll.ms=3600000", "ok"),
        (Broker, "", Set, "log.roll.ms=5", "segment.ms=5"),
        (Broker, "", Set, "log.local.retention.bytes=1000", "ok"),
        (
            Broker,
            "",
            Set,
            "log.local.retention.bytes=1001",
            "local.retention.bytes=1001",
        ),
        (Broker, "2", Set, "log.retention.ms=-1", "retention.ms=-1"),
    ] {
        let (key, value) = config.split_once('=').unwrap();
        let command = Command::alter_configs(
            ConfigResource::new(kind, name),
            vec![AlterConfigOp {
                name: key.into(),
                op,
                value: Some(value.into()),
            }],
        );
        assert_eq!(outcome(&command), expected, "{name} {config}");
    }
    let remove_all = Command::ReplaceConfigs(ReplaceConfigs {
        resources: vec![ReplaceResourceConfigs {
            resource: ConfigResource::new(Topic, "app-a"),
            configs: Vec::new(),
        }],
        validate_only: false,
    });
    assert_eq!(outcome(&remove_all), "retention.ms=604800000");
}

#[test]
fn reassignments_are_checked_if_they_change_the_factor() {
    for (name, replicas, expected) in [
        ("app-a", vec![1, 2, 3], "ok"),
        ("app-a", vec![1], "replication factor 1"),
        ("old", vec![3], "ok"),
    ] {
        let command = Command::reassign(
            name,
            PartitionId(0),
            Some(replicas.into_iter().map(NodeId).collect()),
        );
        assert_eq!(outcome(&command), expected, "{name}");
    }
}

#[test]
fn a_superseded_reassignment_does_not_exempt_the_union_of_its_replicas() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    crate::testing::partition_of(&mut image, &[1], &[1], 1);
    for target in [2, 3] {
        let command = Command::reassign("t", PartitionId(0), Some(vec![NodeId(target)]));
        crate::testing::run(&mut image, command);
    }
    let state = image.topic("t").unwrap().partition(PartitionId(0)).unwrap();
    assert_eq!(state.replicas.len(), 3);
    let rule = ["topic.policy.replication.factor=3..".to_owned()];
    let policy = Policy(Some(Arc::new(
        dohle_base::config::load(None, &rule).unwrap(),
    )));
    let allowed = [1, 2, 3].map(|factor| policy.check_reassignment("t", state, factor).is_ok());
    assert_eq!(allowed, [true, false, true]);
}
