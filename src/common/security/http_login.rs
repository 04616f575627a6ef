//! Parses the credentials in an HTTP `Authorization` header (RFC 9110): a bearer token, or a user name and password (RFC 7617).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

#[derive(Clone, PartialEq, Eq)]
pub enum Shown {
    Nothing,
    Bearer(String),
    Basic { user: String, password: String },
}

impl Shown {
    /// Parses the header's value. Anything other than the two supported schemes counts as no credentials.
    pub fn parse(header: Option<&[u8]>) -> Self {
        let text = header.and_then(|header| std::str::from_utf8(header).ok());
        let Some((scheme, shown)) = text.and_then(|text| text.trim().split_once(' ')) else {
            return Self::Nothing;
        };
        let shown = shown.trim();
        if scheme.eq_ignore_ascii_case("bearer") {
            return Self::Bearer(shown.to_owned());
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return Self::Nothing;
        }
        let decoded = BASE64.decode(shown).ok();
        let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        match decoded.as_deref().and_then(|text| text.split_once(':')) {
            Some((user, password)) => Self::Basic {
                user: user.to_owned(),
                password: password.to_owned(),
            },
            None => Self::Nothing,
        }
    }
}

/// The header value for a login with a user name and password.
pub fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", BASE64.encode(format!("{user}:{password}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_shows_a_token_or_a_login() {
        let bearer = |token: &str| Shown::Bearer(token.to_owned());
        let login = |user: &str, password: &str| Shown::Basic {
            user: user.to_owned(),
            password: password.to_owned(),
        };
        let table = [
            ("Bearer hush", bearer("hush")),
            ("bearer  hush", bearer("hush")),
            ("Bearer", Shown::Nothing),
            ("Basic YWxpY2U6aDp1c2g=", login("alice", "h:ush")),
            ("basic YWxpY2U6", login("alice", "")),
            ("Basic YWxpY2U=", Shown::Nothing),
            ("Basic ?", Shown::Nothing),
            ("Digest username=\"alice\"", Shown::Nothing),
            ("", Shown::Nothing),
        ];
        for (header, expected) in table {
            assert!(
                Shown::parse(Some(header.as_bytes())) == expected,
                "{header}"
            );
        }
        assert!(Shown::parse(None) == Shown::Nothing);
        let header = basic("jürgen", "a:b");
        assert!(Shown::parse(Some(header.as_bytes())) == login("jürgen", "a:b"));
    }
}
