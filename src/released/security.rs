//! `dohle::security` of release 0.1.

pub use dohle_security::{Authorizer, Operation, Principal, ResourceType, USER};

pub mod acl {
    pub use dohle_security::acl::{
        AccessRequest as Asked, Acl, AclCodes, AclFilter, AclSet, PatternFilter, PatternType,
        Permission, Verdict, WILDCARD, is_host,
    };
}

pub mod authorizer {
    pub use dohle_security::authorizer::{
        Authorizer, CLUSTER, Operation, Requester as Asker, ResourceType,
    };
}

pub mod certificate {
    pub use dohle_security::certificate::{
        is_authority, is_for_servers, parse, schemes, verify_tls12, verify_tls13,
    };

    use rustls::crypto::WebPkiSupportedAlgorithms;
    use x509_parser::asn1_rs::Any;
    use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

    /// Whether `certificate` is an X.509 version 1 certificate that `authority` has signed with one of `algorithms`.
    #[deprecated(
        since = "0.2.0",
        note = "use `certification_path`, which validates the whole chain"
    )]
    pub fn is_plain_and_signed_by(
        certificate: &X509Certificate<'_>,
        authority: &X509Certificate<'_>,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> bool {
        let is_issuer = certificate.issuer().as_raw() == authority.subject().as_raw();
        if certificate.version() != X509Version::V1 || !is_issuer || !is_authority(authority) {
            return false;
        }
        let key = authority.public_key();
        // A SubjectPublicKeyInfo starts with the identifier of the key's algorithm.
        let key_algorithm = Any::from_der(key.raw).and_then(|(_, info)| Any::from_der(info.data));
        let Ok((_, key_algorithm)) = key_algorithm else {
            return false;
        };
        let message = certificate.tbs_certificate.as_ref();
        let signature = &certificate.signature_value.data;
        algorithms.all.iter().any(|algorithm| {
            algorithm.public_key_alg_id().as_ref() == key_algorithm.data
                && algorithm
                    .verify_signature(&key.subject_public_key.data, message, signature)
                    .is_ok()
        })
    }
}

pub mod certification_path {
    pub use dohle_security::certification_path::{
        CertificateRejection as Unbelieved, Trusted, check_use,
    };
}

pub mod delegation_token {
    pub use dohle_security::delegation_token::{DelegationToken, TokenUser, credentials, password};
}

pub mod first_users {
    pub use dohle_security::first_users::{FirstUser, parse};
}

pub mod http_login {
    pub use dohle_security::http_login::{Shown, basic};
}

pub mod jaas {
    pub use dohle_security::jaas::{LoginModule, PlainUsers};
}

pub mod jwt {
    pub use dohle_security::jwt::{Bearer, KeySet, Refused, Rules, Token};
}

pub mod key_schedule {
    pub use dohle_security::key_schedule::KeySchedule;
}

pub mod names {
    pub use dohle_security::names::{
        Folded, has_host, has_other_names_of, hosts, is_of_host, is_same_subject, may_name,
        names_host, spells_out,
    };
}

pub mod oauth {
    pub use dohle_security::oauth::{Bearers, ClientResponse, INVALID_TOKEN};

    /// The message with which a client ends a login after `INVALID_TOKEN`.
    pub const GIVES_UP: &[u8] = b"\x01";
}

pub mod peer_login {
    pub use dohle_security::peer_login::{
        Awaited, AwaitedSignature, End, KEY_MECHANISM, KnownKeys, MECHANISM, NONCE_BYTES, Nonce,
        ProcessKey, ProvenServer, answer, binding, channel_key, hello, prove, sender,
    };
}

pub mod principal_mapping {
    pub use dohle_security::principal_mapping::{PrincipalMapping, warnings as doubts};
}

pub mod quota {
    pub use dohle_security::quota::{EntityName, Limit, Meter, QuotaEntity, QuotaKey, Quotas};
}

pub mod sasl {
    pub use dohle_security::sasl::{
        Accounts, Identity, Login, Mechanism, Refusal, SHOWS_OLD_KEY, Step,
    };
}

pub mod scram {
    pub use dohle_security::scram::{
        AwaitedProof, ClientFirst, MAX_ITERATIONS, MIN_ITERATIONS, ProofError, Proven,
        ScramCredential, ScramMechanism, foreign_name,
    };

    pub use dohle_security::first_users::FirstUser;

    /// Parses the value of `scram.first.users`.
    #[deprecated(since = "0.2.0", note = "use `first_users::parse`")]
    pub fn first_users(
        text: &str,
        new_salt: impl FnMut() -> Vec<u8>,
    ) -> Result<Vec<FirstUser>, String> {
        dohle_security::first_users::parse(text, new_salt)
    }
}

pub mod scram_client {
    pub use dohle_security::scram_client::{Begun, ScramUser, is_proven};
}

pub mod server_certificate {
    pub use dohle_security::server_certificate::{
        KnownServer, NoServer, Refused, Right, Shown, check,
    };
}

pub mod signature {
    pub use dohle_security::signature::{HANDSHAKE, Hash, Signed, fits, is_known, verify};
}

pub mod subject {
    pub use dohle_security::subject::{is_canonical as is_well_spelt, name, respelt};
}

pub mod token_bucket {
    pub use dohle_security::token_bucket::{Buckets, Charged, Payer};
}
