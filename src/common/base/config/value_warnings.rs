//! Warnings about single values that are probably mistakes. Like Kafka, dohle takes these values literally, so they do not mean what
//! they appear to. `server/broker/access_warnings.rs` checks combinations of options.

use super::security::own_option;
use super::value::ConfigType;
use super::{BrokerConfig, OptionSpec, broker, broker_options, topic};
use crate::url_credentials::hide_in_option;

/// Options whose value is one or more paths.
const PATHS: [&str; 6] = [
    "log.dirs",
    "log.durable.journal.dir",
    "ssl.keystore.location",
    "ssl.truststore.location",
    "ensemble.secret.file",
    "ensemble.secret.alternate.file",
];

/// Secrets that consist of several words.
const TEXTS: [&str; 2] = ["sasl.jaas.config", "scram.first.users"];

/// The delimiters of template placeholders.
const TEMPLATES: [(&str, &str); 3] = [("${", "}"), ("{{", "}}"), ("<%", "%>")];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WarningKind {
    /// A value is valid, but probably not the intended one.
    Value,
    /// A value's escapes, line breaks or unit can be read in two ways.
    Notation,
}

/// The text starts with the option's name, and contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    pub kind: WarningKind,
    pub text: String,
}

impl Warning {
    pub(super) fn new(kind: WarningKind, text: String) -> Self {
        Self { kind, text }
    }
}

impl From<String> for Warning {
    fn from(text: String) -> Self {
        Self::new(WarningKind::Value, text)
    }
}

/// The texts of `typed_warnings`.
pub fn warnings(config: &BrokerConfig) -> Vec<String> {
    let warnings = typed_warnings(config).into_iter();
    warnings.map(|warning| warning.text).collect()
}

/// One warning per suspicious value.
pub fn typed_warnings(config: &BrokerConfig) -> Vec<Warning> {
    let set = broker_options().iter().filter_map(|spec| {
        let (_, value) = config.static_value(spec.name)?;
        Some((spec.name, spec, value))
    });
    let own = config
        .set_of_listeners()
        .filter_map(|(name, value)| Some((name, own_option(name)?.spec, value)));
    let lines = set.chain(own).filter_map(|(name, spec, value)| {
        let (kind, warning) = match value_warning(spec.name, value) {
            Some(warning) => (WarningKind::Value, warning),
            None => (WarningKind::Notation, unseparated_lines(spec, value)?),
        };
        let text = match spec.config_type {
            ConfigType::Password => format!("{name}: {warning}"),
            _ => format!("{name}: {warning}: {}", hide_in_option(name, value)),
        };
        Some(Warning::new(kind, text))
    });
    let others = super_users(&config.super_users, has_groups_claim(config))
        .chain(even_voters(config))
        .chain(super::topic_policy::default_violation(config));
    lines
        .chain(config.load_warnings.iter().cloned())
        .chain(others.map(Warning::from))
        .collect()
}

fn even_voters(config: &BrokerConfig) -> Option<String> {
    let count = config.ensemble_voters.len();
    let may_fail = count.checked_sub(2)? / 2;
    let is_even = count.is_multiple_of(2);
    is_even.then(|| {
        format!(
            "ensemble.voters: use an odd number of voters: {count} voters tolerate no more failures ({may_fail}) than {} would",
            count - 1
        )
    })
}

fn value_warning(option: &str, value: &str) -> Option<&'static str> {
    let has_around = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    let is_template = |(open, close): (&str, &str)| {
        let begun = value.split_once(open);
        begun.is_some_and(|(_, behind)| behind.contains(close))
    };
    let is_home = |path: &str| path.trim().starts_with("~/");
    if has_around('"') || has_around('\'') {
        Some("the quotation marks are treated as part of the value; remove them")
    } else if value.contains(" #")
        && !TEXTS.contains(&option)
        && !super::access_lists::ALL.contains(&option)
    {
        Some("trailing comments are not supported, so the # is treated as part of the value")
    } else if PATHS.contains(&option) && value.split(',').any(is_home) {
        Some("~ is not expanded to the home directory, but treated as a directory name")
    } else if option != "ssl.principal.mapping.rules" && TEMPLATES.into_iter().any(is_template) {
        Some("the value looks like an unexpanded template")
    } else {
        None
    }
}

/// Warns about a duration such as `6M`: if the user meant months, a retention time in minutes deletes records. Needs the value as written,
/// because the config keeps only the number.
pub(super) fn ambiguous_duration(name: &str, value: &str) -> Option<Warning> {
    let is_ambiguous = |spec: Option<&OptionSpec>, value: &str| {
        let mut bounds = value.split('|').flat_map(|range| range.split(".."));
        spec.is_some_and(|spec| spec.unit.ms().is_some())
            && bounds.any(|bound| bound.trim().ends_with('M'))
    };
    // Declared topics and the topic policy contain topic configs.
    let mut topic_configs = value
        .split([',', ':', ';', '\n', '\r'])
        .filter_map(|field| field.split_once('='));
    let spec = broker::spec(name).or_else(|| Some(own_option(name)?.spec));
    let found = is_ambiguous(spec, value)
        || topic_configs.any(|(key, value)| is_ambiguous(topic::spec(key.trim()), value));
    found.then(|| {
        let text =
            format!("{name}: the unit M means minutes; write min for minutes, or 30d for a month");
        Warning::new(WarningKind::Notation, text)
    })
}

/// A file with one item per line is read as a single item.
fn unseparated_lines(spec: &OptionSpec, value: &str) -> Option<&'static str> {
    let (separator, warning) = match (spec.name, spec.config_type) {
        ("super.users", _) => (';', "a line break does not separate users; add semicolons"),
        (_, ConfigType::List) => (',', "a line break does not separate items; add commas"),
        _ => return None,
    };
    let mut items = value.split(separator);
    items
        .any(|item| item.trim().contains(['\n', '\r']))
        .then_some(warning)
}

/// Whether any listener reads user groups from OAuth tokens.
pub fn has_groups_claim(config: &BrokerConfig) -> bool {
    let mut own = config.set_of_listeners();
    config.sasl_oauthbearer_groups_claim_name.is_some()
        || own.any(|(name, _)| name.ends_with(".sasl.oauthbearer.groups.claim.name"))
}

/// Warns about entries that can match no principal. Kafka refuses to start with some of them.
fn super_users(value: &str, has_groups: bool) -> impl Iterator<Item = String> {
    let begins = |user: &str| {
        let kind = user.trim_start().split_once(':');
        kind.is_some_and(|(kind, _)| kind.eq_ignore_ascii_case("User") || kind == "Group")
    };
    let users = value.split(';').map(str::trim);
    users
        .filter(|user| !user.is_empty())
        .filter_map(move |user| {
            if user.split(',').skip(1).any(begins) {
                let warning =
                    "separate users with semicolons, not commas; this entry is read as one user";
                return Some(format!("super.users: {warning}: {user}"));
            }
            let name = match user.split_once(':') {
                Some(("User" | "Group", "" | "*")) => {
                    return Some(format!("super.users: {user} matches no user"));
                }
                Some(("Group", _)) if !has_groups => {
                    return Some(format!(
                        "super.users: {user} matches no user, because sasl.oauthbearer.groups.claim.name is not set"
                    ));
                }
                Some(("User" | "Group", name)) if name == name.trim() => return None,
                Some(("User", name)) => name.trim(),
                Some((kind, name)) if kind.chars().all(char::is_alphabetic) => name,
                _ => user,
            };
            Some(format!(
                "super.users: {user} matches no user; did you mean User:{name}?"
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Origin;

    #[test]
    fn what_looks_like_something_else_is_named() {
        let own = "listener.name.in.ssl.keystore.password";
        let jaas = "x.PlainLoginModule required user_a=\"a #1\";";
        let table = [
            ("log.dirs", "\"/data\"", "the quotation marks"),
            (
                "log.dirs",
                "/data # the big disk",
                "trailing comments are not",
            ),
            ("log.dirs", "/a,~/b", "~ is not expanded"),
            (
                "broker.rack",
                "${RACK}",
                "the value looks like an unexpanded",
            ),
            (
                "broker.rack",
                "{{ rack }}",
                "the value looks like an unexpanded",
            ),
            ("broker.rack", "a${b", ""),
            (
                "ensemble.voters",
                "1@a:1,2@b:1",
                "use an odd number of voters: 2 voters tolerate no more failures (0) than 1 would",
            ),
            (
                "ensemble.voters",
                "1@a:1,2@b:1,3@c:1,4@d:1",
                "use an odd number of voters: 4 voters tolerate no more failures (1) than 3 would",
            ),
            ("ensemble.voters", "1@a:1,2@b:1,3@c:1", ""),
            ("log.dirs", "/a b,/c#d", ""),
            ("ssl.keystore.password", "\"hush\"", "the quotation marks"),
            (own, "'hush'", "the quotation marks"),
            (own, "${HUSH}", "the value looks like an unexpanded"),
            ("http.token", "hush # old", "trailing comments are not"),
            ("sasl.jaas.config", jaas, ""),
            (
                "sasl.jaas.config",
                "x.PlainLoginModule required user_a=\"${HUSH}\";",
                "the value looks like an unexpanded",
            ),
            ("ssl.principal.mapping.rules", "RULE:CN=(?<n>.*)/${n}/", ""),
        ];
        for (name, value, expected) in table {
            let mut config = BrokerConfig::default();
            config.set_static(name, value, Origin::File).unwrap();
            let lines = warnings(&config);
            assert_eq!(lines.len(), usize::from(!expected.is_empty()), "{lines:?}");
            let expected = format!("{name}: {expected}");
            assert!(
                lines.iter().all(|line| line.starts_with(&expected)),
                "{lines:?}"
            );
            assert!(!lines.concat().to_lowercase().contains("hush"), "{lines:?}");
        }
    }

    #[test]
    fn super_users_that_cannot_match_a_principal_are_reported() {
        assert_eq!(super_users("Group:a;User:b", true).count(), 0);
        for (value, message) in [
            ("User:a; User:CN=b,O=c ;;User:d:e", &[][..]),
            ("User:a,User:b", &["semicolons"]),
            ("User:a, user:b;User:c", &["semicolons"]),
            ("user:a;b", &["User:a?", "User:b?"]),
            ("Group:a;CN=a:b", &["groups.claim.name", "User:CN=a:b?"]),
            (
                "User: a;User:;User:*",
                &["User:a?", "User: matches no", "User:* matches no"],
            ),
        ] {
            let lines: Vec<String> = super_users(value, false).collect();
            assert_eq!(lines.len(), message.len(), "{lines:?}");
            for (line, expected) in lines.iter().zip(message) {
                assert!(line.contains(expected), "{line}");
            }
        }
    }

    #[test]
    fn durations_that_may_mean_months_are_reported() {
        for (option, count) in [
            ("log.retention.ms=6M", 1),
            ("offsets.retention.minutes=6 M", 1),
            ("create.topics=a:1:1:retention.ms=6M:segment.ms=1h,b", 1),
            ("topic.policy.configs=retention.ms=1M..30d", 1),
            ("topic.policy.configs=retention.ms=6M|7d", 1),
            ("listener.name.plaintext.connections.max.reauth.ms=6M", 1),
            ("log.retention.ms=6m", 0),
            ("log.retention.ms=6MS", 0),
            ("log.retention.bytes=6M", 0),
            ("create.topics=6M:1:1:retention.bytes=6M", 0),
        ] {
            let config = crate::config::load(None, &[option.to_owned()]).unwrap();
            assert_eq!(warnings(&config).len(), count, "{option}");
        }
    }

    #[test]
    fn lines_without_a_separator_are_reported() {
        for (option, count) in [
            ("super.users=User:a\rUser:b", 1),
            ("super.users=User:a;\nUser:b\n", 0),
            ("log.dirs=/a\n/b", 1),
        ] {
            let config = crate::config::load(None, &[option.to_owned()]).unwrap();
            assert_eq!(warnings(&config).len(), count, "{option}");
        }
    }
}
