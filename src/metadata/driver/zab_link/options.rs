//! Configuration of peer connections: listen address, security and queue limits.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Address;
use super::gate::Gate;
use super::handshake::Secret;
use super::outbound::Limits;
use super::tls::{Tls, TlsError, TlsFiles};
use dohle_base::config::{BrokerConfig, EnsembleVoter};

/// Why peer connections cannot be set up. Each message is one line that names the option.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error(
        "ensemble.listener: cannot listen on {address}: {error}. The default is the entry for this node.id in ensemble.voters; check both options"
    )]
    Listen {
        address: String,
        error: io::Error,
    },
    #[error(
        "ensemble.listener: {0} is reachable from other machines, but neither ensemble.secret nor ensemble.tls.* is set, so anybody could \
         join the ensemble. Set one of them, or listen on localhost. On a trusted network, set ensemble.plaintext instead"
    )]
    Open(String),
    #[error("ensemble.secret.file: {}: {why}", path.display())]
    SecretFile { path: PathBuf, why: String },
    #[error("ensemble.secret: cannot be combined with ensemble.secret.file; set only one of them")]
    TwoSecrets,
    #[error("ensemble.tls: {0}")]
    Tls(#[from] TlsError),
    #[error("ensemble.tls: ca.file, certificate.file and key.file must be set together")]
    TlsInPart,
    #[error("{option}: {why}")]
    Rules { option: &'static str, why: String },
}

#[derive(Debug, Clone)]
pub struct LinkOptions {
    /// `None` if this node accepts no peer connections.
    pub listener: Option<Address>,
    pub secret: Option<Secret>,
    pub tls: Option<Tls>,
    /// Decides which certificates are admitted.
    pub gate: Gate,
    /// Allows connections from other machines without a secret or TLS.
    pub plaintext: bool,
    pub limits: Limits,
    /// A peer counts as lost if its machine does not respond, or its process reads nothing, for this long.
    pub silence: Duration,
}

impl LinkOptions {
    /// Reads the files that the options name.
    pub fn of(config: &BrokerConfig) -> Result<Self, LinkError> {
        Ok(Self {
            listener: listener(config),
            secret: secret(config)?,
            tls: tls(config)?,
            gate: Gate::of(config)?,
            plaintext: config.ensemble_plaintext,
            limits: Limits {
                message_bytes: usize::try_from(config.ensemble_max_message_bytes).unwrap_or(0),
                queue_bytes: usize::try_from(config.ensemble_link_queue_bytes).unwrap_or(0),
            },
            silence: Duration::from_millis(
                u64::try_from(config.broker_session_timeout_ms).unwrap_or(0),
            ),
        })
    }

    /// Returns all errors in the options, whereas `of` stops at the first.
    pub fn faults(config: &BrokerConfig) -> Vec<LinkError> {
        let mut faults = Vec::from_iter(secret(config).err());
        match tls_files(config) {
            Ok(files) => faults.extend(files.iter().flat_map(Tls::faults).map(LinkError::from)),
            Err(fault) => faults.push(fault),
        }
        faults.extend(Gate::of(config).err());
        faults
    }

    /// Returns why peers would reject this node, or `None` if they would not or the options cannot be loaded.
    pub fn rejection_reason(config: &BrokerConfig) -> Option<String> {
        let tls = tls(config).ok()??;
        let by_gate = || Gate::of(config).ok()?.rejection_reason(&tls.own());
        tls.rejection_reason().or_else(by_gate)
    }

    pub fn is_secured(&self) -> bool {
        self.secret.is_some() || self.tls.is_some()
    }

    /// Whether other machines can reach the port without authentication.
    pub fn lets_anybody_join(&self, addresses: &[SocketAddr]) -> bool {
        let is_local = addresses.iter().all(|address| address.ip().is_loopback());
        !self.is_secured() && !is_local
    }

    /// Without a secret or TLS, only nodes on this machine may join, unless `ensemble.plaintext` is set.
    pub fn check_reach(
        &self,
        listener: &Address,
        addresses: &[SocketAddr],
    ) -> Result<(), LinkError> {
        match self.lets_anybody_join(addresses) && !self.plaintext {
            true => Err(LinkError::Open(listener.to_string())),
            false => Ok(()),
        }
    }
}

/// `ensemble.listener`, or else this node's address in the voter list.
fn listener(config: &BrokerConfig) -> Option<Address> {
    if let Some(listener) = &config.ensemble_listener {
        return Some(Address {
            host: listener.host.clone(),
            port: listener.port,
        });
    }
    let own = own_voter(config)?;
    let machine = rustix::system::uname();
    let machine = machine.nodename().to_string_lossy();
    let is_hidden = is_hidden(&own.host, &machine, &config.ensemble_voters, is_loopback);
    Some(Address {
        host: if is_hidden {
            String::new()
        } else {
            own.host.clone()
        },
        port: own.port,
    })
}

/// Whether `host` is this machine's name but resolves to a loopback address, which voters on other machines cannot reach. The node then listens on all
/// addresses. Debian and Ubuntu resolve a machine's own name to 127.0.1.1.
fn is_hidden(
    host: &str,
    machine: &str,
    voters: &[EnsembleVoter],
    is_loopback: impl Fn(&str) -> bool,
) -> bool {
    let short = |name: &str| name.split('.').next().map(str::to_ascii_lowercase);
    short(host) == short(machine)
        && !host.eq_ignore_ascii_case("localhost")
        && is_loopback(host)
        && voters.iter().any(|voter| !is_loopback(&voter.host))
}

fn is_loopback(host: &str) -> bool {
    let addresses = std::net::ToSocketAddrs::to_socket_addrs(&(host, 0));
    addresses.is_ok_and(|mut addresses| addresses.all(|address| address.ip().is_loopback()))
}

fn secret(config: &BrokerConfig) -> Result<Option<Secret>, LinkError> {
    match (&config.ensemble_secret, &config.ensemble_secret_file) {
        (Some(_), Some(_)) => Err(LinkError::TwoSecrets),
        (Some(secret), None) => Ok(Some(Secret::new(secret.text().as_bytes()))),
        (None, Some(path)) => read_secret(path).map(Some),
        (None, None) => Ok(None),
    }
}

fn read_secret(path: &Path) -> Result<Secret, LinkError> {
    let failed = |reason: String| LinkError::SecretFile {
        path: path.to_owned(),
        why: reason,
    };
    let text = std::fs::read_to_string(path).map_err(|error| failed(error.to_string()))?;
    // Trim the text, because editors add a trailing newline.
    match text.trim() {
        "" => Err(failed("the file is empty".to_owned())),
        secret => Ok(Secret::new(secret.as_bytes())),
    }
}

fn tls(config: &BrokerConfig) -> Result<Option<Tls>, LinkError> {
    Ok(tls_files(config)?.as_ref().map(Tls::load).transpose()?)
}

fn tls_files(config: &BrokerConfig) -> Result<Option<TlsFiles>, LinkError> {
    let files = (
        &config.ensemble_tls_ca_file,
        &config.ensemble_tls_certificate_file,
        &config.ensemble_tls_key_file,
    );
    match files {
        (None, None, None) => Ok(None),
        (Some(ca), Some(certificate), Some(key)) => Ok(Some(TlsFiles {
            ca: ca.clone(),
            certificate: certificate.clone(),
            key: key.clone(),
            own_host: own_voter(config).map(|own| own.host.clone()),
        })),
        _ => Err(LinkError::TlsInPart),
    }
}

fn own_voter(config: &BrokerConfig) -> Option<&EnsembleVoter> {
    let mut voters = config.ensemble_voters.iter();
    voters.find(|voter| voter.node == config.node_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::Origin;

    fn options(set: &[(&str, &str)]) -> Result<LinkOptions, String> {
        let mut config = BrokerConfig::default();
        for (name, value) in set {
            config.set_static(name, value, Origin::File).unwrap();
        }
        LinkOptions::of(&config).map_err(|error| error.to_string())
    }

    #[test]
    fn a_voter_whose_own_name_is_a_loopback_address_listens_everywhere() {
        let mut config = BrokerConfig::default();
        let voters = "1@a.example:1,2@b:1";
        config
            .set_static("ensemble.voters", voters, Origin::File)
            .unwrap();
        for (machine, loopback, expected) in [
            ("a", &["a.example"][..], true),
            ("a", &[], false),
            ("a", &["a.example", "b"], false),
            ("other", &["a.example"], false),
        ] {
            let is_loopback = |host: &str| loopback.contains(&host);
            let found = is_hidden("a.example", machine, &config.ensemble_voters, is_loopback);
            assert_eq!(found, expected, "{machine}, {loopback:?}");
        }
    }

    #[test]
    fn a_voter_listens_on_its_voter_address_by_default() {
        let listens = |set: &[(&str, &str)]| {
            let listener = options(set).unwrap().listener;
            listener.map(|address| address.to_string())
        };
        let voters = ("ensemble.voters", "1@one:9093,2@[::1]:9094");
        assert_eq!(listens(&[]), None);
        assert_eq!(listens(&[voters]).unwrap(), "one:9093");
        assert_eq!(listens(&[voters, ("node.id", "2")]).unwrap(), "[::1]:9094");
        assert_eq!(listens(&[voters, ("node.id", "3")]), None);
        let own = ("ensemble.listener", "0.0.0.0:19093");
        assert_eq!(listens(&[voters, own]).unwrap(), "0.0.0.0:19093");
    }

    #[test]
    fn a_secret_comes_from_one_place_and_is_not_shown() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("secret");
        let file = path.to_str().unwrap();
        std::fs::write(&path, "\n").unwrap();
        let refused = options(&[("ensemble.secret.file", file)]).unwrap_err();
        assert!(refused.ends_with("the file is empty"), "{refused}");
        std::fs::write(&path, "swordfish\n").unwrap();
        assert!(
            options(&[("ensemble.secret.file", file)])
                .unwrap()
                .is_secured()
        );
        let inline = ("ensemble.secret", "swordfish");
        let description = format!("{:?}", options(&[inline]).unwrap());
        assert!(
            description.contains("Secret") && !description.contains("swordfish"),
            "{description}"
        );
        assert!(options(&[inline, ("ensemble.secret.file", file)]).is_err());
        assert!(!options(&[]).unwrap().is_secured());
    }

    #[test]
    fn tls_needs_all_its_files() {
        let refused = options(&[("ensemble.tls.ca.file", "/nowhere")]).unwrap_err();
        assert!(refused.contains("together"), "{refused}");
        let refused = options(&[
            ("ensemble.tls.ca.file", "/nowhere/ca"),
            ("ensemble.tls.certificate.file", "/nowhere/cert"),
            ("ensemble.tls.key.file", "/nowhere/key"),
        ])
        .unwrap_err();
        assert!(refused.contains("/nowhere/ca"), "{refused}");
    }
}
