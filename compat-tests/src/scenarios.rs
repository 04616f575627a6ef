//! The test scenarios. `listed` returns all tests, including one for each pair of client and scenario. README.md has an overview.

pub mod admin;
mod applications;
mod avro_verdicts;
mod backup;
pub mod balancing;
mod client_metrics;
pub mod cluster;
mod command_line;
pub mod compaction;
pub mod connect;
pub mod console_consumer;
mod consumer_groups;
pub mod controllers;
pub mod cross;
mod damage;
mod damage_commands;
mod damage_table;
pub mod dohle;
pub mod exactly_once;
mod explain;
mod explain_disks;
mod explain_groups;
mod explain_stages;
mod first_day;
mod founding;
pub mod groups;
pub mod hostile;
pub mod java;
mod journal_volume;
pub mod kafka_metrics;
mod kcat;
mod links;
mod links_data;
mod links_diverging;
mod links_in_trouble;
mod links_of_clusters;
mod load;
pub mod log_code;
pub mod log_dirs;
pub mod memory;
mod metadata_damage;
mod metadata_recovery;
mod object_stores;
mod old_clients;
pub mod on_call;
pub mod peer_credentials;
mod protoc;
mod quorum;
mod records;
mod recovery_procedures;
mod registry;
pub mod replication;
mod restore;
mod retention_hold;
pub mod rolling;
pub mod security;
mod security_certificates;
mod security_changes;
mod security_kerberos;
mod security_quotas;
mod security_tokens;
pub mod seek;
pub mod share_groups;
mod share_groups_killed;
pub mod spreading;
mod staying;
mod staying_linked;
mod staying_shared;
pub mod streams;
mod swarm;
mod tables;
mod tiered;
mod tiered_import;
pub mod tools;
mod tools_cluster;
mod tools_configs;
mod tools_groups;
mod tools_reassign;
mod tools_transactions;
mod topic_restore;
pub mod transactions;
pub mod transactions_cluster;
pub mod transactions_trouble;
mod transcripts;
mod unfit_brokers;
mod zones;

use anyhow::{Context as _, Result};
use dohle_testkit::wait;
use serde_json::json;

use crate::client::{CLIENTS, Client, Feature};
use crate::driver::Driver;
use crate::wire::{Incoming, Outgoing};
use crate::{corpus, manual, paths};

/// The context of a scenario that uses one client.
pub struct Run<'a> {
    pub client: &'static Client,
    pub driver: &'a mut Driver,
    pub address: &'a str,
}

impl<'a> Run<'a> {
    pub fn new(client: &'static Client, driver: &'a mut Driver, address: &'a str) -> Self {
        Self {
            client,
            driver,
            address,
        }
    }

    pub fn create_topic(&mut self, what: &str, partitions: i32) -> Result<String> {
        let topic = paths::unique(what);
        self.driver.call(
            "create_topic",
            json!({"topic": topic, "partitions": partitions}),
        )?;
        Ok(topic)
    }

    /// Produces records and returns the partition and offset of each.
    pub fn produce(
        &mut self,
        topic: &str,
        compression: &str,
        records: &[Outgoing],
    ) -> Result<Vec<(i32, i64)>> {
        let request = json!({"topic": topic, "compression": compression, "records": records});
        let placed: Vec<(i32, i64)> = self.driver.get("produce", request, "placed")?;
        anyhow::ensure!(
            placed.len() == records.len(),
            "{} of {} records were placed",
            placed.len(),
            records.len()
        );
        Ok(placed)
    }

    pub fn consume(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        count: usize,
    ) -> Result<Vec<Incoming>> {
        let request = json!({"topic": topic, "partition": partition, "offset": offset, "count": count, "timeout_ms": 30_000});
        self.driver.get("consume", request, "records")
    }

    /// The offset that ListOffsets returns for `earliest`, `latest` or `max_timestamp`.
    pub fn list_offset(&mut self, topic: &str, partition: i32, spec: &str) -> Result<i64> {
        self.driver.get(
            "list_offset",
            json!({"topic": topic, "partition": partition, "spec": spec}),
            "offset",
        )
    }
}

type Scenario = fn(&mut Run<'_>) -> Result<()>;

/// A scenario without a driver. It receives the broker's address.
pub type OnBroker = fn(&str) -> Result<()>;

type Boxed = Box<dyn FnOnce(&str) -> Result<()> + Send>;

/// A test, with its requirements and the function that runs it against the shared broker.
pub struct Test {
    pub name: String,
    /// A required program that is not installed.
    pub missing: Option<String>,
    /// A restriction of this machine that prevents the test, and that no installation can fix.
    pub forbidden: Option<String>,
    /// Whether the test needs access to a dohle broker's process, data or HTTP port.
    pub ours_only: bool,
    /// Belongs to the extended suite, because it needs more than a Rust toolchain and a C compiler.
    pub is_extended: bool,
    pub run: Boxed,
}

impl Test {
    pub fn new(
        name: impl Into<String>,
        run: impl FnOnce(&str) -> Result<()> + Send + 'static,
    ) -> Self {
        Self {
            name: name.into(),
            missing: None,
            forbidden: None,
            ours_only: false,
            is_extended: false,
            run: Box::new(run),
        }
    }

    pub fn needs(mut self, programs: &[&str]) -> Self {
        self.is_extended |= !programs.is_empty();
        let missing = programs
            .iter()
            .find(|program| !crate::prepare::installed(program));
        self.missing = self
            .missing
            .or(missing.map(|program| format!("{program} is not installed")));
        self
    }

    pub fn ours_only(mut self) -> Self {
        self.ours_only = true;
        self
    }
}

/// Skips a slow test unless `DOHLE_COMPAT_LONG` is set.
fn only_when_long(mut test: Test) -> Test {
    if std::env::var_os("DOHLE_COMPAT_LONG").is_none() {
        test.forbidden = Some("takes long: DOHLE_COMPAT_LONG=1 runs it".to_owned());
    }
    test
}

/// The scenarios that every client takes part in, with the feature that each needs.
const EVERYONE: &[(&str, Option<Feature>, Scenario)] = &[
    ("topics", None, admin::topics),
    ("configs", None, admin::configs),
    ("delete_records", None, admin::delete_records),
    ("list_offsets", None, admin::list_offsets),
    ("groups_admin", None, admin::groups),
    ("groups_three_members", None, groups::three_members),
    (
        "consumer_groups_three_members",
        Some(Feature::ConsumerProtocol),
        groups::three_members_assigned,
    ),
    (
        "consumer_groups_admin",
        Some(Feature::Java),
        admin::assigned_groups,
    ),
    (
        "seek_by_offset_and_timestamp",
        None,
        seek::offset_and_timestamp,
    ),
    ("idempotent_producer", None, records::idempotent),
    ("auto_create", None, records::auto_create),
    ("acks_0_and_1", None, records::acks),
    ("large_records", None, records::large),
    ("record_too_large", None, records::too_large),
    (
        "partitioner_keeps_keys_together",
        None,
        records::keys_together,
    ),
    (
        "describe_topic_partitions",
        Some(Feature::Java),
        java::describe_topic_partitions,
    ),
    (
        "cluster_and_features",
        Some(Feature::Java),
        java::cluster_and_features,
    ),
    ("log_dirs", Some(Feature::Java), java::log_dirs),
    (
        "config_resources",
        Some(Feature::Java),
        java::config_resources,
    ),
    ("broker_configs", Some(Feature::Java), java::broker_configs),
    ("group_offsets", Some(Feature::Java), java::group_offsets),
    (
        "static_membership",
        Some(Feature::Java),
        java::static_membership,
    ),
    (
        "consumer_groups_static_membership",
        Some(Feature::Java),
        java::static_membership_assigned,
    ),
    (
        "cooperative_sticky",
        Some(Feature::Java),
        java::cooperative_sticky,
    ),
];

fn of_client(
    client: &'static Client,
    name: &str,
    scenario: impl FnOnce(&mut Run<'_>) -> Result<()> + Send + 'static,
) -> Test {
    let mut test = Test::new(format!("{}::{name}", client.name), move |address| {
        let mut guard = client.driver(address)?;
        let mut run = Run::new(client, guard.get()?, address);
        let outcome = scenario(&mut run);
        drop(guard);
        if outcome.is_err() {
            // Members that the scenario left behind must not disturb the next one.
            client.close();
        }
        outcome
    });
    test.is_extended = client.name != "rdkafka";
    test.missing = client
        .missing()
        .map(|program| format!("{program} is not installed"));
    test
}

pub fn listed() -> Vec<Test> {
    let mut tests = Vec::new();
    // Start the longest test first, so that the others run in parallel with it.
    tests.push(
        Test::new(
            "corpus::a_million_lines_through_console_producer_and_a_group",
            corpus::scenario,
        )
        .needs(tools::NEEDS),
    );
    for client in &CLIENTS {
        for codec in client.codecs {
            tests.push(of_client(client, &format!("records_{codec}"), move |run| {
                records::round_trip(run, codec)
            }));
        }
        for &(name, feature, scenario) in EVERYONE {
            if feature.is_none_or(|feature| client.has(feature)) {
                tests.push(of_client(client, name, scenario));
            }
        }
    }
    tests.extend(swarm::listed());
    tests.extend(recovery_procedures::listed());
    tests.extend(applications::listed());
    tests.extend(tables::listed());
    tests.extend(zones::listed());
    tests.extend(transactions::listed());
    tests.extend(transactions_cluster::listed());
    tests.extend(transactions_trouble::listed());
    tests.extend(exactly_once::listed());
    tests.extend(streams::listed());
    tests.extend(client_metrics::listed());
    tests.extend(kafka_metrics::listed());
    tests.extend(old_clients::listed());
    tests.extend(connect::listed());
    tests.extend(links::listed());
    tests.extend(links_data::listed());
    tests.extend(links_diverging::listed());
    tests.extend(links_in_trouble::listed());
    tests.extend(links_of_clusters::listed());
    tests.extend(cross::listed());
    tests.extend(manual::listed());
    tests.extend(kcat::listed());
    tests.extend(tools::listed());
    tests.extend(dohle::listed());
    tests.extend(first_day::listed());
    tests.extend(command_line::listed());
    tests.extend(transcripts::listed());
    tests.extend(explain::listed());
    tests.extend(console_consumer::listed());
    tests.extend(on_call::listed());
    tests.extend(unfit_brokers::listed());
    tests.extend(hostile::listed());
    tests.extend(memory::listed());
    tests.extend(log_code::listed());
    tests.extend(avro_verdicts::listed());
    tests.extend(protoc::listed());
    tests.extend(journal_volume::listed());
    tests.extend(log_dirs::listed());
    tests.extend(damage_commands::listed());
    tests.extend(damage_table::listed());
    tests.extend(compaction::listed());
    tests.extend(cluster::listed());
    tests.extend(controllers::listed());
    tests.extend(founding::listed());
    tests.extend(metadata_damage::listed());
    tests.extend(metadata_recovery::listed());
    tests.extend(staying::listed());
    tests.extend(quorum::listed());
    tests.extend(staying_linked::listed());
    tests.extend(staying_shared::listed());
    tests.extend(consumer_groups::listed());
    tests.extend(share_groups::listed());
    tests.extend(share_groups_killed::listed());
    tests.extend(object_stores::listed());
    tests.extend(tiered::listed());
    tests.extend(tiered_import::listed());
    tests.extend(security::listed());
    tests.extend(security_changes::listed());
    tests.extend(security_certificates::listed());
    tests.extend(security_tokens::listed());
    tests.extend(security_kerberos::listed());
    tests.extend(security_quotas::listed());
    tests.extend(registry::listed());
    tests.extend(replication::listed());
    tests.extend(backup::listed());
    tests.extend(restore::listed());
    tests.extend(topic_restore::listed());
    tests.extend(retention_hold::listed());
    tests.extend(rolling::listed());
    tests.extend(peer_credentials::listed());
    tests.extend(spreading::listed());
    tests.extend(balancing::listed());
    tests.extend(tools_cluster::listed());
    tests.extend(tools_reassign::listed());
    tests.push(recovery_procedures::coverage(&tests));
    tests
}

/// Waits until this client sees `count` partitions in a new topic.
pub fn wait_for_partitions(run: &mut Run<'_>, topic: &str, count: usize) -> Result<()> {
    wait::soon("the topic has its partitions", || {
        let seen: usize =
            run.driver
                .get("describe_topic", json!({"topic": topic}), "partitions")?;
        Ok(seen == count)
    })
    .with_context(|| format!("{topic}: {count} partitions"))
}
