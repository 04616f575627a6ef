//! Reads the records of metadata format 11 and earlier, which had no kinds for the following.
//!
//! | record | stored as |
//! | --- | --- |
//! | `Tier`, `QuorumSet` | a config of the type `BROKER_LOGGER`, whose resource name is the partition, and whose value is CBOR in base64 |
//! | `Ownership` | the same, as a config of the broker `bucket.owner` |
//! | `Service` | the same, as a config of the broker `service/NAME/KEY` |
//! | `ProducerIdFloor` | a number, as a config of the broker `producer.id.floor` |
//! | a directory's health | an entry among the cordoned directories: its id rotated left by 16 bits, XOR `DISK_MARK`, XOR a code |

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use minicbor::Decode;
use minicbor::bytes::ByteVec;

use crate::brokers::disk_health::{DiskHealth, DiskReports, Room, Speed};
use crate::records::ConfigResourceType::{Broker, BrokerLogger};
use crate::records::services::{RecordKey, ServiceKey};
use crate::records::{ConfigRecord, DirectoryId, Record};

pub(crate) const TIER: &str = "remote.tier";
pub(crate) const QUORUM_SET: &str = "quorum.set";
pub(crate) const OWNERSHIP: &str = "bucket.owner";
pub(crate) const FLOOR: &str = "producer.id.floor";
pub(crate) const SERVICE_PREFIX: &str = "service/";
/// "dohle.diskstat" in ASCII. The low 16 bits hold the code.
const DISK_MARK: u128 = 0x646f_686c_652e_6469_736b_7374_6174_0000;

pub(crate) fn bytes_of(text: &str) -> Option<ByteVec> {
    STANDARD_NO_PAD.decode(text).ok().map(ByteVec::from)
}

pub(crate) fn decode<T: for<'a> Decode<'a, ()>>(text: &str) -> Option<T> {
    minicbor::decode(&bytes_of(text)?).ok()
}

/// The outer `None` means that a value is present, but invalid.
pub(crate) fn optional<T>(text: Option<&str>, read: fn(&str) -> Option<T>) -> Option<Option<T>> {
    text.map_or(Some(None), |text| read(text).map(Some))
}

pub(crate) fn service_key(resource_name: &str) -> Option<ServiceKey> {
    let (name, key) = resource_name
        .strip_prefix(SERVICE_PREFIX)?
        .split_once('/')?;
    let (name, key) = (name.to_owned(), key.to_owned());
    Some(ServiceKey { name, key })
}

/// Returns the record with its real kind. Disk health needs the image, so `take_disk_reports` converts it during the replay.
pub fn record(stored: Record) -> Record {
    match &stored {
        Record::Config(config) => real_record(config).unwrap_or(stored),
        _ => stored,
    }
}

fn real_record(config: &ConfigRecord) -> Option<Record> {
    let (name, value) = (config.resource_name.as_str(), config.value.as_deref());
    Some(match (config.resource_type, config.key.as_str()) {
        (BrokerLogger, TIER) => Record::Tier(RecordKey::from_text(name)?, optional(value, decode)?),
        (BrokerLogger, QUORUM_SET) => {
            Record::QuorumSet(RecordKey::from_text(name)?, optional(value, decode)?)
        }
        (Broker, _) if name == OWNERSHIP => Record::Ownership(decode(value?)?),
        (Broker, _) if name == FLOOR => Record::ProducerIdFloor(value?.parse().ok()?),
        (Broker, _) => Record::Service(service_key(name)?, optional(value, bytes_of)?),
        _ => return None,
    })
}

/// The entry of a directory with the code 0. The rotation gives distinct entries to ids that differ only in their last bits.
pub(crate) fn disk_entry(directory: DirectoryId) -> u128 {
    directory.0.as_u128().rotate_left(16) ^ DISK_MARK
}

fn disk_health(code: u16) -> DiskHealth {
    DiskHealth {
        speed: match code >> 12 {
            1 => Speed::Slow,
            2 => Speed::Recovering,
            3 => Speed::Stalled,
            _ => Speed::Normal,
        },
        room: match code >> 8 & 0xf {
            1 => Room::Low,
            2 => Room::Exhausted,
            _ => Room::Enough,
        },
        level: code.to_be_bytes()[1],
    }
}

/// Removes the reports about the `online` directories from a list of cordoned ones, and returns them.
pub(crate) fn take_disk_reports(
    cordoned: &mut Vec<DirectoryId>,
    online: &[DirectoryId],
) -> DiskReports {
    let mut reports = Vec::new();
    cordoned.retain(|entry| {
        let report = online.iter().find_map(|directory| {
            let code = u16::try_from(entry.0.as_u128() ^ disk_entry(*directory)).ok()?;
            Some((*directory, disk_health(code)))
        });
        reports.extend(report);
        report.is_none()
    });
    reports
}
