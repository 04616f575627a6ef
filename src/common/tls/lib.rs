//! Key stores, trust stores and certificate verification, for listeners, peer connections and clients.
//!
//! This crate reads files and builds `rustls` configurations. It opens no sockets.

pub mod client_certificates;
pub mod client_stores;
pub mod keystore;
pub mod options;
pub mod provider;
pub mod reload;
pub mod server_certificates;
pub mod server_key;
pub mod signing_key;

use std::io;

use rustls::InvalidMessage;

/// Implements the methods that rustls's `ClientCertVerifier` and `ServerCertVerifier` have in common. The calling crate must depend on `rustls` and
/// `dohle-security`.
#[macro_export]
macro_rules! verify_handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            shown: &::rustls::pki_types::CertificateDer<'_>,
            signature: &::rustls::DigitallySignedStruct,
        ) -> Result<::rustls::client::danger::HandshakeSignatureValid, ::rustls::Error> {
            ::dohle_security::certificate::verify_tls12(message, shown, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            shown: &::rustls::pki_types::CertificateDer<'_>,
            signature: &::rustls::DigitallySignedStruct,
        ) -> Result<::rustls::client::danger::HandshakeSignatureValid, ::rustls::Error> {
            ::dohle_security::certificate::verify_tls13(message, shown, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<::rustls::SignatureScheme> {
            ::dohle_security::certificate::schemes()
        }
    };
}

/// A TLS configuration error: the option, and a one-line reason.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{option}: {why}")]
pub struct TlsError {
    pub option: &'static str,
    pub why: String,
}

pub fn error(option: &'static str, reason: impl ToString) -> TlsError {
    TlsError {
        option,
        why: reason.to_string(),
    }
}

/// Rewrites a handshake error in plain words, if it is a known one.
pub fn explained(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    let reason = match cause {
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "the remote end is not using TLS".to_owned()
        }
        Some(rustls::Error::Other(reason)) => reason.to_string(),
        _ => return error,
    };
    io::Error::new(error.kind(), reason)
}
