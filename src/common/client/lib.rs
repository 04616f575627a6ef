//! The Kafka client behind the command line, the console's record views and requests between brokers.
//!
//! It supports brokers from Kafka 2.8 on and uses the newest API version that both sides know (`versions`). Idle connections are
//! pooled. Each carries one request at a time, so no caller waits for another caller's response. This module never prints, and every
//! wait is bounded by the options.
//!
//! The body of an `async fn` is compiled again in every crate that awaits it. Large entry points therefore return a `BoxFuture`, which is
//! compiled once, here.

mod call;
pub mod config_units;
pub mod configs;
pub mod connection;
mod coordinator_retry;
pub mod delete_records;
mod error;
pub mod facts;
mod groups;
pub mod hanging_transactions;
pub mod in_process;
pub mod json_text;
pub mod kerberos;
pub mod key_placement;
pub mod lag;
mod last_records;
pub mod load_warning;
mod log_dirs;
pub mod log_position;
mod login;
mod marking_reader;
mod member;
pub mod missing_timestamps;
pub mod name_lookup;
pub mod offset_reset;
mod offsets;
pub mod on_behalf;
mod options;
mod own_transaction;
mod partitioner;
mod producer;
mod progress;
mod range;
mod reader;
pub mod reassignments;
pub mod record_filter;
pub mod record_format;
pub mod record_json;
mod records;
mod share_groups;
pub mod tls_io;
mod topics;
mod transactions;
mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::time::Instant;

#[cfg(any(test, feature = "test-hooks"))]
pub use connection::is_ensemble_rejection;
pub use coordinator_retry::RetryDeadline;
pub use error::{ClientError, Refusal};
pub use groups::{Committed, Group, GroupMember, ListedGroup};
pub use login::{Enter, Entering, Login, LoginError};
pub use marking_reader::MarkingReader;
pub use member::Member;
pub use offsets::{FoundOffset, FoundOffsets, When};
pub use options::{ClientOptions, InvalidOption, InvalidServers, servers};
pub use partitioner::{Partitioner, partition_of_key};
pub use producer::{Acks, IdleProducer, NewRecord, Placed, Producer, ProducerOptions};
pub use range::Range;
pub use reader::{Position, Read, Reader};
pub use records::{Fetched, each_record};
pub use records::{Outcome, each_marked_record};
pub use share_groups::{Reads, SharePosition};
pub use topics::DescribedTopic;
pub use transactions::{ABORT_TAG, Producers};

use connection::{Connection, ConnectionError, Target};
use dohle_base::cold::CollectMap;
use dohle_protocol::messages::metadata_request::MetadataRequestTopic;
use dohle_protocol::messages::metadata_response::{MetadataResponseBroker, MetadataResponseTopic};
use dohle_protocol::messages::{
    ApiVersionsRequest, DescribeClusterRequest, DescribeClusterResponse, MetadataRequest,
    MetadataResponse, StrBytes, TopicName,
};
use in_process::LocalBroker;
use versions::{BrokerVersions, Unsupported};

/// A larger response is treated as a protocol error.
const MAX_RESPONSE_BYTES: usize = 512 << 20;

/// How long to wait for a new topic's leaders, and how often to check.
const NEW_TOPIC_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// If a request can go to any broker, the next broker is tried after this long without a response.
const NEXT_AFTER: Duration = Duration::from_secs(5);

/// The maximum number of idle connections.
const IDLE: usize = 64;

/// The destination of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum To {
    /// Any broker.
    Any,
    /// The controller. With KRaft, any broker forwards requests to it. Before KRaft, only the controller handled them.
    Controller,
    Broker(i32),
}

type Address = (String, u16);

#[derive(Debug)]
struct Link {
    address: Address,
    connection: Connection,
    versions: BrokerVersions,
}

/// The brokers in the last Metadata response.
#[derive(Debug, Clone, Default)]
struct Brokers {
    addresses: BTreeMap<i32, Address>,
    controller: Option<i32>,
    cluster_id: Option<String>,
    /// The addresses came from a controller listener.
    are_controllers: bool,
}

#[derive(Debug)]
pub struct Client {
    options: ClientOptions,
    tls: Option<Arc<ClientConfig>>,
    brokers: Arc<Mutex<Brokers>>,
    idle: Arc<Mutex<Vec<Link>>>,
    /// The cluster that this client must not connect to: its id, and the addresses of each of its brokers.
    apart_from: Option<(String, Vec<Vec<Address>>)>,
    /// The broker that this client runs in.
    local: Option<LocalBroker>,
    /// The user on whose behalf this client collects facts.
    user: Option<Arc<on_behalf::User>>,
}

fn shown((host, port): &Address) -> String {
    dohle_base::config::HostPort::new(host, *port).to_string()
}

impl Client {
    /// Does not connect yet. `tls` is required if the configured protocol uses TLS.
    pub fn new(options: ClientOptions, tls: Option<Arc<ClientConfig>>) -> Self {
        Self {
            options,
            tls,
            brokers: Arc::default(),
            idle: Arc::default(),
            apart_from: None,
            local: None,
            user: None,
        }
    }

    /// Sends all requests for `local` through memory instead of to its advertised address.
    pub fn with_local_broker(self, local: LocalBroker) -> Self {
        let local = Some(local);
        Self { local, ..self }
    }

    /// Returns the local broker if `address` refers to it. Depending on which broker responded, Metadata can report an address that differs from the
    /// registered one.
    fn local_broker_at(&self, address: &Address) -> Option<&LocalBroker> {
        self.local.as_ref().filter(|local| {
            local.address == *address
                || self.brokers.lock().addresses.get(&local.id) == Some(address)
        })
    }

    /// Prevents a node's client from connecting to the node's own cluster, which could happen if a host name later resolves to that cluster. The
    /// cluster id alone does not identify the cluster, because an import preserves the id.
    pub fn apart_from(self, cluster_id: &str, addresses: Vec<Vec<(String, u16)>>) -> Self {
        Self {
            apart_from: Some((cluster_id.to_owned(), addresses)),
            ..self
        }
    }

    /// A client for the same cluster that shares no connections with this one. A broker does not read from a connection while throttling it, so on a
    /// shared connection, requests that are subject to a quota would delay all others.
    pub fn with_own_connections(&self) -> Self {
        Self {
            brokers: Arc::new(Mutex::new(self.brokers.lock().clone())),
            user: self.user.clone(),
            apart_from: self.apart_from.clone(),
            ..Self::new(self.options.clone(), self.tls.clone())
        }
    }

    /// Sends a request that has no response: Produce with `acks=0`.
    async fn send_one_way<R: Request>(&self, to: To, request: &R) -> Result<(), ClientError> {
        let mut link = self.link(to).await?;
        let version = link.version::<R>()?;
        let sent = link.connection.send_one_way(request, version).await;
        sent.map_err(|error| link.failed(error))?;
        self.keep(link);
        Ok(())
    }

    fn keep(&self, link: Link) {
        let mut idle = self.idle.lock();
        if idle.len() < IDLE {
            idle.push(link);
        }
    }

    fn take_idle(&self, address: Option<&Address>) -> Option<Link> {
        let mut idle = self.idle.lock();
        loop {
            let at = match address {
                Some(address) => idle.iter().position(|link| link.address == *address)?,
                None => idle.len().checked_sub(1)?,
            };
            let mut link = idle.swap_remove(at);
            if link.connection.is_usable() {
                return Some(link);
            }
        }
    }

    fn link(&self, to: To) -> BoxFuture<'_, Result<Link, ClientError>> {
        Box::pin(async move {
            let id = match to {
                To::Any => None,
                To::Broker(id) => Some(id),
                To::Controller => return self.controller_link().await,
            };
            let Some(id) = id else {
                return self.any_link().await;
            };
            let address = self.address_of(id).await?;
            match self.take_idle(Some(&address)) {
                Some(link) => Ok(link),
                None => facts::other_cluster::connect(self, &address)
                    .await
                    .map_err(|error| error.of_broker(id)),
            }
        })
    }

    /// Looks up the controller again if the cached one is unreachable. No request has been sent yet, so none is repeated.
    async fn controller_link(&self) -> Result<Link, ClientError> {
        let Some(cached) = self.controller().await? else {
            return self.any_link().await;
        };
        match self.link(To::Broker(cached)).await {
            Err(error) if error.is_retriable() => {}
            outcome => return outcome,
        }
        self.brokers.lock().controller = None;
        // Metadata can name a crashed broker for a few more seconds.
        let current = self.controller().await?.filter(|id| *id != cached);
        self.link(current.map_or(To::Any, To::Broker)).await
    }

    async fn any_link(&self) -> Result<Link, ClientError> {
        // A client that runs inside a broker prefers that broker, because another idle connection might lead to a broker that hangs.
        let local = self.local.as_ref().map(|local| &local.address);
        if let Some(link) = self.take_idle(local) {
            return Ok(link);
        }
        let known: Vec<Address> = self.brokers.lock().addresses.values().cloned().collect();
        let mut last = ClientError::Other("bootstrap.servers is empty".to_owned());
        let all = [self.options.bootstrap.as_slice(), &known].concat();
        for (at, address) in all.iter().enumerate() {
            let timeout = if at + 1 < all.len() {
                NEXT_AFTER
            } else {
                Duration::MAX
            };
            match self.connect_within(address, timeout).await {
                Ok(link) => return Ok(link),
                // If this broker rejects the login, the others will too.
                Err(error @ ClientError::Login { .. }) => return Err(error),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn controller(&self) -> BoxFuture<'_, Result<Option<i32>, ClientError>> {
        Box::pin(async move {
            let known = self.brokers.lock().controller;
            if known.is_none() {
                self.metadata(Some(&[]), false).await?;
            }
            Ok(self.brokers.lock().controller)
        })
    }

    /// Whether the bootstrap address belongs to a controller, in which case no broker can be queried.
    pub async fn is_connected_to_controller(&self) -> Result<bool, ClientError> {
        self.controller().await?;
        Ok(self.brokers.lock().are_controllers)
    }

    async fn address_of(&self, broker: i32) -> Result<Address, ClientError> {
        let known = || self.brokers.lock().addresses.get(&broker).cloned();
        if let Some(address) = known() {
            return Ok(address);
        }
        self.metadata(Some(&[]), false).await?;
        known().ok_or_else(|| match self.brokers.lock().are_controllers {
            true => ClientError::Other(format!(
                "node {broker} is not a controller: use the address of a broker"
            )),
            false => ClientError::NoBroker(broker),
        })
    }

    async fn connect(&self, address: &Address) -> Result<Link, ClientError> {
        self.connect_within(address, Duration::MAX).await
    }

    async fn connect_within(
        &self,
        address: &Address,
        timeout: Duration,
    ) -> Result<Link, ClientError> {
        let within = self.options.answer_within.min(timeout);
        let connected = tokio::time::timeout(within, self.connect_now(address)).await;
        connected.map_err(|_| ClientError::Silent {
            address: shown(address),
            within,
        })?
    }

    async fn connect_now(&self, address: &Address) -> Result<Link, ClientError> {
        const API_VERSIONS_VERSION: i16 = 3;
        let failed = |error: ConnectionError| ClientError::Connection {
            address: shown(address),
            error,
        };
        let target = Target {
            host: &address.0,
            port: address.1,
            tls: self.tls.clone(),
            connect_within: self.options.connect_within,
        };
        let client_id = self.options.client_id.clone();
        let local = self.local_broker_at(address);
        let connection = match local {
            Some(local) => local.connect(client_id, MAX_RESPONSE_BYTES).await,
            None => Connection::open(target, client_id, MAX_RESPONSE_BYTES).await,
        };
        let mut connection = connection.map_err(failed)?;
        let request = ApiVersionsRequest {
            client_software_name: StrBytes::from_static_str("dohle"),
            client_software_version: StrBytes::from_static_str(env!("CARGO_PKG_VERSION")),
            ..ApiVersionsRequest::default()
        };
        let response = connection.call(&request, API_VERSIONS_VERSION).await;
        let response = response.map_err(failed)?;
        if let Some(login) = &self.options.login {
            let registered = local.map_or(address, |local| &local.address);
            let logged_in = login.log_in(&mut connection, registered).await;
            logged_in.map_err(|error| ClientError::of_login(&shown(address), login, error))?;
        }
        Ok(Link {
            address: address.clone(),
            connection,
            versions: BrokerVersions::of(&response),
        })
    }

    /// The SCRAM user and mechanism with which this client logs in.
    pub fn scram_login(&self) -> Option<(&str, dohle_security::scram::ScramMechanism)> {
        match &self.options.login {
            Some(Login::Scram(user)) => Some((&user.name, user.mechanism)),
            _ => None,
        }
    }

    /// Fetches the metadata of these topics, or of all. With `creates`, missing topics are auto-created if the brokers allow it.
    pub fn metadata<'a>(
        &'a self,
        topics: Option<&'a [&'a str]>,
        creates: bool,
    ) -> BoxFuture<'a, Result<MetadataResponse, ClientError>> {
        Box::pin(async move {
            let named = |name: &&str| {
                let name = TopicName(StrBytes::from_string((*name).to_owned()));
                MetadataRequestTopic::default().with_name(Some(name))
            };
            let request = MetadataRequest::default()
                .with_topics(topics.map(|topics| topics.iter().map(named).collect()))
                .with_allow_auto_topic_creation(creates);
            let link = self.any_link().await?;
            let are_controllers = link.is_to_controller();
            let response = if are_controllers && topics.is_some_and(<[_]>::is_empty) {
                self.controllers(link).await?
            } else {
                let version = link.version::<MetadataRequest>()?;
                self.call_over(link, &request, version).await?
            };
            let brokers = response.brokers.iter().filter_map(|broker| {
                let port = u16::try_from(broker.port).ok()?;
                Some((broker.node_id.0, (broker.host.to_string(), port)))
            });
            let addresses: BTreeMap<i32, Address> = brokers.collect_map();
            self.check_not_own_cluster(response.cluster_id.as_deref(), &addresses)?;
            let controller = response.controller_id.0;
            *self.brokers.lock() = Brokers {
                addresses,
                controller: (controller >= 0).then_some(controller),
                cluster_id: response.cluster_id.as_deref().map(str::to_owned),
                are_controllers,
            };
            Ok(response)
        })
    }

    /// Lists the controllers, which the client then uses in place of brokers. A controller listener does not serve Metadata requests (KIP-919).
    async fn controllers(&self, link: Link) -> Result<MetadataResponse, ClientError> {
        const CONTROLLERS: i8 = 2;
        let version = link.version::<DescribeClusterRequest>()?;
        let request = DescribeClusterRequest::default().with_endpoint_type(CONTROLLERS);
        let response = self.call_over(link, &request, version).await?;
        if let Some(refusal) = Refusal::of(response.error_code, response.error_message.as_deref()) {
            return Err(refusal.about("listing the controllers"));
        }
        let brokers = response.brokers.into_iter().map(|broker| {
            MetadataResponseBroker::default()
                .with_node_id(broker.broker_id)
                .with_host(broker.host)
                .with_port(broker.port)
        });
        Ok(MetadataResponse::default()
            .with_cluster_id(Some(response.cluster_id))
            .with_controller_id(response.controller_id)
            .with_brokers(brokers.collect()))
    }

    fn check_not_own_cluster(
        &self,
        cluster_id: Option<&str>,
        addresses: &BTreeMap<i32, Address>,
    ) -> Result<(), ClientError> {
        let Some((id, brokers)) = &self.apart_from else {
            return Ok(());
        };
        let is_advertised =
            |address: &Address| addresses.values().any(|advertised| advertised == address);
        if cluster_id == Some(id.as_str()) && brokers.iter().flatten().any(is_advertised) {
            let named: Vec<String> = self.options.bootstrap.iter().map(shown).collect();
            return Err(ClientError::Other(format!(
                "{} points to this cluster itself, or this cluster advertises that address (advertised.listeners)",
                named.join(",")
            )));
        }
        // Fail only if all addresses of a broker conflict. One conflicting listener is allowed, because it may be configured in advance for when this cluster
        // takes over the host name.
        let mut hidden = brokers.iter().filter(|own| own.iter().all(is_advertised));
        match hidden.find_map(|own| own.first()) {
            Some(address) => Err(ClientError::Other(format!(
                "this cluster advertises {}, which is the address of a broker in the other cluster, so clients would connect to \
                 the wrong cluster: change advertised.listeners",
                shown(address)
            ))),
            None => Ok(()),
        }
    }

    /// Describes the cluster with its fenced brokers, which Kafka before 4.0 cannot list.
    pub async fn describe_cluster(&self) -> Result<DescribeClusterResponse, ClientError> {
        let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
        match self.call(To::Any, &request).await {
            outcome @ (Ok(_) | Err(ClientError::Silent { .. })) => outcome,
            Err(_) => self.call(To::Any, &DescribeClusterRequest::default()).await,
        }
    }

    /// The live brokers, for callers that query every broker. Uses DescribeCluster, because Metadata still lists a crashed broker for a few seconds.
    pub fn live_brokers(&self) -> BoxFuture<'_, Result<Vec<MetadataResponseBroker>, ClientError>> {
        Box::pin(async move {
            let mut brokers = self.metadata(Some(&[]), false).await?.brokers;
            let described = self.call(To::Any, &DescribeClusterRequest::default()).await;
            if let Some(live) = described.ok().filter(|described| described.error_code == 0) {
                brokers.retain(|broker| {
                    live.brokers
                        .iter()
                        .any(|node| node.broker_id == broker.node_id)
                });
            }
            Ok(brokers)
        })
    }

    /// Fetches a topic, auto-creating it if the brokers allow that, and waits until it has leaders.
    pub async fn topic_soon(&self, name: &str) -> Result<MetadataResponseTopic, ClientError> {
        let deadline = Instant::now() + NEW_TOPIC_TIMEOUT;
        loop {
            match self.topic(name, true).await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                found => return found,
            }
        }
    }

    /// Fetches one topic's metadata. Fails if the topic does not exist.
    pub fn topic<'a>(
        &'a self,
        name: &'a str,
        creates: bool,
    ) -> BoxFuture<'a, Result<MetadataResponseTopic, ClientError>> {
        Box::pin(async move {
            let response = self.metadata(Some(&[name]), creates).await?;
            let topic = response.topics.into_iter().next();
            let topic = topic.ok_or_else(|| {
                ClientError::Other(format!("topic {name}: missing from the broker's response"))
            })?;
            match Refusal::of(topic.error_code, None) {
                Some(refusal) => Err(refusal.about(format!("topic {name}"))),
                None => Ok(topic),
            }
        })
    }
}

impl Link {
    fn failed(&self, error: ConnectionError) -> ClientError {
        let address = shown(&self.address);
        ClientError::Connection { address, error }
    }

    fn version<R: Request>(&self) -> Result<i16, ClientError> {
        self.supported(self.versions.newest(R::KEY))
    }

    fn supported(&self, version: Result<i16, Unsupported>) -> Result<i16, ClientError> {
        let address = || shown(&self.address);
        version.map_err(|error| match self.is_to_controller() {
            true => ClientError::Other(format!(
                "{}: this is a controller port, which does not support {}: use the address of a broker",
                address(),
                error.api
            )),
            false => ClientError::Unsupported {
                address: address(),
                error,
            },
        })
    }

    fn is_to_controller(&self) -> bool {
        let serves = |key| self.versions.newest(key).is_ok();
        serves(DescribeClusterRequest::KEY) && !serves(MetadataRequest::KEY)
    }
}
