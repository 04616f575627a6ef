//! TLS signing keys. aws-lc-rs handles P-256, P-384, P-521, Ed25519 and RSA with 2048 to 8192 bits. The `rsa` crate handles the other RSA
//! keys that Kafka accepts; it is slower, but also runs in time independent of the key.

use std::sync::Arc;

use rsa::pkcs1::DecodeRsaPrivateKey as _;
use rsa::pkcs8::{DecodePrivateKey as _, EncodePublicKey as _};
use rsa::{Pkcs1v15Sign, Pss};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest as _, Sha256, Sha384, Sha512};
use x509_parser::certificate::X509Certificate;

/// Loads the private key of this certificate, or explains why it is unusable.
pub fn signing_key(
    key: PrivateKeyDer<'static>,
    certificate: &X509Certificate<'_>,
) -> Result<Arc<dyn SigningKey>, String> {
    const RSA_PSS: &str = "1.2.840.113549.1.1.10";
    if certificate.public_key().algorithm.algorithm.to_id_string() == RSA_PSS {
        return Err("RSA-PSS keys are not supported; generate a plain RSA key".to_owned());
    }
    let other = |reason| {
        RsaKey::read(&key)
            .map(|key| Arc::new(key) as _)
            .ok_or(reason)
    };
    let key = any_supported_type(&key).or_else(other);
    let key = key.map_err(|reason| reason.to_string())?;
    // rustls also loads ML-DSA keys, but other nodes could not verify their signatures.
    if matches!(key.algorithm(), SignatureAlgorithm::Unknown(_)) {
        return Err(
            "the key type is not supported; generate an RSA, ECDSA or Ed25519 key".to_owned(),
        );
    }
    let public = key.public_key();
    if public.is_some_and(|public| *public != *certificate.public_key().raw) {
        return Err("the certificate does not match the private key".to_owned());
    }
    Ok(key)
}

struct RsaKey {
    secret: Arc<rsa::PrivateKey>,
    /// The public key, DER-encoded.
    public: Arc<[u8]>,
}

impl std::fmt::Debug for RsaKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} key", self.algorithm())
    }
}

impl RsaKey {
    fn read(key: &PrivateKeyDer<'_>) -> Option<Self> {
        let der = key.secret_der();
        let secret = match key {
            PrivateKeyDer::Pkcs1(_) => rsa::PrivateKey::from_pkcs1_der(der).ok()?,
            _ => rsa::PrivateKey::from_pkcs8_der(der).ok()?,
        };
        let public = secret.to_public_key().to_public_key_der().ok()?;
        Some(Self {
            secret: Arc::new(secret),
            public: public.as_bytes().into(),
        })
    }
}

/// Omits RSA-PSS with SHA-512, for which a short RSA key is too small.
const RSA_SCHEMES: [SignatureScheme; 5] = [
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

impl SigningKey for RsaKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let mut own = RSA_SCHEMES.iter();
        let scheme = *own.find(|scheme| offered.contains(scheme))?;
        let secret = Arc::clone(&self.secret);
        Some(Box::new(RsaSigner { secret, scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some((&*self.public).into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

struct RsaSigner {
    secret: Arc<rsa::PrivateKey>,
    scheme: SignatureScheme,
}

impl std::fmt::Debug for RsaSigner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.scheme)
    }
}

impl Signer for RsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let failed = || Error::General("failed to sign the TLS handshake".to_owned());
        let key = &self.secret;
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
