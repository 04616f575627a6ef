//! Encrypts a peer connection that the secret authenticates, with TLS 1.3 and a key that lives as long as the process.
//!
//! The key identifies nobody, so the dialer accepts any key. Both sides then prove the secret over the session's channel binding (`handshake`). A man
//! in the middle has a different session with each side, so it cannot relay those proofs.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, LazyLock};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::Ed25519KeyPair;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, ConnectionCommon, DigitallySignedStruct, Error, ServerConfig, SignatureScheme,
};
use tokio::io::AsyncBufReadExt as _;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::connection::{self, Stream};
use super::frame::TLS_RECORD;

const EXPORTER_LABEL: &[u8] = b"EXPORTER-dohle-ensemble";

/// Keying material (RFC 5705) that only the two ends of a TLS session know.
type Binding = [u8; 32];

static SIDES: LazyLock<Result<(TlsAcceptor, TlsConnector), Error>> = LazyLock::new(sides);

fn sides() -> Result<(TlsAcceptor, TlsConnector), Error> {
    let provider = Arc::new(dohle_tls::provider::default_provider());
    let generated = Ed25519KeyPair::generate_pkcs8v1(&SystemRandom::new());
    let pkcs8 = generated.map_err(|_| Error::FailedToGetRandomBytes)?;
    let pkcs8 = PrivateKeyDer::Pkcs8(pkcs8.as_ref().to_vec().into());
    let key = provider.key_provider.load_private_key(pkcs8)?;
    let public = key.public_key().map(|public| public.to_vec());
    let public = public.ok_or(Error::NoCertificatesPresented)?;
    let key = Arc::new(CertifiedKey::new(vec![public.into()], key));
    let versions = &[&rustls::version::TLS13];
    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(versions)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
    server.send_tls13_tickets = 0;
    let verifier = AnyKey(provider.signature_verification_algorithms);
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    client.resumption = Resumption::disabled();
    Ok((Arc::new(server).into(), Arc::new(client).into()))
}

/// Whether the next byte starts a TLS record. The length of a handshake frame starts with a zero.
pub(super) async fn is_starting(stream: &mut Stream) -> io::Result<bool> {
    Ok(stream.fill_buf().await?.first() == TLS_RECORD.first())
}

/// Replaces `stream` with a TLS session over it. An error closes the connection.
pub(super) async fn accept(stream: &mut Stream) -> io::Result<Binding> {
    let (acceptor, _) = SIDES.as_ref().map_err(io::Error::other)?;
    let session = acceptor.accept(take(stream)).await?;
    let binding = binding(session.get_ref().1)?;
    *stream = connection::stream(session);
    Ok(binding)
}

/// The dialer's side of `accept`.
pub(super) async fn connect(stream: &mut Stream) -> io::Result<Binding> {
    let (_, connector) = SIDES.as_ref().map_err(io::Error::other)?;
    let name = ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED));
    let session = connector.connect(name, take(stream)).await?;
    let binding = binding(session.get_ref().1)?;
    *stream = connection::stream(session);
    Ok(binding)
}

fn take(stream: &mut Stream) -> Stream {
    std::mem::replace(stream, connection::stream(tokio::io::empty()))
}

fn binding<Side>(session: &ConnectionCommon<Side>) -> io::Result<Binding> {
    let exported = session.export_keying_material(Binding::default(), EXPORTER_LABEL, None);
    exported.map_err(io::Error::other)
}

/// Accepts any raw public key (RFC 7250) whose private key the peer holds.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(key.as_ref());
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
