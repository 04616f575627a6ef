//! Encodes an image as the records that rebuild it, for the body of a metadata snapshot. Proposals use the same encoding for their records.
//! `zab_log` handles framing, checksums and files.

use minicbor::decode::Decoder;
use minicbor::encode::Encoder;

use crate::image::MetadataImage;
use crate::image::delta::MetadataDelta;
use crate::image::replay::ReplayError;
use crate::previous_release::stored_record;
use crate::records::*;
use crate::{migrate, releases};
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::types::{ProducerId, Zxid};

/// Why bytes cannot be loaded as metadata records.
#[derive(Debug, thiserror::Error)]
pub enum RecordsError {
    #[error(
        "cannot decode metadata records ({0}): they are corrupt or were written by a newer version"
    )]
    Decode(#[from] minicbor::decode::Error),
    #[error("inconsistent metadata records: {0}")]
    Replay(#[from] ReplayError),
}

/// Appends the payload of a proposal to `into`.
pub fn encode_records(records: &[Record], format: ClusterFormat, into: &mut Vec<u8>) {
    let mut encoder = Encoder::new(into);
    for record in records {
        write(&mut encoder, &stored_record(record, format));
    }
}

pub fn decode_records(bytes: &[u8]) -> Result<Vec<Record>, RecordsError> {
    let mut decoder = Decoder::new(bytes);
    let mut records = Vec::new();
    while decoder.position() < bytes.len() {
        records.push(migrate::records::record(decoder.decode()?));
    }
    Ok(records)
}

fn write(encoder: &mut Encoder<&mut Vec<u8>>, record: &Record) {
    // Writing to a `Vec` cannot fail.
    let written: Result<_, minicbor::encode::Error<core::convert::Infallible>> =
        encoder.encode(record);
    debug_assert!(written.is_ok());
}

impl MetadataImage {
    /// The body of a snapshot: equal images give equal bytes.
    pub fn to_snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1024 + 48 * self.partition_count());
        let mut encoder = Encoder::new(&mut bytes);
        self.for_each_record(|record| write(&mut encoder, &stored_record(&record, self.format)));
        bytes
    }

    /// The image a snapshot holds, as of `applied`.
    pub fn from_snapshot(bytes: &[u8], applied: Zxid) -> Result<Self, RecordsError> {
        let mut image = MetadataImage::default();
        let mut delta = MetadataDelta::default();
        let mut decoder = Decoder::new(bytes);
        while decoder.position() < bytes.len() {
            let record = migrate::records::record(decoder.decode()?);
            image.replay(applied, &record, &mut delta)?;
        }
        image.applied = applied;
        Ok(image)
    }

    fn for_each_record(&self, mut write: impl FnMut(Record)) {
        if self.format == ClusterFormat::Current {
            write(Record::Format(releases::NEWEST));
        }
        if let Some(cluster_id) = &self.cluster_id {
            let cluster_id = cluster_id.to_string();
            write(Record::Cluster(ClusterRecord {
                cluster_id,
                founding: self.founding,
            }));
        }
        for (name, level) in self.features() {
            let name = name.to_owned();
            write(Record::FeatureLevel(FeatureLevelRecord { name, level }));
        }
        for broker in self.brokers() {
            write(Record::RegisterBroker(RegisterBrokerRecord {
                id: broker.id,
                incarnation: broker.incarnation,
                epoch: Some(broker.epoch),
                endpoints: broker.endpoints.clone(),
                rack: broker.rack.clone(),
                fenced: broker.fenced,
                in_controlled_shutdown: broker.in_controlled_shutdown,
                features: broker.features.clone(),
                directories: broker.directories.clone(),
                cordoned_directories: (!broker.cordoned_directories.is_empty())
                    .then(|| broker.cordoned_directories.clone()),
                draining: broker.draining.then_some(true),
                unsettled: broker.unsettled.then_some(true),
                observes: broker.observes.then_some(true),
                reads: Some(broker.reads),
                durable_acks: broker.durable_acks,
                process_key: broker.process_key.clone(),
                ensemble_certificate: broker.ensemble_certificate.clone(),
                lease_ms: broker.lease_ms,
                disk_health: Some(broker.disk_health.clone()),
            }));
        }
        for topic in self.topics() {
            write(Record::Topic(TopicRecord {
                name: topic.name.to_string(),
                id: topic.id,
            }));
            for (index, partition) in topic.partitions() {
                write(Record::Partition(partition.to_record(topic.id, index)));
                if let Some(set) = partition.quorum() {
                    write(Record::QuorumSet((topic.id, index), Some(set.clone())));
                }
            }
        }
        for (kind, resources) in &self.configs {
            for (name, overrides) in resources {
                for (key, value) in overrides.iter() {
                    write(Record::config(
                        *kind,
                        name.to_string(),
                        key.clone(),
                        value.clone(),
                    ));
                }
            }
        }
        self.security
            .records()
            .for_each(|record| write(Record::Security(record)));
        self.links
            .records()
            .for_each(|record| write(Record::Link(record)));
        if *self.ownership() != Default::default() {
            write(self.ownership().record());
        }
        if self.producer_id_floor > 0 {
            write(Record::ProducerIdFloor(self.producer_id_floor));
        }
        for (key, head) in self.tiers() {
            write(crate::tiers::record(key, Some(head)));
        }
        self.stored_service_records().for_each(&mut write);
        for (node, last) in &self.requests {
            write(Record::Request(RequestRecord {
                node: *node,
                incarnation: last.incarnation,
                seq: last.seq,
                reply: None,
            }));
        }
        if self.next_producer_id > ProducerId(0) {
            write(Record::ProducerIds(ProducerIdsRecord {
                broker: dohle_base::types::NodeId::NONE,
                broker_epoch: Zxid::ZERO,
                next_producer_id: self.next_producer_id,
            }));
        }
    }
}
