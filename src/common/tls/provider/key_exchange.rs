//! Key exchanges: ECDHE (RFC 8446, section 4.2.8.2), and X25519MLKEM768. The latter's shares and secrets are those of ML-KEM-768, followed by those of X25519.

use aws_lc_rs::agreement::{self, EphemeralPrivateKey, UnparsedPublicKey};
use aws_lc_rs::kem::{DecapsulationKey, EncapsulationKey, ML_KEM_768};
use aws_lc_rs::rand::SystemRandom;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

/// In the order of a client's preference. A server of rustls has its own. X25519 precedes the other curves, because its share is part of the hybrid one, so a fallback to it needs no round trip.
pub(super) static GROUPS: [&dyn SupportedKxGroup; 4] = [
    &Hybrid,
    &X25519,
    &Curve(NamedGroup::secp256r1, &agreement::ECDH_P256),
    &Curve(NamedGroup::secp384r1, &agreement::ECDH_P384),
];
static X25519: Curve = Curve(NamedGroup::X25519, &agreement::X25519);
const X25519_BYTES: usize = 32;
/// The first byte of a point on a NIST curve. TLS allows no other form.
const UNCOMPRESSED: u8 = 4;

fn invalid_share<E>(_: E) -> Error {
    PeerMisbehaved::InvalidKeyShare.into()
}

fn no_key<E>(_: E) -> Error {
    Error::FailedToGetRandomBytes
}

#[derive(Debug)]
struct Curve(NamedGroup, &'static agreement::Algorithm);

struct CurveKey {
    group: NamedGroup,
    secret: EphemeralPrivateKey,
    share: Vec<u8>,
}

impl Curve {
    fn generate(&self) -> Result<CurveKey, Error> {
        let secret = EphemeralPrivateKey::generate(self.1, &SystemRandom::new()).map_err(no_key)?;
        let share = secret.compute_public_key().map_err(no_key)?;
        Ok(CurveKey {
            group: self.0,
            secret,
            share: share.as_ref().to_vec(),
        })
    }
}

impl SupportedKxGroup for Curve {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Ok(Box::new(self.generate()?))
    }

    fn name(&self) -> NamedGroup {
        self.0
    }
}

impl CurveKey {
    /// The result starts with `prefix`. AWS-LC rejects points that are not on the curve, and a secret of zero, but it accepts more encodings than TLS.
    fn agree(self, prefix: &[u8], peer: &[u8]) -> Result<SharedSecret, Error> {
        let is_well_formed = peer.len() == self.share.len()
            && (self.group == NamedGroup::X25519 || peer.first() == Some(&UNCOMPRESSED));
        if !is_well_formed {
            return Err(invalid_share(()));
        }
        let peer = UnparsedPublicKey::new(self.secret.algorithm(), peer);
        agreement::agree_ephemeral(self.secret, peer, invalid_share(()), |secret| {
            Ok([prefix, secret].concat().into())
        })
    }
}

impl ActiveKeyExchange for CurveKey {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        self.agree(&[], peer)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        self.group
    }
}

#[derive(Debug)]
struct Hybrid;

/// The client's side.
struct HybridKey {
    kem: DecapsulationKey,
    curve: CurveKey,
    share: Vec<u8>,
}

/// The parts for ML-KEM and for X25519.
fn split(share: &[u8]) -> Result<(&[u8], &[u8; X25519_BYTES]), Error> {
    share.split_last_chunk().ok_or_else(|| invalid_share(()))
}

impl SupportedKxGroup for Hybrid {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let (kem, curve) = (
            DecapsulationKey::generate(&ML_KEM_768).map_err(no_key)?,
            X25519.generate()?,
        );
        let public = kem.encapsulation_key().and_then(|key| key.key_bytes());
        let share = [public.map_err(no_key)?.as_ref(), &curve.share].concat();
        Ok(Box::new(HybridKey { kem, curve, share }))
    }

    fn start_and_complete(&self, client: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let ((public, point), curve) = (split(client)?, X25519.generate()?);
        let public = EncapsulationKey::new(&ML_KEM_768, public).map_err(invalid_share)?;
        let (ciphertext, secret) = public.encapsulate().map_err(invalid_share)?;
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [ciphertext.as_ref(), &curve.share].concat(),
            secret: curve.agree(secret.as_ref(), point)?,
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

impl ActiveKeyExchange for HybridKey {
    fn complete(self: Box<Self>, server: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, point) = split(server)?;
        let secret = self
            .kem
            .decapsulate(ciphertext.into())
            .map_err(invalid_share)?;
        self.curve.agree(secret.as_ref(), point)
    }

    /// A server without ML-KEM can use this share, and needs no further round trip.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((self.curve.group, &self.curve.share))
    }

    fn complete_hybrid_component(self: Box<Self>, server: &[u8]) -> Result<SharedSecret, Error> {
        self.curve.agree(&[], server)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        Hybrid.name()
    }
}
