//! Keeps secrets out of error messages when a malformed file has moved them into another option's value or into a key.
//!
//! Error messages quote keys, and the values of options that are not secrets. An extra backslash joins a secret's line to the value before it, and a
//! missing backslash turns the rest of a secret into keys.

use super::broker::spec;
use super::broker_options;
use super::kafka_only;
use super::load::{ConfigError, nearest};
use super::security::own_option;
use super::settings::Settings;
use super::value::ConfigType;

/// The name suffixes of secret options that only clients and plug-ins have.
const SECRET_ENDINGS: [&str; 4] = [".password", ".passphrase", ".secret", ".user.info"];

/// The other options of librdkafka and of Kafka's Java clients that can hold a password or a private key.
const CLIENT_SECRETS: [&str; 10] = [
    "sasl.jaas.config",
    "sasl.oauthbearer.assertion.private.key.pem",
    "sasl.oauthbearer.config",
    "sasl.oauthbearer.extensions",
    "ssl.ca.pem",
    "ssl.certificate.pem",
    "ssl.key.pem",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.truststore.certificates",
];

/// The name prefixes of the client options whose values may be quoted in an error.
const CLIENT_PREFIXES: [&str; 9] = [
    "bootstrap.",
    "client.",
    "config.providers",
    "metadata.broker.",
    "request.",
    "sasl.",
    "security.",
    "socket.",
    "ssl.",
];

fn secret_names() -> impl Iterator<Item = &'static str> {
    let options = broker_options().iter();
    let secrets = options.filter(|spec| spec.config_type == ConfigType::Password);
    let names = secrets.map(|spec| spec.name);
    names.chain(CLIENT_SECRETS).chain(SECRET_ENDINGS)
}

fn is_secret(key: &str) -> bool {
    secret_names().any(|name| key.ends_with(name))
}

fn is_known(key: &str) -> bool {
    spec(key).is_some() || own_option(key).is_some()
}

/// Whether the text contains `name` followed by a separator of a properties file: `=`, `:` or whitespace.
fn assigns(text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(start, _)| {
        let before = text.get(..start).unwrap_or("");
        let rest = text.get(start + name.len()..).unwrap_or("");
        // A secret suffix followed by a space also occurs in valid values, such as the scopes `read.secret write`. So a space counts as a separator
        // only after something that looks like an option name.
        let stem = before.rsplit(|c| !is_name_char(c)).next().unwrap_or("");
        let is_option = !name.starts_with('.')
            || ["sasl", "ssl", ".auth"]
                .iter()
                .any(|word| stem.contains(word));
        rest.trim_start().starts_with(['=', ':'])
            || is_option && rest.trim_end().starts_with(char::is_whitespace)
    })
}

/// Whether the value contains the assignment of a secret option, or part of a login module or of a private key.
fn contains_secret(value: &str) -> bool {
    let markers = ["LoginModule ", " password=", "password=\"", "PRIVATE KEY-"];
    secret_names().any(|name| assigns(value, name))
        || markers.iter().any(|marker| value.contains(marker))
}

/// Removes the options that are not secrets but whose values contain one, and returns an error for each.
pub(super) fn take_joined(settings: &mut Settings) -> Vec<ConfigError> {
    let is_quoted =
        |key: &str| is_known(key) || CLIENT_PREFIXES.iter().any(|start| key.starts_with(start));
    let joined = settings.iter().filter(|setting| {
        is_quoted(&setting.name) && !is_secret(&setting.name) && contains_secret(&setting.value)
    });
    let keys: Vec<String> = joined.map(|setting| setting.name.clone()).collect();
    settings.retain(|setting| !keys.contains(&setting.name));
    let reason = "the value is not shown because it appears to contain a secret. Put each option on its own line, and make sure that this line does not end with a backslash, which joins it to the next line";
    let fault = |key| ConfigError::Option {
        key,
        reason: reason.to_owned(),
    };
    keys.into_iter().map(fault).collect()
}

/// Renames the keys of a properties file that follow a secret and do not look like option names.
pub(super) fn rename_fragments(pairs: &mut [(String, String)]) {
    let mut secret: Option<String> = None;
    for (key, _) in pairs {
        match &secret {
            Some(secret) if !looks_like_an_option(key) => *key = format!("(a line after {secret})"),
            _ => secret = is_secret(key).then(|| key.clone()),
        }
    }
}

pub(super) fn looks_like_an_option(key: &str) -> bool {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_lowercase());
    let is_dotted = key.split_once('.').is_some_and(|(first, _)| is_word(first));
    is_dotted && key.chars().all(is_name_char) && !key.ends_with("LoginModule")
        || is_known(key)
        || kafka_only::without_effect(key).is_some()
        || nearest(key).is_some_and(|(distance, _)| distance <= 2)
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || ['.', '_', '-'].contains(&c)
}

/// The option name at the start of an argument. The rest is omitted, because it may be a secret that follows a mistyped separator.
pub(super) fn leading_name(argument: &str) -> &str {
    argument.split(|c| !is_name_char(c)).next().unwrap_or("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_options_that_hold_secrets_are_recognized() {
        for (key, expected) in [
            ("ssl.key.pem", true),
            ("ssl.keystore.key", true),
            ("sasl.oauthbearer.config", true),
            ("sasl.oauthbearer.assertion.private.key.pem", true),
            ("sasl.oauthbearer.assertion.private.key.passphrase", true),
            ("ssl.key.location", false),
            ("sasl.mechanism", false),
        ] {
            assert_eq!(is_secret(key), expected, "{key}");
        }
    }

    #[test]
    fn a_joined_secret_is_found_with_every_separator() {
        for (value, expected) in [
            ("PLAINsasl.password=hunter2", true),
            ("PLAINsasl.password : hunter2", true),
            ("PLAINsasl.password hunter2", true),
            ("PLAINsasl.password\thunter2", true),
            ("/xssl.truststore.password hunter2", true),
            ("PLAINbasic.auth.user.info a:hunter2", true),
            ("PLAINssl.key.pem abc", true),
            ("read.secret write", false),
            ("${file:/x:ssl.password}", false),
            ("/etc/ssl.password ", false),
        ] {
            assert_eq!(contains_secret(value), expected, "{value}");
        }
    }
}
