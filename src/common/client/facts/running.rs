//! Finds out whether the brokers that seem to be down are running, and why a connection to one fails.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::other_cluster::{Running, other_cluster_id};
use super::{failed_probe, send_query};
use crate::connection::ConnectionError;
use crate::{Address, Client, ClientError, To, shown};
use dohle_base::cold::join_all;
use dohle_explain::Finding;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::running::{self, MEMBERSHIP_TAG, Membership, Obstacle, RunningNode, TAG};
use dohle_protocol::messages::DescribeClusterRequest;

/// Short, because a hanging broker has already delayed the report, and a timeout adds no information.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than a broker lets a login wait for its token's key.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(4);

/// Corrects the findings that take a running node to be down. Connects again to those of `brokers` that did not respond, to get the error.
pub fn with_running_nodes<'a>(
    client: &'a Client,
    brokers: &'a [BrokerFacts],
    mut findings: Vec<Finding>,
) -> BoxFuture<'a, Vec<Finding>> {
    Box::pin(async move {
        if findings.is_empty() {
            return findings;
        }
        let query = send_query::<Vec<RunningNode>>(client, To::Any, TAG, Vec::new());
        let reported = match timeout(RETRY_TIMEOUT, query).await {
            Ok(Ok(Some(nodes))) => Ok(nodes),
            Ok(Ok(None)) => {
                Err("the check requires dohle, a quorum, and Describe on the cluster".to_owned())
            }
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("the query timed out".to_owned()),
        };
        let mut nodes = reported.unwrap_or_else(|reason| {
            running::add_query_error(&reason, &mut findings);
            Vec::new()
        });
        let absent = addresses_of_absent(client, brokers).await;
        let alive = match absent {
            Some(_) => running_brokers(client, brokers).await,
            None => None,
        };
        let alive = alive.as_ref();
        let probes = absent
            .unwrap_or_default()
            .into_iter()
            .map(|(id, address)| async move {
                (id, shown(&address), occupant(client, &address, alive).await)
            });
        for (id, address, found) in join_all(probes).await {
            let is_fenced = |facts: &BrokerFacts| facts.id == id && facts.state == State::Fenced;
            match found {
                Some(Occupant::OtherCluster(cluster)) => {
                    let obstacle = Obstacle::OtherCluster { address, cluster };
                    nodes.push(RunningNode { id, obstacle });
                }
                Some(Occupant::Process) if brokers.iter().any(is_fenced) => {
                    running::add_open_address(id, &address, &mut findings);
                }
                Some(Occupant::Process) | None => {}
            }
        }
        let mut retries = Vec::new();
        for facts in brokers {
            if facts.state == State::Silent {
                retries.push(connection_error(client, facts.id));
            }
        }
        for (id, error) in join_all(retries).await.into_iter().flatten() {
            let text = failed_probe(id, &error).error;
            if is_from_handshake(&error) {
                let obstacle = Obstacle::Handshake(text);
                nodes.push(RunningNode { id, obstacle });
            } else {
                running::add_connection_error(id, &text, &mut findings);
            }
        }
        running::correct(&nodes, &mut findings);
        findings
    })
}

/// The registered addresses of those of `brokers` that are fenced or do not respond.
async fn addresses_of_absent(
    client: &Client,
    brokers: &[BrokerFacts],
) -> Option<Vec<(i32, Address)>> {
    let mut absent = Vec::from_iter(brokers);
    absent.retain(|facts| facts.state != State::Alive);
    if absent.is_empty() {
        return None;
    }
    let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
    let described = timeout(RETRY_TIMEOUT, client.call(To::Any, &request)).await;
    let mut addresses = Vec::new();
    for broker in described.ok()?.ok()?.brokers {
        let id = broker.broker_id.0;
        if let Ok(port) = u16::try_from(broker.port)
            && absent.iter().any(|facts| facts.id == id)
        {
            addresses.push((id, (broker.host.to_string(), port)));
        }
    }
    Some(addresses)
}

async fn running_brokers(client: &Client, brokers: &[BrokerFacts]) -> Option<Running> {
    let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
    let ids = Vec::from_iter(alive.map(|facts| facts.id));
    let query = send_query::<Membership>(
        client,
        To::Broker(*ids.first()?),
        MEMBERSHIP_TAG,
        Vec::new(),
    );
    let response = timeout(RETRY_TIMEOUT, query).await;
    let mark = response.ok().and_then(|response| response.ok()??.mark);
    Some(Running { ids, mark })
}

/// The listener at an absent broker's address.
enum Occupant {
    /// Has this cluster id.
    OtherCluster(String),
    /// The broker itself, or a proxy.
    Process,
}

/// The connection is not pooled, because requests for any broker would then use it.
async fn occupant(
    client: &Client,
    address: &Address,
    running: Option<&Running>,
) -> Option<Occupant> {
    let probe = async {
        let mut link = client.connect(address).await?;
        other_cluster_id(client, &mut link, running).await
    };
    match timeout(RETRY_TIMEOUT, probe).await.ok()? {
        Ok(other) => Some(other.map_or(Occupant::Process, Occupant::OtherCluster)),
        Err(ClientError::Connection {
            error: ConnectionError::Io(io),
            ..
        }) if io.kind() == ErrorKind::ConnectionReset => Some(Occupant::Process),
        Err(error) => is_from_handshake(&error).then_some(Occupant::Process),
    }
}

pub(super) async fn connection_error(client: &Client, id: i32) -> Option<(i32, ClientError)> {
    let request = DescribeClusterRequest::default();
    let response = timeout(LOGIN_TIMEOUT, client.call(To::Broker(id), &request)).await;
    Some((id, response.ok()?.err()?))
}

/// Whether the error proves that a process responds at the address.
fn is_from_handshake(error: &ClientError) -> bool {
    match error {
        ClientError::Login { .. } => true,
        ClientError::Connection { error, .. } => match error {
            // A TLS error, or a connection that was accepted and then closed.
            ConnectionError::Io(io) => {
                matches!(io.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
            }
            other => matches!(other, ConnectionError::Speaks(_)),
        },
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_counts_as_a_failed_handshake() {
        for (kind, expected) in [
            (ErrorKind::InvalidData, true),
            (ErrorKind::UnexpectedEof, true),
            (ErrorKind::ConnectionReset, false),
            (ErrorKind::TimedOut, false),
        ] {
            let error = ClientError::Connection {
                address: "a:1".to_owned(),
                error: std::io::Error::from(kind).into(),
            };
            assert_eq!(is_from_handshake(&error), expected, "{kind}");
        }
    }
}
