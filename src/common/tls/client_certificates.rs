//! Verifies client certificates (`ssl.client.auth`). A listener accepts the same certificates as Java does with the same trust
//! store; see `common/security/certification_path.rs`.

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error};

use crate::options::TRUST_STORE;
use crate::{TlsError, error};
use dohle_security::certificate::{self, CaExpiry};
use dohle_security::certification_path::{CertificateRejection, Trusted, first_used_expiry};

#[derive(Debug)]
pub struct ClientCertificates {
    trusted: Trusted,
    /// The CA names from which clients choose their certificate.
    names: Vec<DistinguishedName>,
    is_mandatory: bool,
    on_rejection: fn(&CertificateDer<'_>, CertificateRejection),
}

impl ClientCertificates {
    pub fn new(
        trusted: &[CertificateDer<'static>],
        is_mandatory: bool,
        takes_weak: bool,
    ) -> Result<Self, TlsError> {
        let names = trusted.iter().map(|certificate| {
            let parsed = certificate::parse(certificate)?;
            Some(parsed.subject().as_raw().to_vec().into())
        });
        let reason = "the trust store contains a certificate that cannot be parsed";
        let names: Option<_> = names.collect();
        Ok(Self {
            names: names.ok_or_else(|| error(TRUST_STORE, reason))?,
            trusted: Trusted::new(trusted, takes_weak),
            is_mandatory,
            on_rejection: |_, _| {},
        })
    }

    /// Calls `report` when a handshake rejects a certificate, because the handshake's error does not include the reason.
    #[must_use]
    pub fn reporting_to(mut self, report: fn(&CertificateDer<'_>, CertificateRejection)) -> Self {
        self.on_rejection = report;
        self
    }

    /// The first CA to expire of those that have verified a client.
    pub fn used_expiry(&self) -> Option<CaExpiry> {
        first_used_expiry(&self.trusted)
    }

    /// Validates a client's certificate `own`, with the rest of its chain in `above`.
    pub fn check(
        &self,
        own: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateRejection> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        self.trusted.check(own, above, now)
    }
}

impl ClientCertVerifier for ClientCertificates {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.names
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let checked = self.check(shown, chain, now);
        checked
            .map(|()| ClientCertVerified::assertion())
            .map_err(|reason| {
                (self.on_rejection)(shown, reason);
                reason.into()
            })
    }

    crate::verify_handshake_signatures!();
}

#[cfg(test)]
mod tests;
