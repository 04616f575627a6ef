//! Limits the kernel's socket buffers, which count against a container's memory limit.
//!
//! TCP cannot take back a window that it has advertised: shrinking a receive buffer drops packets, and the sender then backs off for seconds.
//! A connection therefore gets its limit when it is established, from the number of connections at that time, and small receive buffers are
//! inherited from the listening socket. If all clients fill their buffers in one direction, they use about two thirds as much as the memory budget.
//!
//! Sizes are in bytes of kernel memory, which is twice the value of `SO_RCVBUF`. A socket option that cannot be set leaves the kernel's default.

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};

use dohle_base::config::BrokerConfig;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// The minimum memory budget per open connection, and the buffer size that it allows.
const SIZES: [(usize, usize); 6] = [
    (512 * MIB, 128 * MIB),
    (128 * MIB, 16 * MIB),
    (32 * MIB, 2 * MIB),
    (2 * MIB, 256 * KIB),
    (512 * KIB, 64 * KIB),
    (64 * KIB, 16 * KIB),
];
const MIN_BYTES: usize = 8 * KIB;
/// Linux starts a receive buffer at this size, and grows it only while the broker reads.
const INITIAL_BYTES: usize = 128 * KIB;

/// The limits of one connection. `None` means that an option sets the size, or that the limit needs no further action.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SocketBuffers {
    receive_bytes: Option<usize>,
    unsent_bytes: Option<usize>,
    read_since_check: usize,
}

fn size_for(budget_bytes: usize, connections: usize) -> usize {
    let found = SIZES
        .iter()
        .find(|(needed, _)| budget_bytes / connections.max(1) >= *needed);
    found.map_or(MIN_BYTES, |(_, size)| *size)
}

impl SocketBuffers {
    pub(crate) fn new(config: &BrokerConfig, budget_bytes: usize, connections: usize) -> Self {
        let size = size_for(budget_bytes, connections);
        Self {
            receive_bytes: (config.socket_receive_buffer_bytes <= 0).then_some(size),
            unsent_bytes: (config.socket_send_buffer_bytes <= 0).then_some(size),
            read_since_check: 0,
        }
    }

    /// Sets the receive buffer of future connections. `current` is the last size that was set. Setting one disables the kernel's tuning for good.
    pub(crate) fn apply_to_listener(&self, listener: &TcpListener, current: &mut Option<usize>) {
        if let Some(size) = self.receive_bytes
            && current.map_or(size < INITIAL_BYTES, |current| current != size)
        {
            let _ = SockRef::from(listener).set_recv_buffer_size(size / 2);
            *current = Some(size);
        }
    }

    /// Limits the data that waits for the client's window. Unlike a small send buffer, this does not limit the data in flight.
    pub(crate) fn limit_unsent(&self, socket: &TcpStream) {
        if let Some(size) = self.unsent_bytes {
            let _ = SockRef::from(socket).set_tcp_notsent_lowat(size as u32);
        }
    }

    /// Stops the kernel's tuning before the receive buffer outgrows its limit.
    pub(crate) fn on_read(&mut self, socket: &TcpStream, bytes: usize) {
        let Some(limit) = self.receive_bytes else {
            return;
        };
        self.read_since_check += bytes;
        if self.read_since_check < limit / 8 {
            return;
        }
        self.read_since_check = 0;
        let socket = SockRef::from(socket);
        if let Ok(size) = socket.recv_buffer_size()
            && size >= limit / 2
        {
            let _ = socket.set_recv_buffer_size(limit.max(size.min(INITIAL_BYTES)) / 2);
            self.receive_bytes = None;
        }
    }

    /// Removes the limits from a broker's connection.
    pub(crate) fn lift(&mut self, socket: &TcpStream) {
        let socket = SockRef::from(socket);
        if self.unsent_bytes.take().is_some() {
            let _ = socket.set_tcp_notsent_lowat(0);
        }
        if self
            .receive_bytes
            .take()
            .is_some_and(|size| size < INITIAL_BYTES)
        {
            let _ = socket.set_recv_buffer_size(INITIAL_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffers_of_all_connections_stay_in_proportion_to_the_budget() {
        let total = |budget, connections| {
            (1..=connections)
                .map(|open| size_for(budget, open))
                .sum::<usize>()
        };
        assert!(total(256 * MIB, 5_000) < 256 * MIB / 3 * 2);
        assert!(total(16_384 * MIB, 50_000) < 16_384 * MIB / 3 * 2);
    }

    #[tokio::test]
    async fn new_connections_inherit_the_size_for_the_current_count() {
        let (listener, mut current) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), None);
        for (connections, expected) in [(2_000, 16 * KIB), (100, 256 * KIB)] {
            SocketBuffers::new(&BrokerConfig::default(), 256 * MIB, connections)
                .apply_to_listener(&listener, &mut current);
            let _client = TcpStream::connect(listener.local_addr().unwrap())
                .await
                .unwrap();
            let (accepted, _) = listener.accept().await.unwrap();
            assert_eq!(
                SockRef::from(&accepted).recv_buffer_size().unwrap(),
                expected
            );
        }
    }
}
