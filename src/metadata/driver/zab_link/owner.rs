//! Finds the operating system user at the other end of a local connection.
//!
//! Nodes that have neither a secret nor TLS, and that are unreachable from other machines, authenticate each other this way. Otherwise any
//! local user could join as a node and gain full access. If the system cannot identify the user, the connection is accepted.

use std::net::{IpAddr, SocketAddr};

use super::handshake::Refusal;
use dohle_host::task::spawn_blocking;

/// The kernel's tables of connections, IPv4 and IPv6.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
const ROOT: u32 = 0;
/// The state of a connection that neither side has closed. For a socket in any other state, the kernel soon reports root as the owner.
const ESTABLISHED: &str = "01";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    /// The owner is this node's user or root, or the system does not report owners.
    Trusted,
    /// The kernel's tables do not show the peer's socket, so it may be closed already. A command-line tool is rejected, because its request would still take
    /// effect. A node need not be rejected, because its handshake cannot complete on a closed socket.
    Unknown,
}

pub(super) async fn check(ours: SocketAddr, theirs: SocketAddr) -> Result<Owner, Refusal> {
    // Use a blocking thread, because the kernel's connection tables are long on a busy broker.
    let looked = spawn_blocking(move || {
        let own = rustix::process::geteuid().as_raw();
        // Retry once: a line can be missed if the table changes during the read.
        match judge(&tables(), ours, theirs, own) {
            Ok(Owner::Unknown) => judge(&tables(), ours, theirs, own),
            judged => judged,
        }
    });
    looked.await.unwrap_or(Ok(Owner::Unknown))
}

fn tables() -> String {
    let tables = TABLES.iter().map(std::fs::read_to_string);
    tables.flatten().collect()
}

fn judge(tables: &str, ours: SocketAddr, theirs: SocketAddr, own: u32) -> Result<Owner, Refusal> {
    let (ours, theirs) = (canonical(ours), canonical(theirs));
    // The tables are useless if they do not even show the listening socket.
    let listens = |line: &str| line.split_whitespace().nth(1).and_then(address) == Some(ours);
    match tables.lines().find_map(|line| owner_of(line, theirs, ours)) {
        Some(other) if other != ROOT && other != own => Err(Refusal::OtherAccount(other)),
        None if tables.lines().any(listens) => Ok(Owner::Unknown),
        _ => Ok(Owner::Trusted),
    }
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Returns the owner's uid if the line describes a connection from `from` to `to`.
fn owner_of(line: &str, from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let mut fields = line.split_whitespace().skip(1);
    let ends = (address(fields.next()?)?, address(fields.next()?)?);
    fields.next().filter(|state| *state == ESTABLISHED)?;
    // Skip the queue, timer and retransmission fields.
    let owner = fields.nth(3)?;
    owner.parse().ok().filter(|_| ends == (from, to))
}

/// Parses an address such as `0100007F:2390`: 32-bit words in host byte order, then the port.
fn address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let word = |at: usize| {
        let word = u32::from_str_radix(host.get(at * 8..at * 8 + 8)?, 16);
        word.ok().map(u32::to_ne_bytes)
    };
    let host = match host.len() {
        8 => IpAddr::from(word(0)?),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?].concat();
            IpAddr::from(<[u8; 16]>::try_from(words).ok()?)
        }
        _ => return None,
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(canonical(SocketAddr::new(host, port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_endian = "little")]
    #[test]
    fn the_account_stands_in_the_line_of_the_connection() {
        const V4: &str = "   1: 0100007F:2390 0100007F:BEEF 01 00000000:00000000 00:00000000 00000000  1000        0 4711 1 0000 20 4 30 10 -1";
        const V6: &str = "   2: 0000000000000000FFFF00000100007F:2390 0000000000000000FFFF00000100007F:BEEF 01 00000000:00000000 00:00000000 00000000 65534 0 1";
        let (first, other) = (
            "127.0.0.1:9104".parse().unwrap(),
            "127.0.0.1:48879".parse().unwrap(),
        );
        assert_eq!(owner_of(V4, first, other), Some(1000));
        assert_eq!(owner_of(V6, first, other), Some(65534));
        assert_eq!(owner_of(V4, other, first), None, "the other end");
        for bad in [
            "",
            "  sl  local_address rem_address   st",
            "1: x:1 y:2 01 0 0 0 1000",
        ] {
            assert_eq!(owner_of(bad, first, other), None, "{bad}");
        }
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn another_account_is_refused_and_one_that_has_left_is_not_taken_for_root() {
        const LISTENS: &str = "0: 0100007F:2390 00000000:0000 0A 0:0 0:0 0 1000\n";
        let ends = ["127.0.0.1:9104", "127.0.0.1:48879"].map(|end| end.parse().unwrap());
        let of = |state: &str, account: u32| {
            format!("{LISTENS}1: 0100007F:BEEF 0100007F:2390 {state} 0:0 0:0 0 {account}\n")
        };
        for (tables, expected) in [
            (String::new(), Ok(Owner::Trusted)),
            (of("01", ROOT), Ok(Owner::Trusted)),
            (of("01", 1000), Ok(Owner::Trusted)),
            (of("01", 1001), Err(Refusal::OtherAccount(1001))),
            (of("05", ROOT), Ok(Owner::Unknown)),
            (LISTENS.to_owned(), Ok(Owner::Unknown)),
        ] {
            assert_eq!(judge(&tables, ends[0], ends[1], 1000), expected, "{tables}");
        }
    }

    #[tokio::test]
    async fn a_connection_of_this_process_is_of_its_account() {
        for host in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(socket) = tokio::net::TcpListener::bind(host).await else {
                continue;
            };
            let address = socket.local_addr().unwrap();
            let dialled = tokio::net::TcpStream::connect(address).await.unwrap();
            let (accepted, theirs) = socket.accept().await.unwrap();
            assert_eq!(check(address, theirs).await, Ok(Owner::Trusted), "{host}");
            drop(dialled);
            assert_eq!(check(address, theirs).await, Ok(Owner::Unknown), "{host}");
            drop(accepted);
        }
    }
}
