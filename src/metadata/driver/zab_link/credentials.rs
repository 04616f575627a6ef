//! Decides which credentials a node sends on peer connections, and which it accepts. Pure.
//!
//! A credential changes in three rolling restarts: accept both, send the new one, accept only the new one. Having no secret and having no TLS
//! count as credentials. A change of the CA needs no option, because `ensemble.tls.ca.file` can hold both CAs.
//!
//! Invariants, which `tests/rotation.rs` checks for every change:
//!
//! * Nodes at the same or at adjacent steps connect, whichever of them dials.
//! * No step admits a peer that both the old and the new options reject. An optional credential therefore relaxes no other check, and only one
//!   credential changes at a time. Otherwise, a move from TLS to a secret would admit peers that have neither.
//!
//! A node never retries with another credential, so an attacker on the network cannot make it send a weaker one.

use dohle_base::config::{BrokerConfig, CredentialMode};

pub const ALTERNATE: &str = "ensemble.secret.alternate";
pub const SECRET_MODE: &str = "ensemble.secret.mode";
pub const TLS_MODE: &str = "ensemble.tls.mode";

/// How far a node has turned on the secret or TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Off,
    Allow,
    Prefer,
    Require,
}

impl Stage {
    pub const ALL: [Self; 4] = [Self::Off, Self::Allow, Self::Prefer, Self::Require];

    fn of(is_configured: bool, mode: CredentialMode) -> Self {
        match mode {
            _ if !is_configured => Self::Off,
            CredentialMode::Allow => Self::Allow,
            CredentialMode::Prefer => Self::Prefer,
            CredentialMode::Require => Self::Require,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Allow => "allow",
            Self::Prefer => "prefer",
            Self::Require => "require",
        }
    }

    /// Whether the node proves the secret, or dials with TLS.
    pub fn sends(self) -> bool {
        self >= Self::Prefer
    }

    /// Whether a peer may connect without the credential.
    pub fn accepts_absence(self) -> bool {
        self != Self::Require
    }

    /// Whether a peer may connect with or without the credential. A credential that the peer presents is always verified.
    pub fn accepts(self, is_presented: bool) -> bool {
        match is_presented {
            true => self != Self::Off,
            false => self.accepts_absence(),
        }
    }

    pub fn is_transitional(self) -> bool {
        self.accepts(true) && self.accepts(false)
    }
}

/// The kinds of credentials that a node has, without their values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Credentials {
    pub secret: Stage,
    /// Whether the node accepts a second secret.
    pub has_alternate: bool,
    pub tls: Stage,
}

/// Why options do not describe a step of one change. A message follows the name of `option()`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error("has no effect without ensemble.secret; set the secret, or remove this option")]
    WithoutSecret(&'static str),
    #[error("has no effect without ensemble.tls.ca.file; set the TLS files, or remove this option")]
    WithoutTls,
    #[error(
        "cannot be combined with the change that {other} starts, because the node would admit peers that both the old and the new options \
         reject; finish one change on all nodes first"
    )]
    TwoChanges {
        option: &'static str,
        other: &'static str,
    },
}

impl Conflict {
    pub fn option(self) -> &'static str {
        match self {
            Self::WithoutSecret(option) | Self::TwoChanges { option, .. } => option,
            Self::WithoutTls => TLS_MODE,
        }
    }
}

impl Credentials {
    pub fn of(config: &BrokerConfig) -> Self {
        let has_secret = config.ensemble_secret.is_some() || config.ensemble_secret_file.is_some();
        let has_tls = config.ensemble_tls_ca_file.is_some();
        Self {
            secret: Stage::of(has_secret, config.ensemble_secret_mode),
            has_alternate: config.ensemble_secret_alternate.is_some()
                || config.ensemble_secret_alternate_file.is_some(),
            tls: Stage::of(has_tls, config.ensemble_tls_mode),
        }
    }

    /// Checks that every option takes effect, and that at most one credential is changing.
    pub fn check(config: &BrokerConfig) -> Result<(), Conflict> {
        let own = Self::of(config);
        if own.secret == Stage::Off && own.has_alternate {
            return Err(Conflict::WithoutSecret(ALTERNATE));
        }
        if own.secret == Stage::Off && config.ensemble_secret_mode != CredentialMode::Require {
            return Err(Conflict::WithoutSecret(SECRET_MODE));
        }
        if own.tls == Stage::Off && config.ensemble_tls_mode != CredentialMode::Require {
            return Err(Conflict::WithoutTls);
        }
        let mut changes = own.changes();
        match (changes.next(), changes.next()) {
            (Some(option), Some(other)) => Err(Conflict::TwoChanges { option, other }),
            _ => Ok(()),
        }
    }

    /// The options that make the node accept both an old and a new credential.
    pub fn changes(self) -> impl Iterator<Item = &'static str> {
        let options = [
            (SECRET_MODE, self.secret.is_transitional()),
            (ALTERNATE, self.has_alternate),
            (TLS_MODE, self.tls.is_transitional()),
        ];
        let options = options.into_iter();
        options.filter_map(|(option, is_changing)| is_changing.then_some(option))
    }

    /// Whether every peer needs a credential. If not, the rules for a node without any credential apply to all peers: they must run on this
    /// machine as this user, unless `ensemble.plaintext` is set.
    pub fn is_secured(self) -> bool {
        !self.secret.accepts_absence() || !self.tls.accepts_absence()
    }

    /// Whether a certificate must be authorized as a node's. Only a required secret replaces that check.
    pub fn authorizes_certificates(self) -> bool {
        self.secret.accepts_absence()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_describe_at_most_one_change() {
        let (secret, tls) = ("ensemble.secret=a", "ensemble.tls.ca.file=ca");
        let alternate = "ensemble.secret.alternate=b";
        let (secret_mode, tls_mode) = ("ensemble.secret.mode=allow", "ensemble.tls.mode=prefer");
        let two = |option, other| Err(Conflict::TwoChanges { option, other });
        for (set, expected) in [
            (
                &["ensemble.secret.mode=require", "ensemble.tls.mode=require"][..],
                Ok(()),
            ),
            (&[secret, tls, alternate], Ok(())),
            (&[secret, tls, secret_mode], Ok(())),
            (&[secret, tls, tls_mode], Ok(())),
            (&[tls, alternate], Err(Conflict::WithoutSecret(ALTERNATE))),
            (
                &[tls, secret_mode],
                Err(Conflict::WithoutSecret(SECRET_MODE)),
            ),
            (&[secret, tls_mode], Err(Conflict::WithoutTls)),
            (
                &[secret, tls, secret_mode, tls_mode],
                two(SECRET_MODE, TLS_MODE),
            ),
            (
                &[secret, tls, alternate, tls_mode],
                two(ALTERNATE, TLS_MODE),
            ),
            (
                &[secret, alternate, secret_mode],
                two(SECRET_MODE, ALTERNATE),
            ),
        ] {
            let set = Vec::from_iter(set.iter().map(|option| (*option).to_owned()));
            let config = dohle_base::config::load(None, &set).unwrap();
            assert_eq!(Credentials::check(&config), expected, "{set:?}");
        }
    }
}
