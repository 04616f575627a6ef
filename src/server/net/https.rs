//! TLS for the HTTP endpoint (`http.tls`): performs the handshakes and passes the established connections to the HTTP server.
//! The client side is in `https_client`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::server::TlsStream;

use crate::http::Peer;
use crate::http_limit::max_connections;
pub use crate::https_client::{Dialled, dial, dial_to_read, dial_without_key};
use crate::listener_security::ListenerSecurity;
use crate::login_audit;
use dohle_audit_events::{Actor, Via};
use dohle_host::sharing::{Application, Slots};
use dohle_host::supervisor::Supervisor;
use dohle_host::task::boxed;
use dohle_node::hooks::Hooks;

/// The most established connections that wait for the HTTP server.
const BACKLOG: usize = 64;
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
        supervisor: &Supervisor,
    ) -> io::Result<Self> {
        let address = socket.local_addr()?;
        let (sender, completed_handshakes) = mpsc::channel(BACKLOG);
        let accepting = tls_handshake(socket, security, hooks, sender);
        tokio::spawn(supervisor.until_done("https-listener", accepting));
        Ok(Self {
            address,
            completed_handshakes,
        })
    }
}

/// A slow handshake does not block others. At the limit, the address with the most handshakes loses its oldest.
async fn tls_handshake(
    socket: TcpListener,
    security: Arc<ListenerSecurity>,
    hooks: Arc<Hooks>,
    shaken: mpsc::Sender<TlsConnection>,
) {
    let (places, limit) = (Slots::default(), max_connections().max(BACKLOG));
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            () = shaken.closed() => return,
        };
        let Ok((stream, from)) = accepted else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let (security, shaken, hooks) = (Arc::clone(&security), shaken.clone(), hooks.clone());
        let place = places.take(Application::at(from.ip()), limit);
        let handshake = async move {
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
        };
        tokio::spawn(boxed(async move {
            tokio::select! {
                () = handshake => {}
                () = place.evicted() => {}
            }
        }));
        // Let an evicted connection close before the next one is accepted.
        tokio::task::yield_now().await;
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
