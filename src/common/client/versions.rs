//! Selects the newest API version that both the client and the broker support.

use std::collections::BTreeMap;

use dohle_base::cold::CollectMap;
use dohle_protocol::messages::ApiVersionsResponse;
use dohle_protocol::schema::{self, Versions};

/// The highest versions used for these APIs. Newer versions identify topics by id, or batch several groups. Every broker from 2.8 to 4.4 supports the
/// versions listed here.
const AT_MOST: [(i16, i16); 6] = [
    (0, 12), // Produce
    (1, 12), // Fetch
    (8, 9),  // OffsetCommit
    (9, 7),  // OffsetFetch
    (10, 3), // FindCoordinator
    (20, 5), // DeleteTopics
];

/// The API versions that a broker supports.
#[derive(Debug, Clone, Default)]
pub struct BrokerVersions(BTreeMap<i16, Versions>);

/// The broker lacks the API, or supports only versions that this client does not.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the broker and this client have no version of {api} in common (the broker supports {theirs})"
)]
pub struct Unsupported {
    pub api: &'static str,
    theirs: String,
}

impl BrokerVersions {
    pub fn of(response: &ApiVersionsResponse) -> Self {
        let apis = response.api_keys.iter();
        let apis = apis.map(|api| (api.api_key, Versions::new(api.min_version, api.max_version)));
        Self(apis.collect_map())
    }

    pub fn newest(&self, key: i16) -> Result<i16, Unsupported> {
        let mut held = AT_MOST.iter();
        let most = held.find(|(held, _)| *held == key);
        self.newest_up_to(key, most.map_or(i16::MAX, |(_, max)| *max))
    }

    /// The newest common version, for callers that identify topics by both name and id.
    pub fn newest_of_all(&self, key: i16) -> Result<i16, Unsupported> {
        self.newest_up_to(key, i16::MAX)
    }

    pub fn newest_up_to(&self, key: i16, max: i16) -> Result<i16, Unsupported> {
        let ours = schema::api(key).map_or(Versions::NONE, |api| api.request.versions);
        let max = ours.max.min(max);
        let theirs = self.0.get(&key).copied().unwrap_or(Versions::NONE);
        let version = max.min(theirs.max);
        if version >= ours.min && version >= theirs.min && !theirs.is_empty() {
            return Ok(version);
        }
        Err(Unsupported {
            api: schema::api(key).map_or("this API", |api| api.name),
            theirs: match theirs.is_empty() {
                true => "no versions".to_owned(),
                false => format!("versions {} to {}", theirs.min, theirs.max),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_protocol::messages::api_versions_response::ApiVersion;

    /// A broker with one API.
    fn of(key: i16, min: i16, max: i16) -> BrokerVersions {
        let api = ApiVersion {
            api_key: key,
            min_version: min,
            max_version: max,
            ..ApiVersion::default()
        };
        BrokerVersions::of(&ApiVersionsResponse {
            api_keys: vec![api],
            ..ApiVersionsResponse::default()
        })
    }

    #[test]
    fn the_newest_version_of_both_sides_is_taken() {
        const METADATA: i16 = 3;
        const FETCH: i16 = 1;
        // Apache Kafka 2.8, Kafka 4.4, a broker newer than this client, and a broker that has dropped this client's versions.
        let table = [
            (METADATA, (0, 11), Ok(11)),
            (METADATA, (0, 13), Ok(13)),
            (METADATA, (5, 99), Ok(13)),
            (METADATA, (50, 99), Err("versions 50 to 99")),
            (FETCH, (0, 12), Ok(12)),
            (FETCH, (4, 18), Ok(12)),
            (FETCH, (13, 18), Err("versions 13 to 18")),
        ];
        for (key, (min, max), expected) in table {
            let found = of(key, min, max).newest(key);
            match expected {
                Ok(version) => assert_eq!(found, Ok(version), "{key} {min} {max}"),
                Err(reason) => assert!(found.unwrap_err().to_string().contains(reason)),
            }
        }
        let absent = of(METADATA, 0, 1).newest(FETCH).unwrap_err().to_string();
        assert!(absent.contains("no versions"), "{absent}");
    }
}
