//! Checks that a client sees one leader per epoch. Each change of the model's metadata becomes a proposal, to which the controller's code adds epochs.

use std::collections::BTreeMap;

use super::broker::Metadata;
use super::mutation::Mutation;
use super::partition::PARTITIONS;
use super::world::{World, ZONES, zone_of};
use dohle_base::config::transport_options::TRANSPORT;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId};
use dohle_controller::partitions::proxies::raise_epochs;
use dohle_controller::records::{
    BrokerChangeRecord, ConfigRecord, ConfigResourceType, PartitionChangeRecord,
};
use dohle_controller::testing::{cluster_of, commit, make, topic};
use dohle_controller::{MetadataImage, Record};

const TOPIC: &str = "t";

pub(super) struct Epochs {
    image: MetadataImage,
    committed: Option<Metadata>,
    /// By partition, client zone and epoch.
    shown: BTreeMap<(usize, i32, LeaderEpoch), NodeId>,
}

impl Epochs {
    pub(super) fn new(nodes: &[NodeId]) -> Self {
        let rack = |node: &NodeId| (node.0, Some(["a", "b", "c"][zone_of(*node) as usize]));
        let mut image = cluster_of(&nodes.iter().map(rack).collect::<Vec<_>>());
        make(&mut image, vec![topic(TOPIC, PARTITIONS as i32, 1)]);
        Self {
            image,
            committed: None,
            shown: BTreeMap::new(),
        }
    }
}

impl World {
    /// Call before a broker copies the current metadata.
    pub(super) fn commit_metadata(&mut self) {
        let new = self.metadata;
        let old = self.epochs.committed.replace(new);
        if old == Some(new) {
            return;
        }
        let mut records = self.records_since(old);
        if self.mutation != Mutation::KeepEpoch {
            raise_epochs(&self.epochs.image, &mut records);
        }
        commit(&mut self.epochs.image, &records);
        for index in 0..PARTITIONS {
            let state = self
                .epochs
                .image
                .partition(TOPIC, PartitionId(index as i32));
            let epoch = state.unwrap().leader_epoch;
            for zone in 0..ZONES {
                let leader = self.proxy(new, index, zone).unwrap_or(new.leaders[index]);
                if *self
                    .epochs
                    .shown
                    .entry((index, zone, epoch))
                    .or_insert(leader)
                    != leader
                {
                    self.history.fail(format!(
                        "zone {zone} sees two leaders of partition {index} in {epoch:?}"
                    ));
                }
            }
        }
    }

    fn records_since(&self, old: Option<Metadata>) -> Vec<Record> {
        let (image, new, mut records) = (&self.epochs.image, self.metadata, Vec::new());
        if old.map(|old| old.uses_bucket) != Some(new.uses_bucket) {
            records.push(Record::Config(ConfigRecord {
                resource_type: ConfigResourceType::Topic,
                resource_name: TOPIC.into(),
                key: TRANSPORT.into(),
                value: new.uses_bucket.then(|| "bucket".into()),
            }));
        }
        for broker in image.brokers() {
            let is_inactive = new.inactive == Some(broker.id);
            if broker.in_controlled_shutdown != is_inactive {
                records.push(Record::BrokerChange(BrokerChangeRecord {
                    id: broker.id,
                    epoch: broker.epoch,
                    fenced: None,
                    in_controlled_shutdown: Some(is_inactive),
                    directories: None,
                    cordoned_directories: None,
                    draining: None,
                    unsettled: None,
                    disk_health: None,
                }));
            }
        }
        let topic = image.topic(TOPIC).unwrap();
        for (index, (id, state)) in topic.partitions().enumerate() {
            let (leader, isr) = (new.leaders[index], self.isr(new, index));
            if leader != state.leader || *isr != *state.isr {
                records.push(Record::PartitionChange(PartitionChangeRecord {
                    leader: (leader != state.leader).then_some(leader),
                    replicas: Some(self.partitions[index].replicas.as_slice().into()),
                    isr: Some(isr.as_slice().into()),
                    ..PartitionChangeRecord::new(topic.id, id)
                }));
            }
        }
        records
    }
}
