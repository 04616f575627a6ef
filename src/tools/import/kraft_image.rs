//! Replays KRaft metadata records into an image: topics, the complete replicas of each partition, configs, users, ACLs and quotas.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use uuid::Uuid;

use dohle_controller::kraft::{
    KraftClusterRecord, KraftPartition, KraftRecord, KraftScram, Unreadable,
};
use dohle_security::acl::AclCodes;

pub(super) type Entity = Vec<(String, Option<String>)>;

#[derive(Debug, Default)]
pub(super) struct KraftImage {
    /// Sorted by id.
    pub(super) topics: BTreeMap<Uuid, KraftTopic>,
    /// Topics that were deleted since the snapshot.
    pub(super) removed: HashSet<Uuid>,
    /// By resource type and name, then by key.
    pub(super) configs: BTreeMap<(i8, String), BTreeMap<String, String>>,
    pub(super) scram: BTreeMap<(String, i8), KraftScram>,
    pub(super) quotas: BTreeMap<(Entity, String), f64>,
    pub(super) acls: BTreeMap<Uuid, AclCodes>,
    pub(super) next_producer_id: i64,
    /// The registered brokers, and whether each still runs in ZooKeeper mode.
    pub(super) brokers: BTreeMap<i32, bool>,
    migration_state: i8,
    /// The ids of the delegation tokens.
    tokens: BTreeSet<String>,
    unknown_types: BTreeSet<u32>,
    /// The records of the open metadata transaction, which take effect at its end (KIP-868).
    undecided: Option<Vec<Entry>>,
}

#[derive(Debug)]
enum Entry {
    Data(KraftRecord),
    Cluster(KraftClusterRecord),
}

#[derive(Debug, Default)]
pub(super) struct KraftTopic {
    pub(super) name: String,
    pub(super) partitions: BTreeMap<i32, PartitionState>,
}

impl KraftTopic {
    /// The replication factor. A partition has additional replicas during a reassignment.
    pub(super) fn replicas(&self) -> i16 {
        let counts = self.partitions.values().map(|state| state.replicas.len());
        i16::try_from(counts.min().unwrap_or(1)).unwrap_or(1)
    }
}

#[derive(Debug, Default)]
pub(super) struct PartitionState {
    pub(super) epoch: i32,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    elr: Vec<i32>,
    last_known_elr: Vec<i32>,
}

impl PartitionState {
    /// The nodes that have every committed record, from which Kafka would choose the next leader.
    pub(super) fn complete(&self) -> &[i32] {
        let lists = [&self.isr, &self.elr, &self.last_known_elr];
        let found = lists.into_iter().find(|nodes| !nodes.is_empty());
        found.unwrap_or(&self.replicas)
    }

    fn change(&mut self, change: KraftPartition) {
        self.epoch = change
            .epoch
            .unwrap_or(self.epoch + i32::from(change.has_leader));
        for (nodes, new) in [
            (&mut self.replicas, change.replicas),
            (&mut self.isr, change.isr),
            (&mut self.elr, change.elr),
            (&mut self.last_known_elr, change.last_known_elr),
        ] {
            if let Some(new) = new {
                *nodes = new;
            }
        }
    }
}

const TOPIC: i8 = 2;
/// The highest record type of Kafka 4.4.0.
const LAST_KNOWN_TYPE: u32 = 29;
/// The controller has not finished copying the metadata from ZooKeeper.
const PRE_MIGRATION: i8 = 2;
/// The controller has all metadata, and also writes each change to ZooKeeper.
const DUAL_WRITE: i8 = 1;

impl KraftImage {
    /// Replays the value of a metadata record.
    pub(super) fn replay(&mut self, value: &[u8]) -> Result<(), Unreadable> {
        self.replay_entry(match KraftClusterRecord::decode(value)? {
            Some(record) => Entry::Cluster(record),
            None => Entry::Data(KraftRecord::decode(value)?),
        });
        Ok(())
    }

    /// Whether ZooKeeper may have metadata that this image lacks. A rolled-back migration leaves such an image behind.
    pub(super) fn depends_on_zookeeper(&self) -> bool {
        match self.migration_state {
            PRE_MIGRATION => true,
            DUAL_WRITE => self.brokers.values().any(|uses_zookeeper| *uses_zookeeper),
            _ => false,
        }
    }

    /// The metadata that the image does not retain.
    pub(super) fn skipped(&self) -> Vec<String> {
        let mut skipped = Vec::new();
        if self.migration_state == DUAL_WRITE {
            let line = "changes that exist only in ZooKeeper. The migration to KRaft was not finalized; if it was rolled back, use dohle link instead";
            skipped.push(line.to_owned());
        }
        if !self.tokens.is_empty() {
            skipped.push("delegation tokens; create new ones".to_owned());
        }
        for kind in &self.unknown_types {
            skipped.push(format!("metadata records of the unknown type {kind}"));
        }
        skipped
    }

    fn replay_entry(&mut self, entry: Entry) {
        match (entry, &mut self.undecided) {
            (Entry::Data(KraftRecord::Begin), undecided) => *undecided = Some(Vec::new()),
            (Entry::Data(KraftRecord::Abort), undecided) => *undecided = None,
            (Entry::Data(KraftRecord::End), undecided) => {
                for entry in undecided.take().unwrap_or_default() {
                    self.replay_entry(entry);
                }
            }
            (entry, Some(undecided)) => undecided.push(entry),
            (Entry::Data(record), None) => self.apply(record),
            (Entry::Cluster(record), None) => self.apply_cluster(record),
        }
    }

    fn apply_cluster(&mut self, record: KraftClusterRecord) {
        match record {
            KraftClusterRecord::MigrationState(state) => self.migration_state = state,
            KraftClusterRecord::RegisterBroker { id, uses_zookeeper } => {
                set(&mut self.brokers, id, Some(uses_zookeeper));
            }
            KraftClusterRecord::UnregisterBroker(id) => set(&mut self.brokers, id, None),
            KraftClusterRecord::Token(id) => {
                self.tokens.insert(id);
            }
            KraftClusterRecord::RemoveToken(id) => {
                self.tokens.remove(&id);
            }
            _ => {}
        }
    }

    fn apply(&mut self, record: KraftRecord) {
        match record {
            KraftRecord::Topic { name, id } => self.topics.entry(id).or_default().name = name,
            KraftRecord::Partition(change) => {
                if let Some(topic) = self.topics.get_mut(&change.topic) {
                    let state = topic.partitions.entry(change.partition).or_default();
                    state.change(change);
                }
            }
            KraftRecord::RemoveTopic(id) => {
                self.removed.insert(id);
                if let Some(topic) = self.topics.remove(&id) {
                    self.configs.remove(&(TOPIC, topic.name));
                }
            }
            KraftRecord::Config {
                kind,
                resource,
                key,
                value,
            } => set(
                self.configs.entry((kind, resource)).or_default(),
                key,
                value,
            ),
            KraftRecord::Scram {
                user,
                mechanism,
                credential,
            } => set(&mut self.scram, (user, mechanism), credential),
            KraftRecord::Quota {
                mut entity,
                key,
                limit,
            } => {
                entity.sort();
                set(&mut self.quotas, (entity, key), limit);
            }
            KraftRecord::NextProducerId(next) => self.next_producer_id = next,
            KraftRecord::Acl { id, acl } => set(&mut self.acls, id, acl),
            KraftRecord::Other(kind) if kind > LAST_KNOWN_TYPE => {
                self.unknown_types.insert(kind);
            }
            KraftRecord::Other(_) | KraftRecord::Begin | KraftRecord::End | KraftRecord::Abort => {}
        }
    }
}

/// `None` removes the key.
fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(id: u128) -> KraftRecord {
        KraftRecord::Topic {
            name: "t".to_owned(),
            id: Uuid::from_u128(id),
        }
    }

    fn option(value: Option<&str>) -> KraftRecord {
        KraftRecord::Config {
            kind: TOPIC,
            resource: "t".to_owned(),
            key: "retention.ms".to_owned(),
            value: value.map(str::to_owned),
        }
    }

    #[test]
    fn removed_and_uncommitted_options_are_absent() {
        use KraftRecord::{Abort, Begin, End};
        let mut image = KraftImage::default();
        let mut options = |records: Vec<KraftRecord>| {
            for record in records {
                image.replay_entry(Entry::Data(record));
            }
            let all = image.configs.values().flat_map(BTreeMap::values);
            all.cloned().collect::<Vec<_>>()
        };
        assert_eq!(options(vec![topic(1), option(Some("5"))]), ["5"]);
        let again = vec![KraftRecord::RemoveTopic(Uuid::from_u128(1)), topic(2)];
        assert!(
            options(again).is_empty(),
            "the option belonged to the deleted topic"
        );
        assert!(options(vec![Begin, option(Some("6")), Abort]).is_empty());
        assert!(options(vec![Begin, option(Some("7"))]).is_empty());
        assert_eq!(options(vec![End]), ["7"]);
        assert!(options(vec![option(None)]).is_empty());
    }

    #[test]
    fn complete_replicas_are_those_that_could_lead() {
        let mut state = PartitionState::default();
        let mut change = |change| {
            state.change(change);
            (state.epoch, state.complete().to_vec())
        };
        let made = KraftPartition {
            epoch: Some(4),
            replicas: Some(vec![1, 2, 3]),
            isr: Some(vec![1, 2, 3]),
            ..KraftPartition::default()
        };
        assert_eq!(change(made), (4, vec![1, 2, 3]));
        let shrunk = KraftPartition {
            isr: Some(vec![3]),
            elr: Some(vec![2]),
            ..KraftPartition::default()
        };
        assert_eq!(change(shrunk), (4, vec![3]));
        let offline = KraftPartition {
            has_leader: true,
            isr: Some(Vec::new()),
            elr: Some(vec![2, 3]),
            ..KraftPartition::default()
        };
        assert_eq!(change(offline), (5, vec![2, 3]));
    }
}
