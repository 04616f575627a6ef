//! Registers this node with the controller, at startup and whenever its listeners change.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use uuid::Uuid;

use super::{BoundListener, BrokerError, security};
use dohle_base::config::BrokerConfig;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::command::{Command, RegisterBroker, Reply};
use dohle_controller::features;
use dohle_controller::image::BrokerRegistration;
use dohle_controller::records::{BrokerEndpoint, DirectoryId};
use dohle_controller::{lease, releases};
use dohle_metadata_driver::peers::broker_connection::OwnKeys;
use dohle_metadata_driver::zab_peer::MetadataHandle;
use dohle_node::Node;

/// The log directory state that is reported to the controller at startup.
pub(crate) struct Directories {
    pub(crate) online: Vec<DirectoryId>,
    /// `None` keeps the set that the controller already has.
    pub(crate) cordoned: Option<Vec<DirectoryId>>,
    /// The broker epoch that a clean shutdown recorded in the directories.
    pub(crate) ended_cleanly: Option<Zxid>,
}

/// Whether the node has the broker role. A dedicated controller stores no partitions.
pub fn is_broker(config: &BrokerConfig) -> bool {
    config.process_roles != ["controller"]
}

/// The advertised endpoints of the listeners.
pub(crate) fn endpoints<'a>(
    config: &BrokerConfig,
    listeners: impl Iterator<Item = &'a BoundListener>,
) -> Vec<BrokerEndpoint> {
    let endpoints = listeners.map(|bound| BrokerEndpoint {
        name: bound.advertised.name.clone(),
        host: bound.advertised.host.clone(),
        port: bound.advertised.port,
        security_protocol: security::protocol(config, &bound.name),
    });
    endpoints.collect()
}

pub(crate) async fn register(
    metadata: &MetadataHandle,
    config: &BrokerConfig,
    keys: &OwnKeys,
    endpoints: Vec<BrokerEndpoint>,
    directories: Directories,
) -> Result<(), BrokerError> {
    let command = Command::RegisterBroker(RegisterBroker {
        id: NodeId(config.node_id),
        incarnation: metadata.incarnation(),
        cluster_id: metadata.image().cluster_id().to_owned(),
        endpoints,
        rack: config.broker_rack.clone(),
        features: features::supported(),
        directories: directories.online,
        fenced: false,
        cordoned_directories: directories.cordoned,
        observes: Some(config.observer_topics.is_some()),
        reads: Some(releases::NEWEST),
        durable_acks: Some(config.before_changes().log_durable_acks),
        ended_cleanly: directories.ended_cleanly,
        process_key: keys.registered(),
        ensemble_certificate: keys.ensemble_subject().map(str::to_owned),
        lease_ms: Some(lease::longest_ms(config.broker_session_timeout_ms.into())),
    });
    match metadata.submit(command).await {
        Ok(Reply::RegisterBroker(Ok(()))) => Ok(()),
        Ok(Reply::RegisterBroker(Err(error))) => Err(BrokerError::Registration(error.to_string())),
        Ok(_) => Err(BrokerError::Registration(
            "unexpected response type from the controller".into(),
        )),
        Err(error) => Err(BrokerError::Registration(error.to_string())),
    }
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Registers again if another process has registered with this node id.
///
/// The other process must have exited: while it runs, this process is kept out of the ensemble and cannot see the registration. The controller treats the new
/// registration as a restart, which the local replicas require.
pub(crate) async fn keep(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let metadata = node.metadata.clone();
    let mut own = None;
    loop {
        let image = metadata.image();
        let replaced = replaced(&mut own, image.broker(node.id), metadata.incarnation());
        if let Some(own) = replaced.filter(|_| metadata.leader().is_some()) {
            dohle_base::warn!(
                "another process registered as node {}, possibly using a copy of this node's disk; registering again",
                node.id
            );
            let directories = Directories {
                online: own.directories.clone(),
                cordoned: Some(own.cordoned_directories.clone()),
                ended_cleanly: None,
            };
            let (config, endpoints) = (node.config(), own.endpoints.clone());
            let registered =
                register(&metadata, &config, &node.own_keys, endpoints, directories).await;
            if let Err(error) = registered {
                dohle_base::warn!("broker registration has not succeeded yet: {error}");
            }
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            _ = shutdown.changed() => return,
        }
    }
}

/// Returns this process's last registration if another process's registration has replaced it.
fn replaced(
    own: &mut Option<Arc<BrokerRegistration>>,
    known: Option<&Arc<BrokerRegistration>>,
    incarnation: Uuid,
) -> Option<Arc<BrokerRegistration>> {
    let known = known?;
    if known.incarnation == incarnation {
        *own = Some(Arc::clone(known));
        return None;
    }
    own.clone()
}

/// Does nothing if the controller already has these endpoints.
pub(crate) async fn report_endpoints(
    metadata: &MetadataHandle,
    config: &BrokerConfig,
    keys: &OwnKeys,
    endpoints: Vec<BrokerEndpoint>,
) -> Result<(), BrokerError> {
    let image = metadata.image();
    let known = image.broker(NodeId(config.node_id));
    let Some(known) = known.filter(|_| is_broker(config)) else {
        return Ok(());
    };
    let is_known = |endpoint| known.endpoints.contains(endpoint);
    if known.endpoints.len() == endpoints.len() && endpoints.iter().all(is_known) {
        return Ok(());
    }
    let directories = Directories {
        online: known.directories.clone(),
        cordoned: None,
        ended_cleanly: None,
    };
    register(metadata, config, keys, endpoints, directories).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::MetadataImage;
    use dohle_controller::testing::{registration, run};

    #[test]
    fn a_replaced_broker_registers_again_unchanged() {
        let mut image = MetadataImage::default();
        let first = RegisterBroker {
            cluster_id: String::new(),
            ..registration(1, None)
        };
        let mut second = first.clone();
        second.incarnation = Uuid::from_u128(5);
        second.endpoints.clear();
        let mut own = None;
        let mut look =
            |image: &MetadataImage| replaced(&mut own, image.broker(NodeId(1)), first.incarnation);
        assert_eq!(look(&image), None, "it is not registered");
        run(&mut image, Command::RegisterBroker(first.clone()));
        assert_eq!(look(&image), None, "it is there");
        run(&mut image, Command::RegisterBroker(second));
        assert_eq!(look(&image).unwrap().endpoints, first.endpoints);
        run(&mut image, Command::RegisterBroker(first.clone()));
        assert_eq!(look(&image), None, "it is back");
    }
}
