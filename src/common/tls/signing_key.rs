//! TLS signing keys of every type that Kafka accepts. ring handles P-256, P-384, Ed25519 and RSA with 2048 to 4096 bits. This module
//! handles the rest; it is slower, but also runs in time independent of the key.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use rsa::pkcs1::DecodeRsaPrivateKey as _;
use rsa::pkcs8::{DecodePrivateKey as _, EncodePublicKey as _};
use rsa::{Pkcs1v15Sign, Pss};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest as _, Sha256, Sha384, Sha512};
use x509_parser::certificate::X509Certificate;

use dohle_security::der::{Reader, element};

/// Loads the private key of this certificate, or explains why it is unusable.
pub fn signing_key(
    key: PrivateKeyDer<'static>,
    certificate: &X509Certificate<'_>,
) -> Result<Arc<dyn SigningKey>, String> {
    const RSA_PSS: &str = "1.2.840.113549.1.1.10";
    if certificate.public_key().algorithm.algorithm.to_id_string() == RSA_PSS {
        return Err("RSA-PSS keys are not supported; generate a plain RSA key".to_owned());
    }
    let completed = match &key {
        PrivateKeyDer::Pkcs8(pkcs8) => with_public_half(pkcs8.secret_pkcs8_der(), certificate),
        _ => None,
    };
    let key = completed.map_or(key, |der| PrivateKeyDer::Pkcs8(der.into()));
    let other = |reason| {
        OtherKey::read(&key)
            .map(|key| Arc::new(key) as _)
            .ok_or(reason)
    };
    let key = any_supported_type(&key).or_else(other);
    let key = key.map_err(|reason| reason.to_string())?;
    let public = key.public_key();
    if public.is_some_and(|public| *public != *certificate.public_key().raw) {
        return Err("the certificate does not match the private key".to_owned());
    }
    Ok(key)
}

/// Copies the public key from the certificate into an elliptic curve private key. The public key is required, but Java omits it. Returns `None` if it
/// is already present, or for other key types.
fn with_public_half(pkcs8: &[u8], certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    const ELLIPTIC: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
    let mut outer = Reader(Reader(pkcs8).der().ok()?);
    let version = outer.element().ok()?;
    let algorithm = outer.element().ok()?;
    if !algorithm
        .windows(ELLIPTIC.len())
        .any(|part| part == ELLIPTIC)
    {
        return None;
    }
    let mut inner = Reader(Reader(outer.der().ok()?).der().ok()?);
    let (one, secret) = (inner.element().ok()?, inner.element().ok()?);
    if inner.0.contains(&0xa1) {
        return None;
    }
    let public = &certificate.public_key().subject_public_key.data;
    let public = element(0xa1, &element(0x03, &[&[0], &**public].concat()));
    let key = element(0x30, &[one, secret, &public].concat());
    let key = element(0x04, &key);
    Some(element(0x30, &[version, algorithm, &key].concat()))
}

#[derive(Clone)]
enum Secret {
    Rsa(Arc<rsa::PrivateKey>),
    P521(Arc<p521::ecdsa::SigningKey>),
}

#[derive(Clone)]
struct OtherKey {
    secret: Secret,
    /// The public key, DER-encoded.
    public: Arc<[u8]>,
}

impl std::fmt::Debug for OtherKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} key", self.algorithm())
    }
}

impl OtherKey {
    fn read(key: &PrivateKeyDer<'_>) -> Option<Self> {
        let der = key.secret_der();
        let curve = match key {
            PrivateKeyDer::Sec1(_) => p521::SecretKey::from_sec1_der(der).ok(),
            _ => p521::SecretKey::from_pkcs8_der(der).ok(),
        };
        if let Some(secret) = curve {
            let public = secret.public_key().to_public_key_der().ok()?;
            return Some(Self {
                secret: Secret::P521(Arc::new(secret.into())),
                public: public.as_bytes().into(),
            });
        }
        let secret = match key {
            PrivateKeyDer::Pkcs1(_) => rsa::PrivateKey::from_pkcs1_der(der).ok()?,
            _ => rsa::PrivateKey::from_pkcs8_der(der).ok()?,
        };
        let public = secret.to_public_key().to_public_key_der().ok()?;
        Some(Self {
            secret: Secret::Rsa(Arc::new(secret)),
            public: public.as_bytes().into(),
        })
    }

    /// Omits RSA-PSS with SHA-512, for which a short RSA key is too small.
    fn schemes(&self) -> &'static [SignatureScheme] {
        match &self.secret {
            Secret::P521(_) => &[SignatureScheme::ECDSA_NISTP521_SHA512],
            Secret::Rsa(_) => &[
                SignatureScheme::RSA_PSS_SHA256,
                SignatureScheme::RSA_PSS_SHA384,
                SignatureScheme::RSA_PKCS1_SHA256,
                SignatureScheme::RSA_PKCS1_SHA384,
                SignatureScheme::RSA_PKCS1_SHA512,
            ],
        }
    }
}

impl SigningKey for OtherKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let mut own = self.schemes().iter();
        let scheme = *own.find(|scheme| offered.contains(scheme))?;
        let secret = self.secret.clone();
        Some(Box::new(OtherSigner { secret, scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some((&*self.public).into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.secret {
            Secret::Rsa(_) => SignatureAlgorithm::RSA,
            Secret::P521(_) => SignatureAlgorithm::ECDSA,
        }
    }
}

struct OtherSigner {
    secret: Secret,
    scheme: SignatureScheme,
}

impl std::fmt::Debug for OtherSigner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.scheme)
    }
}

impl Signer for OtherSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let failed = || Error::General("failed to sign the TLS handshake".to_owned());
        let key = match &self.secret {
            Secret::Rsa(key) => key,
            Secret::P521(key) => {
                let signature: p521::ecdsa::Signature =
                    key.try_sign(message).map_err(|_| failed())?;
                return Ok(signature.to_der().as_bytes().to_vec());
            }
        };
        let (sha256, sha384) = (Sha256::digest(message), Sha384::digest(message));
        // Use random blinding, so that timing reveals nothing about the key.
        let mut rng = rand::rng();
        let signed = match self.scheme {
            SignatureScheme::RSA_PSS_SHA256 => {
                key.sign_with_rng(&mut rng, Pss::<Sha256>::new(), &sha256)
            }
            SignatureScheme::RSA_PSS_SHA384 => {
                key.sign_with_rng(&mut rng, Pss::<Sha384>::new(), &sha384)
            }
            SignatureScheme::RSA_PKCS1_SHA256 => {
                key.sign_with_rng(&mut rng, Pkcs1v15Sign::new::<Sha256>(), &sha256)
            }
            SignatureScheme::RSA_PKCS1_SHA384 => {
                key.sign_with_rng(&mut rng, Pkcs1v15Sign::new::<Sha384>(), &sha384)
            }
            _ => {
                let sha512 = Sha512::digest(message);
                key.sign_with_rng(&mut rng, Pkcs1v15Sign::new::<Sha512>(), &sha512)
            }
        };
        signed.map_err(|_| failed())
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
