//! The reasons why a Kerberos login fails. They are written to the broker's log, and are not sent to the client.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Malformed,
    NotKerberos,
    WrongPrincipal,
    UnsupportedEncryption,
    MissingEncryptionType,
    WrongKeyVersion,
    WrongKey,
    WrongAuthenticator,
    ClockSkew,
    NotYetValid,
    Expired,
    Replay,
    ClockSetBack,
    ReplayCacheFull,
    NoUserName,
    WrongChecksum,
    SecurityLayer,
}

impl Cause {
    pub fn message(self) -> &'static str {
        match self {
            Self::Malformed => "malformed GSSAPI token",
            Self::NotKerberos => "the GSSAPI token is not a Kerberos 5 token",
            Self::WrongPrincipal => "the Kerberos ticket is for the wrong principal",
            Self::UnsupportedEncryption => "unsupported Kerberos encryption type",
            Self::MissingEncryptionType => "the keytab has no key of the ticket's encryption type",
            Self::WrongKeyVersion => "the Kerberos ticket has the wrong key version",
            Self::WrongKey => "the keytab's key does not decrypt the Kerberos ticket",
            Self::WrongAuthenticator => "the Kerberos authenticator does not belong to the ticket",
            Self::ClockSkew => "Kerberos clock skew too great",
            Self::NotYetValid => "the Kerberos ticket is not yet valid",
            Self::Expired => "the Kerberos ticket has expired",
            Self::Replay => "the Kerberos request is a replay",
            Self::ClockSetBack => {
                "the broker's clock was set back, so the Kerberos request may be a replay"
            }
            Self::ReplayCacheFull => "the Kerberos replay cache is full",
            Self::NoUserName => "the Kerberos principal maps to no user name",
            Self::WrongChecksum => "the GSSAPI wrap token failed its integrity check",
            Self::SecurityLayer => {
                "the client requires a SASL security layer; use SASL_SSL instead"
            }
        }
    }

    /// Whether the same client may succeed on its next attempt.
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            Self::Replay | Self::ClockSetBack | Self::ReplayCacheFull | Self::NotYetValid
        )
    }

    /// Whether a newer keytab may contain the key that the ticket needs.
    pub fn suggests_stale_keytab(self) -> bool {
        matches!(
            self,
            Self::WrongPrincipal
                | Self::MissingEncryptionType
                | Self::WrongKeyVersion
                | Self::WrongKey
        )
    }

    pub(super) fn with(self, detail: impl Into<String>) -> Failure {
        Failure {
            cause: self,
            detail: Some(detail.into()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub cause: Cause,
    /// The names and numbers involved, and the next step.
    pub detail: Option<String>,
}

impl From<Cause> for Failure {
    fn from(cause: Cause) -> Self {
        Self {
            cause,
            detail: None,
        }
    }
}
