//! Adds listeners, changes their keys and removes them while a node is running, and checks the result after a restart.

use std::path::Path;
use std::sync::Arc;

use dohle_base::config::ConfigOverrides;
use dohle_broker::Broker;
use dohle_controller::command::{AlterConfigOp, Command, Reply};
use dohle_controller::delta::ConfigResource;
use dohle_controller::records::ConfigResourceType;
use dohle_testkit::certificates::{Identity, trusting};
use dohle_testkit::wait::until_some;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::TestNode;

const STORE: &str = "listener.name.ssl.ssl.keystore.location";

/// A key store, and the certificate in it.
fn store(dir: &Path, name: &str, host: &str) -> (String, CertificateDer<'static>) {
    let identity = Identity::self_signed("broker", host);
    let path = identity.write(&dir.join(name));
    (path, identity.certificate.der().clone())
}

pub(crate) async fn set(broker: &Broker, options: &[(&str, &str)]) {
    let ops = options
        .iter()
        .map(|(name, value)| AlterConfigOp::set(*name, *value));
    let command = Command::alter_configs(
        ConfigResource::new(ConfigResourceType::Broker, "1"),
        ops.collect(),
    );
    let reply = broker.node.submit(command).await.unwrap();
    let Reply::AlterConfigs(outcomes) = reply else {
        panic!("{reply:?}");
    };
    assert_eq!(outcomes, [Ok(())]);
}

/// A listener's advertised port.
fn port(broker: &Broker, listener: &str) -> Option<u16> {
    let image = broker.node.metadata();
    let endpoint = image.broker(broker.node.id).unwrap().endpoint(listener)?;
    Some(endpoint.port)
}

async fn connect(port: u16, trusted: &CertificateDer<'static>) -> Option<TlsStream<TcpStream>> {
    let config = trusting(trusted).with_no_client_auth();
    let stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let name = ServerName::try_from("localhost").unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    connector.connect(name, stream).await.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_comes_gets_another_key_and_goes_while_the_node_runs() {
    let dir = tempfile::tempdir().unwrap();
    let (first, first_certificate) = store(dir.path(), "first.pem", "localhost");
    let (second, second_certificate) = store(dir.path(), "second.pem", "localhost");
    let mut broker = TestNode::start(&[("listeners", "PLAINTEXT://127.0.0.1:0")]);
    let plaintext = port(&broker, "PLAINTEXT").unwrap();
    let both = "PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0";

    let without_key = ConfigOverrides::from([("listeners", both)]);
    let refused = broker.node.check_listeners(&without_key).unwrap_err();
    assert!(
        refused.to_string().contains("ssl.keystore.location"),
        "{refused}"
    );

    set(&broker, &[("listeners", both), (STORE, &first)]).await;
    let tls = until_some("it is told of", async || port(&broker, "SSL")).await;
    let mut client = connect(tls, &first_certificate).await.unwrap();
    assert_eq!(
        port(&broker, "PLAINTEXT"),
        Some(plaintext),
        "it is as it was"
    );

    set(&broker, &[(STORE, &second)]).await;
    until_some("the new key is shown", async || {
        connect(tls, &second_certificate).await
    })
    .await;
    assert!(connect(tls, &first_certificate).await.is_none());

    // Clients would reject a certificate for another host. The check compares with the key in use, even if its file has been overwritten.
    let (others, _) = store(dir.path(), "others.pem", "elsewhere");
    let kept = std::fs::read(&second).unwrap();
    std::fs::copy(&others, &second).unwrap();
    for (path, told) in [(&others, "ssl.allow.san.changes"), (&first, "")] {
        let wanted = ConfigOverrides::from([("listeners", both), (STORE, path)]);
        let checked = broker.node.check_listeners(&wanted);
        let refused = checked.err().map(|error| error.to_string());
        let refused = refused.unwrap_or_default();
        assert!(refused.contains(told), "{refused}");
        assert_eq!(refused.is_empty(), told.is_empty(), "{refused}");
    }
    std::fs::write(&second, kept).unwrap();

    broker.0.restart(1).unwrap();
    let tls = until_some("it is there after a restart", async || port(&broker, "SSL")).await;
    assert_eq!(client.read_u8().await.ok(), None, "the node has stopped");
    let mut client = connect(tls, &second_certificate).await.unwrap();

    set(&broker, &[("listeners", "PLAINTEXT://127.0.0.1:0")]).await;
    until_some("nobody is told of it", async || {
        port(&broker, "SSL").is_none().then_some(())
    })
    .await;
    assert_eq!(
        client.read_u8().await.ok(),
        None,
        "its clients are sent away"
    );
    assert!(TcpStream::connect(("127.0.0.1", tls)).await.is_err());
}
