//! OAUTHBEARER (RFC 7628): the client's initial response, and the error that is sent when its token is rejected.

use crate::jwt::{Bearer, Refused};
use crate::user_groups::UserGroups;

/// Validates bearer tokens.
pub trait Bearers {
    fn check(&self, token: &str) -> Result<Bearer, Refused>;

    /// Whether the token can be neither accepted nor rejected until its key has been fetched.
    fn awaits_key(&self, _token: &str) -> bool {
        false
    }

    /// The user that a token names, whether or not the token is valid. For logging.
    fn claimed(&self, _token: &str) -> Option<String> {
        None
    }

    /// Whether a claim for the groups is configured.
    fn reads_groups(&self) -> bool {
        false
    }

    /// The groups in a token that `check` has accepted.
    fn groups(&self, _token: &str) -> Result<UserGroups, Refused> {
        Ok(UserGroups::default())
    }
}

/// The client's initial response: `n,a=user,␁auth=Bearer token␁key=value␁␁`.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientResponse<'a> {
    /// The authorization id. If it is empty, the token's user applies.
    pub acts_for: String,
    pub token: &'a str,
}

/// Kafka's response to an invalid token. The client then ends the login with `␁`.
pub const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

impl<'a> ClientResponse<'a> {
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        let message = std::str::from_utf8(message).ok()?;
        let (header, pairs) = message.split_once('\x01')?;
        let acts_for = match header.strip_prefix("n,")?.strip_suffix(',')? {
            "" => String::new(),
            named => crate::scram::saslname(named.strip_prefix("a=")?)?,
        };
        let pairs = pairs.strip_suffix("\x01\x01")?;
        let mut pairs = pairs.split('\x01').map(|pair| pair.split_once('='));
        if !pairs
            .clone()
            .all(|pair| pair.is_some_and(|(key, _)| is_key(key)))
        {
            return None;
        }
        let (_, auth) = pairs.find_map(|pair| pair.filter(|(key, _)| *key == "auth"))?;
        let (scheme, token) = auth.split_once(' ')?;
        let token = token.trim_start_matches(' ');
        let is_bearer = scheme.eq_ignore_ascii_case("bearer") && !token.is_empty();
        is_bearer.then_some(Self { acts_for, token })
    }
}

fn is_key(key: &str) -> bool {
    !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_opens_with_its_token() {
        let good = [
            ("n,,\x01auth=Bearer a.b.c\x01\x01", "", "a.b.c"),
            ("n,a=al=2Cice,\x01auth=bearer  t\x01\x01", "al,ice", "t"),
            (
                "n,,\x01x=1\x01auth=Bearer t\x01logicalCluster=y\x01\x01",
                "",
                "t",
            ),
        ];
        for (message, acts_for, token) in good {
            let parsed = ClientResponse::parse(message.as_bytes()).unwrap();
            assert_eq!((parsed.acts_for.as_str(), parsed.token), (acts_for, token));
        }
        for bad in [
            "",
            "\x01",
            "n,,",
            "n,,\x01\x01",
            "n,,auth=Bearer t\x01\x01",
            "y,,\x01auth=Bearer t\x01\x01",
            "n,b=x,\x01auth=Bearer t\x01\x01",
            "n,,\x01auth=Basic t\x01\x01",
            "n,,\x01auth=Bearer \x01\x01",
            "n,,\x01auth=Bearer t",
            "n,,\x011=2\x01auth=Bearer t\x01\x01",
        ] {
            assert_eq!(ClientResponse::parse(bad.as_bytes()), None, "{bad:?}");
        }
    }
}
