//! The ensemble's shared secret, and the proofs that a node creates and verifies with it. Pure.
//!
//! A `Secret` also holds its stage and the alternate secret.

use aws_lc_rs::hmac;

use super::credentials::Stage;

pub(super) const PROOF_LEN: usize = 32;

/// The secret that the nodes of an ensemble share.
#[derive(Clone)]
pub struct Secret {
    key: hmac::Key,
    /// Verifies proofs, but never creates one. Boxed, because a key has over a kilobyte and every handshake copies it.
    alternate: Option<Box<hmac::Key>>,
    stage: Stage,
}

impl Secret {
    /// A secret that every peer must prove.
    pub fn new(text: &[u8]) -> Self {
        Self::at_stage(text, None, Stage::Require)
    }

    pub(super) fn at_stage(text: &[u8], alternate: Option<&[u8]>, stage: Stage) -> Self {
        let key = |text| hmac::Key::new(hmac::HMAC_SHA256, text);
        Self {
            key: key(text),
            alternate: alternate.map(key).map(Box::new),
            stage,
        }
    }

    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    pub(super) fn has_alternate(&self) -> bool {
        self.alternate.is_some()
    }

    /// `None` at a stage that does not send the secret.
    pub(super) fn prove(&self, side: &str, transcript: &[u8]) -> Option<[u8; PROOF_LEN]> {
        self.stage.sends().then(|| {
            let tag = hmac::sign(&self.key, &[side.as_bytes(), transcript].concat());
            let mut proof = [0; PROOF_LEN];
            proof.copy_from_slice(tag.as_ref());
            proof
        })
    }

    /// Whether either secret created the proof. Each comparison takes constant time.
    pub(super) fn verifies(&self, side: &str, transcript: &[u8], proof: &[u8]) -> bool {
        let signed_bytes = [side.as_bytes(), transcript].concat();
        let mut keys = std::iter::once(&self.key).chain(self.alternate.as_deref());
        keys.any(|key| hmac::verify(key, &signed_bytes, proof).is_ok())
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

pub(super) fn stage_of(secret: Option<&Secret>) -> Stage {
    secret.map_or(Stage::Off, Secret::stage)
}
