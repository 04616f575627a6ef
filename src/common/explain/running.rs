//! Corrects the findings about brokers that seem to be down, but are running. Kafka's metadata omits such brokers, and a connection to one can
//! fail for reasons that a restart does not cure. A broker lists the omitted nodes in a tagged field of DescribeCluster, as JSON.

use serde::{Deserialize, Serialize};

use super::{Finding, Kind};

/// The tagged field: empty in a request, a list of `RunningNode` in the response.
pub const TAG: i32 = 9571;
/// The tagged field: empty in a request, a `Membership` in the response.
pub const MEMBERSHIP_TAG: i32 = 9584;

/// Distinguishes two clusters with the same `cluster.id`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The cluster mark. A copy of a cluster has the same one.
    pub mark: Option<u64>,
    pub has_quorum: bool,
}

/// Whether a broker with this cluster's id belongs to another cluster. `theirs` is `None` if it does not support the query. A broker that is only cut off may
/// also list none of this cluster's running brokers, but has no quorum.
pub fn is_other_cluster(
    own_mark: Option<u64>,
    theirs: Option<Membership>,
    lists_none: bool,
) -> bool {
    let marks = own_mark.zip(theirs.and_then(|theirs| theirs.mark));
    marks.is_some_and(|(own, theirs)| own != theirs)
        || lists_none && theirs.is_none_or(|theirs| theirs.has_quorum)
}

/// A node that is running, but does not serve the client that asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningNode {
    pub id: i32,
    pub obstacle: Obstacle,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// The name of the client's listener.
    MissingListener(String),
    NoBrokerRole,
    Unregistered,
    /// The error of a connection that the broker accepted, such as a failed TLS handshake or login.
    Handshake(String),
    /// A broker with this other cluster id responds at the broker's address.
    OtherCluster {
        address: String,
        cluster: String,
    },
}

impl RunningNode {
    pub fn finding(&self) -> Finding {
        let id = self.id;
        let (cause, evidence, next) = match &self.obstacle {
            Obstacle::MissingListener(listener) => (
                format!("broker {id} is running, but has no listener {listener}"),
                "clients of this listener cannot reach the broker, or the partitions that it leads",
                format!(
                    "add the listener to broker {id}, or connect to a listener that all brokers have"
                ),
            ),
            Obstacle::NoBrokerRole => (
                format!("node {id} is running without the broker role"),
                "with process.roles=controller, a node serves no partitions",
                format!(
                    "add broker to process.roles and restart node {id}. To make it a dedicated controller, first run `dohle drain {id}` while it has both roles, restart it as a controller, and run `kafka-cluster unregister --id {id}`"
                ),
            ),
            Obstacle::Unregistered => (
                format!("node {id} is running, but its broker was unregistered"),
                "an unregistered broker serves no partitions, and registers again only when it starts",
                format!("stop node {id} if you meant to remove it, and otherwise restart it"),
            ),
            Obstacle::OtherCluster { address, cluster } => (
                format!(
                    "another cluster responds at the advertised address of broker {id}: {address} belongs to cluster {cluster}"
                ),
                "clients that connect to this address may write records that this cluster never gets",
                format!(
                    "if that process is node {id}, it has bootstrapped its own cluster: copy any records that you need from it, correct its ensemble.voters, and restart it with empty log directories. Otherwise, correct advertised.listeners on broker {id}"
                ),
            ),
            Obstacle::Handshake(error) => (
                format!("cannot establish a connection to broker {id}: {error}"),
                "the broker is active in the cluster, and its address accepts TCP connections",
                format!(
                    "compare the listener's certificate, security options and advertised address on broker {id} with the client's options. `dohle explain` through another listener shows whether it is waiting for OAuth keys"
                ),
            ),
        };
        Finding::new(cause, vec![evidence.to_owned()], next)
    }
}

/// Replaces the claims that these nodes are down. Adds no finding, because a node may lack a listener or the broker role on purpose.
pub fn correct(running: &[RunningNode], findings: &mut Vec<Finding>) {
    for node in running {
        let actual = node.finding();
        if findings.iter().any(|known| known.advises_restart(node.id)) {
            findings.retain(|known| known.cause != actual.cause);
        }
        for finding in findings.iter_mut() {
            if finding.advises_restart(node.id) {
                finding.clone_from(&actual);
            } else if let Kind::Outage {
                leaderless,
                are_complete,
                down,
                ..
            } = &mut finding.kind
                && let Some(at) = down.remove(&node.id)
                && let Some(line) = finding.evidence.get_mut(at)
            {
                line.clone_from(&actual.cause);
                finding.next.clone_from(&actual.next);
                if let Some(name) = leaderless.take_if(|_| *are_complete) {
                    finding.cause = format!("{name} has no reachable leader: {}", actual.cause);
                }
            }
        }
    }
}

/// Adds the error of a connection that did not reach an active broker. The fault may be in the address or the network, not in the broker.
pub fn add_connection_error(id: i32, error: &str, findings: &mut [Finding]) {
    for finding in findings
        .iter_mut()
        .filter(|known| known.advises_restart(id))
    {
        finding.evidence.push(error.to_owned());
        finding.next +=
            ". If the broker is running, check that this machine can reach its advertised address";
    }
}

/// Qualifies the claim that a fenced broker is down. An open address is no proof, because it may be a proxy's.
pub fn add_open_address(id: i32, address: &str, findings: &mut [Finding]) {
    for finding in findings
        .iter_mut()
        .filter(|known| known.advises_restart(id))
    {
        finding.evidence.push(format!(
            "a process accepts connections at {address}, so the broker may be running"
        ));
        finding.next += ". If it is running, do not restart it: its log reports why it is waiting to join the cluster";
    }
}

/// Qualifies the claims that a broker is down, if the query for running nodes failed for this reason.
pub fn add_query_error(reason: &str, findings: &mut [Finding]) {
    for finding in findings {
        let claims_outage = match &finding.kind {
            Kind::AbsentBroker { is_down, .. } => *is_down,
            Kind::Outage { down, .. } => !down.is_empty(),
            _ => false,
        };
        if claims_outage {
            finding.evidence.push(format!(
                "cannot rule out that the broker is running without this listener or the broker role: {reason}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::{BrokerFacts, State};
    use crate::partition::PartitionFacts;
    use dohle_base::types::TopicPartition;

    /// Brokers 1 and 12 are absent, and only broker 1 has all records of the partition.
    fn outage(state: State) -> Vec<Finding> {
        let brokers = [1, 12].map(|id| BrokerFacts {
            id,
            state,
            ..BrokerFacts::default()
        });
        let partition = PartitionFacts {
            partition: TopicPartition::new("t", 0),
            leader: None,
            replicas: vec![1, 2],
            in_sync: vec![1],
            eligible: Vec::new(),
            offline: vec![1],
            alive: vec![2],
            min_in_sync: 1,
            refusal: None,
        };
        crate::cluster::explain(&brokers, &[partition], Vec::new())
    }

    #[test]
    fn a_running_node_is_not_reported_as_down() {
        for (obstacle, word) in [
            (Obstacle::MissingListener("NEW".into()), "no listener NEW"),
            (Obstacle::NoBrokerRole, "broker role"),
            (Obstacle::Unregistered, "unregistered"),
            (Obstacle::Handshake("certificate expired".into()), "expired"),
        ] {
            let node = RunningNode { id: 1, obstacle };
            let mut findings = outage(State::Gone);
            findings.push(node.finding());
            correct(&[node], &mut findings);
            assert_eq!(findings.len(), 3, "{findings:?}");
            assert!(findings[0].cause.contains(word), "{findings:?}");
            assert!(findings[1].cause.starts_with("broker 12 is down"));
            let partition = findings[2].to_string();
            assert!(partition.contains(word), "{partition}");
            assert!(!partition.contains("is down") && !partition.contains("unclean"));
        }
    }

    #[test]
    fn a_failed_query_qualifies_every_claim_of_an_outage() {
        let mut findings = outage(State::Gone);
        add_query_error("denied", &mut findings);
        assert!(
            findings
                .iter()
                .all(|known| known.to_string().contains("denied"))
        );
    }

    #[test]
    fn a_failed_query_does_not_qualify_the_outage_of_a_dedicated_controller() {
        let cause = "a dedicated controller is down: node 9";
        let mut findings = [Finding::new(cause, Vec::new(), "start node 9")];
        add_query_error("denied", &mut findings);
        assert!(findings[0].evidence.is_empty());
    }

    #[test]
    fn a_dedicated_controller_causes_no_finding() {
        let controller = RunningNode {
            id: 9,
            obstacle: Obstacle::NoBrokerRole,
        };
        let mut findings = outage(State::Gone);
        correct(&[controller], &mut findings);
        assert_eq!(findings, outage(State::Gone));
    }

    #[test]
    fn a_connection_error_is_evidence_about_its_broker_only() {
        let mut findings = outage(State::Silent);
        add_connection_error(1, "no such host", &mut findings);
        let has_error = |at: usize| findings[at].to_string().contains("no such host");
        assert!(has_error(0) && !has_error(1));
    }

    #[test]
    fn a_broker_that_is_cut_off_is_not_taken_for_another_cluster() {
        let of = |mark, has_quorum| {
            Some(Membership {
                mark: Some(mark),
                has_quorum,
            })
        };
        for (case, theirs, lists_none, expected) in [
            ("cut off", of(1, false), true, false),
            ("member", of(1, true), false, false),
            ("copy", of(1, true), true, true),
            ("bootstrapped anew", of(2, false), false, true),
            ("Kafka", None, true, true),
        ] {
            assert_eq!(
                is_other_cluster(Some(1), theirs, lists_none),
                expected,
                "{case}"
            );
        }
    }
}
