//! TCP proxies between the nodes, which can isolate a node without root privileges. Clients connect directly, so they still reach it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::Duration;

use super::lock;

#[derive(Default)]
struct State {
    /// The process id in each slot.
    processes: BTreeMap<u16, u32>,
    isolated: BTreeSet<u16>,
    listeners: BTreeSet<SocketAddr>,
    bytes: u64,
    is_closed: bool,
}

#[derive(Default)]
pub struct Network(Arc<Mutex<State>>);

impl Network {
    /// Forwards the connections at `from` to `to`, where the process in `slot` listens.
    pub fn forward(&self, slot: u16, from: SocketAddr, to: SocketAddr) -> io::Result<()> {
        if !lock(&self.0).listeners.insert(from) {
            return Ok(());
        }
        let (listener, state) = (TcpListener::bind(from)?, Arc::clone(&self.0));
        thread::spawn(move || {
            for source in listener
                .incoming()
                .flatten()
                .take_while(|_| !lock(&state).is_closed)
            {
                let state = Arc::clone(&state);
                thread::spawn(move || relay(&state, &source, slot, to));
            }
        });
        Ok(())
    }

    pub fn register(&self, slot: u16, process: u32) {
        lock(&self.0).processes.insert(slot, process);
    }

    /// Holds back all traffic between the process in `slot` and the other nodes.
    pub fn isolate(&self, slot: u16) {
        lock(&self.0).isolated.insert(slot);
    }

    pub fn reconnect(&self, slot: u16) {
        lock(&self.0).isolated.remove(&slot);
    }

    pub fn forwarded_bytes(&self) -> u64 {
        lock(&self.0).bytes
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let mut state = lock(&self.0);
        state.is_closed = true;
        for address in &state.listeners {
            // Wakes the accepting thread.
            let _ = TcpStream::connect(address);
        }
    }
}

fn relay(
    state: &Mutex<State>,
    source: &TcpStream,
    target_slot: u16,
    to: SocketAddr,
) -> io::Result<()> {
    let target = TcpStream::connect(to)?;
    let (peer, proxy) = (source.peer_addr()?, source.local_addr()?);
    let source_slot = OnceLock::new();
    let admit = |bytes: usize| loop {
        let isolated = lock(state).isolated.clone();
        let is_held = !isolated.is_empty() && {
            // The lookup is slow, so it must not hold the lock that all connections share.
            let source = *source_slot.get_or_init(|| {
                let processes = lock(state).processes.clone();
                owner(&processes, peer, proxy)
            });
            // A connection without an owner belongs to a process that has exited. Do not hold its data back, or the data would be delivered after the
            // isolation ends.
            let Some(source) = source else { return false };
            source != target_slot && (isolated.contains(&source) || isolated.contains(&target_slot))
        };
        let mut state = lock(state);
        if state.is_closed || !is_held {
            state.bytes += bytes as u64;
            return !state.is_closed;
        }
        drop(state);
        thread::sleep(Duration::from_millis(50));
    };
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let mut buffer = vec![0; 64 << 10];
        let _ = to.set_nodelay(true);
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if !admit(length) || to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(&target, source));
        copy(source, &target);
    });
    Ok(())
}

/// The slot of the process that has connected from `peer` to `proxy`.
fn owner(processes: &BTreeMap<u16, u32>, peer: SocketAddr, proxy: SocketAddr) -> Option<u16> {
    let (local, remote) = (
        format!(":{:04X}", peer.port()),
        format!(":{:04X}", proxy.port()),
    );
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let rows = table
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    let rows =
        rows.filter(|row| row.len() > 9 && row[1].ends_with(&local) && row[2].ends_with(&remote));
    let sockets: Vec<_> = rows.map(|row| format!("socket:[{}]", row[9])).collect();
    let has_socket = |process: &u32| {
        let files = fs::read_dir(format!("/proc/{process}/fd"))
            .into_iter()
            .flatten()
            .flatten();
        let mut links = files.filter_map(|file| fs::read_link(file.path()).ok());
        links.any(|link| {
            sockets
                .iter()
                .any(|socket| link.as_os_str() == socket.as_str())
        })
    };
    processes
        .iter()
        .find(|(_, process)| has_socket(process))
        .map(|(slot, _)| *slot)
}
