//! This node's use of its partition capacity, for the metrics and `dohle explain`.

use std::collections::BTreeMap;

use crate::node::Node;
use dohle_base::cold::CollectMap;
use dohle_base::memory::budget;
use dohle_controller::brokers::capacity::{self, Capacity};
use dohle_explain::capacity::CapacityUse;

pub fn of(node: &Node) -> CapacityUse {
    let (image, capacity) = (
        node.metadata(),
        Capacity::configured(&node.config(), budget().limit_bytes()),
    );
    let capacity = capacity.with_reported_state(&image, node.id);
    let limit_bytes = capacity.usable_bytes(&image);
    CapacityUse {
        used_bytes: capacity.needed_bytes(&image, node.id),
        limit_bytes,
        is_reduced: limit_bytes < capacity.bytes,
        replicas: image.load(node.id).replicas,
        is_admin_only: node.is_admin_only,
    }
}

pub(super) fn of_controllers(node: &Node) -> BTreeMap<i32, CapacityUse> {
    let image = node.metadata();
    let controllers = image
        .service_records::<Capacity>()
        .filter(|(id, _)| image.broker(*id).is_none() && image.load(*id).replicas == 0);
    let usages = controllers.map(|(id, capacity)| {
        let usage = CapacityUse {
            used_bytes: capacity.needed_bytes(&image, id),
            limit_bytes: capacity.usable_bytes(&image),
            ..CapacityUse::default()
        };
        (id.0, usage)
    });
    usages.collect_map()
}

pub(super) fn of_admin_only_brokers(node: &Node) -> BTreeMap<i32, CapacityUse> {
    let image = node.metadata();
    let brokers = capacity::admin_only_brokers(&image).map(|(id, capacity)| {
        let usage = CapacityUse {
            used_bytes: capacity.needed_bytes(&image, id),
            limit_bytes: capacity.bytes,
            is_reduced: false,
            replicas: image.load(id).replicas,
            is_admin_only: true,
        };
        (id.0, usage)
    });
    brokers.collect_map()
}
