//! Verifies signatures of every key and signature type that Java 17 accepts in certificates and handshakes.
//!
//! The `rsa` crate checks an RSA signature again if aws-lc-rs does not verify it. It is several times slower, but supports keys under 2048
//! bits with every digest and salt length. This module handles only public keys and signatures, never secrets.

use aws_lc_rs::digest::Digest;
use aws_lc_rs::signature::{self as aws_lc, VerificationAlgorithm as _};
use rsa::pkcs1::DecodeRsaPublicKey as _;
use rsa::{Pkcs1v15Sign, Pss};
use rustls::SignatureScheme;
use sha1::Sha1;
use sha2::{Digest as _, Sha224, Sha256, Sha384, Sha512};
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    Sha1,
    Sha224,
    Sha256,
    Sha384,
    Sha512,
}

/// A signature algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signed {
    Pkcs1(Hash),
    /// With the salt length in bytes.
    Pss(Hash, usize),
    /// The signature is two DER-encoded integers.
    Ecdsa(Hash),
    Ed25519,
}

impl Hash {
    const ALL: [(Self, &str); 5] = [
        (Self::Sha1, "1.3.14.3.2.26"),
        (Self::Sha224, "2.16.840.1.101.3.4.2.4"),
        (Self::Sha256, "2.16.840.1.101.3.4.2.1"),
        (Self::Sha384, "2.16.840.1.101.3.4.2.2"),
        (Self::Sha512, "2.16.840.1.101.3.4.2.3"),
    ];

    fn named(oid: &str) -> Option<Self> {
        let mut all = Self::ALL.iter();
        all.find(|(_, known)| *known == oid).map(|(hash, _)| *hash)
    }

    fn of(self, message: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha1 => Sha1::digest(message).to_vec(),
            Self::Sha224 => Sha224::digest(message).to_vec(),
            Self::Sha256 => Sha256::digest(message).to_vec(),
            Self::Sha384 => Sha384::digest(message).to_vec(),
            Self::Sha512 => Sha512::digest(message).to_vec(),
        }
    }
}

impl Signed {
    /// Parses a certificate's signature algorithm. `None` for algorithms that Java also rejects, or that are not used in practice.
    pub fn of_certificate(algorithm: &AlgorithmIdentifier<'_>) -> Option<Self> {
        Some(match algorithm.algorithm.to_id_string().as_str() {
            "1.2.840.113549.1.1.5" => Self::Pkcs1(Hash::Sha1),
            "1.2.840.113549.1.1.14" => Self::Pkcs1(Hash::Sha224),
            "1.2.840.113549.1.1.11" => Self::Pkcs1(Hash::Sha256),
            "1.2.840.113549.1.1.12" => Self::Pkcs1(Hash::Sha384),
            "1.2.840.113549.1.1.13" => Self::Pkcs1(Hash::Sha512),
            "1.2.840.113549.1.1.10" => return pss(algorithm),
            "1.2.840.10045.4.1" => Self::Ecdsa(Hash::Sha1),
            "1.2.840.10045.4.3.1" => Self::Ecdsa(Hash::Sha224),
            "1.2.840.10045.4.3.2" => Self::Ecdsa(Hash::Sha256),
            "1.2.840.10045.4.3.3" => Self::Ecdsa(Hash::Sha384),
            "1.2.840.10045.4.3.4" => Self::Ecdsa(Hash::Sha512),
            "1.3.101.112" => Self::Ed25519,
            _ => return None,
        })
    }

    /// Converts a TLS signature scheme. `None` if it is not in `HANDSHAKE`.
    pub fn of_handshake(scheme: SignatureScheme) -> Option<Self> {
        let mut known = HANDSHAKE.iter();
        known
            .find(|(known, _)| *known == scheme)
            .map(|(_, signed)| *signed)
    }

    /// Whether the algorithm uses SHA-1, for which colliding certificates are feasible.
    pub fn is_weak(self) -> bool {
        matches!(
            self,
            Self::Pkcs1(Hash::Sha1) | Self::Pss(Hash::Sha1, _) | Self::Ecdsa(Hash::Sha1)
        )
    }
}

/// The schemes with which clients may sign a handshake, fastest first.
pub const HANDSHAKE: [(SignatureScheme, Signed); 13] = [
    (
        SignatureScheme::ECDSA_NISTP256_SHA256,
        Signed::Ecdsa(Hash::Sha256),
    ),
    (
        SignatureScheme::ECDSA_NISTP384_SHA384,
        Signed::Ecdsa(Hash::Sha384),
    ),
    (
        SignatureScheme::ECDSA_NISTP521_SHA512,
        Signed::Ecdsa(Hash::Sha512),
    ),
    (SignatureScheme::ED25519, Signed::Ed25519),
    (
        SignatureScheme::RSA_PSS_SHA256,
        Signed::Pss(Hash::Sha256, 32),
    ),
    (
        SignatureScheme::RSA_PSS_SHA384,
        Signed::Pss(Hash::Sha384, 48),
    ),
    (
        SignatureScheme::RSA_PSS_SHA512,
        Signed::Pss(Hash::Sha512, 64),
    ),
    // The same three schemes, for PSS-only keys.
    (
        SignatureScheme::Unknown(0x0809),
        Signed::Pss(Hash::Sha256, 32),
    ),
    (
        SignatureScheme::Unknown(0x080a),
        Signed::Pss(Hash::Sha384, 48),
    ),
    (
        SignatureScheme::Unknown(0x080b),
        Signed::Pss(Hash::Sha512, 64),
    ),
    (
        SignatureScheme::RSA_PKCS1_SHA256,
        Signed::Pkcs1(Hash::Sha256),
    ),
    (
        SignatureScheme::RSA_PKCS1_SHA384,
        Signed::Pkcs1(Hash::Sha384),
    ),
    (
        SignatureScheme::RSA_PKCS1_SHA512,
        Signed::Pkcs1(Hash::Sha512),
    ),
];

/// RFC 4055: the defaults are SHA-1 and a 20-byte salt. The mask generation function must use the same digest.
fn pss(algorithm: &AlgorithmIdentifier<'_>) -> Option<Signed> {
    let given = algorithm.parameters.as_ref()?;
    let given = RsaSsaPssParams::try_from(given).ok()?;
    let hash = Hash::named(&given.hash_algorithm_oid().to_id_string())?;
    let mask = given.mask_gen_algorithm().ok()?;
    let is_same = Hash::named(&mask.hash.to_id_string()) == Some(hash);
    let salt = usize::try_from(given.salt_length()).ok()?;
    is_same.then_some(Signed::Pss(hash, salt))
}

/// The object identifiers of elliptic curves.
const P_256: &str = "1.2.840.10045.3.1.7";
const P_384: &str = "1.3.132.0.34";
const P_521: &str = "1.3.132.0.35";

fn curve(key: &SubjectPublicKeyInfo<'_>) -> Option<String> {
    let named = key.algorithm.parameters.as_ref()?.as_oid().ok()?;
    Some(named.to_id_string())
}

/// Whether the key type is supported for client handshakes.
pub fn is_known(key: &SubjectPublicKeyInfo<'_>) -> bool {
    match key.algorithm.algorithm.to_id_string().as_str() {
        "1.2.840.10045.2.1" => {
            curve(key).is_some_and(|curve| [P_256, P_384, P_521].contains(&curve.as_str()))
        }
        "1.3.101.112" => true,
        _ => rsa::PublicKey::from_pkcs1_der(&key.subject_public_key.data).is_ok(),
    }
}

/// Whether this key may use the scheme in TLS 1.3, where each curve has one digest.
pub fn fits(key: &SubjectPublicKeyInfo<'_>, scheme: SignatureScheme) -> bool {
    let wanted = match scheme {
        SignatureScheme::ECDSA_NISTP256_SHA256 => P_256,
        SignatureScheme::ECDSA_NISTP384_SHA384 => P_384,
        SignatureScheme::ECDSA_NISTP521_SHA512 => P_521,
        SignatureScheme::ED25519
        | SignatureScheme::RSA_PSS_SHA256
        | SignatureScheme::RSA_PSS_SHA384
        | SignatureScheme::RSA_PSS_SHA512
        | SignatureScheme::Unknown(0x0809..=0x080b) => return true,
        _ => return false,
    };
    curve(key).as_deref() == Some(wanted)
}

/// Verifies the signature. RSA keys with fewer than 1024 or more than 8192 bits always fail.
pub fn verify(
    key: &SubjectPublicKeyInfo<'_>,
    signed: Signed,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let bytes = &*key.subject_public_key.data;
    match signed {
        Signed::Ed25519 => aws_lc::ED25519
            .verify_sig(bytes, message, signature)
            .is_ok(),
        Signed::Ecdsa(hash) => curve(key)
            .is_some_and(|curve| verify_ecdsa(&curve, bytes, &hash.of(message), signature)),
        Signed::Pkcs1(_) | Signed::Pss(..) => {
            verify_common_rsa(bytes, signed, message, signature)
                || verify_any_rsa(bytes, signed, message, signature)
        }
    }
}

/// aws-lc-rs lacks some pairs of curve and digest, such as P-384 with SHA-1. ECDSA reads the digest's leftmost bits as an integer (FIPS
/// 186-5, 6.4.2), so a digest that is truncated or left-padded to the curve's usual digest length gives the same result.
fn verify_ecdsa(curve: &str, point: &[u8], digest: &[u8], signature: &[u8]) -> bool {
    let algorithm = match curve {
        P_256 => &aws_lc::ECDSA_P256_SHA256_ASN1,
        P_384 => &aws_lc::ECDSA_P384_SHA384_ASN1,
        P_521 => &aws_lc::ECDSA_P521_SHA512_ASN1,
        _ => return false,
    };
    let usual = algorithm.digest_algorithm();
    let mut resized = vec![0; usual.output_len().saturating_sub(digest.len())];
    resized.extend_from_slice(digest);
    resized.truncate(usual.output_len());
    Digest::import_less_safe(&resized, usual)
        .and_then(|digest| algorithm.verify_digest_sig(point, &digest, signature))
        .is_ok()
}

/// Verifies with aws-lc-rs. `key` is in PKCS#1 format, and must have 2048 to 8192 bits.
pub(crate) fn verify_common_rsa(
    key: &[u8],
    signed: Signed,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let algorithm = match signed {
        Signed::Pkcs1(Hash::Sha256) => &aws_lc::RSA_PKCS1_2048_8192_SHA256,
        Signed::Pkcs1(Hash::Sha384) => &aws_lc::RSA_PKCS1_2048_8192_SHA384,
        Signed::Pkcs1(Hash::Sha512) => &aws_lc::RSA_PKCS1_2048_8192_SHA512,
        Signed::Pss(Hash::Sha256, 32) => &aws_lc::RSA_PSS_2048_8192_SHA256,
        Signed::Pss(Hash::Sha384, 48) => &aws_lc::RSA_PSS_2048_8192_SHA384,
        Signed::Pss(Hash::Sha512, 64) => &aws_lc::RSA_PSS_2048_8192_SHA512,
        _ => return false,
    };
    algorithm.verify_sig(key, message, signature).is_ok()
}

/// Verifies with the `rsa` crate. `key` is in PKCS#1 format.
pub(crate) fn verify_any_rsa(key: &[u8], signed: Signed, message: &[u8], signature: &[u8]) -> bool {
    let Ok(key) = rsa::PublicKey::from_pkcs1_der(key) else {
        return false;
    };
    match signed {
        Signed::Pkcs1(hash) => {
            let padding = match hash {
                Hash::Sha1 => Pkcs1v15Sign::new::<Sha1>(),
                Hash::Sha224 => Pkcs1v15Sign::new::<Sha224>(),
                Hash::Sha256 => Pkcs1v15Sign::new::<Sha256>(),
                Hash::Sha384 => Pkcs1v15Sign::new::<Sha384>(),
                Hash::Sha512 => Pkcs1v15Sign::new::<Sha512>(),
            };
            key.verify(padding, &hash.of(message), signature).is_ok()
        }
        Signed::Pss(hash, salt) => {
            let digest = hash.of(message);
            let verified = match hash {
                Hash::Sha1 => key.verify(Pss::<Sha1>::new_with_salt(salt), &digest, signature),
                Hash::Sha224 => key.verify(Pss::<Sha224>::new_with_salt(salt), &digest, signature),
                Hash::Sha256 => key.verify(Pss::<Sha256>::new_with_salt(salt), &digest, signature),
                Hash::Sha384 => key.verify(Pss::<Sha384>::new_with_salt(salt), &digest, signature),
                Hash::Sha512 => key.verify(Pss::<Sha512>::new_with_salt(salt), &digest, signature),
            };
            verified.is_ok()
        }
        Signed::Ecdsa(_) | Signed::Ed25519 => false,
    }
}

#[cfg(test)]
mod tests;
