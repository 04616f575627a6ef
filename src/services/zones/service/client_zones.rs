//! Assigns clients to zones by the metadata alone, so that brokers with different address ranges still choose the same proxies.

use std::sync::Arc;
use std::time::Duration;

use crate::options::{AddressRanges, ZoneOptions, named_zone};
use dohle_base::config::service_options::OptionValue as _;
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::MetadataImage;
use dohle_controller::partitions::proxies::{self, StaticRanges};
use dohle_node::Node;
use dohle_node::hooks::records::Client;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);

/// The parsed address ranges of one metadata image.
#[derive(Default)]
pub(crate) struct ClientZones {
    pub(crate) applied: Zxid,
    by_text: SmallMap<String, Arc<AddressRanges>>,
    by_broker: SmallMap<NodeId, Arc<AddressRanges>>,
}

impl ClientZones {
    /// Parses only new values.
    pub(crate) fn updated(&self, image: &MetadataImage) -> Self {
        let mut new = Self {
            applied: image.applied(),
            ..Self::default()
        };
        for (broker, text) in proxies::address_ranges(image) {
            let known = self.by_text.get(&text).or(new.by_text.get(&text)).cloned();
            if let Some(ranges) = known.or_else(|| AddressRanges::parse(&text).ok().map(Arc::new)) {
                new.by_broker.insert(broker, Arc::clone(&ranges));
                new.by_text.insert(text, ranges);
            }
        }
        new
    }

    /// The zone to which this broker's options assign the client.
    pub(crate) fn zone<'a>(&'a self, broker: NodeId, client: Client<'a>) -> Option<&'a str> {
        named_zone(client.id).or_else(|| self.by_broker.get(&broker)?.zone_of(client.address))
    }

    pub(crate) fn has_zone(&self, client: Client<'_>) -> bool {
        let mut all = self.by_text.values();
        named_zone(client.id).is_some()
            || all.any(|ranges| ranges.zone_of(client.address).is_some())
    }
}

/// Writes this broker's static ranges whenever the metadata has others for it. Another broker's record can cause that.
pub(crate) async fn publish(node: Arc<Node>) {
    let ranges = ZoneOptions::of(&node.config().before_changes()).zone_client_address_ranges;
    let own = StaticRanges(ranges.show().unwrap_or_default());
    loop {
        let command = {
            let image = node.metadata();
            let is_stale =
                image.broker(node.id).is_some() && StaticRanges::of(&image, node.id) != own.0;
            is_stale.then(|| image.replace_service_record(&node.id.to_string(), Some(&own)))
        };
        if let Some(command) = command
            && let Err(error) = node.submit(command).await
        {
            dohle_base::debug!(%error, "cannot publish the address ranges of zones; retrying");
        }
        tokio::time::sleep(PUBLISH_INTERVAL).await;
    }
}
