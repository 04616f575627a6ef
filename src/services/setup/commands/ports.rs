//! Holds a new node's ports while it is set up, so that a port conflict is reported before anything has changed.

use std::io::{self, ErrorKind, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use dohle_base::config::is_loopback;
use dohle_setup::protocol::address_proof;

use crate::NodeFlags;

const ACCEPT_INTERVAL: Duration = Duration::from_millis(10);
const GREETING_TIMEOUT: Duration = Duration::from_millis(50);

/// The peer port sends the address proof. Dropping the value closes the ports.
pub(crate) struct Ports {
    _others: Vec<TcpListener>,
    responder: Option<(Sender<()>, JoinHandle<()>)>,
}

/// The host on which a node listens. A node with a loopback address stays on it, so that several nodes can share a machine.
pub(crate) fn listen_host(host: &str) -> &str {
    if is_loopback(host) { host } else { "" }
}

impl Ports {
    pub fn bind(flags: &NodeFlags, host: &str, public_key: &[u8]) -> Result<Self> {
        let [port, peer_port, http_port] = [flags.port, flags.peer_port, flags.http_port];
        if port == peer_port || port == http_port || peer_port == http_port {
            bail!(
                "--port ({port}), --peer-port ({peer_port}) and --http-port ({http_port}) must differ"
            );
        }
        let bind = |flag: &str, port: u16| {
            let bound = match listen_host(host) {
                "" => TcpListener::bind(("::", port)).or_else(|error| match error.kind() {
                    ErrorKind::AddrInUse => Err(error),
                    _ => TcpListener::bind(("0.0.0.0", port)),
                }),
                host => TcpListener::bind((host, port)),
            };
            bound.map_err(|error| anyhow!("{flag}: port {port} {}", dohle_broker::reason(&error)))
        };
        let others = vec![
            bind("--port", flags.port)?,
            bind("--http-port", flags.http_port)?,
        ];
        let peer = bind("--peer-port", flags.peer_port)?;
        peer.set_nonblocking(true)?;
        let (proof, (stop, stopped)) = (address_proof(public_key), mpsc::channel());
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(ACCEPT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Ok((mut stream, _)) = peer.accept() {
                    // The cluster reports a proof that does not arrive.
                    let _ = prove(&mut stream, &proof);
                }
            }
        });
        Ok(Self {
            _others: others,
            responder: Some((stop, thread)),
        })
    }
}

/// The address check sends nothing. A caller that does is a node that dials the one being replaced, and would log the proof as a damaged frame.
fn prove(stream: &mut TcpStream, proof: &[u8]) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(GREETING_TIMEOUT))?;
    match stream.peek(&mut [0]) {
        Ok(_) => Ok(()),
        Err(_) => stream.write_all(proof),
    }
}

impl Drop for Ports {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.responder.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}
