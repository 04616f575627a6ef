//! Parses quotas, and rejects those that would limit no client.

use std::net::IpAddr;

use dohle_client::config_units::{InvalidValue, to_kafka_value};
use dohle_security::access_syntax::unusual_name;
use dohle_security::quota::{EntityName, QuotaEntity, QuotaKey};

/// The name that users write for the default entity.
pub const DEFAULT: &str = "default";

#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    #[error(transparent)]
    Unit(#[from] InvalidValue),
    #[error("invalid value {text} for {name}: expected a positive number")]
    NotPositive { name: &'static str, text: String },
    #[error("invalid value {text} for {name}: expected a whole number up to {max}")]
    NotWhole {
        name: &'static str,
        text: String,
        max: f64,
    },
    #[error(
        "invalid value for {name}: {text} needs a unit; write {text}MiB for mebibytes per second, or {text}B for bytes"
    )]
    MissingUnit { name: &'static str, text: String },
    #[error("a quota applies either to an IP address, or to a user and a client id")]
    MixedEntity,
    #[error("invalid IP address '{0}': expected one address, such as 10.0.0.7")]
    Address(String),
    #[error("only new connections can be limited for an IP address")]
    NeedsUser,
    #[error("new connections can be limited only for an IP address")]
    NeedsAddress,
}

/// A valid name that is probably not the name of a client.
#[derive(Debug, thiserror::Error)]
#[error("the quota of {kind} '{name}' would probably limit no client: {reason}")]
pub struct NameMistake {
    kind: String,
    name: String,
    reason: &'static str,
}

pub fn parse_name(text: &str) -> EntityName {
    match text {
        DEFAULT => EntityName::Default,
        name => EntityName::Named(name.to_owned()),
    }
}

/// Accepts units, as in `10MiB`.
pub fn parse_limit(key: QuotaKey, text: &str) -> Result<f64, QuotaError> {
    let (name, text) = (key.name(), text.to_owned());
    let value = to_kafka_value(name, &text)?.trim().parse::<f64>().ok();
    let Some(value) = value.filter(|value| value.is_finite() && *value > 0.0) else {
        return Err(QuotaError::NotPositive { name, text });
    };
    let is_byte_rate = matches!(key, QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate);
    // Such a quota would stop a client.
    if is_byte_rate && value < 1000.0 && text.trim().parse::<f64>().is_ok() {
        return Err(QuotaError::MissingUnit { name, text });
    }
    match key.most() {
        Some(max) if value > max || value.fract() > 1e-6 => {
            Err(QuotaError::NotWhole { name, text, max })
        }
        _ => Ok(value),
    }
}

/// Fails if the controller would reject this quota for the entity, with a clearer message than Kafka's.
pub fn check_entity(entity: &QuotaEntity, key: QuotaKey) -> Result<(), QuotaError> {
    match &entity.ip {
        Some(_) if entity.user.is_some() || entity.client_id.is_some() => {
            Err(QuotaError::MixedEntity)
        }
        Some(EntityName::Named(text)) if text.parse::<IpAddr>().is_err() => {
            Err(QuotaError::Address(text.clone()))
        }
        Some(_) if !key.is_of_ips() => Err(QuotaError::NeedsUser),
        None if key.is_of_ips() => Err(QuotaError::NeedsAddress),
        _ => Ok(()),
    }
}

fn unusual(name: &str) -> Option<&'static str> {
    match name.parse::<IpAddr>() {
        Ok(address) => (address.to_canonical().to_string() != name)
            .then_some("write the shortest form of the address, in lowercase"),
        Err(_) if matches!(name, "*" | "<default>" | "Default" | "DEFAULT") => {
            Some("the name is read literally; write default for the default quota")
        }
        Err(_) => unusual_name(name),
    }
}

pub fn check_names(entity: &QuotaEntity) -> Result<(), NameMistake> {
    for (kind, name) in entity.named() {
        if let Some(name) = name
            && let Some(reason) = unusual(&name)
        {
            return Err(NameMistake { kind, name, reason });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entity(user: Option<&str>, ip: Option<&str>) -> QuotaEntity {
        QuotaEntity {
            user: user.map(parse_name),
            client_id: None,
            ip: ip.map(parse_name),
        }
    }

    #[test]
    fn a_name_that_no_client_has_is_rejected() {
        for name in ["User:alice", "alice ", "*", "<default>", "a, b"] {
            assert!(check_names(&entity(Some(name), None)).is_err(), "{name}");
        }
        for name in ["alice", "default", "CN=a,O=b"] {
            assert!(check_names(&entity(Some(name), None)).is_ok(), "{name}");
        }
        assert!(check_names(&entity(None, Some("::ffff:10.0.0.7"))).is_err());
        assert!(check_names(&entity(None, Some("::1"))).is_ok());
    }

    #[test]
    fn a_quota_must_suit_its_entity() {
        let (bytes, connections) = (QuotaKey::ProducerByteRate, QuotaKey::ConnectionCreationRate);
        for (user, ip, key, expected) in [
            (Some("a"), Some("10.0.0.7"), bytes, "either to"),
            (None, Some("10.0.0.0/8"), connections, "one address"),
            (None, Some("10.0.0.7"), bytes, "only new connections"),
            (Some("a"), None, connections, "only for an IP address"),
        ] {
            let error = check_entity(&entity(user, ip), key).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
        assert!(check_entity(&entity(None, Some("default")), connections).is_ok());
    }

    #[test]
    fn a_limit_is_a_positive_number_that_the_controller_accepts() {
        let bytes = |text| parse_limit(QuotaKey::ProducerByteRate, text).ok();
        assert_eq!(bytes("10MiB"), Some(10_485_760.0));
        assert_eq!(
            ["0", "-1", "much", "10", "1000.5", "1e30"].map(bytes),
            [None; 6]
        );
        assert_eq!(bytes("10B"), Some(10.0));
        let percent = parse_limit(QuotaKey::RequestPercentage, "12.5");
        assert_eq!(percent.ok(), Some(12.5));
    }
}
