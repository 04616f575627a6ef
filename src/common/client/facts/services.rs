//! The findings that services add to `dohle explain` and to the console, with [`explainer!`](crate::explainer).
//!
//! The explainers are collected when the program is loaded, because the command line has no node and no list of services. They run in the
//! client, so brokers of different releases exchange only facts.

use std::future::ready;

use futures_util::future::BoxFuture;

use crate::Client;
use dohle_base::cold::ColdSort;
use dohle_explain::Finding;
use dohle_explain::broker::BrokerFacts;
use dohle_explain::disk::DirFacts;
use dohle_explain::partition::PartitionFacts;
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

/// Registers an [`Explainer`]. Its findings follow those with a lower position.
#[macro_export]
macro_rules! explainer {
    ($explainer:expr, position $position:literal) => {
        ::dohle_base::config::service_options::submit! {
            $crate::facts::services::Registration {
                position: $position,
                explainer: &$explainer,
            }
        }
    };
}

/// Lower positions are for services that store records.
const FIRST_MINOR_POSITION: u16 = 20;

/// The subject of `dohle explain`.
#[derive(Clone, Copy)]
pub enum Target<'a> {
    Cluster(&'a [BrokerFacts]),
    Broker(i32),
    Disks,
    /// The use of those log directories that are nearly full. These findings must name no topic.
    FullDisks(&'a [DirFacts]),
    /// Some or all partitions of one topic.
    Partitions(&'a [PartitionFacts]),
    /// The retention of a topic.
    Retention(&'a str),
}

#[derive(Clone, Copy)]
pub struct Inquiry<'a> {
    pub client: &'a Client,
    pub target: Target<'a>,
    /// The reader's permissions. The brokers apply the client's ACLs, but a console user may have fewer permissions than the console's client.
    pub may: &'a (dyn Fn(Operation, ResourceType, &str) -> bool + Sync),
}

/// Every method returns nothing if the cluster lacks the service.
pub trait Explainer: Sync {
    fn findings<'a>(&self, inquiry: Inquiry<'a>) -> BoxFuture<'a, Vec<Finding>>;

    /// Lines for the summary of `dohle explain disk`, about the service's files in these log directories.
    fn disk_usage<'a>(
        &self,
        _client: &'a Client,
        _dirs: &'a [DirFacts],
    ) -> BoxFuture<'a, Vec<String>> {
        Box::pin(ready(Vec::new()))
    }

    /// Pairs of a topic and a consequence of its deletion. `None` selects all topics.
    fn deletion_warnings<'a>(
        &self,
        _client: &'a Client,
        _topic: Option<&'a str>,
    ) -> BoxFuture<'a, Vec<(String, String)>> {
        Box::pin(ready(Vec::new()))
    }
}

pub struct Registration {
    pub position: u16,
    pub explainer: &'static dyn Explainer,
}

inventory::collect!(Registration);

fn registered() -> Vec<&'static Registration> {
    let mut all = Vec::from_iter(inventory::iter::<Registration>);
    all.cold_sort_by_key(|service| service.position);
    assert!(
        all.is_sorted_by(|a, b| a.position < b.position),
        "two explainers have the same position"
    );
    all
}

fn allow_all(_: Operation, _: ResourceType, _: &str) -> bool {
    true
}

impl<'a> Inquiry<'a> {
    /// For a reader with the client's own permissions.
    pub fn new(client: &'a Client, target: Target<'a>) -> Self {
        Self {
            client,
            target,
            may: &allow_all,
        }
    }

    pub fn may_describe(self, topic: &str) -> bool {
        (self.may)(Operation::Describe, ResourceType::Topic, topic)
    }

    pub fn may_describe_cluster(self) -> bool {
        (self.may)(Operation::Describe, ResourceType::Cluster, CLUSTER)
    }

    /// The findings of all services.
    pub fn findings(self) -> BoxFuture<'a, Vec<Finding>> {
        self.findings_around(Vec::new())
    }

    /// Like `findings`, with `others` after the findings of the services that store records.
    pub fn findings_around(self, mut others: Vec<Finding>) -> BoxFuture<'a, Vec<Finding>> {
        Box::pin(async move {
            let mut first = Vec::new();
            for service in registered() {
                let findings = service.explainer.findings(self).await;
                match service.position < FIRST_MINOR_POSITION {
                    true => first.extend(findings),
                    false => others.extend(findings),
                }
            }
            first.extend(others);
            first
        })
    }
}

pub(super) async fn disk_usage(client: &Client, dirs: &[DirFacts]) -> Vec<String> {
    let mut lines = Vec::new();
    for service in registered() {
        lines.extend(service.explainer.disk_usage(client, dirs).await);
    }
    lines
}

/// `Explainer::deletion_warnings` of all services.
pub async fn deletion_warnings(client: &Client, topic: Option<&str>) -> Vec<(String, String)> {
    let mut warnings = Vec::new();
    for service in registered() {
        warnings.extend(service.explainer.deletion_warnings(client, topic).await);
    }
    warnings
}
