//! Authorizes and serves the membership queries, on the task of the client's connection.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{
    BrokerState, Connection, Describe, Drain, Membership, PeerAddress, Probe, QueryError, report,
};
use crate::option_drift::NodeOptions;
use dohle_base::config::BrokerConfig;
use dohle_base::types::NodeId;
use dohle_controller::MetadataImage;
use dohle_controller::balance::drain_blockers::check_new_drain;
use dohle_controller::command::ApiError;
use dohle_host::task::spawn_blocking;
use dohle_metadata_driver::zab_link::{Address, LinkOptions, voters};
use dohle_metadata_driver::zab_peer::balance_status;
use dohle_node::Node;
use dohle_node::hooks::Hooks;
use dohle_node::peer_requests::{QueryHandler, Sender};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};
use dohle_service::Service;
use dohle_zab::Voters;

/// A query waits at most twice, and a client waits five seconds for its response.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct MembershipQueries;

impl Service for MembershipQueries {
    fn hooks(&self, _config: &BrokerConfig, hooks: &mut Hooks) {
        hooks.on_query(DescribeHandler);
        hooks.on_query(ProbeHandler);
        hooks.on_query(DrainHandler);
    }
}

struct DescribeHandler;

impl QueryHandler for DescribeHandler {
    type Request = Describe;

    async fn respond(
        &self,
        node: &Node,
        sender: &dyn Sender,
        request: Describe,
    ) -> Option<Result<Membership, QueryError>> {
        Some(describe(node, sender, request).await)
    }
}

struct ProbeHandler;

impl QueryHandler for ProbeHandler {
    type Request = Probe;

    async fn respond(
        &self,
        node: &Node,
        sender: &dyn Sender,
        request: Probe,
    ) -> Option<Result<(), QueryError>> {
        Some(probe(node, sender, request).await)
    }
}

struct DrainHandler;

impl QueryHandler for DrainHandler {
    type Request = Drain;

    async fn respond(
        &self,
        node: &Node,
        sender: &dyn Sender,
        request: Drain,
    ) -> Option<Result<(), QueryError>> {
        Some(drain(node, sender, NodeId(request.broker)).await)
    }
}

impl From<ApiError> for QueryError {
    fn from(error: ApiError) -> Self {
        let is_retriable = error.error.is_retriable();
        let message = error.message.clone().unwrap_or_else(|| error.to_string());
        match is_retriable {
            true => Self::Unavailable(message),
            false => Self::Rejected(message),
        }
    }
}

fn authorize(sender: &dyn Sender, operation: Operation) -> Result<(), QueryError> {
    let is_allowed = sender.authorize(operation, ResourceType::Cluster, CLUSTER);
    is_allowed.then_some(()).ok_or(QueryError::Unauthorized)
}

/// The members, and the image from which they were derived. Both reflect every change that was committed before the call.
async fn observe(node: &Node) -> Result<(Membership, Arc<MetadataImage>), QueryError> {
    let ensemble = timeout(TIMEOUT, async {
        node.metadata.sync().await.ok()?;
        let quorum = node.metadata.describe_quorum().await.ok()?;
        Some((quorum, node.metadata.status().await.ok()?.voters))
    });
    let ensemble = ensemble.await.ok().flatten();
    let (quorum, voters) = ensemble.ok_or(QueryError::NoController)?;
    let image = node.metadata.image();
    let inputs = report::Inputs {
        image: &image,
        quorum: &quorum,
        voters: &voters,
        options: &NodeOptions::published(&image),
    };
    let membership = Membership {
        active_controller: quorum.leader.0,
        members: report::members(&inputs),
        is_rebalancing_enabled: node.config().auto_rebalance_enable,
        ..Membership::default()
    };
    Ok((membership, image))
}

async fn describe(
    node: &Node,
    sender: &dyn Sender,
    request: Describe,
) -> Result<Membership, QueryError> {
    authorize(sender, Operation::Describe)?;
    let (mut membership, image) = observe(node).await?;
    let Some(id) = request.replicas_of else {
        return Ok(membership);
    };
    let is_visible = |topic: &str| sender.may(Operation::Describe, ResourceType::Topic, topic);
    membership.replicas = report::replicas(&image, NodeId(id), &is_visible);
    let state = membership.member(id).and_then(|member| member.broker);
    if state == Some(BrokerState::Fenced)
        && sender.may(Operation::Alter, ResourceType::Cluster, CLUSTER)
    {
        let blocker = check_drain(image, NodeId(id)).await.err();
        membership.replicas.drain_blocker = blocker.map(|error| error.to_string());
    }
    Ok(membership)
}

/// The check plans the whole drain, which takes too long for a worker thread.
async fn check_drain(image: Arc<MetadataImage>, broker: NodeId) -> Result<(), QueryError> {
    match spawn_blocking(move || check_new_drain(&image, broker)).await {
        Ok(checked) => Ok(checked?),
        Err(_) => Err(QueryError::Unavailable(
            "the broker is shutting down".to_owned(),
        )),
    }
}

async fn drain(node: &Node, sender: &dyn Sender, broker: NodeId) -> Result<(), QueryError> {
    authorize(sender, Operation::Alter)?;
    let (_, image) = observe(node).await?;
    check_drain(image, broker).await?;
    balance_status::drain(&node.metadata, broker, true).await?;
    sender.record_cluster_change("DrainBroker", &[("broker_id", broker.to_string())]);
    Ok(())
}

async fn probe(node: &Node, sender: &dyn Sender, request: Probe) -> Result<(), QueryError> {
    authorize(sender, Operation::Alter)?;
    let (membership, image) = observe(node).await?;
    let config = node.config();
    let options = LinkOptions::of(&config);
    let options = options.map_err(|error| QueryError::Rejected(error.to_string()))?;
    let mut hello = crate::voters::hello(&config);
    hello.cluster_id = Some(image.cluster_id().to_owned());
    if request.node == node.id.0 {
        // A node rejects a peer that has its own id.
        hello.node = NodeId::NONE;
    }
    let PeerAddress { host, port } = request.address.clone();
    let address = Address { host, port };
    let fetched = timeout(TIMEOUT, voters::fetch(&options, hello, &address)).await;
    let fetched = fetched.unwrap_or_else(|_| Err("the connection timed out".to_owned()));
    match other_responder(
        &membership,
        &fetched.map_err(QueryError::Rejected)?,
        &request,
    ) {
        Some(other) => Err(QueryError::Rejected(format!(
            "the address belongs to node {other}"
        ))),
        None => Ok(()),
    }
}

/// The other running node that has responded to the probe, if any.
///
/// A voter is recognized under any name, because `fetched` lists it at the probed address. An observer is recognized only at the addresses that
/// the options suggest, because `voters::fetch` does not return the responder's id.
fn other_responder(membership: &Membership, fetched: &Voters, probe: &Probe) -> Option<i32> {
    let Probe { node, address } = probe;
    let members = membership.members.iter();
    let mut others =
        members.filter(|member| member.id != *node && member.connection != Connection::Down);
    let responder = others.find(|member| {
        let voter = fetched.get(NodeId(member.id));
        voter.is_some_and(|voter| voter.host == address.host && voter.port == address.port)
            || member.peer_addresses.contains(address)
    });
    responder.map(|member| member.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Member;
    use dohle_zab::Voter;

    #[test]
    fn a_probe_rejects_the_address_of_another_running_node() {
        let member = |id, connection| Member {
            id,
            connection,
            peer_addresses: vec![format!("host{id}:9").parse().unwrap()],
            ..Member::default()
        };
        let running = [1, 4, 5].map(|id| member(id, Connection::UpToDate));
        let membership = Membership {
            members: [&running[..], &[member(2, Connection::Down)]].concat(),
            ..Membership::default()
        };
        let fetched = [(1, "alias1"), (2, "host2")];
        let fetched = Voters::new(fetched.map(|(id, host)| (NodeId(id), Voter::at(host, 9))));
        for (address, expected) in [
            ("host4:9", None),
            ("alias1:9", Some(1)),
            ("host5:9", Some(5)),
            // The new node may take over the address of the node that it replaces.
            ("host2:9", None),
        ] {
            let address = address.parse().unwrap();
            let probe = Probe { node: 4, address };
            assert_eq!(other_responder(&membership, &fetched, &probe), expected);
        }
    }
}
