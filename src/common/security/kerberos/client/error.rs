//! The reasons why a client cannot get or use a Kerberos ticket. KDC errors carry their names from RFC 4120 section 7.5.9.

use crate::kerberos::{Cause, KeytabError};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Keytab(#[from] KeytabError),
    #[error("not a Kerberos ticket cache; run kinit")]
    NotTicketCache,
    #[error("the ticket cache is truncated or damaged; run kinit")]
    DamagedTicketCache,
    #[error("the file has no credentials for {wanted}; its principals are: {found}")]
    PrincipalNotFound { wanted: String, found: String },
    #[error("the keytab has no AES key for the principal, only {0}; export it again with AES keys")]
    NoAesKey(String),
    #[error(
        "the ticket cache has no valid ticket-granting ticket with an AES key for {0}; run kinit"
    )]
    NoTicket(String),
    #[error("the keytab's key for {0} differs from the KDC's; export the keytab again")]
    WrongKey(String),
    #[error("the KDC did not issue a ticket for {server} to {client}: {}", explain(*.code))]
    Kdc {
        code: i64,
        client: String,
        server: String,
    },
    #[error("the KDC's response does not match the request")]
    MismatchedReply,
    #[error(
        "too many referrals between Kerberos realms; map the broker's host to its realm in the [domain_realm] section of krb5.conf"
    )]
    TooManyReferrals,
    #[error("mutual authentication failed: the broker did not prove that it has the service's key")]
    UnprovenBroker,
    #[error("the broker requires a SASL security layer, which is not supported")]
    SecurityLayer,
    #[error(
        "the Kerberos session key is not an AES key; enable AES for the client's and the broker's principals"
    )]
    UnsupportedEncryption,
    #[error("malformed Kerberos response")]
    Malformed,
}

impl From<Cause> for Error {
    fn from(cause: Cause) -> Self {
        match cause {
            Cause::UnsupportedEncryption => Self::UnsupportedEncryption,
            Cause::WrongChecksum => Self::UnprovenBroker,
            _ => Self::Malformed,
        }
    }
}

fn explain(code: i64) -> String {
    let (name, advice) = match code {
        6 => (
            "KDC_ERR_C_PRINCIPAL_UNKNOWN",
            "check the client's principal",
        ),
        7 => (
            "KDC_ERR_S_PRINCIPAL_UNKNOWN",
            "check sasl.kerberos.service.name, and connect to the host name in the broker's principal",
        ),
        12 => ("KDC_ERR_POLICY", "see the KDC's log"),
        14 => ("KDC_ERR_ETYPE_NOSUPP", "enable AES for both principals"),
        18 => (
            "KDC_ERR_CLIENT_REVOKED",
            "unlock or enable the client's account",
        ),
        23 => (
            "KDC_ERR_KEY_EXPIRED",
            "change the client's key, and export the keytab again",
        ),
        25 => (
            "KDC_ERR_PREAUTH_REQUIRED",
            "the KDC accepts none of the keytab's keys, so export the keytab again, or use kinit",
        ),
        32 => ("KRB_AP_ERR_TKT_EXPIRED", "run kinit"),
        37 => (
            "KRB_AP_ERR_SKEW",
            "synchronize this machine's clock with the KDC's",
        ),
        68 => ("KDC_ERR_WRONG_REALM", "check the realm's kdc in krb5.conf"),
        _ => return format!("Kerberos error {code}; see the KDC's log"),
    };
    format!("{name}; {advice}")
}
