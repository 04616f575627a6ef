use uuid::Uuid;

use super::*;
use crate::command::{RegisterBroker, Reply};
use crate::records::Record;
use crate::security_image::SecurityRecord;
use crate::static_options::OwnOptions;
use crate::testing::{cluster_of, commit, fence, publish_options, registration, run};
use dohle_base::config::{BrokerConfig, ConfigOverrides, Origin};
use dohle_security::acl::Acl;
use dohle_security::{Operation, ResourceType};

const RETENTION: &str = "log.retention.ms";
const KEEP: &str = "log.retention.ms=-1";
const STANDARD: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const ACLS: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

struct Cluster {
    image: MetadataImage,
    nodes: BTreeMap<i32, (BrokerConfig, OwnOptions)>,
}

impl Cluster {
    fn new(count: i32, lines: &str) -> Self {
        let mut cluster = Self {
            image: cluster_of(&[]),
            nodes: BTreeMap::new(),
        };
        (1..=count).for_each(|id| cluster.start(id, lines));
        cluster
    }

    fn incarnation(&self) -> Uuid {
        Uuid::from_u128(5000 + u128::from(self.image.applied().0))
    }

    fn register(&mut self, id: i32, incarnation: Uuid, is_edge: bool) {
        let command = RegisterBroker {
            incarnation,
            observes: Some(is_edge),
            ..registration(id, None)
        };
        let reply = run(&mut self.image, Command::RegisterBroker(command));
        assert_eq!(reply, Reply::RegisterBroker(Ok(())));
    }

    /// Also checks that the node knows its values before it has published anything.
    fn start(&mut self, id: i32, lines: &str) {
        let (mut config, incarnation) = (BrokerConfig::default(), self.incarnation());
        for line in format!("node.id={id} {lines}").split_whitespace() {
            let (name, value) = line.split_once('=').unwrap();
            config.set_static(name, value, Origin::File).unwrap();
        }
        let own = OwnOptions::new(&config, incarnation);
        let first = own.overrides(&self.image);
        publish_options(&mut self.image, &own);
        self.register(id, incarnation, config.observer_topics.is_some());
        publish_options(&mut self.image, &own);
        assert_eq!(first, own.overrides(&self.image));
        self.nodes.insert(id, (config, own));
    }

    fn config(&self, id: i32) -> BrokerConfig {
        let (config, own) = &self.nodes[&id];
        let shared = self.image.configs(ConfigResourceType::Broker, "");
        config.with_stored(&own.overrides(&self.image), shared, &ConfigOverrides::new())
    }

    /// The value that each node applies. An unset retention is its default.
    fn applied(&self, name: &str) -> Vec<String> {
        let value = |id: &i32| self.config(*id).get(name);
        let values = self.nodes.keys().map(value);
        Vec::from_iter(values.map(|value| value.unwrap_or(scope::default(name).to_owned())))
    }

    fn add_acl(&mut self) {
        let acl = Acl::deny("User:a", Operation::Read, ResourceType::Topic, "t");
        let record = SecurityRecord::Acl(acl);
        let delta = commit(&mut self.image, &[Record::Security(record)]);
        assert!(!delta.is_empty(), "the nodes must notice the first ACL");
    }
}

#[test]
fn a_missing_line_removes_no_protection() {
    for line in [
        KEEP,
        ACLS,
        "log.cleanup.policy=compact",
        "log.cleaner.enable=false",
        "log.cleaner.delete.retention.ms=999999999",
        "log.cleaner.min.compaction.lag.ms=5",
        "log.message.timestamp.type=LogAppendTime",
        "offsets.retention.minutes=50000",
        "transactional.id.expiration.ms=999999999",
        "producer.id.expiration.ms=999999999",
        "audit.log.topic.retention.ms=-1",
        "delete.topic.enable=false",
    ] {
        let (name, value) = line.split_once('=').unwrap();
        for count in [1, 3] {
            let mut cluster = Cluster::new(count, line);
            for id in (1..=count + 1).chain(1..=count) {
                cluster.start(id, "");
                assert!(
                    cluster.applied(name).iter().all(|own| own == value),
                    "{line}"
                );
            }
        }
    }
}

#[test]
fn a_line_that_was_overridden_is_no_new_value() {
    let stock = "log.retention.hours=168";
    for count in [1, 3] {
        let mut cluster = Cluster::new(count, &format!("{stock} {KEEP}"));
        for id in (1..=count).chain(1..=count) {
            cluster.start(id, stock);
            assert!(cluster.applied(RETENTION).iter().all(|own| own == "-1"));
        }
        (1..=count).for_each(|id| cluster.start(id, "log.retention.hours=24"));
        assert_eq!(cluster.image.cluster_option(RETENTION), "86400000");
    }
    let mut cluster = Cluster::new(1, "log.retention.hours=720 log.retention.ms=5000");
    cluster.start(1, "log.retention.hours=720");
    assert_eq!(cluster.image.cluster_option(RETENTION), "2592000000");
}

#[test]
fn the_default_returns_without_any_line_only_if_it_is_safer() {
    for line in [
        "log.retention.ms=5",
        "log.retention.bytes=5",
        "log.cleanup.policy=compact,delete",
        "unclean.leader.election.enable=true",
        "allow.everyone.if.no.acl.found=true",
    ] {
        let (name, value) = line.split_once('=').unwrap();
        let mut cluster = Cluster::new(2, &format!("{ACLS} {line}"));
        cluster.start(1, ACLS);
        assert_eq!(cluster.applied(name), [value; 2]);
        cluster.start(2, ACLS);
        assert_eq!(cluster.applied(name), [scope::default(name); 2]);
    }
}

#[test]
fn a_value_that_keeps_less_needs_the_same_line_on_all_registered_brokers() {
    let mut cluster = Cluster::new(3, KEEP);
    fence(&mut cluster.image, 3);
    (1..=2).for_each(|id| cluster.start(id, "log.retention.ms=60000"));
    assert_eq!(cluster.applied(RETENTION), ["-1"; 3]);
    for other in ["", "log.retention.ms=5"] {
        cluster.start(3, other);
        assert_eq!(cluster.applied(RETENTION), ["-1"; 3]);
    }
    let mut without = cluster.image.clone();
    run(&mut without, Command::UnregisterBroker(NodeId(3)));
    assert_eq!(without.cluster_option(RETENTION), "60000");
    cluster.start(3, "log.retention.minutes=1");
    assert_eq!(cluster.image.cluster_option(RETENTION), "60000");
}

#[test]
fn a_value_that_keeps_more_applies_at_once_and_outlasts_its_line() {
    let mut cluster = Cluster::new(3, "");
    for lines in [KEEP, ""] {
        cluster.start(2, lines);
        assert_eq!(cluster.applied(RETENTION), ["-1"; 3]);
    }
    let confirmed = Record::config(ConfigResourceType::Broker, "", RETENTION, "5");
    commit(&mut cluster.image, &[confirmed]);
    assert_eq!(cluster.applied(RETENTION), ["5"; 3]);
}

#[test]
fn conflicting_cleanup_policies_remove_nothing_until_the_files_agree() {
    const POLICY: &str = "log.cleanup.policy";
    let (mut cluster, compact) = (Cluster::new(2, ""), "log.cleanup.policy=compact");
    for (id, lines, expected) in [
        (1, compact, ""),
        (1, "", "delete"),
        (1, compact, ""),
        (2, compact, "compact"),
    ] {
        cluster.start(id, lines);
        assert_eq!(cluster.applied(POLICY), [expected; 2]);
    }
}

#[test]
fn the_values_outlast_the_brokers_that_named_them() {
    let mut cluster = Cluster::new(1, KEEP);
    cluster.start(2, "");
    run(&mut cluster.image, Command::UnregisterBroker(NodeId(1)));
    cluster.start(2, "");
    assert_eq!(cluster.config(2).log_retention_ms, Some(-1));
}

#[test]
fn an_edge_broker_has_its_own_retention_and_no_say() {
    let mut cluster = Cluster::new(1, &format!("{KEEP} {ACLS}"));
    cluster.start(
        2,
        "observer.topics=a log.retention.ms=5 authorizer.class.name=",
    );
    assert_eq!(cluster.applied(RETENTION), ["-1", "5"]);
    assert_eq!(cluster.applied(AUTHORIZER), [STANDARD; 2]);
    cluster.start(1, "log.retention.ms=7");
    assert_eq!(cluster.applied(RETENTION), ["7", "5"]);
}

#[test]
fn turning_the_authorizer_on_locks_no_client_out_of_another_broker() {
    let mut cluster = Cluster::new(2, "");
    cluster.start(1, &format!("{ACLS} {ALLOW_EVERYONE}=true"));
    assert_eq!(cluster.applied(AUTHORIZER), [STANDARD, ""]);
    assert_eq!(cluster.applied(ALLOW_EVERYONE), ["true"; 2]);
}

#[test]
fn one_broker_opens_nothing() {
    let mut cluster = Cluster::new(2, ACLS);
    cluster.start(1, &format!("{AUTHORIZER}= {ALLOW_EVERYONE}=true"));
    assert_eq!(cluster.applied(AUTHORIZER), [STANDARD; 2]);
    assert_eq!(cluster.applied(ALLOW_EVERYONE), ["false"; 2]);
}

#[test]
fn acls_are_enforced_unless_the_authorizer_is_explicitly_empty() {
    let mut cluster = Cluster::new(2, "");
    cluster.add_acl();
    assert_eq!(cluster.applied(AUTHORIZER), [STANDARD; 2]);
    (1..=2).for_each(|id| cluster.start(id, "authorizer.class.name="));
    assert_eq!(cluster.applied(AUTHORIZER), [""; 2]);
    (1..=2).for_each(|id| cluster.start(id, ""));
    assert_eq!(cluster.applied(AUTHORIZER), [STANDARD; 2]);
}

#[test]
fn a_listener_requires_certificates_until_a_line_names_another_value() {
    for line in ["ssl.client.auth", "listener.name.ssl.ssl.client.auth"] {
        let mut cluster = Cluster::new(2, &format!("listeners=SSL://:1 {line}=required"));
        for (lines, expected) in [
            (String::new(), "required"),
            (format!("{line}=none"), "none"),
        ] {
            cluster.start(1, &format!("listeners=SSL://:1 {lines}"));
            let listener = cluster.config(1).for_listener("SSL", None);
            assert_eq!(listener.get("ssl.client.auth").unwrap(), expected);
        }
    }
}

#[test]
fn an_upgrade_adopts_the_safest_values_of_the_previous_release() {
    let mut cluster = Cluster::new(0, "");
    for (id, bytes) in [(1, "1000"), (2, "5000")] {
        let incarnation = cluster.incarnation();
        cluster.register(id, incarnation, false);
        let values = [
            (RETENTION, "-1"),
            ("log.retention.bytes", bytes),
            (AUTHORIZER, STANDARD),
        ];
        let record = previous_release::RetentionOptions::of(incarnation, &values);
        let command = cluster
            .image
            .replace_service_record(&NodeId(id), Some(&record));
        run(&mut cluster.image, command);
    }
    cluster.start(1, "log.retention.bytes=1000");
    cluster.start(2, "log.retention.bytes=5000");
    assert_eq!(cluster.applied("log.retention.bytes"), ["5000"; 2]);
    assert_eq!(cluster.applied(RETENTION), ["-1"; 2]);
    assert_eq!(cluster.applied(AUTHORIZER), [STANDARD; 2]);
}
