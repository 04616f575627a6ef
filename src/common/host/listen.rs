//! Listening sockets and host name resolution.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

/// Returns a host's addresses in the order to try them. An empty host means all local addresses, on one dual-stack socket if IPv6 is available.
/// 0.0.0.0 means the same, as it does in Java and therefore in existing Kafka configurations.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if host.is_empty() || host == "0.0.0.0" {
        let any: [IpAddr; 2] = [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()];
        return Ok(any.map(|ip| (ip, port).into()).into());
    }
    let mut addresses: Vec<SocketAddr> = tokio::net::lookup_host((host, port)).await?.collect();
    // IPv4 first, because most clients resolve `localhost` to it.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    Ok(addresses)
}

/// Listens on the first address that can be bound. `prepare` sets socket options beforehand.
pub fn listen(
    addresses: &[SocketAddr],
    backlog: i32,
    prepare: impl Fn(&Socket) -> io::Result<()>,
) -> io::Result<TcpListener> {
    let mut refused = io::ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        match listen_on(*address, backlog, &prepare) {
            Ok(socket) => return Ok(socket),
            Err(error) => refused = error,
        }
        // The port is in use. Listening on another address would reach only some of the clients.
        if refused.kind() == io::ErrorKind::AddrInUse {
            break;
        }
    }
    Err(refused)
}

fn listen_on(
    address: SocketAddr,
    backlog: i32,
    prepare: impl Fn(&Socket) -> io::Result<()>,
) -> io::Result<TcpListener> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
        // Accept IPv4 as well, regardless of the system default.
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    prepare(&socket)?;
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    TcpListener::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_host_and_the_one_that_java_takes_for_none_are_every_address_of_both_kinds() {
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        let reached = ["127.0.0.1", "::1"];
        for host in ["", "0.0.0.0"] {
            let addresses = resolve(host, 0).await.unwrap();
            let socket = listen(&addresses, 8, |_| Ok(())).unwrap();
            let port = socket.local_addr().unwrap().port();
            for client in reached.into_iter().take(1 + usize::from(has_ipv6)) {
                let connected = std::net::TcpStream::connect((client, port));
                assert!(connected.is_ok(), "{client} of {host:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_port_in_use_prevents_listening_on_other_addresses() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = other.local_addr().unwrap();
        let free = SocketAddr::from(([127, 0, 0, 2], taken.port()));
        let refused = listen(&[taken, free], 8, |_| Ok(())).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
    }
}
