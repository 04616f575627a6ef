//! TLS for the HTTP endpoint (`http.tls`): performs the handshakes and passes the established connections to the HTTP server.
//! The client side is in `https_client`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::server::TlsStream;

use crate::http::Peer;
pub use crate::https_client::{Dialled, dial, dial_to_read, dial_without_key};
use crate::listener_security::ListenerSecurity;
use crate::login_audit;
use dohle_audit_events::{Actor, Via};
use dohle_runtime::hooks::Hooks;

/// The limit on concurrent handshakes. Further clients wait in the socket's backlog.
const MAX_CONCURRENT_HANDSHAKES: usize = 64;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

type TlsConnection = (TlsStream<TcpStream>, Peer);

pub(crate) struct HttpsListener {
    address: SocketAddr,
    completed_handshakes: mpsc::Receiver<TlsConnection>,
}

impl HttpsListener {
    pub(crate) fn new(
        socket: TcpListener,
        security: Arc<ListenerSecurity>,
        hooks: Arc<Hooks>,
    ) -> io::Result<Self> {
        let address = socket.local_addr()?;
        let (sender, completed_handshakes) = mpsc::channel(MAX_CONCURRENT_HANDSHAKES);
        tokio::spawn(tls_handshake(socket, security, hooks, sender));
        Ok(Self {
            address,
            completed_handshakes,
        })
    }
}

/// A slow handshake does not block others.
async fn tls_handshake(
    socket: TcpListener,
    security: Arc<ListenerSecurity>,
    hooks: Arc<Hooks>,
    shaken: mpsc::Sender<TlsConnection>,
) {
    let places = Arc::new(Semaphore::new(MAX_CONCURRENT_HANDSHAKES));
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            () = shaken.closed() => return,
        };
        let Ok((stream, from)) = accepted else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let (security, shaken, hooks) = (Arc::clone(&security), shaken.clone(), hooks.clone());
        tokio::spawn(async move {
            match security.tls_handshake(stream, false).await {
                // If the receiver is gone, the HTTP server has stopped.
                Ok((stream, _)) => {
                    let (_, session) = stream.get_ref();
                    let chain = session.peer_certificates();
                    let peer = Peer {
                        from,
                        lacks_certificate: security.needs_certificate() && chain.is_none(),
                        certificate_user: chain.and_then(|chain| security.http_user(chain)),
                    };
                    drop(shaken.send((stream, peer)).await);
                }
                Err(error) => {
                    login_audit::handshake_failed(&hooks, || Actor::new(Via::Http, from), &error);
                    dohle_base::debug!(client = %from, %error, "HTTPS handshake failed");
                }
            }
            drop(place);
        });
    }
}

impl axum::serve::Listener for HttpsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = Peer;

    async fn accept(&mut self) -> TlsConnection {
        match self.completed_handshakes.recv().await {
            Some(shaken) => shaken,
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        Ok(Peer {
            from: self.address,
            lacks_certificate: false,
            certificate_user: None,
        })
    }
}
