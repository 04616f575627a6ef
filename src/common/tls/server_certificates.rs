//! Verifies server certificates for dohle's own clients. The certificate must match the host and chain to the trust store, or to
//! the system's CAs if no trust store is configured.

use std::error::Error as StdError;
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::ResolvesClientCert as _;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, Error, OtherError};

use crate::TlsError;
use crate::client_stores::{self, ClientRules};
use crate::keystore::{StoreError, read_pem};
use crate::options::{TRUST_STORE, authorities, text};
use dohle_base::config::BrokerOptions;
use dohle_security::certificate::{self, CaExpiry};
use dohle_security::certification_path::{CertificateRejection, Trusted, first_used_expiry};
use dohle_security::names::is_of_host;

/// The system's CA bundle on Debian and Alpine, Red Hat, SUSE, and other systems. `SSL_CERT_FILE` takes precedence.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Why a client does not trust a server's certificate.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TrustError {
    #[error(transparent)]
    TrustStore(TlsError),
    #[error(
        "no system CA certificates were found: install the package ca-certificates, or set SSL_CERT_FILE or ssl.truststore.location"
    )]
    NoSystemBundle,
    #[error("{0}: {1}")]
    SystemBundle(PathBuf, Arc<StoreError>),
    #[error(
        "the certificate is not signed by any of the system's CAs: set {0} to trust another CA"
    )]
    UnknownToSystem(&'static str),
    #[error("the certificate is not signed by any CA in {0}")]
    UnknownToStore(&'static str),
    #[error(transparent)]
    Chain(CertificateRejection),
    #[error("the certificate is not valid for host {0}")]
    Host(String),
}

fn system_authorities() -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let mut usual = SYSTEM_BUNDLES.iter().map(PathBuf::from);
    let path = named.map(PathBuf::from);
    let path = path.or_else(|| usual.find(|path| path.exists()));
    let path = path.ok_or(TrustError::NoSystemBundle)?;
    let read = || read_pem(&std::fs::read(&path)?, "");
    let read = read().map_err(|error| TrustError::SystemBundle(path, Arc::new(error)))?;
    Ok(read.trusted)
}

/// The CAs that a client trusts.
#[derive(Debug)]
pub struct Authorities {
    /// An error is reported in each handshake.
    trusted: Result<Trusted, TrustError>,
    has_store: bool,
    /// The entry of the configured trust store that expires next, unless the store is large.
    next_expiry: Option<CaExpiry>,
    /// The option or flag that errors name as the source of trusted CAs.
    pub option: &'static str,
}

impl Authorities {
    /// Like `load`, but an unreadable trust store fails the handshakes instead of this call.
    pub fn of(options: &BrokerOptions) -> Self {
        Self::load(options, false).unwrap_or_else(|error| Self {
            trusted: Err(TrustError::TrustStore(error)),
            has_store: true,
            next_expiry: None,
            option: TRUST_STORE,
        })
    }

    /// The trust store, or the system's CAs if there is none. With `adds_system`, both.
    pub fn load(options: &BrokerOptions, adds_system: bool) -> Result<Self, TlsError> {
        let store = authorities(options)?;
        let has_store = store.is_some();
        let now = UnixTime::now().as_secs().cast_signed();
        let next_expiry = store
            .as_ref()
            .and_then(|store| certificate::next_trusted_expiry(store, now));
        let all = match store {
            Some(mut store) if adds_system => {
                store.extend(system_authorities().unwrap_or_default());
                Ok(store)
            }
            Some(store) => Ok(store),
            None => system_authorities(),
        };
        Ok(Self {
            trusted: all.map(|all| Trusted::new(&all, options.ssl_weak_certificates_allowed)),
            has_store,
            next_expiry,
            option: TRUST_STORE,
        })
    }

    /// The first CA to expire of those in a small trust store, and those that have verified a server.
    pub(crate) fn first_expiry(&self) -> Option<CaExpiry> {
        let used = self.trusted.as_ref().ok().and_then(first_used_expiry);
        used.into_iter().chain(self.next_expiry.clone()).min()
    }

    /// Checks that the certificate chains to a trusted CA and, if `host` is given, that it is valid for that host.
    pub fn check(
        &self,
        shown: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<(), TrustError> {
        let trusted = self.trusted.as_ref().map_err(Clone::clone)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let checked = trusted.check_server(shown, above, now);
        checked.map_err(|reason| match reason {
            CertificateRejection::Unknown if self.has_store => {
                TrustError::UnknownToStore(self.option)
            }
            CertificateRejection::Unknown => TrustError::UnknownToSystem(self.option),
            reason => TrustError::Chain(reason),
        })?;
        let Some(host) = host else {
            return Ok(());
        };
        let parsed = certificate::parse(shown);
        match parsed.is_some_and(|shown| is_of_host(&shown, host)) {
            true => Ok(()),
            false => Err(TrustError::Host(host.to_owned())),
        }
    }
}

/// Decides whether a server's certificate is trusted.
pub trait ServerTrust: Debug + Send + Sync {
    fn judge(
        &self,
        shown: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), TrustError>;
}

/// Adapts a `ServerTrust` to rustls.
#[derive(Debug)]
pub struct TrustVerifier<J>(pub J);

impl<J: ServerTrust> ServerCertVerifier for TrustVerifier<J> {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let judged = self.0.judge(shown, above, name, now);
        judged
            .map(|()| ServerCertVerified::assertion())
            .map_err(|reason| {
                let reason = format!("server certificate rejected: {reason}");
                let reason: Box<dyn StdError + Send + Sync> = reason.into();
                Error::Other(OtherError(reason.into()))
            })
    }

    crate::verify_handshake_signatures!();
}

pub fn has_key_store(options: &BrokerOptions) -> bool {
    options.ssl_keystore_location.is_some() || text(&options.ssl_keystore_key).is_some()
}

/// The TLS configuration of a Kafka client. With `checks_host`, the broker's certificate must be valid for its host name.
pub fn client_config(
    options: &BrokerOptions,
    checks_host: bool,
) -> Result<Arc<ClientConfig>, TlsError> {
    let rules = ClientRules {
        checks_host,
        adds_system_authorities: false,
        trust_option: TRUST_STORE,
        is_key_store_optional: false,
        choose_key: |keys, issuers, schemes| keys.as_client().resolve(issuers, schemes),
    };
    client_stores::config(options, rules)
}
