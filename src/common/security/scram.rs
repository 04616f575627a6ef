//! The server side of SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677), and the stored credentials.
//!
//! A stored credential cannot be used to log in: it contains neither the password nor the client key. As in Kafka, channel binding is
//! not supported and extensions are ignored.

use std::num::NonZeroU32;
use std::sync::Arc;

use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use minicbor::{Decode, Encode};

use super::is_same;
// The result type of `first_users`, under its original path.

/// Kafka's bounds on the iteration count.
pub const MIN_ITERATIONS: i32 = 4096;
pub const MAX_ITERATIONS: i32 = 16384;

/// The numbers are Kafka's `ScramMechanism`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
pub enum ScramMechanism {
    #[n(1)]
    Sha256,
    #[n(2)]
    Sha512,
}

impl ScramMechanism {
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    pub fn code(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|variant| variant.code() == code)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|variant| variant.name() == name)
    }

    pub fn hash(self, data: &[u8]) -> digest::Digest {
        let algorithm = match self {
            Self::Sha256 => &digest::SHA256,
            Self::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, data)
    }

    pub fn hmac(self, key: &[u8], data: &[u8]) -> hmac::Tag {
        let algorithm = match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        };
        hmac::sign(&hmac::Key::new(algorithm, key), data)
    }

    /// SCRAM's `Hi` of a password. Clients send this value when they set a password.
    pub fn salted_password(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let (algorithm, len) = match self {
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, 32),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, 64),
        };
        let mut salted = vec![0; len];
        pbkdf2::derive(
            algorithm,
            iterations,
            salt,
            password.as_bytes(),
            &mut salted,
        );
        salted
    }
}

/// The stored form of a password.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct ScramCredential {
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub salt: Vec<u8>,
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub stored_key: Vec<u8>,
    #[n(2)]
    #[cbor(with = "minicbor::bytes")]
    pub server_key: Vec<u8>,
    #[n(3)]
    pub iterations: i32,
}

impl std::fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "[hidden], {} iterations", self.iterations)
    }
}

impl ScramCredential {
    pub fn new(mechanism: ScramMechanism, salted: &[u8], salt: Vec<u8>, iterations: i32) -> Self {
        let client_key = mechanism.hmac(salted, b"Client Key");
        Self {
            salt,
            stored_key: mechanism.hash(client_key.as_ref()).as_ref().to_vec(),
            server_key: mechanism.hmac(salted, b"Server Key").as_ref().to_vec(),
            iterations,
        }
    }

    /// Whether the credential was derived from this password.
    pub fn is_of(&self, mechanism: ScramMechanism, password: &str) -> bool {
        let times = u32::try_from(self.iterations)
            .ok()
            .and_then(NonZeroU32::new);
        times.is_some_and(|times| {
            let salted = mechanism.salted_password(password, &self.salt, times);
            let other = Self::new(mechanism, &salted, self.salt.clone(), self.iterations);
            is_same(&other.stored_key, &self.stored_key)
        })
    }
}

/// The client's first message: `n,a=…,n=user,r=nonce,…`.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientFirst<'a> {
    pub user: String,
    /// The authorization id. If it is empty, the user's own name applies.
    pub acts_for: String,
    nonce: &'a str,
    /// The message without its header, which is an input to the proof.
    bare: &'a str,
    /// `tokenauth=true`: the user is the id of a delegation token.
    pub is_token: bool,
}

/// `None` if the text is not this attribute.
fn attribute<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.strip_prefix(name)?.strip_prefix('=')
}

/// Decodes the escapes `=2C` and `=3D`, which stand for `,` and `=`.
pub(crate) fn saslname(text: &str) -> Option<String> {
    let mut parts = text.split('=');
    let mut name = parts.next()?.to_owned();
    for part in parts {
        let (escaped, rest) = part.split_at_checked(2)?;
        name.push(match escaped {
            "2C" => ',',
            "3D" => '=',
            _ => return None,
        });
        name.push_str(rest);
    }
    let is_safe = name.bytes().all(|b| (0x01..=0x7f).contains(&b));
    (!name.is_empty() && is_safe).then_some(name)
}

/// The user name in a first message, if it is rejected for containing non-ASCII characters. Kafka's brokers reject such names too.
pub fn foreign_name(message: &[u8]) -> Option<String> {
    let message = std::str::from_utf8(message).ok()?;
    let mut attributes = message.strip_prefix("n,")?.split(',');
    let name = attributes.find_map(|field| attribute(field, "n"))?;
    (!name.is_ascii()).then(|| name.to_owned())
}

fn is_nonce(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| (0x21..=0x7e).contains(&b))
}

impl<'a> ClientFirst<'a> {
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        let message = std::str::from_utf8(message).ok()?;
        let (acts_for, bare) = message.strip_prefix("n,")?.split_once(',')?;
        let acts_for = match acts_for {
            "" => String::new(),
            other => saslname(attribute(other, "a")?)?,
        };
        let mut attributes = bare.split(',').peekable();
        // Reserved, and ignored.
        attributes.next_if(|first| first.starts_with("m="));
        let user = saslname(attribute(attributes.next()?, "n")?)?;
        let nonce = attribute(attributes.next()?, "r").filter(|nonce| is_nonce(nonce))?;
        let is_token = attributes.any(|extension| extension == "tokenauth=true");
        Some(Self {
            user,
            acts_for,
            nonce,
            bare,
            is_token,
        })
    }

    /// Returns the response, and the state needed to check the proof. `nonce` must be fresh and printable.
    pub fn answer(
        &self,
        mechanism: ScramMechanism,
        credential: Arc<ScramCredential>,
        nonce: &str,
    ) -> (String, AwaitedProof) {
        let nonce = format!("{}{nonce}", self.nonce);
        let salt = BASE64.encode(&credential.salt);
        let answer = format!("r={nonce},s={salt},i={}", credential.iterations);
        let awaited = AwaitedProof {
            mechanism,
            credential,
            doubled_nonce: format!("{}{nonce}", self.nonce),
            nonce,
            auth_message: format!("{},{answer}", self.bare),
        };
        (answer, awaited)
    }
}

/// The state between the server's first message and the client's proof.
#[derive(Debug)]
pub struct AwaitedProof {
    mechanism: ScramMechanism,
    credential: Arc<ScramCredential>,
    nonce: String,
    /// The duplicated nonce that librdkafka before 2.6.1 sends.
    doubled_nonce: String,
    auth_message: String,
}

/// Why a client's final message is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    #[error("malformed SCRAM client-final message")]
    Malformed,
    #[error("the SCRAM nonce does not match the first message")]
    Nonce,
    #[error("the password is wrong")]
    Wrong,
}

/// The server's final message, and whether the client duplicated its nonce.
#[derive(Debug, PartialEq, Eq)]
pub struct Proven {
    pub answer: String,
    pub doubled_nonce: bool,
}

impl AwaitedProof {
    /// Verifies the client's final message: `c=…,r=nonce,…,p=proof`.
    pub fn check(&self, message: &[u8], may_double: bool) -> Result<Proven, ProofError> {
        let message = std::str::from_utf8(message).map_err(|_| ProofError::Malformed)?;
        let (without_proof, proof) = message.rsplit_once(",p=").ok_or(ProofError::Malformed)?;
        let proof = BASE64.decode(proof).map_err(|_| ProofError::Malformed)?;
        let mut attributes = without_proof.split(',');
        let binding = attributes.next().and_then(|first| attribute(first, "c"));
        let nonce = attributes.next().and_then(|second| attribute(second, "r"));
        let (Some(_), Some(nonce)) = (binding, nonce) else {
            return Err(ProofError::Malformed);
        };
        let doubled_nonce = may_double && nonce == self.doubled_nonce;
        if nonce != self.nonce && !doubled_nonce {
            return Err(ProofError::Nonce);
        }
        let auth_message = format!("{},{without_proof}", self.auth_message);
        let credential = &self.credential;
        let signature = self
            .mechanism
            .hmac(&credential.stored_key, auth_message.as_bytes());
        let signature = signature.as_ref();
        if proof.len() != signature.len() {
            return Err(ProofError::Wrong);
        }
        let client_key: Vec<u8> = proof.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let stored = self.mechanism.hash(&client_key);
        if !is_same(stored.as_ref(), &credential.stored_key) {
            return Err(ProofError::Wrong);
        }
        let signature = self
            .mechanism
            .hmac(&credential.server_key, auth_message.as_bytes());
        Ok(Proven {
            answer: format!("v={}", BASE64.encode(signature.as_ref())),
            doubled_nonce,
        })
    }
}

#[cfg(test)]
mod tests;
