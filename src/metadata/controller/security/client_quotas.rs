//! Changes to client quotas (KIP-546). Error codes, messages and the order of checks follow Kafka's `ClientQuotaControlManager`,
//! except that an `ip` entity must be an IP address: host names are not resolved.

use std::collections::BTreeSet;

use core::net::IpAddr;
use minicbor::{Decode, Encode};

use crate::command::ApiError;
use crate::security::security_image::{SecurityImage, SecurityRecord};
use dohle_base::error::ErrorCode;
use dohle_security::quota::{EntityName, Limit, QuotaEntity, QuotaKey};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AlterClientQuotas {
    #[n(0)]
    pub entries: Vec<AlterQuotaEntity>,
    #[n(1)]
    pub validate_only: bool,
}

/// One entry of the client's request, not yet validated.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AlterQuotaEntity {
    /// Entity types and names. A name of `None` is the default entity.
    #[n(0)]
    pub entity: Vec<(String, Option<String>)>,
    /// `None` removes a quota.
    #[n(1)]
    pub ops: Vec<(String, Option<Limit>)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct QuotaRecord {
    #[n(0)]
    pub entity: QuotaEntity,
    #[n(1)]
    pub key: QuotaKey,
    /// `None` removes the quota.
    #[n(2)]
    pub limit: Option<Limit>,
}

fn invalid<T>(reason: impl Into<String>) -> Result<T, ApiError> {
    Err(ApiError::new(ErrorCode::InvalidRequest, reason))
}

/// Results are in the order of the command.
pub fn alter(
    image: &SecurityImage,
    command: &AlterClientQuotas,
) -> (Vec<SecurityRecord>, Vec<Result<(), ApiError>>) {
    let mut records = Vec::new();
    let mut seen = BTreeSet::new();
    let results = command.entries.iter().map(|entry| {
        let entity = entity(&entry.entity)?;
        if !seen.insert(entity.clone()) {
            return invalid("Ignoring duplicate entity");
        }
        records.extend(changes(image, &entity, &entry.ops)?);
        Ok(())
    });
    let results = results.collect();
    if command.validate_only {
        records.clear();
    }
    (records, results)
}

fn entity(parts: &[(String, Option<String>)]) -> Result<QuotaEntity, ApiError> {
    let mut entity = QuotaEntity::default();
    for (kind, name) in parts {
        let place = match kind.as_str() {
            "user" => &mut entity.user,
            "client-id" => &mut entity.client_id,
            "ip" => &mut entity.ip,
            other => return invalid(format!("Unhandled client quota entity type: {other}")),
        };
        if place.is_some() {
            return invalid(format!(
                "Invalid client quota entity, duplicate entity entry {kind}"
            ));
        }
        *place = Some(match name.as_deref() {
            None => EntityName::Default,
            Some("") => return invalid(format!("Empty {kind} not supported")),
            Some(name) => EntityName::Named(name.to_owned()),
        });
    }
    if entity == QuotaEntity::default() {
        return invalid("Invalid empty client quota entity");
    }
    if entity.ip.is_some() && (entity.user.is_some() || entity.client_id.is_some()) {
        return invalid(
            "Invalid quota entity combination, IP entity shouldnot be combined with User or ClientId",
        );
    }
    if let Some(EntityName::Named(ip)) = &entity.ip
        && ip.parse::<IpAddr>().is_err()
    {
        return invalid(format!("{ip} is not a valid IP or resolvable host."));
    }
    Ok(entity)
}

fn changes(
    image: &SecurityImage,
    entity: &QuotaEntity,
    ops: &[(String, Option<Limit>)],
) -> Result<Vec<SecurityRecord>, ApiError> {
    let mut seen = BTreeSet::new();
    let mut records = Vec::new();
    for (name, limit) in ops {
        if !seen.insert(name) {
            return invalid(format!(
                "Duplicate quota key {name} not updating quota for this entity"
            ));
        }
        let known = QuotaKey::named(name).filter(|key| key.is_of_ips() == entity.ip.is_some());
        let key = match (known, limit) {
            (Some(key), _) => key,
            // Removing an unknown key is not an error.
            (None, None) => continue,
            (None, Some(_)) => return invalid(format!("Invalid configuration key {name}")),
        };
        if let Some(limit) = limit {
            check(key, limit.value())?;
        }
        if image.quotas().get(entity, key) != *limit {
            records.push(SecurityRecord::Quota(QuotaRecord {
                entity: entity.clone(),
                key,
                limit: *limit,
            }));
        }
    }
    Ok(records)
}

fn check(key: QuotaKey, value: f64) -> Result<(), ApiError> {
    let name = key.name();
    if value <= 0.0 || value.is_nan() {
        return invalid(format!("Quota {name} must be greater than 0"));
    }
    let Some(max) = key.most() else {
        return Ok(());
    };
    if value > max {
        let kind = if key.is_of_ips() { "an INT" } else { "a LONG" };
        return invalid(format!(
            "Proposed value for {name} is too large for {kind}."
        ));
    }
    if (value % 1.0).abs() > 1e-6 {
        return invalid(format!("{name} cannot be a fractional value."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(entity: &[(&str, Option<&str>)], ops: &[(&str, Option<f64>)]) -> String {
        let entity = entity
            .iter()
            .map(|(kind, name)| ((*kind).to_owned(), name.map(str::to_owned)));
        let ops = ops
            .iter()
            .map(|(key, value)| ((*key).to_owned(), value.map(Limit::new)));
        let command = AlterClientQuotas {
            entries: vec![AlterQuotaEntity {
                entity: entity.collect(),
                ops: ops.collect(),
            }],
            validate_only: false,
        };
        let (records, results) = alter(&SecurityImage::default(), &command);
        match &results[0] {
            Ok(()) => format!("{} records", records.len()),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn quotas_are_checked_in_kafkas_words() {
        let user = &[("user", Some("a"))][..];
        let rate = &[("producer_byte_rate", Some(5.0))][..];
        let refused = |reason: &str| format!("INVALID_REQUEST: {reason}");
        assert_eq!(outcome(user, rate), "1 records");
        assert_eq!(
            outcome(&[("user", None), ("client-id", None)], rate),
            "1 records"
        );
        assert_eq!(outcome(user, &[("producer_byte_rate", None)]), "0 records");
        assert_eq!(
            outcome(
                &[("ip", Some("::1"))],
                &[("connection_creation_rate", Some(1.0))]
            ),
            "1 records"
        );
        assert_eq!(
            outcome(&[], rate),
            refused("Invalid empty client quota entity")
        );
        assert_eq!(
            outcome(&[("topic", None)], rate),
            refused("Unhandled client quota entity type: topic")
        );
        assert_eq!(
            outcome(&[("user", Some(""))], rate),
            refused("Empty user not supported")
        );
        assert_eq!(
            outcome(&[("ip", None)], rate),
            refused("Invalid configuration key producer_byte_rate")
        );
        assert_eq!(
            outcome(&[("ip", Some("host"))], rate),
            refused("host is not a valid IP or resolvable host.")
        );
        assert_eq!(
            outcome(user, &[("producer_byte_rate", Some(0.0))]),
            refused("Quota producer_byte_rate must be greater than 0")
        );
        assert_eq!(
            outcome(user, &[("producer_byte_rate", Some(1.5))]),
            refused("producer_byte_rate cannot be a fractional value.")
        );
        let a_part = [("request_percentage", Some(1.5))];
        assert_eq!(outcome(user, &a_part), "1 records");
    }
}
