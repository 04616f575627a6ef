//! Delegation tokens (KIP-48): temporary credentials that an authenticated user hands out so that other clients can log in as that
//! user with SCRAM.
//!
//! A token's password is an HMAC of its id, keyed with `delegation.token.secret.key`, and is recomputed whenever it is needed. Only a
//! SCRAM credential is stored, as for any other password.

use std::num::NonZeroU32;
use std::sync::Arc;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use minicbor::{Decode, Encode};

use super::{Principal, USER};
use crate::scram::{MIN_ITERATIONS, ScramCredential, ScramMechanism};

/// A principal such as `User:alice`, split into type and name.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TokenUser {
    #[n(0)]
    pub kind: String,
    #[n(1)]
    pub name: String,
}

impl TokenUser {
    /// The principal for logins with this owner's tokens. The type is text from a request, so any type other than `User` gives `None`.
    pub fn user(&self) -> Option<Principal> {
        (self.kind == USER).then(|| Principal::user(&self.name))
    }
}

impl From<&Principal> for TokenUser {
    fn from(principal: &Principal) -> Self {
        Self {
            kind: principal.kind().to_owned(),
            name: principal.name().to_owned(),
        }
    }
}

/// Times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct DelegationToken {
    #[n(0)]
    pub id: String,
    #[n(1)]
    pub owner: TokenUser,
    #[n(2)]
    pub requester: TokenUser,
    #[n(3)]
    pub renewers: Vec<TokenUser>,
    #[n(4)]
    pub issued_ms: i64,
    /// The token can be renewed until this time.
    #[n(5)]
    pub max_ms: i64,
    #[n(6)]
    pub expires_ms: i64,
    /// By mechanism, in the order of `ScramMechanism::ALL`.
    #[n(7)]
    pub credentials: Vec<ScramCredential>,
}

impl DelegationToken {
    pub fn is_expired(&self, now_ms: i64) -> bool {
        self.max_ms < now_ms || self.expires_ms < now_ms
    }

    pub fn is_renewed_by(&self, user: &TokenUser) -> bool {
        self.owner == *user || self.renewers.contains(user)
    }

    pub fn credential(&self, mechanism: ScramMechanism) -> Option<Arc<ScramCredential>> {
        let mut all = ScramMechanism::ALL.iter().zip(&self.credentials);
        let found = all.find(|(of, _)| **of == mechanism);
        found.map(|(_, credential)| Arc::new(credential.clone()))
    }
}

/// The password that a token's holder presents.
pub fn password(secret: &str, id: &str) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA512, secret.as_bytes());
    hmac::sign(&key, id.as_bytes()).as_ref().to_vec()
}

/// The credentials stored for a token's password.
pub fn credentials(password: &[u8], salt: &[u8]) -> Vec<ScramCredential> {
    let password = BASE64.encode(password);
    let iterations = u32::try_from(MIN_ITERATIONS).ok().and_then(NonZeroU32::new);
    let iterations = iterations.unwrap_or(NonZeroU32::MIN);
    let all = ScramMechanism::ALL.into_iter();
    all.map(|mechanism| {
        let salted = mechanism.salted_password(&password, salt, iterations);
        ScramCredential::new(mechanism, &salted, salt.to_vec(), MIN_ITERATIONS)
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_that_of_its_id_and_secret() {
        assert_eq!(password("s", "a"), password("s", "a"));
        assert_ne!(password("s", "a"), password("s", "b"));
        assert_ne!(password("s", "a"), password("t", "a"));
        assert_eq!(credentials(b"p", b"salt").len(), ScramMechanism::ALL.len());
    }

    #[test]
    fn owners_and_renewers_renew() {
        let user = |name: &str| TokenUser::from(&Principal::user(name));
        let token = DelegationToken {
            id: "t".into(),
            owner: user("a"),
            requester: user("r"),
            renewers: vec![user("b")],
            issued_ms: 0,
            max_ms: 100,
            expires_ms: 50,
            credentials: Vec::new(),
        };
        let is_allowed = ["a", "b", "r", "c"].map(|name| token.is_renewed_by(&user(name)));
        assert_eq!(is_allowed, [true, true, false, false]);
        assert!(!token.is_expired(50) && token.is_expired(51));
    }
}
