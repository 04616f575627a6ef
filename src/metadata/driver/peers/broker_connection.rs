//! A connection to another broker in the cluster: selects the listener, then authenticates with `broker_connection/login.rs`.

mod login;

pub use login::{OwnKeys, client_tls};

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::protocol::Request;
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use tokio::sync::mpsc;

use dohle_base::config::{BrokerConfig, SecurityProtocol as Protocol};
use dohle_base::memory::Purpose;
use dohle_base::types::NodeId;
use dohle_client::connection::{Connection, EncodedRequest, Target, decode};
use dohle_client::in_process::{Incoming, LocalBroker};
use dohle_client::{Client, ClientOptions, Enter, Entering, Login, LoginError};
use dohle_controller::image::{BrokerRegistration, MetadataImage};
use dohle_controller::records::{BrokerEndpoint, SecurityProtocol};
use login::Entry;

pub use dohle_client::connection::ConnectionError;

const CONNECT_WITHIN: Duration = Duration::from_secs(1);
const LOG_IN_WITHIN: Duration = Duration::from_secs(30);

/// An inter-broker request.
pub trait InterBrokerRequest: Request + Sync {
    /// The API version that brokers of the same release use.
    const VERSION: i16;
}

/// A request of any type, so that the code that sends it is compiled once.
pub(super) trait AnyRequest: Sync {
    fn encode_for(&self, connection: &mut Connection) -> Result<EncodedRequest, ConnectionError>;
}

impl<R: InterBrokerRequest> AnyRequest for R {
    fn encode_for(&self, connection: &mut Connection) -> Result<EncodedRequest, ConnectionError> {
        connection.encode(self, R::VERSION)
    }
}

/// The newest version that identifies topics by name.
impl InterBrokerRequest for dohle_protocol::messages::offset_fetch_request::OffsetFetchRequest {
    const VERSION: i16 = 9;
}

impl InterBrokerRequest for dohle_protocol::messages::DescribeConfigsRequest {
    const VERSION: i16 = 4;
}

impl InterBrokerRequest for dohle_protocol::messages::ProduceRequest {
    const VERSION: i16 = 9;
}

#[derive(Debug)]
pub struct BrokerConnection(Connection);

/// A broker's endpoint for inter-broker traffic: the configured listener, or else one with the inter-broker security protocol, or else any.
pub fn endpoint_for_brokers<'a>(
    broker: &'a BrokerRegistration,
    config: &BrokerConfig,
) -> Option<&'a BrokerEndpoint> {
    if let Some(name) = &config.inter_broker_listener_name {
        return broker.endpoint(&name.to_ascii_uppercase());
    }
    let wanted = match config.security_inter_broker_protocol {
        Protocol::Plaintext => SecurityProtocol::Plaintext,
        Protocol::Ssl => SecurityProtocol::Ssl,
        Protocol::SaslPlaintext => SecurityProtocol::SaslPlaintext,
        Protocol::SaslSsl => SecurityProtocol::SaslSsl,
    };
    let mut endpoints = broker.endpoints.iter();
    let found = endpoints.find(|endpoint| endpoint.security_protocol == wanted);
    found.or(broker.endpoints.first())
}

/// The connecting node.
#[derive(Debug, Clone, Copy)]
pub struct Caller<'a> {
    pub me: NodeId,
    pub config: &'a BrokerConfig,
    pub keys: &'a OwnKeys,
}

fn message(text: &str) -> ConnectionError {
    ConnectionError::message(text)
}

fn max_response_bytes(config: &BrokerConfig) -> usize {
    usize::try_from(config.socket_request_max_bytes).unwrap_or(usize::MAX)
}

fn tls_of(
    endpoint: &BrokerEndpoint,
    own: Option<Arc<SingleCertAndKey>>,
) -> io::Result<Option<Arc<ClientConfig>>> {
    match endpoint.security_protocol {
        SecurityProtocol::Plaintext | SecurityProtocol::SaslPlaintext => Ok(None),
        SecurityProtocol::Ssl | SecurityProtocol::SaslSsl => login::tls_showing(own).map(Some),
    }
}

fn own_endpoint<'a>(
    caller: Caller<'_>,
    image: &'a MetadataImage,
) -> Result<&'a BrokerEndpoint, ConnectionError> {
    let own = image.broker(caller.me);
    let endpoint = own.and_then(|broker| endpoint_for_brokers(broker, caller.config));
    endpoint.ok_or_else(|| message("this node has no listener for inter-broker connections"))
}

/// The caller's own broker, as a target for in-process connections.
pub(super) fn local_broker(
    caller: Caller<'_>,
    image: &MetadataImage,
    backlog: mpsc::Sender<Incoming>,
) -> Result<LocalBroker, ConnectionError> {
    let endpoint = own_endpoint(caller, image)?;
    let address = (endpoint.host.clone(), endpoint.port);
    Ok(LocalBroker::new(
        caller.me.0,
        &endpoint.name,
        address,
        backlog,
    ))
}

/// A client that authenticates as the calling node, and therefore has full access. It dials every broker, including the caller's own.
/// Code that runs in a node uses [`Cluster::client`](crate::Cluster::client) instead.
pub fn client_of_cluster(
    caller: Caller<'_>,
    client_id: String,
    image: Arc<MetadataImage>,
) -> Result<Client, ConnectionError> {
    let Caller { me, keys, .. } = caller;
    let endpoint = own_endpoint(caller, &image)?;
    let tls = tls_of(endpoint, keys.of(&endpoint.name))?;
    let bootstrap = vec![(endpoint.host.clone(), endpoint.port)];
    let keys = keys.clone();
    let options = ClientOptions {
        bootstrap,
        client_id,
        login: Some(Login::By(Arc::new(Server { me, keys, image }))),
        ..ClientOptions::default()
    };
    Ok(Client::new(options, tls))
}

/// This node's identity toward the other nodes of the cluster, which are identified by address.
struct Server {
    me: NodeId,
    keys: OwnKeys,
    image: Arc<MetadataImage>,
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}", self.me)
    }
}

impl Enter for Server {
    fn enter<'a>(
        &'a self,
        connection: &'a mut Connection,
        (host, port): &'a (String, u16),
    ) -> Entering<'a> {
        Box::pin(async move {
            let exists =
                |endpoint: &BrokerEndpoint| endpoint.host == *host && endpoint.port == *port;
            let mut brokers = self.image.brokers();
            let found = brokers.find(|broker| broker.endpoints.iter().any(exists));
            let found = found.ok_or_else(|| {
                LoginError::Refused(
                    "no broker of this cluster is registered at this address".to_owned(),
                )
            })?;
            let mut entry = Entry(connection);
            let entered = entry.enter(self.me, &self.keys, found);
            Ok(entered.await?)
        })
    }
}

impl BrokerConnection {
    /// Connects to a broker in `image`, and authenticates as a cluster node.
    pub async fn to(
        broker: NodeId,
        caller: Caller<'_>,
        client_id: String,
        image: &MetadataImage,
    ) -> Result<Self, ConnectionError> {
        let Caller { config, keys, .. } = caller;
        let no_listener = || message("the broker has no listener for inter-broker connections");
        let broker = image.broker(broker).ok_or_else(no_listener)?;
        let endpoint = endpoint_for_brokers(broker, config).ok_or_else(no_listener)?;
        let tls = tls_of(endpoint, keys.of(&endpoint.name))?;
        let connection = Self::open_with(endpoint, client_id, max_response_bytes(config), tls);
        connection.await?.authenticate(caller, broker).await
    }

    /// Opens an in-process connection to the caller's own broker, and authenticates.
    pub(super) async fn in_process(
        caller: Caller<'_>,
        client_id: String,
        image: &MetadataImage,
        backlog: mpsc::Sender<Incoming>,
    ) -> Result<Self, ConnectionError> {
        let own = image.broker(caller.me);
        let own = own.ok_or_else(|| message("this node is not registered as a broker"))?;
        let local = local_broker(caller, image, backlog)?;
        let connection = local.connect(client_id, max_response_bytes(caller.config));
        Self(connection.await?).authenticate(caller, own).await
    }

    async fn authenticate(
        mut self,
        caller: Caller<'_>,
        broker: &BrokerRegistration,
    ) -> Result<Self, ConnectionError> {
        let mut entry = Entry(&mut self.0);
        let logged_in = entry.enter(caller.me, caller.keys, broker);
        let logged_in = tokio::time::timeout(LOG_IN_WITHIN, logged_in).await;
        logged_in.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        Ok(self)
    }

    async fn open_with(
        endpoint: &BrokerEndpoint,
        client_id: String,
        largest_answer: usize,
        tls: Option<Arc<ClientConfig>>,
    ) -> Result<Self, ConnectionError> {
        let target = Target {
            host: &endpoint.host,
            port: endpoint.port,
            tls,
            connect_within: CONNECT_WITHIN,
        };
        let connection = Connection::open(target, client_id, largest_answer).await?;
        Ok(Self(connection))
    }

    pub async fn call<R: InterBrokerRequest>(
        &mut self,
        request: &R,
    ) -> Result<R::Response, ConnectionError> {
        decode::<R>(self.exchange(request).await?, R::VERSION)
    }

    /// Returns the body of the response, validated but not decoded.
    pub(super) async fn exchange(
        &mut self,
        request: &dyn AnyRequest,
    ) -> Result<bytes::Bytes, ConnectionError> {
        let request = request.encode_for(&mut self.0)?;
        self.0.exchange(request).await
    }

    /// See [`Connection::call_pipelined`].
    pub async fn call_pipelined<R: Request>(
        &mut self,
        requests: &[(R, i16)],
        responses: &mut Vec<R::Response>,
    ) -> Result<(), ConnectionError> {
        self.0.call_pipelined(requests, responses).await
    }

    /// See [`Connection::detect_dead_peer`]. If the kernel lacks these options, only the caller's timeout applies.
    pub fn detect_dead_peer(&self) {
        let _ = self.0.detect_dead_peer();
    }

    /// See [`Connection::is_usable`].
    pub fn is_usable(&mut self) -> bool {
        self.0.is_usable()
    }

    /// See [`Connection::lease_responses`].
    pub fn lease_responses(&mut self) {
        self.0.lease_responses(Purpose::Replication);
    }

    pub fn release_buffer_if(&mut self, is_due: impl FnOnce() -> bool) {
        self.0.release_buffer_if(is_due);
    }

    /// Sends the frames from `notices` while it waits for the response.
    pub async fn call_with_notices<R: InterBrokerRequest>(
        &mut self,
        request: &R,
        notices: mpsc::UnboundedReceiver<bytes::Bytes>,
    ) -> Result<R::Response, ConnectionError> {
        self.0.call_with_notices(request, R::VERSION, notices).await
    }
}
