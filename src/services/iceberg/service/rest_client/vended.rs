//! Reads the store's endpoint and temporary credentials from the properties that a catalog returns with a table.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use crate::warehouse::Address;
use dohle_base::cold::CollectMap;
use dohle_bucket::{Endpoint, Overrides, TemporaryCredentials};

/// Some catalogs state no expiry. AWS issues keys for at least 15 minutes.
const MAX_AGE_MS: i64 = 5 * 60_000;
const MIN_AGE_MS: i64 = 1000;

pub(super) type Properties = BTreeMap<String, String>;

pub(super) fn properties(object: Option<&Value>) -> Properties {
    let entries = object.and_then(Value::as_object).into_iter().flatten();
    entries
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect_map()
}

/// The entry of `storage-credentials` with the longest prefix of `location`.
pub(super) fn best_match(credentials: &Value, location: &str) -> Properties {
    let directory = format!("{location}/");
    let entries = credentials.as_array().into_iter().flatten();
    let matches = entries.filter_map(|entry| {
        let prefix = entry.get("prefix")?.as_str()?;
        directory
            .starts_with(prefix)
            .then_some((prefix.len(), entry))
    });
    let best = matches.max_by_key(|(length, _)| *length);
    properties(best.and_then(|(_, entry)| entry.get("config")))
}

pub(super) fn overrides(properties: &Properties, location: &Address) -> Overrides {
    let get = |name: &str| properties.get(name).cloned();
    let mut overrides = Overrides::default();
    if location.bucket.starts_with("s3:") {
        overrides.endpoint = Endpoint {
            url: get("s3.endpoint"),
            region: get("s3.region").or_else(|| get("client.region")),
            is_path_style: get("s3.path-style-access").map(|it| it.eq_ignore_ascii_case("true")),
        };
        let keys = get("s3.access-key-id").zip(get("s3.secret-access-key"));
        overrides.credentials = keys.map(|(key_id, secret_key)| TemporaryCredentials::S3 {
            key_id,
            secret_key,
            session_token: get("s3.session-token"),
        });
    } else if location.bucket.starts_with("gs:") {
        overrides.credentials = get("gcs.oauth2.token").map(TemporaryCredentials::GoogleToken);
    } else if let Some(account) = &location.azure_account {
        let token = properties.iter().find_map(|(name, token)| {
            let host = name.strip_prefix("adls.sas-token.")?;
            (host.split('.').next() == Some(account.as_str())).then(|| token.clone())
        });
        overrides.credentials = token
            .or_else(|| get("adls.sas-token"))
            .map(TemporaryCredentials::AzureSas);
    }
    overrides
}

/// Half of the remaining lifetime, so that no request starts with credentials that are about to expire.
pub(super) fn renewal_delay(properties: &Properties, now_ms: i64) -> Duration {
    let expiries = properties
        .iter()
        .filter(|(name, _)| name.contains("expires-at") || *name == "expiration-time");
    let first = expiries.filter_map(|(_, ms)| ms.parse::<i64>().ok()).min();
    let delay_ms = first.map_or(MAX_AGE_MS, |ms| ms.saturating_sub(now_ms) / 2);
    Duration::from_millis(delay_ms.clamp(MIN_AGE_MS, MAX_AGE_MS).unsigned_abs())
}
