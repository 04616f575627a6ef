//! Chooses the host to advertise for each broker, which can depend on where the client connects from.
//!
//! By default, clients get the registered hosts. If `advertised.published.host` is set, as it is in the container image, a client that
//! connects through a published port gets that host with each broker's own port. A client inside the container network gets the
//! configured host or, failing that, the address through which it reached this broker.

use std::net::IpAddr;
use std::sync::Arc;

use dohle_base::config::{BrokerConfig, Listener};
use dohle_base::types::NodeId;
use dohle_controller::records::BrokerEndpoint;
use dohle_node::clients::networks::Networks;

/// The address at which a client has reached this broker.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionEndpoint<'a> {
    /// The listener's name.
    pub listener: &'a str,
    pub client: IpAddr,
    /// The local address to which the client connected.
    pub here: IpAddr,
}

/// Which broker hosts a client is given. Fixed for the lifetime of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum BrokerHosts {
    #[default]
    Registered,
    /// The same host for every broker.
    Published(Arc<str>),
    /// For one broker, the address that the client reached overrides the registered host.
    Reached(NodeId, IpAddr),
}

impl BrokerHosts {
    /// Chooses the hosts to advertise on a connection. `networks` is called only if `advertised.published.host` is set.
    pub fn for_connection(
        config: &BrokerConfig,
        meeting: ConnectionEndpoint<'_>,
        networks: impl FnOnce() -> Networks,
    ) -> Self {
        let Some(published) = config.advertised_published_host.as_deref() else {
            return Self::Registered;
        };
        if !networks().has_neighbour(meeting.client, meeting.here) {
            return Self::Published(published.into());
        }
        let advertised = advertised_listener(config, meeting.listener);
        if advertised.is_some_and(Listener::names_a_host) || config.host_among_voters().is_some() {
            return Self::Registered;
        }
        Self::Reached(NodeId(config.node_id), meeting.here)
    }

    pub fn host(&self, broker: NodeId, endpoint: &BrokerEndpoint) -> String {
        match self {
            Self::Published(host) => host.to_string(),
            Self::Reached(known, at) if *known == broker => at.to_string(),
            _ => endpoint.host.clone(),
        }
    }
}

/// The address that a listener's clients are given: the advertised one, or else the bound one.
pub fn advertised_listener<'a>(config: &'a BrokerConfig, listener: &str) -> Option<&'a Listener> {
    let mut advertised = config.advertised_listeners.iter().chain(&config.listeners);
    advertised.find(|advertised| advertised.name == listener)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::Origin;
    use dohle_controller::records::SecurityProtocol;

    const VOTERS: &str = "1@kafka-1:9192,2@kafka-2:9192,3@kafka-3:9192";

    type Options<'a> = &'a [(&'a str, &'a str)];

    /// The hosts of brokers 1 and 2 that a client at this address is given.
    fn advertised_hosts(options: Options<'_>, client: &str) -> String {
        let mut config = BrokerConfig::default();
        config
            .set_static("listeners", "PLAINTEXT://:9092", Origin::File)
            .unwrap();
        for (name, value) in options {
            config.set_static(name, value, Origin::Environment).unwrap();
        }
        let meeting = ConnectionEndpoint {
            listener: "PLAINTEXT",
            client: client.parse().unwrap(),
            here: "172.18.0.2".parse().unwrap(),
        };
        let networks = || Networks::of([("172.18.0.0", 16)], ["172.18.0.1"]);
        let hosts = BrokerHosts::for_connection(&config, meeting, networks);
        let registered = |host: &str| BrokerEndpoint {
            name: "PLAINTEXT".to_owned(),
            host: host.to_owned(),
            port: 9092,
            security_protocol: SecurityProtocol::Plaintext,
        };
        let of = |id, host| hosts.host(NodeId(id), &registered(host));
        format!("{} {}", of(1, "first"), of(2, "second"))
    }

    #[test]
    fn each_client_gets_an_address_that_it_can_reach() {
        const CONTAINER: &str = "172.18.0.3";
        const HOST: &str = "172.18.0.1";
        let published = ("advertised.published.host", "localhost");
        let table: [(Options<'_>, &str, &str, &str); 7] = [
            (&[], "first second", "first second", "nothing is set"),
            (
                &[published],
                "172.18.0.2 second",
                "localhost localhost",
                "the image alone",
            ),
            (
                &[published, ("ensemble.voters", VOTERS)],
                "first second",
                "localhost localhost",
                "the voters' hosts are known to every container",
            ),
            (
                &[published, ("ensemble.voters", "1@localhost:9192")],
                "172.18.0.2 second",
                "localhost localhost",
                "one that only itself knows by that",
            ),
            (
                &[
                    published,
                    ("advertised.listeners", "PLAINTEXT://kafka:9092"),
                ],
                "first second",
                "localhost localhost",
                "a name for containers",
            ),
            (
                &[published, ("advertised.listeners", "PLAINTEXT://:9092")],
                "172.18.0.2 second",
                "localhost localhost",
                "a port without a host",
            ),
            (
                &[published, ("listeners", "PLAINTEXT://kafka:9092")],
                "first second",
                "localhost localhost",
                "one address alone is listened on",
            ),
        ];
        for (options, beside, by_port, case) in table {
            assert_eq!(
                advertised_hosts(options, CONTAINER),
                beside,
                "{case}: a container"
            );
            assert_eq!(advertised_hosts(options, HOST), by_port, "{case}: the host");
        }
    }
}
