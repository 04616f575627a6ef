//! Parses `scram.first.users`, the initial users of a new cluster. The syntax is that of `kafka-storage.sh format --add-scram`, with
//! semicolons between users.
//!
//! Example: `SCRAM-SHA-256=[name=alice,password=secret]`. `iterations`, `salt` and `saltedpassword` (the last two in base64) are also
//! accepted. A value runs from `=` to the next comma, with one pair of quotes removed. Errors never include a password.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use crate::scram::{MAX_ITERATIONS, MIN_ITERATIONS, ScramCredential, ScramMechanism};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirstUser {
    pub name: String,
    pub mechanism: ScramMechanism,
    pub credential: ScramCredential,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FirstUsersError {
    #[error("expected a user in the form SCRAM-SHA-256=[name=…,password=…]")]
    Malformed,
    #[error("the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512")]
    UnknownMechanism,
    #[error(
        "each attribute must have the form key=value; to set a password that contains a comma, use kafka-configs.sh"
    )]
    MalformedAttribute,
    #[error("unknown attribute; the valid attributes are {}", KEYS.join(", "))]
    UnknownAttribute,
    #[error("separate users with semicolons or line breaks")]
    MissingSeparator,
    #[error("iterations for user {0} must be between {MIN_ITERATIONS} and {MAX_ITERATIONS}")]
    InvalidIterations(String),
    #[error("the {key} of user {user} is not valid base64")]
    InvalidBase64 { key: &'static str, user: String },
    #[error("the password of user {0} is empty")]
    EmptyPassword(String),
    #[error("user {0} needs a password or a saltedpassword")]
    MissingPassword(String),
    #[error("saltedpassword requires salt")]
    MissingSalt,
}

const KEYS: [&str; 5] = ["name", "password", "iterations", "salt", "saltedpassword"];

pub fn parse(
    text: &str,
    mut new_salt: impl FnMut() -> Vec<u8>,
) -> Result<Vec<FirstUser>, FirstUsersError> {
    let mut users = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (mechanism, behind) = rest.split_once('=').ok_or(FirstUsersError::Malformed)?;
        let mechanism =
            ScramMechanism::named(mechanism).ok_or(FirstUsersError::UnknownMechanism)?;
        let behind = behind.strip_prefix('[').ok_or(FirstUsersError::Malformed)?;
        let (user, next) = split_at_closing_bracket(behind).ok_or(FirstUsersError::Malformed)?;
        users.push(first_user(mechanism, user, &mut new_salt)?);
        rest = next;
    }
    Ok(users)
}

/// Splits at the first `]` that is followed by a semicolon, a line end or another user, because a password may contain `]` and `;`.
fn split_at_closing_bracket(text: &str) -> Option<(&str, &str)> {
    text.match_indices(']').find_map(|(at, _)| {
        let behind = text.get(at + 1..)?.trim_start_matches([' ', '\t']);
        let next = match behind.trim_start() {
            "" => "",
            next if next.starts_with(';') => next.get(1..)?.trim_start(),
            next if behind.starts_with(['\n', '\r']) || next.starts_with("SCRAM-SHA-") => next,
            _ => return None,
        };
        Some((text.get(..at)?, next))
    })
}

fn pairs(text: &str) -> Result<BTreeMap<&str, &str>, FirstUsersError> {
    let mut pairs = BTreeMap::new();
    // Trailing commas are ignored, as in Java.
    for pair in text.trim_end_matches(',').split(',') {
        let (key, value) = pair
            .split_once('=')
            .ok_or(FirstUsersError::MalformedAttribute)?;
        if !KEYS.contains(&key) {
            return Err(FirstUsersError::UnknownAttribute);
        }
        if value.contains("=[name=") || value.contains("=[password=") {
            return Err(FirstUsersError::MissingSeparator);
        }
        let quoted = value
            .strip_prefix('"')
            .and_then(|value| value.strip_suffix('"'));
        pairs.insert(key, quoted.unwrap_or(value));
    }
    Ok(pairs)
}

fn first_user(
    mechanism: ScramMechanism,
    text: &str,
    new_salt: &mut dyn FnMut() -> Vec<u8>,
) -> Result<FirstUser, FirstUsersError> {
    let given = pairs(text)?;
    let name = given.get("name").filter(|name| !name.is_empty());
    let name = (*name.ok_or(FirstUsersError::Malformed)?).to_owned();
    let iterations = given
        .get("iterations")
        .map_or(Ok(MIN_ITERATIONS), |text| text.parse());
    let iterations = iterations.unwrap_or(0);
    let times = u32::try_from(iterations).ok().and_then(NonZeroU32::new);
    let times = times.filter(|_| (MIN_ITERATIONS..=MAX_ITERATIONS).contains(&iterations));
    let times = times.ok_or_else(|| FirstUsersError::InvalidIterations(name.clone()))?;
    let config =
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let base64 = GeneralPurpose::new(&STANDARD, config);
    let decoded = |key: &'static str| {
        let value = given.get(key).map(|value| base64.decode(value));
        value
            .transpose()
            .map_err(|_| FirstUsersError::InvalidBase64 {
                key,
                user: name.clone(),
            })
    };
    let salt = decoded("salt")?;
    let (salted, salt) = match given.get("password") {
        Some(&"") => return Err(FirstUsersError::EmptyPassword(name)),
        Some(password) => {
            let salt = salt.unwrap_or_else(new_salt);
            (mechanism.salted_password(password, &salt, times), salt)
        }
        None => (
            decoded("saltedpassword")?
                .ok_or_else(|| FirstUsersError::MissingPassword(name.clone()))?,
            salt.ok_or(FirstUsersError::MissingSalt)?,
        ),
    };
    Ok(FirstUser {
        name,
        mechanism,
        credential: ScramCredential::new(mechanism, &salted, salt, iterations),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_users_are_those_of_kafkas_tool() {
        let users = parse(
            "SCRAM-SHA-256=[name=alice,password=secret,iterations=8192]; SCRAM-SHA-512=[name=\"bob\",password=\"b\"]",
            || vec![1; 16],
        );
        let users = users.unwrap();
        assert_eq!(
            (users[0].name.as_str(), users[0].credential.iterations),
            ("alice", 8192)
        );
        assert_eq!(
            (users[1].name.as_str(), users[1].mechanism),
            ("bob", ScramMechanism::Sha512)
        );
        assert!(!format!("{users:?}").contains("secret"));
        for bad in [
            "alice",
            "PLAIN=[name=a,password=hush]",
            "SCRAM-SHA-256=name=a,password=hush",
            "SCRAM-SHA-256=[password=hush]",
            "SCRAM-SHA-256=[name=a]",
            "SCRAM-SHA-256=[name=a,password=hush,iterations=1]",
            "SCRAM-SHA-256=[name=a,saltedpassword=aHVzaA==]",
            "SCRAM-SHA-256=[name=a,password=hush,salt=%]",
            "SCRAM-SHA-256=[name=a,password=hush,hush]",
            "SCRAM-SHA-256=[name=a,password=hush,iteration=8192]",
            "SCRAM-SHA-256=[name=a,password=hush];hush];",
        ] {
            let error_text = parse(bad, Vec::new).unwrap_err().to_string();
            assert!(!error_text.contains("hush"), "{error_text}");
        }
    }

    #[test]
    fn a_password_may_have_brackets_and_semicolons() {
        let users = parse(
            "SCRAM-SHA-256=[name=a,password=x;y]z] ;SCRAM-SHA-512=[name=b,password=[;]]; ",
            || vec![1],
        );
        let users = users.unwrap();
        assert_eq!(users.len(), 2);
        for (user, password) in users.iter().zip(["x;y]z", "[;]"]) {
            let times = NonZeroU32::new(4096).unwrap();
            let salted = user.mechanism.salted_password(password, &[1], times);
            let expected = ScramCredential::new(user.mechanism, &salted, vec![1], 4096);
            assert_eq!(user.credential, expected, "{password}");
        }
    }

    #[test]
    fn a_user_does_not_get_the_password_of_the_next_line() {
        let joined = |separator: &str| {
            let users = [
                "SCRAM-SHA-256=[name=a,password=x]",
                "SCRAM-SHA-256=[name=b,password=y]",
            ];
            parse(&users.join(separator), || vec![1])
        };
        for separator in ["\n", "\r", " "] {
            assert_eq!(joined(separator), joined(";"));
        }
        assert!(joined("\n#").is_err() && joined(" # b\n").is_err());
    }
}
