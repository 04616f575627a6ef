//! Hides secrets. A value is shown only if its name is known to be harmless, so a new or misspelled name reveals nothing.

use crate::json::Value;
use dohle_base::config::service_topic_options::handling;
use dohle_base::config::{
    ConfigType, GROUP_OPTIONS, TOPIC_OPTIONS, broker_options, option_of_listener, topic,
};
use dohle_base::url_credentials;

pub(crate) const HIDDEN: &str = "[hidden]";

const SECRET_WORDS: [&str; 3] = ["password", "secret", "jaas"];
const CLIENT_METRICS_CONFIGS: [&str; 3] = ["metrics", "interval.ms", "match"];
/// Values that are shown even if their name is in no option table, such as the name of a logger.
const HARMLESS_VALUES: [&str; 8] = [
    "true", "false", "trace", "debug", "info", "warn", "error", "fatal",
];

/// The query parameters of the HTTP routes that change something.
const HARMLESS_PARAMETERS: [&str; 16] = [
    "access",
    "apply",
    "as_it_is",
    "cancel",
    "check",
    "force",
    "from",
    "group",
    "level",
    "normalize",
    "on",
    "partition",
    "paused",
    "permanent",
    "topic",
    "topics",
];

/// Hides anything after `=` or whitespace in a config name, because a user who mistypes a command can send `name=secret` as the name.
pub fn config_name(name: &str) -> String {
    match name.split_once(|c: char| c == '=' || c.is_whitespace()) {
        Some((name, _)) => format!("{name}={HIDDEN}"),
        None => name.to_owned(),
    }
}

pub fn config_value(name: &str, value: &str) -> String {
    let of_service = handling(name)
        .filter(|service| service.audits_values)
        .and_then(|_| topic::spec(name));
    let mut specs = broker_options()
        .iter()
        .chain(TOPIC_OPTIONS.iter())
        .chain(of_service);
    let spec = specs.find(|spec| spec.name == name);
    let spec = spec.or_else(|| GROUP_OPTIONS.iter().find(|spec| spec.name == name));
    let is_shown = match spec.or_else(|| option_of_listener(name)) {
        _ if SECRET_WORDS.iter().any(|word| name.contains(word)) => false,
        Some(spec) => spec.config_type != ConfigType::Password,
        None => {
            CLIENT_METRICS_CONFIGS.contains(&name)
                || HARMLESS_VALUES.contains(&value.to_ascii_lowercase().as_str())
        }
    };
    if !is_shown {
        HIDDEN.to_owned()
    } else if name.ends_with(".url") || value.contains("://") {
        url_credentials::hide(value)
    } else {
        value.to_owned()
    }
}

/// The entry for a query parameter of an HTTP request.
pub(crate) fn parameter(name: &str, value: &str) -> Value {
    let value = match name {
        "from" => url_credentials::hide(value),
        _ if HARMLESS_PARAMETERS.contains(&name) => value.to_owned(),
        _ => HIDDEN.to_owned(),
    };
    Value::Object(vec![
        ("name", Value::Text(config_name(name))),
        ("value", Value::Text(value)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_harmless_configs_are_shown() {
        for (name, value, expected) in [
            ("retention.ms", "5", "5"),
            ("share.auto.offset.reset", "earliest", "earliest"),
            ("listeners", "SSL://a:1,SSL://b:2", "SSL://a:1,SSL://b:2"),
            ("dohle::net", "DEBUG", "DEBUG"),
            ("interval.ms", "100", "100"),
            ("ssl.keystore.password", "true", HIDDEN),
            ("listener.name.x.ssl.keystore.key", "hush", HIDDEN),
            ("listener.name.x.plain.sasl.jaas.config", "hush", HIDDEN),
            ("unknown.option", "hush", HIDDEN),
            (
                "schema.registry.url",
                "https://u:hush@h/?key=hush",
                "https://[hidden]@h/?[hidden]",
            ),
        ] {
            assert_eq!(config_value(name, value), expected, "{name}");
        }
        assert_eq!(config_name("http.token=hush"), "http.token=[hidden]");
    }

    #[test]
    fn every_password_option_is_hidden() {
        let specs = broker_options().iter();
        let passwords = specs.filter(|spec| spec.config_type == ConfigType::Password);
        let values: Vec<_> = passwords.map(|spec| config_value(spec.name, "x")).collect();
        assert!(values.len() > 5 && values.iter().all(|value| value == HIDDEN));
    }
}
