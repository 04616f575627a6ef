//! `dohle::security` of release 0.1.

pub use dohle_security::{Authorizer, Operation, Principal, ResourceType, USER};

pub mod acl {
    pub use dohle_security::acl::{
        Acl, AclCodes, AclFilter, AclSet, Asked, PatternFilter, PatternType, Permission, Verdict,
        WILDCARD, is_host,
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
    pub use dohle_security::oauth::{Bearers, ClientResponse, GIVES_UP, INVALID_TOKEN};
}

pub mod peer_login {
    pub use dohle_security::peer_login::{
        Awaited, AwaitedSignature, End, KEY_MECHANISM, KnownKeys, MECHANISM, NONCE_BYTES, Nonce,
        ProcessKey, ProvenServer, answer, binding, channel_key, hello, prove, sender,
    };
}

pub mod principal_mapping {
    pub use dohle_security::principal_mapping::{PrincipalMapping, doubts};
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
    pub use dohle_security::subject::{is_well_spelt, name, respelt};
}

pub mod token_bucket {
    pub use dohle_security::token_bucket::{Buckets, Charged, Payer};
}
