//! Verifies client certificates (`ssl.client.auth`). A listener accepts the same certificates as Java does with the same trust
//! store; see `security/certification_path.rs`.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::tls;
use dohle_security::certificate;
use dohle_security::certification_path::{CertificateRejection, Trusted};

#[derive(Debug)]
pub(crate) struct ClientCertificates {
    trusted: Trusted,
    /// The CA names from which clients choose their certificate.
    names: Vec<DistinguishedName>,
    is_mandatory: bool,
}

impl ClientCertificates {
    pub(crate) fn new(
        trusted: &[CertificateDer<'static>],
        is_mandatory: bool,
        takes_weak: bool,
    ) -> Result<Self, String> {
        let names = trusted.iter().map(|one| {
            let parsed = certificate::parse(one);
            let parsed =
                parsed.ok_or("the trust store contains a certificate that cannot be parsed")?;
            Ok(parsed.subject().as_raw().to_vec().into())
        });
        Ok(Self {
            names: names.collect::<Result<_, &str>>()?,
            trusted: Trusted::new(trusted, takes_weak),
            is_mandatory,
        })
    }

    /// Validates a client's certificate `own`, with the rest of its chain in `above`.
    pub(crate) fn check(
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
                tls::note_refused(shown, reason);
                reason.into()
            })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        certificate::verify_tls12(message, shown, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        certificate::verify_tls13(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        certificate::schemes()
    }
}

#[cfg(test)]
mod tests;
