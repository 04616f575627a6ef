//! The broker options of the zone service, and the rules that assign a client to a zone. The store's endpoint and credentials are in `common/bucket/options.rs`.

use std::net::IpAddr;

use dohle_base::config::Valid::{Any, Between, BetweenReal, NonEmpty};
use dohle_base::config::service_options::{OptionValue, Refusal, Violation, require};
use dohle_base::config::{BrokerConfig, ConfigType};

/// dohle's own key, and those of WarpStream, Inkless and AutoMQ.
const CLIENT_ID_KEYS: [&str; 4] = ["zone", "ws_az", "diskless_az", "automq_az"];
/// The ranges are searched for each batch.
const MAX_RANGES: usize = 256;

dohle_base::service_options! {
    /// The typed values of the zone service's options.
    pub struct OPTIONS as ZoneOptions {
        after "broker.rack" {
            zone_bucket_url: Option<String> = "zone.bucket.url" "" NonEmpty, None, ReadOnly, Uniform(Unordered), "The object store for topics with replication.transport=bucket, in the format of remote.log.storage.url. If unset, the store of tiered storage is used, if that is enabled. The remote.log.storage.* options supply the endpoint and credentials.";
            zone_bucket_interval_ms: i64 = "zone.bucket.interval.ms" "250" Between(1, 10_000), Ms, ClusterWide, "How long a broker gathers batches for one object. A shorter interval lowers the latency and causes more store requests.";
            zone_bucket_object_bytes: i64 = "zone.bucket.object.bytes" "8388608" Between(1024, 64 << 20), Bytes, ClusterWide, "The size at which an object is uploaded before the interval ends. A broker limits it to 1/64 of its memory budget.";
            zone_bucket_timeout_ms: i64 = "zone.bucket.timeout.ms" "1500" Between(10, 60_000), Ms, ClusterWide, "How long the upload and the downloads of an object may take together before its batches are replicated directly.";
            zone_bucket_min_bytes_per_second: i64 = "zone.bucket.min.bytes.per.second" "629146" Between(0, 1 << 40), Bytes, ClusterWide, "The produce rate below which a broker replicates directly, because store requests would cost more than the traffic. With 0, it always uses the bucket.";
            zone_bucket_mixed_producers_enable: bool = "zone.bucket.mixed.producers.enable" "true" Any, None, ClusterWide, "Whether a connection uses the bucket while it also writes to direct topics, whose acknowledgments then wait for the bucket too. If false, its batches are replicated directly.";
            zone_client_address_ranges: AddressRanges = "zone.client.address.ranges" "" Any, None, ClusterWide, "The zones of clients whose client id has no zone=NAME, such as a=10.0.0.0/20,a=fd00::/64,b=10.0.16.0/20. The longest matching prefix applies.";
            zone_traffic_price_per_gb: f64 = "zone.traffic.price.per.gb" "0.02" BetweenReal(0.0, 1000.0), None, ClusterWide, "The price in dollars of a GiB that crosses zones, including the charges of both sides. The console and dohle explain use it for cost estimates.";
        }
    }
    requires price_is_a_number;
}

/// NaN passes every range check.
fn price_is_a_number(config: &BrokerConfig) -> Result<(), Violation> {
    require(
        !ZoneOptions::of(config).zone_traffic_price_per_gb.is_nan(),
        "zone.traffic.price.per.gb",
        "must be a number",
    )
}

impl ZoneOptions {
    /// The zone in the client id, or else that of the address. The client chooses its id, so the result need not be any broker's rack.
    pub fn client_zone<'a>(&'a self, client_id: &'a str, address: IpAddr) -> Option<&'a str> {
        named_zone(client_id).or_else(|| self.zone_client_address_ranges.zone_of(address))
    }
}

pub(crate) fn named_zone(client_id: &str) -> Option<&str> {
    let mut pairs = client_id
        .split([',', '&', ' '])
        .filter_map(|token| token.split_once('='));
    let named = pairs.find(|(key, zone)| CLIENT_ID_KEYS.contains(key) && !zone.is_empty());
    named.map(|(_, zone)| zone)
}

/// The value of `zone.client.address.ranges`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressRanges(Vec<AddressRange>);

impl AddressRanges {
    pub(crate) fn zone_of(&self, address: IpAddr) -> Option<&str> {
        let matching = self.0.iter().filter(|range| range.contains(address));
        Some(&matching.max_by_key(|range| range.prefix_bits)?.zone)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct AddressRange {
    zone: String,
    network: IpAddr,
    prefix_bits: u32,
}

impl AddressRange {
    fn parse(text: &str) -> Option<Self> {
        let (zone, range) = text.split_once('=')?;
        let (network, bits) = range.trim().split_once('/')?;
        let range = Self {
            zone: zone.trim().to_owned(),
            network: network.parse().ok()?,
            prefix_bits: bits.parse().ok()?,
        };
        // A range matches nothing if its prefix is too long, or if it is an IPv4 range in IPv6 notation.
        (!range.zone.is_empty() && range.contains(range.network)).then_some(range)
    }

    fn contains(&self, address: IpAddr) -> bool {
        let equal_bits = match (self.network, address.to_canonical()) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        equal_bits >= self.prefix_bits
    }
}

impl OptionValue for AddressRanges {
    const TYPE: ConfigType = ConfigType::List;

    fn parse(text: &str) -> Result<Self, Refusal> {
        let mut ranges: Vec<AddressRange> = Vec::new();
        for item in text
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
        {
            let refusal = |reason: &str| Refusal::Text(format!("{item} {reason}"));
            let range = AddressRange::parse(item).ok_or_else(|| {
                refusal("is not a zone with an address range, such as a=10.0.0.0/20")
            })?;
            if ranges.iter().any(|other| {
                other.prefix_bits == range.prefix_bits && other.contains(range.network)
            }) {
                return Err(refusal("repeats an earlier range"));
            }
            if ranges.len() == MAX_RANGES {
                return Err(refusal(&format!(
                    "exceeds the limit of {MAX_RANGES} ranges"
                )));
            }
            ranges.push(range);
        }
        Ok(Self(ranges))
    }

    fn show(&self) -> Option<String> {
        let items = self
            .0
            .iter()
            .map(|range| format!("{}={}/{}", range.zone, range.network, range.prefix_bits));
        Some(items.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::{load, transport_options};

    #[test]
    fn the_client_id_wins_over_the_longest_prefix() {
        let ranges = "zone.client.address.ranges=b=10.0.16.0/20, a=10.0.0.0/8,c=fd00::/64";
        let options = ZoneOptions::of(&load(None, &[ranges.to_owned()]).unwrap());
        for (id, address, expected) in [
            ("orders", "10.0.15.255", Some("a")),
            ("orders", "10.0.16.0", Some("b")),
            ("orders", "::ffff:10.0.31.1", Some("b")),
            ("orders,zone=", "fd00::1", Some("c")),
            ("timezone=utc", "fd00:0:0:1::1", None),
            ("orders,zone=x", "10.0.0.1", Some("x")),
            (
                "app,zone=eu-1a,-StreamThread-1-producer",
                "::1",
                Some("eu-1a"),
            ),
            ("automq_type=producer&automq_az=x", "::1", Some("x")),
            ("ws_az=x", "::1", Some("x")),
            ("app, diskless_az=x", "::1", Some("x")),
        ] {
            assert_eq!(
                options.client_zone(id, address.parse().unwrap()),
                expected,
                "{id} {address}"
            );
        }
    }

    #[test]
    fn invalid_values_are_rejected_by_name() {
        for option in [
            "zone.client.address.ranges=10.0.0.0/8",
            "zone.client.address.ranges==10.0.0.0/8",
            "zone.client.address.ranges=a=10.0.0.0/33",
            "zone.client.address.ranges=a=10.0.0.0/8,b=10.1.0.0/8",
            "zone.traffic.price.per.gb=NaN",
            "zone.bucket.interval.ms=0",
            "zone.bucket.timeout.ms=9223372036854775807",
        ] {
            let error = load(None, &[option.to_owned()]).unwrap_err().to_string();
            assert!(error.contains(option.split_once('=').unwrap().0), "{error}");
        }
    }

    #[test]
    fn the_store_options_need_no_tiered_storage() {
        let set = [
            "zone.bucket.url=s3://transport",
            "remote.log.storage.endpoint=http://127.0.0.1:1",
        ];
        let config = load(None, &set.map(str::to_owned)).unwrap();
        assert!(config.without_effect().is_empty());
        assert!(config.get(transport_options::BUCKET_URL).is_some());
    }
}
