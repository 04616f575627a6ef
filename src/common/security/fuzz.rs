//! Two fuzz targets for the input that a client can send before it has authenticated. They panic when an invariant is violated.

use std::sync::Arc;

use super::Principal;
use super::delegation_token::{self};
use crate::delegation_token::{DelegationToken, TokenUser};
use crate::jaas::PlainUsers;
use crate::jwt::{Bearer, KeySet, Refused, Rules, Token};
use crate::oauth::Bearers;
use crate::peer_login::{End, ProcessKey};
use crate::principal_mapping::PrincipalMapping;
use crate::sasl::{Accounts, Login, Mechanism};
use crate::scram::{ScramCredential, ScramMechanism};
use dohle_base::types::NodeId;

/// Every user has an account, with a password that the fuzzer does not know.
struct Everybody {
    process: ProcessKey,
    plain: PlainUsers,
    token: Arc<DelegationToken>,
}

impl Everybody {
    fn new() -> Option<Self> {
        let user = TokenUser::from(&Principal::user("alice"));
        let token = DelegationToken {
            id: "id".into(),
            owner: user.clone(),
            requester: user,
            renewers: Vec::new(),
            issued_ms: 0,
            max_ms: i64::MAX,
            expires_ms: i64::MAX,
            credentials: ScramMechanism::ALL
                .map(|mechanism| ScramCredential::new(mechanism, &[7; 64], vec![1; 16], 4096))
                .into(),
        };
        Some(Self {
            process: ProcessKey::new(&[9; 32])?,
            plain: PlainUsers::default(),
            token: Arc::new(token),
        })
    }
}

impl Bearers for Everybody {
    fn check(&self, token: &str) -> Result<Bearer, Refused> {
        Token::parse(token)?.check(Some(&KeySet::default()), &rules(), 0)
    }
}

impl Accounts for Everybody {
    fn plain_users(&self) -> &PlainUsers {
        &self.plain
    }
    fn scram(&self, mechanism: ScramMechanism, _: &str) -> Option<Arc<ScramCredential>> {
        self.token.credential(mechanism)
    }
    fn token(&self, _: &str) -> Option<Arc<DelegationToken>> {
        Some(Arc::clone(&self.token))
    }
    fn now_ms(&self) -> i64 {
        0
    }
    fn bearers(&self) -> Option<&dyn Bearers> {
        Some(self)
    }
    fn end(&self) -> Option<End<'_>> {
        let (own, binding) = (&self.process, &[]);
        Some(End { own, binding })
    }
    fn key_of(&self, _: NodeId) -> Option<&[u8]> {
        // The result does not depend on which node the first message names.
        Some(&[])
    }
    fn may_double_nonce(&self) -> bool {
        true
    }
}

fn rules() -> Rules {
    Rules {
        audience: vec!["kafka".into()],
        issuer: None,
        subject: "sub".into(),
        skew_ms: 30_000,
        scope: "scope".into(),
        is_signed: false,
    }
}

/// Runs one login. The first byte selects the mechanism, and 0xff separates the messages. A client without the secret must never be authenticated.
pub fn login(data: &[u8]) {
    let Some((mechanism, messages)) = data.split_first() else {
        return;
    };
    let mechanism = match mechanism % 6 {
        0 => Mechanism::Plain,
        1 => Mechanism::Scram(ScramMechanism::Sha256),
        2 => Mechanism::Scram(ScramMechanism::Sha512),
        3 => Mechanism::OauthBearer,
        _ => Mechanism::ServerKey,
    };
    let Some(accounts) = Everybody::new() else {
        return;
    };
    let mut login = Login::new(mechanism);
    for message in messages.split(|byte| *byte == 0xff) {
        let Ok(step) = login.step(message, &accounts, &[0; 32]) else {
            break;
        };
        assert!(step.is.is_none(), "{mechanism:?}");
        assert!(step.answer.len() <= 2 * message.len() + 200);
    }
}

/// Feeds the input to every parser of identity text.
pub fn tokens(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(token) = Token::parse(&text) {
        let signed = token.check(Some(&KeySet::default()), &rules(), 0);
        assert!(
            signed.is_err(),
            "accepted a token that no trusted key signed"
        );
        // An unsecured token may be valid.
        let _ = token.check(None, &rules(), 0);
    }
    let _ = KeySet::parse(&text);
    let _ = PlainUsers::parse(&text);
    let _ = PrincipalMapping::parse(&text).map(|mapping| mapping.apply("CN=a,OU=b"));
    assert_eq!(delegation_token::password("s", &text).len(), 64);
}
