//! Decides whether a certificate allows its holder to join the ensemble as a node. A node has full access, and the CA in
//! `ensemble.tls.ca.file` may also sign user certificates.
//!
//! If every client has full access anyway, any server certificate is accepted: it must allow server authentication and contain a
//! host, which `ensemble.tls.hosts` may have to list. If an authorizer is set, the certificate must identify a node in one of these
//! ways:
//!
//! * its user has ClusterAction on the cluster, which is what Kafka's controllers require;
//! * it contains a host listed in `ensemble.tls.hosts`;
//! * it belongs to a known node, that is, a voter or a registered node. The voters of a new cluster therefore need no extra option.
//!
//! A certificate for a node's host does not necessarily belong to the node, because other programs on that host may have one. The
//! subject must therefore also match the one that the node registered, or the one that a voter presents when contacted at its own
//! address. A node's own claims count for nothing: its id and directory id are not secret. A non-voter that has
//! registered no subject is recognized by host alone, and only under its own node id.
//!
//! Neither an empty subject nor a wildcard host identifies a specific node.

use std::fmt;

use x509_parser::certificate::X509Certificate;

use super::{certificate, names};
use dohle_base::types::NodeId;

/// Longer names are truncated in messages.
const LONGEST_NAME: usize = 200;

/// What a peer presents when it tries to join.
#[derive(Debug, Clone, Copy)]
pub struct Shown<'a> {
    pub certificate: &'a X509Certificate<'a>,
    /// The certificate's subject, in the form that ACLs use.
    pub subject: &'a str,
    /// The node id that the peer claims, unverified.
    pub node: NodeId,
}

/// The authorizer's decision on ClusterAction for the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// No check applies: there is no authorizer, the authorizer allows everything that has no ACL, or the ensemble secret has already
    /// authenticated the peer.
    Everybody,
    /// Granted to the certificate's user by `super.users` or an ACL.
    Granted,
    Refused,
}

/// What a node knows about another node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KnownServer {
    pub node: NodeId,
    pub votes: bool,
    /// The hosts at which other nodes and clients reach the node.
    pub hosts: Vec<String>,
    /// The subject of the certificate that the node registered. Dedicated controllers register none.
    pub subject: Option<String>,
}

impl KnownServer {
    fn has(&self, shown: &Shown<'_>) -> bool {
        let is_node = self.node == shown.node;
        match self.subject.as_deref() {
            Some("") => is_node && shown.subject.is_empty() && self.is_named_exactly_in(shown),
            Some(subject) => subject == shown.subject && self.is_named_in(shown),
            None => is_node && !self.votes && self.is_named_in(shown),
        }
    }

    fn is_named_exactly_in(&self, shown: &Shown<'_>) -> bool {
        let mut hosts = self.hosts.iter();
        hosts.any(|host| names::spells_out(shown.certificate, host))
    }

    fn is_named_in(&self, shown: &Shown<'_>) -> bool {
        let mut hosts = self.hosts.iter();
        hosts.any(|host| names::names_host(shown.certificate, host))
    }
}

/// Why a peer is not accepted as a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoServer {
    #[error("does not allow server authentication (extendedKeyUsage)")]
    ForClients,
    #[error("contains no host name (subjectAltName)")]
    WithoutHost,
    #[error("does not match any host in ensemble.tls.hosts or ensemble.voters")]
    NotListed,
    #[error("does not belong to any known node of this cluster")]
    Unknown,
    /// The certificate may belong to the voter that the peer claims to be. It is accepted only if it has the same names as the certificate that the
    /// voter presents at its own address.
    #[error(
        "differs from the certificate presented at that voter's address, or the address is unreachable"
    )]
    NotSeenThere,
}

/// `listed` is `ensemble.tls.hosts`.
pub fn check(
    shown: &Shown<'_>,
    right: Right,
    listed: &[String],
    servers: &[KnownServer],
) -> Result<(), NoServer> {
    if right == Right::Granted {
        return Ok(());
    }
    if !certificate::is_for_servers(shown.certificate) {
        return Err(NoServer::ForClients);
    }
    if names::hosts(shown.certificate).is_empty() {
        return Err(NoServer::WithoutHost);
    }
    if listed.iter().any(|host| is_listed(shown, host)) {
        return Ok(());
    }
    let (is_known, unknown) = match right {
        Right::Refused => (
            servers.iter().any(|server| server.has(shown)),
            NoServer::Unknown,
        ),
        _ => {
            // Voters are already configured, and need not be listed again.
            let mut voters = servers.iter().filter(|server| server.votes);
            let is_voters =
                voters.any(|voter| voter.is_named_exactly_in(shown) || voter.has(shown));
            (listed.is_empty() || is_voters, NoServer::NotListed)
        }
    };
    match servers.iter().find(|server| server.node == shown.node) {
        _ if is_known => Ok(()),
        Some(voter) if voter.votes && voter.is_named_in(shown) => Err(NoServer::NotSeenThere),
        _ => Err(unknown),
    }
}

/// `*.kafka.example` covers every host exactly one label below the domain, and the wildcard itself.
fn is_listed(shown: &Shown<'_>, host: &str) -> bool {
    let is_below = |domain: &str| {
        let hosts = names::hosts(shown.certificate);
        let mut above = hosts.iter().filter_map(|host| host.split_once('.'));
        above.any(|(_, above)| above.eq_ignore_ascii_case(domain))
    };
    names::spells_out(shown.certificate, host) || host.strip_prefix("*.").is_some_and(is_below)
}

/// The message for both sides: whose certificate it is, why it is rejected, and how to get it accepted.
#[derive(Debug)]
pub struct Refused<'a> {
    pub shown: Shown<'a>,
    /// The user according to the mapping rules, or `None` if no rule matches.
    pub user: Option<&'a str>,
    pub right: Right,
    pub why: NoServer,
}

impl fmt::Display for Refused<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cut = |text: &str| text.chars().take(LONGEST_NAME).collect::<String>();
        let hosts = cut(&names::hosts(self.shown.certificate).join(", "));
        let subject = match self.shown.subject {
            "" => "no subject".to_owned(),
            subject => cut(subject),
        };
        write!(f, "the certificate of node {} ", self.shown.node)?;
        match hosts.is_empty() {
            true => write!(f, "({subject}) {}", self.why)?,
            false => write!(f, "({subject}; hosts: {hosts}) {}", self.why)?,
        }
        let can_be_listed = !matches!(self.why, NoServer::ForClients | NoServer::WithoutHost);
        // `User:` would match every certificate without a subject.
        match (self.right, self.user.filter(|user| !user.is_empty())) {
            (Right::Refused, Some(user)) => {
                let user = cut(user);
                write!(
                    f,
                    ". If this is a legitimate node, authorize it with: dohle acls allow 'User:{user}' cluster-action cluster"
                )?;
                if can_be_listed {
                    f.write_str(", or add its host to ensemble.tls.hosts on every node")?;
                }
            }
            _ if can_be_listed => {
                f.write_str(
                    ". If this is a legitimate node, add its host to ensemble.tls.hosts on every node",
                )?;
            }
            _ => f.write_str(". If this is a legitimate node, issue it a different certificate")?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};
    use rustls::pki_types::CertificateDer;

    use super::*;

    fn signed(
        subject: &str,
        hosts: &[&str],
        usage: Option<ExtendedKeyUsagePurpose>,
    ) -> CertificateDer<'static> {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, subject);
        params.extended_key_usages.extend(usage);
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().clone()
    }

    /// Nodes 1 and 2 are voters, and 3 and 4 are not. Nodes 2 and 4 run an earlier release. Node 5 has a certificate without a subject.
    fn servers() -> Vec<KnownServer> {
        let server = |node: i32, host: &str, subject: Option<&str>| KnownServer {
            node: NodeId(node),
            votes: node < 3,
            hosts: vec![host.to_owned()],
            subject: subject.map(|name| format!("CN={name}")),
        };
        vec![
            server(1, "a.example", Some("kafka")),
            server(2, "b.example", None),
            server(3, "b.example", Some("kafka-3")),
            server(4, "10.0.0.4", None),
            KnownServer {
                subject: Some(String::new()),
                ..server(5, "e.example", None)
            },
        ]
    }

    #[test]
    fn the_certificate_of_a_server_lets_it_in_and_that_of_a_client_does_not() {
        use NoServer::*;
        use Right::*;
        let client = Some(ExtendedKeyUsagePurpose::ClientAuth);
        let server = Some(ExtendedKeyUsagePurpose::ServerAuth);
        let laptop: &[&str] = &["alice.example"];
        // Columns: subject, hosts, key usage, claimed node id, listed hosts, permission, expected result.
        let (a, b, c): (&[&str], &[&str], &[&str]) =
            (&["a.example"], &["b.example"], &["c.example"]);
        let (four, none): (&[&str], &[&str]) = (&["10.0.0.4"], &[]);
        let (all, e): (&[&str], &[&str]) = (&["*.example"], &["e.example"]);
        #[rustfmt::skip]
        let table = [
            // Without an authorizer, any server certificate is enough.
            ("alice", laptop, None, 9, "", Everybody, Ok(())),
            ("alice", laptop, client.clone(), 9, "", Everybody, Err(ForClients)),
            ("alice", none, None, 9, "", Everybody, Err(WithoutHost)),
            ("alice", laptop, None, 9, "c.example", Everybody, Err(NotListed)),
            ("x", c, None, 9, "c.example", Everybody, Ok(())),
            ("x", a, None, 9, "c.example", Everybody, Ok(())),
            ("x", four, None, 4, "c.example", Everybody, Err(NotListed)),
            // As in Kafka, a principal with ClusterAction permission counts as a node.
            ("alice", none, client.clone(), 9, "", Granted, Ok(())),
            // Other principals are rejected when the certificate has an unknown host.
            ("alice", laptop, None, 9, "", Refused, Err(Unknown)),
            ("alice", laptop, None, 4, "", Refused, Err(Unknown)),
            ("alice", laptop, None, 2, "", Refused, Err(Unknown)),
            ("alice", laptop, client, 9, "", Refused, Err(ForClients)),
            ("alice", none, server.clone(), 9, "", Refused, Err(WithoutHost)),
            ("alice", laptop, None, 9, "alice.example", Refused, Ok(())),
            ("alice", laptop, None, 9, "*.example", Refused, Ok(())),
            ("alice", laptop, None, 9, "*.alice.example", Refused, Err(Unknown)),
            ("alice", laptop, None, 9, "*.b.example", Refused, Err(Unknown)),
            // A client on a node's machine, with that machine's host name.
            ("alice", a, None, 9, "", Refused, Err(Unknown)),
            ("alice", b, None, 9, "", Refused, Err(Unknown)),
            ("alice", b, None, 3, "", Refused, Err(Unknown)),
            // If the subject is new or unregistered, the certificate at the voter's address shows whether the peer is that voter.
            ("alice", a, None, 1, "", Refused, Err(NotSeenThere)),
            ("alice", b, None, 2, "", Refused, Err(NotSeenThere)),
            // A known node, or another node on the same machine with the same certificate.
            ("kafka", a, server, 1, "", Refused, Ok(())),
            ("kafka", a, None, 9, "", Refused, Ok(())),
            ("kafka-3", b, None, 3, "", Refused, Ok(())),
            ("kafka", c, None, 1, "", Refused, Err(Unknown)),
            // A wildcard name matches the listed hosts only if the wildcard itself is listed. It is accepted as a voter's name if that voter presents
            // it.
            ("shop", all, None, 9, "c.example", Refused, Err(Unknown)),
            ("shop", all, None, 9, "c.example", Everybody, Err(NotListed)),
            ("shop", all, None, 2, "c.example", Everybody, Err(NotSeenThere)),
            ("shop", all, None, 9, "*.example", Refused, Ok(())),
            ("kafka", all, None, 1, "c.example", Everybody, Ok(())),
            ("kafka", all, None, 1, "", Refused, Ok(())),
            // A node without a subject is recognized only by its own host and node id.
            ("", e, None, 5, "", Refused, Ok(())),
            ("", e, None, 9, "", Refused, Err(Unknown)),
            ("", all, None, 5, "", Refused, Err(Unknown)),
            ("alice", e, None, 5, "", Refused, Err(Unknown)),
            // A non-voter that has not registered its subject.
            ("x", four, None, 4, "", Refused, Ok(())),
            ("x", four, None, 9, "", Refused, Err(Unknown)),
        ];
        for (at, (subject, hosts, usage, node, listed, right, expected)) in
            table.into_iter().enumerate()
        {
            let der = signed(subject, hosts, usage);
            let name = format!("CN={subject}");
            let shown = Shown {
                certificate: &certificate::parse(&der).unwrap(),
                subject: if subject.is_empty() { "" } else { &name },
                node: NodeId(node),
            };
            let listed: Vec<String> = listed.split_terminator(' ').map(str::to_owned).collect();
            let checked = check(&shown, right, &listed, &servers());
            assert_eq!(
                checked, expected,
                "{at}: {subject} {hosts:?} {node} {right:?}"
            );
        }
    }

    #[test]
    fn a_refusal_names_the_missing_permission() {
        let der = signed("alice", &["alice.example"], None);
        let shown = Shown {
            certificate: &certificate::parse(&der).unwrap(),
            subject: "CN=alice",
            node: NodeId(4),
        };
        let rendered = |right, user, reason| {
            let refused = Refused {
                shown,
                user,
                right,
                why: reason,
            };
            refused.to_string()
        };
        let by_acl = "dohle acls allow 'User:";
        let by_list = "add its host to ensemble.tls.hosts";
        for (right, user, reason, has) in [
            (
                Right::Refused,
                Some("alice"),
                NoServer::Unknown,
                [true, true],
            ),
            (
                Right::Refused,
                Some("alice"),
                NoServer::ForClients,
                [true, false],
            ),
            (Right::Refused, None, NoServer::Unknown, [false, true]),
            (Right::Refused, Some(""), NoServer::Unknown, [false, true]),
            (
                Right::Everybody,
                Some("alice"),
                NoServer::NotListed,
                [false, true],
            ),
            (
                Right::Everybody,
                Some("alice"),
                NoServer::ForClients,
                [false, false],
            ),
        ] {
            let rendered = rendered(right, user, reason);
            assert_eq!(
                [by_acl, by_list].map(|way| rendered.contains(way)),
                has,
                "{rendered}"
            );
            let begins = "the certificate of node 4 (CN=alice; hosts: alice.example) ";
            assert!(rendered.starts_with(begins), "{rendered}");
        }
    }
}
