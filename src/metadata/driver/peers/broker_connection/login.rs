//! Inter-broker authentication, independent of what the listener requires from clients: TLS if the listener uses it, followed by the proof
//! from `common/security/peer_login.rs`.
//!
//! The remote broker is not identified by its certificate. Both proofs are bound to the TLS session, so a man in the middle cannot reuse
//! them.

use std::fmt;
use std::io;
use std::sync::{Arc, LazyLock};

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use minicbor::bytes::ByteVec;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, CipherSuite, ClientConfig};

use super::{ConnectionError, InterBrokerRequest, message};
use dohle_base::backoff::Backoff;
use dohle_base::cold::ColdSort;
use dohle_base::types::NodeId;
use dohle_client::connection::Connection;
use dohle_controller::image::BrokerRegistration;
use dohle_protocol::messages::StrBytes;
use dohle_security::peer_login::{self, End, NONCE_BYTES, Nonce, ProcessKey};

/// The backoff for retrying at a node that does not know this process yet.
const BACKOFF: Backoff = Backoff::new(5, 640);
const MAX_RETRIES: u32 = 8;

impl InterBrokerRequest for SaslHandshakeRequest {
    const VERSION: i16 = 1;
}

impl InterBrokerRequest for SaslAuthenticateRequest {
    const VERSION: i16 = 2;
}

/// Accepts any certificate whose key the peer holds, or only `known` if it is set.
#[derive(Debug)]
struct HoldsKey {
    known: Option<CertificateDer<'static>>,
}

impl ServerCertVerifier for HoldsKey {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.known {
            Some(known) if known != shown => Err(CertificateError::UnknownIssuer.into()),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    dohle_tls::verify_handshake_signatures!();
}

/// A TLS configuration that accepts only the holder of the key of `known`. Without `known`, the peer must be authenticated in another way.
///
/// Prefers AES-128-GCM, because every replicated byte is encrypted and decrypted once per follower, and AES-256 has 40% more rounds. A
/// listener's `ssl.cipher.suites` can exclude it.
pub fn client_tls(known: Option<CertificateDer<'static>>) -> Result<ClientConfig, rustls::Error> {
    let mut provider = dohle_tls::provider::default_provider();
    let suites = &mut provider.cipher_suites;
    suites.cold_sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(HoldsKey { known }));
    Ok(builder.with_no_client_auth())
}

static TLS: LazyLock<Result<ClientConfig, rustls::Error>> = LazyLock::new(|| client_tls(None));

/// `own` is presented if the peer requests a client certificate.
pub(super) fn tls_showing(own: Option<Arc<SingleCertAndKey>>) -> io::Result<Arc<ClientConfig>> {
    let mut tls = TLS.as_ref().map_err(io::Error::other)?.clone();
    if let Some(own) = own {
        tls.client_auth_cert_resolver = own;
    }
    Ok(Arc::new(tls))
}

/// The keys that identify this node to other nodes: its process key and its listeners' keys. If a peer requests a client certificate
/// (`ssl.client.auth`), this node presents the certificate of its own listener with the same name, as Kafka's brokers do.
#[derive(Clone)]
pub struct OwnKeys {
    of_listener: Arc<KeyOf>,
    process: Option<Arc<ProcessKey>>,
    ensemble_subject: Option<Arc<str>>,
}

type KeyOf = dyn Fn(&str) -> Option<Arc<SingleCertAndKey>> + Send + Sync;

impl OwnKeys {
    /// `key_of` returns the current key of a listener.
    pub fn new(
        key_of: impl Fn(&str) -> Option<Arc<SingleCertAndKey>> + Send + Sync + 'static,
    ) -> Self {
        let mut seed = [0; ProcessKey::SEED_BYTES];
        let filled = getrandom::fill(&mut seed).ok();
        Self {
            of_listener: Arc::new(key_of),
            process: filled.and_then(|()| ProcessKey::new(&seed)).map(Arc::new),
            ensemble_subject: None,
        }
    }

    /// `subject` is the subject of the certificate that this node presents to the ensemble.
    pub fn with_ensemble_subject(self, subject: Option<String>) -> Self {
        Self {
            ensemble_subject: subject.map(Arc::from),
            ..self
        }
    }

    pub fn ensemble_subject(&self) -> Option<&str> {
        self.ensemble_subject.as_deref()
    }

    pub(super) fn of(&self, listener: &str) -> Option<Arc<SingleCertAndKey>> {
        (self.of_listener)(listener)
    }

    /// `None` if the system's random number generator failed.
    pub fn process(&self) -> Option<&ProcessKey> {
        self.process.as_deref()
    }

    /// The public process key, in the form in which it is registered.
    pub fn registered(&self) -> Option<ByteVec> {
        self.process().map(|key| key.public().to_vec().into())
    }
}

impl Default for OwnKeys {
    /// No keys.
    fn default() -> Self {
        Self::new(|_| None)
    }
}

impl fmt::Debug for OwnKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnKeys")
    }
}

fn nonce() -> Result<Nonce, ConnectionError> {
    let mut nonce = [0; NONCE_BYTES];
    let filled = getrandom::fill(&mut nonce);
    filled.map_err(|_| message("the system's random number generator failed"))?;
    Ok(nonce)
}

/// A connection on which a node authenticates.
pub(super) struct Entry<'a>(pub(super) &'a mut Connection);

impl Entry<'_> {
    /// Authenticates to `other` as a node of its cluster. After a restart, `other` may need a moment to learn this process's key.
    pub(super) async fn enter(
        &mut self,
        me: NodeId,
        keys: &OwnKeys,
        other: &BrokerRegistration,
    ) -> Result<(), ConnectionError> {
        let own = keys.process();
        let own = own.ok_or_else(|| message("the system's random number generator failed"))?;
        let theirs = other.process_key.as_ref();
        let theirs =
            theirs.ok_or_else(|| message("the remote broker has not registered its key yet"))?;
        let binding = self.binding()?;
        let binding = binding.as_slice();
        let end = End { own, binding };
        self.choose(peer_login::KEY_MECHANISM).await?;
        let nonce = nonce()?;
        let mut retries = 0;
        let answer = loop {
            let answer = self.token(end.hello(me, &nonce)).await?;
            if !answer.is_empty() {
                break answer;
            }
            if retries == MAX_RETRIES {
                return Err(message(
                    "the remote broker has not seen this node's registration yet",
                ));
            }
            tokio::time::sleep(BACKOFF.delay(retries)).await;
            retries += 1;
        };
        let proof = end.prove(me, &nonce, &answer, theirs);
        let proof = proof.ok_or_else(|| {
            message("the remote broker's process key differs from its registered key, which is normal just after it restarts; if this persists, check its advertised.listeners")
        })?;
        self.token(proof).await?;
        Ok(())
    }

    async fn call<R: InterBrokerRequest>(
        &mut self,
        request: &R,
    ) -> Result<R::Response, ConnectionError> {
        self.0.call(request, R::VERSION).await
    }

    /// The channel binding, which only the two ends of this TLS session know. Empty without TLS.
    fn binding(&self) -> io::Result<Vec<u8>> {
        let Some(session) = self.0.tls() else {
            return Ok(Vec::new());
        };
        peer_login::binding(|binding, label| {
            let exported = session.export_keying_material(binding, label, None);
            exported.map(drop).map_err(io::Error::other)
        })
    }

    async fn choose(&mut self, mechanism: &'static str) -> Result<(), ConnectionError> {
        let handshake =
            SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(mechanism));
        match self.call(&handshake).await?.error_code {
            0 => Ok(()),
            _ => Err(message(
                "the remote broker does not support inter-broker authentication",
            )),
        }
    }

    async fn token(&mut self, token: Vec<u8>) -> Result<Vec<u8>, ConnectionError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(token.into());
        let answer = self.call(&request).await?;
        match answer.error_code {
            0 => Ok(answer.auth_bytes.to_vec()),
            _ => Err(message(
                "the remote broker does not accept this node as a member of its cluster",
            )),
        }
    }
}
