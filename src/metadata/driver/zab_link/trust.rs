//! Certificate validation for peer connections. It follows the same rules as for a listener with the same CAs
//! (`common/security/certification_path.rs`), but always rejects weak certificates.

use aws_lc_rs::digest::{SHA256, digest};
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error};

use dohle_security::certificate::CaExpiry;
use dohle_security::certification_path::{CertificateRejection, Trusted, first_used_expiry};
use dohle_security::{certificate, names};

#[derive(Debug)]
pub(super) struct Trust(Trusted, Vec<CertificateDer<'static>>);

/// A CA in `ensemble.tls.ca.file`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustedCa {
    /// The subject and a checksum of the public key. A renewed CA certificate keeps its name.
    pub name: String,
    /// Whether this CA alone verifies the node's own certificate.
    pub verifies_own: bool,
}

impl Trust {
    /// Returns `None` if any certificate cannot be parsed.
    pub(super) fn new(authorities: &[CertificateDer<'static>]) -> Option<Self> {
        let mut all = authorities.iter();
        let are_read = all.all(|certificate| certificate::parse(certificate).is_some());
        are_read.then(|| Self(Trusted::new(authorities, false), authorities.to_vec()))
    }

    pub(super) fn authorities(&self, own: &[CertificateDer<'_>]) -> Vec<TrustedCa> {
        let now = seconds(UnixTime::now());
        let describe = |ca: &CertificateDer<'static>| {
            let parsed = certificate::parse(ca)?;
            let digest = digest(&SHA256, parsed.public_key().raw);
            let key = u32::from_be_bytes(*digest.as_ref().first_chunk()?);
            let (own, above) = own.split_first()?;
            let alone = Trusted::new(std::slice::from_ref(ca), false);
            Some(TrustedCa {
                name: format!("{} (key {key:08x})", parsed.subject()),
                verifies_own: alone.check(own, above, now).is_ok(),
            })
        };
        self.1.iter().filter_map(describe).collect()
    }

    pub(super) fn ca_expiry(&self, own: &[CertificateDer<'_>]) -> Option<CaExpiry> {
        let of_own = certificate::first_ca_expiry(own, &self.1);
        let of_peers = certificate::next_trusted_expiry(&self.1, seconds(UnixTime::now()));
        of_own.into_iter().chain(of_peers).min()
    }

    pub(super) fn used_expiry(&self) -> Option<CaExpiry> {
        first_used_expiry(&self.0)
    }

    /// Why peers would reject this chain, either when this node dials them or when they dial it at `host`.
    pub(super) fn rejection_reason(
        &self,
        own: &[CertificateDer<'_>],
        host: Option<&str>,
    ) -> Option<String> {
        let (own, above) = own.split_first()?;
        let now = seconds(UnixTime::now());
        if let Err(reason) = self.0.check(own, above, now) {
            return Some(words(reason));
        }
        let host = host?;
        match self.0.check_server(own, above, now) {
            Ok(()) => (!matches_host(own, host))
                .then(|| format!("the certificate is not valid for {host}")),
            Err(reason) => Some(words(reason)),
        }
    }
}

fn seconds(now: UnixTime) -> i64 {
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

fn matches_host(shown: &CertificateDer<'_>, host: &str) -> bool {
    certificate::parse(shown).is_some_and(|shown| names::is_of_host(&shown, host))
}

/// Rewords the errors that would otherwise refer to listener options, which do not apply here.
fn words(reason: CertificateRejection) -> String {
    match reason {
        CertificateRejection::Unknown => "the certificate is not signed by a CA in ensemble.tls.ca.file".to_owned(),
        CertificateRejection::Weak => {
            "the certificate or one of its issuers has an RSA key shorter than 2048 bits or a SHA-1 signature".to_owned()
        }
        reason => reason.to_string(),
    }
}

fn refusal(reason: CertificateRejection) -> Error {
    match reason {
        CertificateRejection::Weak => Error::General(words(reason)),
        reason => reason.into(),
    }
}

impl ClientCertVerifier for Trust {
    /// No hints are needed, because a node has only one certificate.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.check(shown, above, seconds(now)).map_err(refusal)?;
        Ok(ClientCertVerified::assertion())
    }

    dohle_tls::verify_handshake_signatures!();
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let checked = self.0.check_server(shown, above, seconds(now));
        checked.map_err(refusal)?;
        if matches_host(shown, &dialled.to_str()) {
            return Ok(ServerCertVerified::assertion());
        }
        let presented = certificate::parse(shown).map(|shown| names::hosts(&shown));
        Err(Error::from(CertificateError::NotValidForNameContext {
            expected: dialled.to_owned(),
            presented: presented.unwrap_or_default(),
        }))
    }

    dohle_tls::verify_handshake_signatures!();
}
