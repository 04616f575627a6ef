//! Parses certificates, verifies signatures made with their keys, and checks their allowed uses.
//!
//! `openssl x509 -req` produces X.509 version 1 certificates when no extension is requested. Kafka users have such certificates,
//! and rustls cannot read them.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

use super::signature::{self};
use crate::signature::{HANDSHAKE, Signed};

pub fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed)
}

/// The schemes with which the peer may sign a handshake.
pub fn schemes() -> Vec<SignatureScheme> {
    HANDSHAKE.iter().map(|(scheme, _)| *scheme).collect()
}

/// Verifies a TLS 1.2 handshake signature with the certificate's key.
pub fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = parse(certificate).ok_or(CertificateError::BadEncoding)?;
    let signed = Signed::of_handshake(signature.scheme);
    let is_signed = signed.is_some_and(|signed| {
        let key = certificate.public_key();
        signature::verify(key, signed, message, signature.signature())
    });
    match is_signed {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Verifies a TLS 1.3 handshake signature. In TLS 1.3, each curve has one digest, and RSA uses only PSS padding.
pub fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let parsed = parse(certificate).ok_or(CertificateError::BadEncoding)?;
    match signature::fits(parsed.public_key(), signature.scheme) {
        true => verify_tls12(message, certificate, signature),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Whether the certificate may be used for server authentication.
pub fn is_for_servers(certificate: &X509Certificate<'_>) -> bool {
    let usage = certificate.extended_key_usage();
    usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth || usage.value.any))
}

/// Whether the certificate may sign other certificates. Java applies the same check to trust store entries.
pub fn is_authority(certificate: &X509Certificate<'_>) -> bool {
    if certificate.version() != X509Version::V3 {
        return true;
    }
    let usage = certificate.key_usage();
    let may_sign = usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
    certificate.is_ca() && may_sign
}
