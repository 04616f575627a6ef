//! Tests which requests a client can send before it authenticates, and how failed authentication is handled.

use std::time::{Duration, Instant};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dohle_base::types::NodeId;
use dohle_broker::Broker;
use dohle_controller::command::{
    AlterConfigOp, AlterResourceConfigs, Command, IncrementalAlterConfigs, OpType, RegisterBroker,
};
use dohle_controller::delta::ConfigResource;
use dohle_controller::features;
use dohle_controller::records::{
    BrokerEndpoint, ConfigResourceType, DirectoryId, SecurityProtocol,
};
use dohle_metadata_driver::peers::broker_connection::{BrokerConnection, Caller};
use dohle_protocol::messages::ListOffsetsRequest;
use rcgen::{CertificateParams, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use uuid::Uuid;

use crate::TestNode;

const DEADLINE: Duration = Duration::from_secs(20);
const USERS: &str =
    "org.apache.kafka.common.security.plain.PlainLoginModule required user_a=\"b\";";

/// Connects through the listener and authenticates with the process key, as another broker does.
pub(crate) async fn request_as_broker(broker: &Broker) {
    let node = &broker.node;
    let (config, image) = (node.config(), node.metadata());
    let caller = Caller {
        me: node.id,
        config: &config,
        keys: &node.own_keys,
    };
    let connection = BrokerConnection::to(node.id, caller, "x".into(), &image);
    let request = ListOffsetsRequest::default();
    connection.await.unwrap().call(&request).await.unwrap();
    // The in-process connection works with the same security options.
    node.call_broker(node.id, &request).await.unwrap();
}

fn start(options: &[(&str, &str)]) -> TestNode {
    let common = [
        ("listeners", "SASL_PLAINTEXT://127.0.0.1:0"),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.sasl_plaintext.plain.sasl.jaas.config", USERS),
        ("connection.failed.authentication.delay.ms", "0"),
    ];
    TestNode::start(&[&common, options].concat())
}

pub(crate) struct Client(TcpStream);

impl Client {
    pub(crate) async fn connect(broker: &Broker) -> Self {
        let address = broker.listeners[0].address;
        Self(TcpStream::connect(address).await.unwrap())
    }

    pub(crate) async fn send(&mut self, key: i16, version: i16, body: &[u8]) {
        let mut frame = Vec::new();
        frame.extend((10 + body.len() as i32).to_be_bytes());
        frame.extend(key.to_be_bytes());
        frame.extend(version.to_be_bytes());
        frame.extend(7i32.to_be_bytes());
        frame.extend((-1i16).to_be_bytes());
        frame.extend(body);
        self.0.write_all(&frame).await.unwrap();
    }

    /// The next frame, or `None` if the connection has closed.
    pub(crate) async fn next(&mut self) -> Option<Vec<u8>> {
        let read = async {
            let len = self.0.read_i32().await.ok()?;
            let mut frame = vec![0; len as usize];
            self.0.read_exact(&mut frame).await.ok()?;
            Some(frame)
        };
        tokio::time::timeout(DEADLINE, read)
            .await
            .expect("still open")
    }

    /// The error code that follows the response's correlation id.
    pub(crate) async fn code(&mut self) -> Option<i16> {
        let frame = self.next().await?;
        Some(i16::from_be_bytes(frame[4..6].try_into().unwrap()))
    }

    pub(crate) async fn handshake(&mut self, version: i16, mechanism: &str) -> Option<i16> {
        let mut body = (mechanism.len() as i16).to_be_bytes().to_vec();
        body.extend(mechanism.as_bytes());
        self.send(17, version, &body).await;
        self.code().await
    }

    pub(crate) async fn token(&mut self, token: &[u8]) -> Option<i16> {
        let mut body = (token.len() as i32).to_be_bytes().to_vec();
        body.extend(token);
        self.send(36, 1, &body).await;
        self.code().await
    }

    /// Whether a Metadata request gets a response.
    async fn is_in(&mut self) -> bool {
        self.send(3, 1, &0i32.to_be_bytes()).await;
        self.next().await.is_some()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_but_a_login_is_heard_before_one() {
    let limits = [
        ("sasl.server.max.receive.size", "1000"),
        ("login.timeout.ms", "700"),
    ];
    let broker = start(&limits);
    let mut client = Client::connect(&broker).await;
    assert!(!client.is_in().await);
    let mut client = Client::connect(&broker).await;
    client.send(18, 0, &[]).await;
    assert_eq!(client.code().await, Some(0));
    assert_eq!(client.handshake(1, "PLAIN").await, Some(0));
    assert!(
        !client.is_in().await,
        "a request between handshake and token"
    );
    let mut client = Client::connect(&broker).await;
    assert_eq!(client.handshake(1, "GSSAPI").await, Some(33));
    assert_eq!(client.next().await, None);
    let mut client = Client::connect(&broker).await;
    assert_eq!(client.handshake(1, "PLAIN").await, Some(0));
    assert_eq!(client.token(&[0; 1000]).await, None, "it is too long");
    // A client that sends nothing is disconnected.
    let mut client = Client::connect(&broker).await;
    assert_eq!(client.next().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_logs_in_and_reauthenticates_as_the_same_user() {
    let two = USERS.replace(';', " user_c=\"d\";");
    let users = (
        "listener.name.sasl_plaintext.plain.sasl.jaas.config",
        two.as_str(),
    );
    let broker = start(&[users, ("connections.max.reauth.ms", "1500")]);
    let mut client = Client::connect(&broker).await;
    assert_eq!(client.handshake(1, "PLAIN").await, Some(0));
    assert_eq!(client.token(b"\0a\0b").await, Some(0));
    assert!(client.is_in().await);
    // Re-authenticating as the same user keeps the connection usable.
    assert_eq!(client.handshake(1, "PLAIN").await, Some(0));
    assert_eq!(client.token(b"\0a\0b").await, Some(0));
    assert!(client.is_in().await);
    tokio::time::sleep(Duration::from_millis(1600)).await;
    assert!(!client.is_in().await, "its login has ended");
    // Re-authenticate as a different user.
    let mut client = Client::connect(&broker).await;
    client.handshake(1, "PLAIN").await;
    client.token(b"\0a\0b").await;
    client.handshake(1, "PLAIN").await;
    assert_eq!(client.token(b"\0c\0d").await, Some(58));
    assert_eq!(client.next().await, None);
    // Re-authenticate as a cluster node, which must fail regardless of the credentials.
    for mechanism in ["DOHLE-SERVER-KEY", "DOHLE-SERVER"] {
        let mut client = Client::connect(&broker).await;
        client.handshake(1, "PLAIN").await;
        assert_eq!(client.token(b"\0a\0b").await, Some(0));
        assert_eq!(client.handshake(1, mechanism).await, Some(0));
        assert_eq!(client.token(&[0; 68]).await, None);
    }
    // Use a wrong password.
    let mut client = Client::connect(&broker).await;
    client.handshake(1, "PLAIN").await;
    assert_eq!(client.token(b"\0a\0x").await, Some(58));
    assert_eq!(client.next().await, None);
    // Send bare tokens, as clients did before SaslAuthenticate.
    let mut client = Client::connect(&broker).await;
    assert_eq!(client.handshake(0, "PLAIN").await, Some(0));
    client.0.write_all(b"\0\0\0\x04\0a\0b").await.unwrap();
    assert_eq!(client.next().await, Some(Vec::new()));
    assert!(client.is_in().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn users_of_plain_change_while_the_node_runs() {
    // A JWKS server that accepts connections but never responds must not block other clients.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let keys = format!("http://{}/keys", silent.local_addr().unwrap());
    let options = [
        ("sasl.enabled.mechanisms", "PLAIN,OAUTHBEARER"),
        ("sasl.oauthbearer.jwks.endpoint.url", keys.as_str()),
        ("sasl.oauthbearer.allow.unverified.audience", "true"),
        ("sasl.oauthbearer.allow.unverified.issuer", "true"),
    ];
    let broker = start(&options);
    let logs_in = async |token: &[u8]| {
        let mut client = Client::connect(&broker).await;
        client.handshake(1, "PLAIN").await;
        client.token(token).await == Some(0)
    };
    assert!(logs_in(b"\0a\0b").await && !logs_in(b"\0c\0d").await);
    let users = USERS.replace("user_a=\"b\"", "user_c=\"d\"");
    let option = "listener.name.sasl_plaintext.plain.sasl.jaas.config";
    let command = Command::IncrementalAlterConfigs(IncrementalAlterConfigs {
        resources: vec![AlterResourceConfigs {
            resource: ConfigResource::new(ConfigResourceType::Broker, "1"),
            ops: vec![AlterConfigOp {
                name: option.into(),
                op: OpType::Set,
                value: Some(users.as_str().into()),
            }],
        }],
        validate_only: false,
    });
    broker.node.submit(command).await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(5);
    while !logs_in(b"\0c\0d").await {
        assert!(Instant::now() < deadline, "the new user is not let in");
    }
    assert!(!logs_in(b"\0a\0b").await, "who is a user no more");
}

/// Serves the same text for every HTTP request.
async fn publish(text: String) -> String {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut states = ["503 Not Yet", "503 Not Yet"].into_iter();
        while let Ok((mut stream, _)) = socket.accept().await {
            let response = format!(
                "HTTP/1.1 {}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{text}",
                states.next().unwrap_or("200 OK"),
                text.len()
            );
            let mut request = [0; 1024];
            let _ = stream.read(&mut request).await;
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    format!("http://{address}/keys")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_signed_by_a_trusted_key_is_accepted() {
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref()).unwrap();
    let part = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let (x, y) = (part(x), part(y));
    let keys =
        format!(r#"{{"keys":[{{"kty":"EC","crv":"P-256","kid":"k","x":"{x}","y":"{y}"}}]}}"#);
    let published = publish(keys).await;
    let options = [
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("sasl.oauthbearer.jwks.endpoint.url", published.as_str()),
        ("sasl.oauthbearer.expected.audience", "kafka"),
        ("sasl.oauthbearer.allow.unverified.issuer", "true"),
    ];
    let broker = start(&options);
    let token = |audience: &str| {
        let claims = format!(r#"{{"sub":"a","aud":"{audience}","iat":1,"exp":4000000000}}"#);
        let said = format!(
            "{}.{}",
            part(br#"{"alg":"ES256","kid":"k"}"#),
            part(claims.as_bytes())
        );
        let signature = key.sign(&random, said.as_bytes()).unwrap();
        format!(
            "n,,\x01auth=Bearer {said}.{}\x01\x01",
            part(signature.as_ref())
        )
    };
    // The node fetches the keys during startup, and retries after 0.1 s and 0.3 s.
    let deadline = Instant::now() + Duration::from_secs(4);
    loop {
        let mut client = Client::connect(&broker).await;
        assert_eq!(client.handshake(1, "OAUTHBEARER").await, Some(0));
        assert_eq!(client.token(token("kafka").as_bytes()).await, Some(0));
        if client.is_in().await {
            break;
        }
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let mut client = Client::connect(&broker).await;
    client.handshake(1, "OAUTHBEARER").await;
    // The broker first sends the error details, and then fails the authentication.
    assert_eq!(client.token(token("others").as_bytes()).await, Some(0));
    assert_eq!(client.token(b"\x01").await, Some(58));
    assert_eq!(client.next().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_key_in_the_metadata_lets_in_servers_of_earlier_releases_alone() {
    let dir = tempfile::tempdir().unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let certificate = certificate.self_signed(&key).unwrap();
    let store = dir.path().join("server.pem");
    std::fs::write(&store, key.serialize_pem() + &certificate.pem()).unwrap();
    let options = [
        ("listeners", "SASL_SSL://127.0.0.1:0"),
        ("listener.name.sasl_ssl.plain.sasl.jaas.config", USERS),
        ("ssl.keystore.location", store.to_str().unwrap()),
    ];
    let broker = start(&options);
    let endpoint = BrokerEndpoint {
        name: "SASL_SSL".into(),
        host: "127.0.0.1".into(),
        port: broker.listeners[0].address.port(),
        security_protocol: SecurityProtocol::SaslSsl,
    };
    let older = RegisterBroker {
        ensemble_certificate: None,
        lease_ms: None,
        id: NodeId(2),
        incarnation: Uuid::from_u128(2),
        cluster_id: broker.node.metadata().cluster_id().to_owned(),
        endpoints: vec![endpoint.clone()],
        rack: None,
        features: features::supported(),
        directories: vec![DirectoryId(Uuid::from_u128(200))],
        fenced: false,
        cordoned_directories: None,
        observes: None,
        reads: Some(2),
        durable_acks: None,
        ended_cleanly: None,
        process_key: None,
    };
    let registered = broker.node.submit(Command::RegisterBroker(older));
    registered.await.unwrap();
    let image = broker.node.metadata();
    let cluster_key = image.security().server_key().unwrap();
    for (node, key, gets_in) in [
        (2, cluster_key, true),
        (2, &[0; 32][..], false),
        // Node 1 has its own key, and node 3 does not exist.
        (1, cluster_key, false),
        (3, cluster_key, false),
    ] {
        let connection = BrokerConnection::open(&endpoint, "x".into(), 1 << 20);
        let mut connection = connection.await.unwrap();
        let logged_in = connection.log_in(NodeId(node), key).await;
        assert_eq!(logged_in.is_ok(), gets_in, "{node}");
    }
    // The rejected client could be a node whose metadata lacks this process's key.
    assert_eq!(broker.node.own_keys.times_unheard(), 1);
    request_as_broker(&broker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_of_the_cluster_get_in_where_clients_have_to_show_a_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let certificate = certificate.self_signed(&key).unwrap();
    let (store, trusted) = (
        dir.path().join("server.pem"),
        dir.path().join("trusted.pem"),
    );
    std::fs::write(&store, key.serialize_pem() + &certificate.pem()).unwrap();
    std::fs::write(&trusted, certificate.pem()).unwrap();
    // With SASL, the client certificate does not have to map to a user.
    for (listener, rules) in [("SSL", "DEFAULT"), ("SASL_SSL", "RULE:^CN=nobody$/x/")] {
        let (listens, small) = (format!("{listener}://127.0.0.1:0"), listener.to_lowercase());
        let asks = format!("listener.name.{small}.ssl.client.auth");
        let options = [
            ("listeners", listens.as_str()),
            ("ssl.keystore.location", store.to_str().unwrap()),
            ("ssl.truststore.location", trusted.to_str().unwrap()),
            ("ssl.principal.mapping.rules", rules),
            ("listener.name.sasl_ssl.plain.sasl.jaas.config", USERS),
            (&asks, "required"),
        ];
        let broker = start(&options);
        request_as_broker(&broker).await;
    }
}
