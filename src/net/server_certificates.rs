//! Verifies server certificates for dohle's own clients. The certificate must match the host and chain to the trust store, or to
//! the system's CAs if no trust store is configured.

use std::error::Error as StdError;
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, OtherError, SignatureScheme};

use crate::keystore::read_pem;
use crate::server_key::ServerKeys;
use crate::tls::{TlsError, authorities, error, provider, text, versions};
use dohle_base::config::BrokerOptions;
use dohle_security::certificate;
use dohle_security::certification_path::{CertificateRejection, Trusted};
use dohle_security::names::is_of_host;

/// Where systems keep theirs, beside `SSL_CERT_FILE`: Debian and Alpine, Red Hat, SUSE, others.
const OF_THE_SYSTEM: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

fn authorities_of_the_system() -> Result<Vec<CertificateDer<'static>>, String> {
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let mut usual = OF_THE_SYSTEM.iter().map(PathBuf::from);
    let path = named.or_else(|| usual.find(|path| path.exists()));
    let path = path.ok_or("no system CA certificates were found")?;
    let read = std::fs::read(&path).map_err(|error| error.to_string());
    let read = read.and_then(|pem| read_pem(&pem, ""));
    let read = read.map_err(|why| format!("{}: {why}", path.display()))?;
    Ok(read.trusted)
}

/// Who is believed by these `ssl.*` options.
#[derive(Debug)]
pub(crate) struct Authorities {
    /// Or why there are none.
    trusted: Result<Trusted, String>,
    has_store: bool,
}

impl Authorities {
    pub(crate) fn of(options: &BrokerOptions) -> Self {
        let named = authorities(options).map_err(|error| error.to_string());
        let has_store = !matches!(named, Ok(None));
        let all = named.and_then(|named| named.map_or_else(authorities_of_the_system, Ok));
        Self {
            trusted: all.map(|all| Trusted::new(&all, options.ssl_weak_certificates_allowed)),
            has_store,
        }
    }

    /// Whether `shown` leads to one of them, and is of `host` where that matters.
    pub(crate) fn check(
        &self,
        shown: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<(), String> {
        let trusted = self.trusted.as_ref().map_err(Clone::clone)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let checked = trusted.check_server(shown, above, now);
        checked.map_err(|why| match why {
            CertificateRejection::Unknown if !self.has_store => {
                "the certificate is not signed by any of the system's CAs: set ssl.truststore.location to trust another CA"
                    .to_owned()
            }
            why => why.to_string(),
        })?;
        let Some(host) = host else {
            return Ok(());
        };
        let parsed = certificate::parse(shown);
        match parsed.is_some_and(|shown| is_of_host(&shown, host)) {
            true => Ok(()),
            false => Err(format!("the certificate is not valid for host {host}")),
        }
    }
}

/// Decides whether a server's certificate is trusted.
pub(crate) trait ServerTrust: Debug + Send + Sync {
    fn judge(
        &self,
        shown: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), String>;
}

/// Asks a judge in the handshakes of rustls.
#[derive(Debug)]
pub(crate) struct TrustVerifier<J>(pub(crate) J);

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
            .map_err(|why| {
                let why = format!("server certificate rejected: {why}");
                let why: Box<dyn StdError + Send + Sync> = why.into();
                Error::Other(OtherError(why.into()))
            })
    }

    fn verify_tls12_signature(
        &self,
        said: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        certificate::verify_tls12(said, shown, signature)
    }

    fn verify_tls13_signature(
        &self,
        said: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        certificate::verify_tls13(said, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        certificate::schemes()
    }
}

#[derive(Debug)]
struct Broker {
    authorities: Authorities,
    checks_host: bool,
}

impl ServerTrust for Broker {
    fn judge(
        &self,
        shown: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), String> {
        let host = name.to_str();
        let host = self.checks_host.then_some(&*host);
        self.authorities.check(shown, above, host, now)
    }
}

/// TLS of a client of brokers, by its `ssl.*` options. `checks_host`: the certificate has to be of the host that is asked for.
pub fn client_config(
    options: &BrokerOptions,
    checks_host: bool,
) -> Result<Arc<ClientConfig>, TlsError> {
    // Said at once, and not in a handshake.
    authorities(options)?;
    let broker = Broker {
        authorities: Authorities::of(options),
        checks_host,
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(provider(options)?))
        .with_protocol_versions(&versions(options)?)
        .map_err(|why| error("ssl.enabled.protocols", why))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TrustVerifier(broker)));
    let has_key =
        options.ssl_keystore_location.is_some() || text(&options.ssl_keystore_key).is_some();
    Ok(Arc::new(match has_key {
        true => builder.with_client_cert_resolver(ServerKeys::of(options)?.as_client()),
        false => builder.with_no_client_auth(),
    }))
}
