//! Tests of a connection to an in-memory node.

mod encrypted;
mod sharing;

use dohle_testkit::certificates::Identity;
use dohle_testkit::kafka::Header;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client};

use super::*;
use dohle_api::testing::node;
use dohle_base::config::BrokerConfig;
use dohle_metadata_driver::peers::broker_connection::client_tls;
use dohle_net::listener_security::ListenerSecurity;

/// Both ends of a TLS connection, with no handshake data left to read.
async fn tls() -> (client::TlsStream<TcpStream>, TlsStream<TcpStream>) {
    let identity = Identity::self_signed("broker", "localhost");
    let ours = client_tls(Some(identity.certificate.der().clone())).unwrap();
    let mut theirs = identity.server_config();
    theirs.send_tls13_tickets = 0;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let connector = TlsConnector::from(Arc::new(ours));
    let acceptor = TlsAcceptor::from(Arc::new(theirs));
    tokio::try_join!(connector.connect(name, socket), acceptor.accept(accepted)).unwrap()
}

/// An ApiVersions v0 request.
fn request_frame(correlation_id: u8) -> Vec<u8> {
    let mut header = Header::new(18, 0);
    header.correlation_id = correlation_id.into();
    header.frame(&[])
}

#[tokio::test]
async fn once_the_kernels_key_has_sent_its_share_the_connection_ends_behind_an_answer() {
    let config = BrokerConfig::default();
    let security = Arc::new(ListenerSecurity::new(&config, "PLAINTEXT").unwrap());
    let entry = Authentication {
        principal: Principal::anonymous(),
        login: Login::new(security, Vec::new()),
    };
    let (mut client, server) = tls().await;
    let peer = server.get_ref().0.peer_addr().unwrap();
    // The kernel does not really encrypt this connection, so its output can be read as plaintext.
    let transport = Transport::encrypted(server, Some(1000), peer);
    let limits = Limits {
        request_bytes: 1000,
        pipelined_requests: 1,
        idle: Duration::from_secs(60),
    };
    let node = node(config).await;
    let (listener, hosts) = ("PLAINTEXT".into(), BrokerHosts::default());
    let connection = Connection::new(node, transport, listener, hosts, limits, entry);
    let (_stop, stopping) = watch::channel(false);
    let served = tokio::spawn(connection.serve(stopping));
    let mut sent = 0;
    for correlation_id in 1.. {
        client
            .write_all(&request_frame(correlation_id))
            .await
            .unwrap();
        client.flush().await.unwrap();
        let socket = client.get_mut().0;
        let answer = socket.read_u32().await.unwrap();
        let mut answer = vec![0; answer as usize];
        socket.read_exact(&mut answer).await.unwrap();
        assert_eq!(answer[..4], [0, 0, 0, correlation_id]);
        sent += 4 + answer.len();
        if sent >= 1000 {
            break;
        }
    }
    assert_eq!(client.get_mut().0.read(&mut [0]).await.unwrap(), 0);
    assert!(matches!(served.await.unwrap(), Closed::KeySpent));
}

#[tokio::test]
async fn a_stopping_broker_leaves_the_socket_open_until_the_producer_closes_it() {
    let config = BrokerConfig::default();
    let security = Arc::new(ListenerSecurity::new(&config, "PLAINTEXT").unwrap());
    let entry = Authentication {
        principal: Principal::anonymous(),
        login: Login::new(security, Vec::new()),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut client = TcpStream::connect(address).await.unwrap();
    let (server, peer) = listener.accept().await.unwrap();
    let limits = Limits {
        request_bytes: 1000,
        pipelined_requests: 1,
        idle: Duration::from_secs(60),
    };
    let (node, transport) = (node(config).await, Transport::new(server, peer));
    let (listener, hosts) = ("PLAINTEXT".into(), BrokerHosts::default());
    let connection = Connection::new(node, transport, listener, hosts, limits, entry);
    let (stop, stopping) = watch::channel(false);
    let served = tokio::spawn(connection.serve(stopping));

    // Produce 3 with acks=1 and no topics.
    let header = [0, 0, 0, 22, 0, 0, 0, 3, 0, 0, 0, 1, 0xff, 0xff];
    let body = [0xff, 0xff, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0];
    let request = [&header[..], &body].concat();
    client.write_all(&request).await.unwrap();
    client.peek(&mut [0]).await.unwrap();
    stop.send(true).unwrap();
    let mut responses = Vec::new();
    client.read_to_end(&mut responses).await.unwrap();
    assert_eq!(responses[..8], [0, 0, 0, 12, 0, 0, 0, 1]);
    // After a reset, the second write would fail.
    for _ in 0..2 {
        client.write_all(&request).await.unwrap();
        tokio::task::yield_now().await;
    }
    drop(client);
    assert!(matches!(served.await.unwrap(), Closed::Shutdown));
}
