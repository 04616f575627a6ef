//! Rejects a `KAFKA_` variable that misspells an option whose absence opens a port.
//!
//! Unlike a file, the environment also has the variables of clients and scripts, so any other unknown variable is only reported.

use strsim::levenshtein;

use super::environment::option_of;
use super::load::ConfigError;
use super::value::items;
use super::{BrokerConfig, ClientAuth, Origin, PAGES, SecurityProtocol};

const CLIENT_AUTH: &str = "ssl.client.auth";

/// The options whose absence opens a port.
const RESTRICTING: &str = "allow.everyone.if.no.acl.found authorizer.class.name console.password console.read.only declared.acls ensemble.secret \
    ensemble.secret.file ensemble.tls.ca.file ensemble.tls.certificate.file ensemble.tls.hosts ensemble.tls.key.file http.listen \
    http.metrics.login.required http.tls http.token listener.security.protocol.map security.inter.broker.protocol ssl.client.auth";

/// `unknown` are the names of the variables that match no option, and `controllers` is `controller.listener.names` in lowercase.
pub(super) fn faults(
    unknown: &[String],
    variables: &[(String, String)],
    config: &BrokerConfig,
    controllers: &str,
) -> Vec<ConfigError> {
    let value_of = |name: &str| {
        let found = variables.iter().find(|(known, _)| known == name);
        found.map_or("", |(_, value)| value.trim())
    };
    let rejected = unknown.iter().filter(|name| {
        let (option, value) = (option_of(name), value_of(name));
        // Clients use this name for a boolean, and the operator has chosen the broker's option.
        let is_for_clients = *name == "KAFKA_TLS_CLIENT_AUTH" && config.is_set(CLIENT_AUTH);
        !value.is_empty()
            && may_restrict_access(&option, value, config)
            && !repeats_a_variable(&option, value, variables)
            && !is_in_force(&option, value, config)
            && !is_for_clients
    });
    let unescaped = variables.iter().map(|(name, _)| name).filter(|name| {
        value_of(name).eq_ignore_ascii_case("required")
            && uses(config, SecurityProtocol::has_tls)
            && has_open_tls_port(config)
            && has_unescaped_listener(name, config)
            && !unknown.contains(name)
    });
    rejected
        .chain(unescaped)
        .map(|name| ConfigError::Option {
            key: name.clone(),
            reason: reason(name),
        })
        .chain(misspelled_listeners(config, controllers))
        .collect()
}

/// Whether `variable` sets `ssl.client.auth` for a listener whose name has a single underscore, which stands for a dot.
fn has_unescaped_listener(variable: &str, config: &BrokerConfig) -> bool {
    let option = option_of(variable);
    let listener = option
        .strip_prefix("listener.name.")
        .and_then(|rest| rest.strip_suffix(".ssl.client.auth"));
    // Bitnami's spelling of SASL_SSL is translated, and takes effect.
    let mut ignored = config.without_effect().iter();
    listener.is_some_and(|name| name.contains('.')) && ignored.any(|known| known.name == option)
}

/// Finds variables that require a certificate on a listener which no node has.
fn misspelled_listeners(config: &BrokerConfig, controllers: &str) -> Vec<ConfigError> {
    let protocols = &config.listener_security_protocol_map;
    let mut faults = Vec::new();
    for (name, origin, value) in config.of_listeners() {
        let listener = name
            .strip_prefix("listener.name.")
            .and_then(|rest| rest.strip_suffix(".ssl.client.auth"));
        if let Some(listener) = listener.map(str::to_ascii_uppercase)
            && (origin, value) == (Origin::Environment, Some("required"))
            && uses(config, SecurityProtocol::has_tls)
            && has_open_tls_port(config)
            && protocols.get(&listener).is_none()
            && !listener.eq_ignore_ascii_case(PAGES)
            && !items(controllers)
                .iter()
                .any(|known| known.eq_ignore_ascii_case(&listener))
        {
            faults.push(ConfigError::Option {
                key: name.to_owned(),
                reason: format!("there is no listener {listener}, and ignoring the variable could leave a port open: correct it, or remove it"),
            });
        }
    }
    faults
}

fn uses(config: &BrokerConfig, feature: fn(SecurityProtocol) -> bool) -> bool {
    let protocols = &config.listener_security_protocol_map;
    config
        .listeners
        .iter()
        .any(|listener| protocols.get(&listener.name).is_some_and(feature))
}

/// The names of the listeners that use TLS, including the HTTP port.
pub(super) fn tls_ports(config: &BrokerConfig) -> Vec<String> {
    let protocols = &config.listener_security_protocol_map;
    let listeners = config.listeners.iter().filter(|listener| {
        let protocol = protocols.get(&listener.name);
        protocol.is_some_and(SecurityProtocol::has_tls)
    });
    let names = listeners.map(|listener| listener.name.clone());
    names
        .chain(config.http_tls.then(|| PAGES.to_owned()))
        .collect()
}

/// Whether a port with TLS accepts clients that have no certificate.
fn has_open_tls_port(config: &BrokerConfig) -> bool {
    let ports = tls_ports(config);
    ports
        .iter()
        .any(|name| config.for_listener(name, None).ssl_client_auth != ClientAuth::Required)
}

fn reason(variable: &str) -> String {
    if variable.starts_with("KAFKA_TLS_") && variable.ends_with("_CLIENT_AUTH") {
        return "expected required, requested or none".to_owned();
    }
    let hint = match resembled_option(&option_of(variable)) {
        Some(option) => format!(" (did you mean {option}?)"),
        None if variable.contains("_LISTENER_NAME_") => {
            " (in a listener name, write __ for an underscore and ___ for a dash)".to_owned()
        }
        None => String::new(),
    };
    format!(
        "no option has this name{hint}, and ignoring the variable could leave a port open: correct it, or remove it"
    )
}

/// A client's `consumer.password` is only three edits from `console.password`.
fn max_typo_distance(option: &str) -> usize {
    match option.len() {
        0..=9 => 1,
        10..=17 => 2,
        _ => 3,
    }
}

fn resembled_option(name: &str) -> Option<&'static str> {
    let is_near = |option: &&str| {
        let is_secret = ["console.password", "http.token"].contains(option);
        let name = name
            .strip_suffix(".file")
            .filter(|_| is_secret)
            .unwrap_or(name);
        levenshtein(option, name) <= max_typo_distance(option)
            || option.strip_suffix(".name") == Some(name)
    };
    let near = RESTRICTING.split_whitespace().filter(is_near);
    near.min_by_key(|option| levenshtein(option, name))
}

fn may_restrict_access(name: &str, value: &str, config: &BrokerConfig) -> bool {
    let is_open = has_open_tls_port(config);
    if name.ends_with("client.auth") {
        return is_open && restricts(CLIENT_AUTH, value);
    }
    // The option of one listener ends with three words of its own.
    let of_listener = name.strip_prefix("listener.name.").and_then(|rest| {
        let (at, _) = rest.rmatch_indices('.').nth(2)?;
        rest.get(at + 1..)
    });
    match resembled_option(of_listener.unwrap_or(name)) {
        Some(CLIENT_AUTH) => is_open && restricts(CLIENT_AUTH, value),
        Some(option) => of_listener.is_none() && restricts(option, value),
        None => false,
    }
}

/// Whether `value` may restrict access. A value that the option would not accept counts, because its intent is unknown.
fn restricts(option: &str, value: &str) -> bool {
    let is_any = |words: &[&str]| words.iter().any(|word| value.eq_ignore_ascii_case(word));
    // A listener that is named after a protocol has that protocol by default.
    let secures_listener = |entry: &str| {
        entry.split_once(':').is_none_or(|(listener, protocol)| {
            !protocol.eq_ignore_ascii_case("PLAINTEXT") && !protocol.eq_ignore_ascii_case(listener)
        })
    };
    match option {
        CLIENT_AUTH | "console.read.only" | "http.metrics.login.required" | "http.tls" => {
            !is_any(&["false", "no", "none", "off", "0"])
        }
        "allow.everyone.if.no.acl.found" => !is_any(&["true"]),
        "http.listen" => !value.starts_with("0.0.0.0:"),
        "listener.security.protocol.map" => items(value).into_iter().any(secures_listener),
        "security.inter.broker.protocol" => !is_any(&["PLAINTEXT"]),
        _ => true,
    }
}

/// Whether the option that `name` misspells has this value anyway. `get` hides a secret, and `static_value` lacks the default.
fn is_in_force(name: &str, value: &str, config: &BrokerConfig) -> bool {
    resembled_option(name).is_some_and(|option| {
        let mut listeners = config.listeners.iter().map(|listener| &listener.name);
        let of_brokers = listeners.find(|name| config.is_for_brokers(name));
        let protocol = of_brokers.and_then(|name| config.listener_security_protocol_map.get(name));
        option == "security.inter.broker.protocol"
            && protocol.is_some()
            && protocol == SecurityProtocol::named(value)
            || config.get(option).as_deref() == Some(value)
            || config
                .static_value(option)
                .is_some_and(|(_, set)| set.trim() == value)
    })
}

/// Whether a correctly spelled variable has the same value as the misspelled option `name`.
fn repeats_a_variable(name: &str, value: &str, variables: &[(String, String)]) -> bool {
    resembled_option(name).is_some_and(|option| {
        variables.iter().any(|(other, its_value)| {
            other.starts_with("KAFKA_")
                && option_of(other) == option
                && name != option
                && its_value.trim() == value
        })
    })
}

#[cfg(test)]
mod tests {
    use super::super::examine;
    use super::*;

    const TLS: &str = "KAFKA_LISTENERS=EXTERNAL://:1 KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=EXTERNAL:SSL KAFKA_INTER_BROKER_LISTENER_NAME=EXTERNAL";
    const STRICT: &str =
        "KAFKA_LISTENERS=SSL://:1 KAFKA_LISTENER_NAME_SSL_SSL_CLIENT_AUTH=required";

    fn load(variables: &str) -> (BrokerConfig, Vec<ConfigError>) {
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let pairs: Vec<_> = pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        examine(None, &[], &pairs)
    }

    #[test]
    fn an_unknown_variable_is_rejected_if_it_may_restrict_access() {
        for (context, variable, is_rejected) in [
            ("", "KAFKA_AUTHORIZER_CLASS", true),
            ("", "KAFKA_AUTHORISER_CLASS_NAME", true),
            (TLS, "KAFKA_CFG_SSL_CLIENT_AUT", true),
            ("", "KAFKA_CFG_SSL_CLIENT_AUT", false),
            ("", "KAFKA_HTTP_TOKENS", true),
            ("", "KAFKA_HTTP_TOEKN", true),
            ("", "KAFKA_HTTP_PROXY", false),
            ("", "KAFKA_CONSUMER_PASSWORD", false),
            ("", "KAFKA_CONSOLE_PASWORD", true),
            ("", "KAFKA_CONSOLE_PASSWORT_FILE", true),
            (STRICT, "KAFKA_SSL_CLIENT_AUT", false),
            (STRICT, "KAFKA_CLIENT_AUTH", false),
            (
                STRICT,
                "KAFKA_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH",
                false,
            ),
            (TLS, "KAFKA_SSL_CA_PASSWORD", false),
            (TLS, "KAFKA_SSL_CA_CERT", false),
            (TLS, "KAFKA_TLS_CA_FILE", false),
            (TLS, "KAFKA_SASL_ADMIN_USER", false),
            (TLS, "KAFKA_LISTENER_NAME_EXTERNAL_SSL_CLIENT_AUT", true),
            (TLS, "KAFKA_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH", true),
            ("", "KAFKA_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH", false),
            (TLS, "KAFKA_LISTENER_NAME_EXTERNAL_SSL_CLIENT_AUTH", false),
            (
                TLS,
                "KAFKA_CFG_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH",
                false,
            ),
            (TLS, "KAFKA_CLIENT_AUTH", true),
            ("", "KAFKA_CONSOLE_READONLY", true),
            ("", "KAFKA_HTTP_BRIDGE_PORT_8080_TCP_PROTO", false),
            (TLS, "KAFKA_TLS_PORT_9093_TCP_ADDR", false),
            (TLS, "KAFKA_TLS_TYPE", false),
            (TLS, "KAFKA_SSL_CA_LOCATION", false),
            (TLS, "KAFKA_LISTENER_INTERNAL", false),
            (TLS, "KAFKA_ALLOW_PLAINTEXT_LISTENER", false),
            (TLS, "KAFKA_BROKERS", false),
        ] {
            let (_, faults) = load(&format!("{context} {variable}=required"));
            let names = |fault: &ConfigError| fault.key() == variable;
            assert_eq!(
                faults.iter().any(names),
                is_rejected,
                "{variable}: {faults:?}"
            );
        }
    }

    #[test]
    fn a_misspelled_variable_is_only_reported_if_its_value_closes_nothing() {
        const MAP: &str = "KAFKA_LISTENERS_SECURITY_PROTOCOL_MAP";
        const PROTOCOL: &str = "KAFKA_SECURITY_INTERBROKER_PROTOCOL";
        const EVERYONE: &str = "KAFKA_ALLOW_EVERYONE_IF_NO_ACLS_FOUND";
        for (context, variable, value, is_rejected) in [
            ("", MAP, "INTERNAL:PLAINTEXT,SSL:SSL", false),
            ("", MAP, "PLAINTEXT:SASL_SSL", true),
            ("", PROTOCOL, "PLAINTEXT", false),
            ("", PROTOCOL, "SSL", true),
            (TLS, PROTOCOL, "SSL", false),
            ("", EVERYONE, "true", false),
            ("", EVERYONE, "false", false),
            (
                "KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND=true",
                EVERYONE,
                "false",
                true,
            ),
            ("", "KAFKA_CONSOLE_READONLY", "false", false),
            ("", "KAFKA_HTTP_LISTENER", "0.0.0.0:8080", false),
            ("", "KAFKA_HTTP_LISTENER", "localhost:9404", false),
            (
                "KAFKA_HTTP_LISTEN=0.0.0.0:9404",
                "KAFKA_HTTP_LISTENER",
                "localhost:9404",
                true,
            ),
            (TLS, "KAFKA_SSL_CLIENT_AUT", "none", false),
            (TLS, "KAFKA_CLIENT_AUTH", "none", false),
            ("KAFKA_HTTP_TOKEN=a", "KAFKA_HTTP_TOKENS", "a", false),
            ("KAFKA_HTTP_TOKEN=a", "KAFKA_HTTP_TOKENS", "b", true),
        ] {
            let (_, faults) = load(&format!("{context} {variable}={value}"));
            assert_eq!(
                faults.iter().any(|fault| fault.key() == variable),
                is_rejected,
                "{variable}={value}: {faults:?}"
            );
        }
    }

    #[test]
    fn a_boolean_for_bitnamis_variable_is_rejected_only_if_it_could_require_certificates() {
        for (context, value, is_rejected) in [
            ("", "false", false),
            ("", "true", false),
            (TLS, "false", false),
            (TLS, "true", true),
            (STRICT, "true", false),
            (
                "KAFKA_LISTENERS=SSL://:1 KAFKA_SSL_CLIENT_AUTH=none",
                "true",
                false,
            ),
        ] {
            let (_, faults) = load(&format!("{context} KAFKA_TLS_CLIENT_AUTH={value}"));
            assert_eq!(!faults.is_empty(), is_rejected, "{value}: {faults:?}");
        }
    }

    #[test]
    fn a_variable_for_a_misspelled_listener_is_rejected() {
        for (name, is_rejected) in [
            ("EXTERNL", true),
            ("SERVICE", true),
            ("HTTP", false),
            ("EXTERNAL", false),
        ] {
            let (_, faults) = load(&format!("{TLS} KAFKA_TLS_{name}_CLIENT_AUTH=required"));
            assert_eq!(!faults.is_empty(), is_rejected, "{name}: {faults:?}");
            let (_, faults) = load(&format!("{STRICT} KAFKA_TLS_{name}_CLIENT_AUTH=required"));
            assert!(faults.is_empty(), "{name}: {faults:?}");
        }
    }

    #[test]
    fn bitnami_can_require_certificates_on_one_listener() {
        for (variables, expected) in [
            ("KAFKA_TLS_CLIENT_AUTH=required", ClientAuth::Required),
            (
                "KAFKA_TLS_CLIENT_AUTH=none KAFKA_TLS_EXTERNAL_CLIENT_AUTH=required",
                ClientAuth::Required,
            ),
            (
                "KAFKA_TLS_CLIENT_AUTH=required KAFKA_TLS_EXTERNAL_CLIENT_AUTH=",
                ClientAuth::Required,
            ),
            (
                "KAFKA_TLS_EXTERNAL_CLIENT_AUTH=required KAFKA_CFG_LISTENER_NAME_EXTERNAL_SSL_CLIENT_AUTH=requested",
                ClientAuth::Requested,
            ),
        ] {
            let (config, faults) = load(&format!("{TLS} {variables}"));
            assert!(faults.is_empty(), "{faults:?}");
            assert_eq!(
                config.for_listener("EXTERNAL", None).ssl_client_auth,
                expected,
                "{variables}"
            );
        }
    }

    #[test]
    fn bitnamis_request_for_certificates_needs_a_trust_store() {
        for (variables, expected) in [
            ("KAFKA_TLS_CLIENT_AUTH=requested", ClientAuth::None),
            ("KAFKA_TLS_EXTERNAL_CLIENT_AUTH=Requested", ClientAuth::None),
            (
                "KAFKA_TLS_CLIENT_AUTH=requested KAFKA_SSL_TRUSTSTORE_LOCATION=/a",
                ClientAuth::Requested,
            ),
            (
                "KAFKA_TLS_CLIENT_AUTH=requested KAFKA_SSL_CLIENT_AUTH=requested",
                ClientAuth::Requested,
            ),
        ] {
            let (config, faults) = load(&format!("{TLS} {variables}"));
            assert!(faults.is_empty(), "{faults:?}");
            let applied = config.for_listener("EXTERNAL", None).ssl_client_auth;
            assert_eq!(applied, expected, "{variables}");
            let mut warnings = config.load_warnings.iter();
            let warns = warnings.any(|warning| warning.contains("no trust store"));
            assert_eq!(warns, expected == ClientAuth::None, "{variables}");
        }
    }
}
