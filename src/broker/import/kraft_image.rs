//! Replays KRaft metadata records into an image: topics, the complete replicas of each partition, configs, users, ACLs and quotas.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use dohle_controller::kraft::{KraftPartition, KraftRecord, KraftScram};
use dohle_security::acl::AclCodes;

pub(super) type Entity = Vec<(String, Option<String>)>;

#[derive(Debug, Default)]
pub(super) struct KraftImage {
    /// By id.
    pub(super) topics: BTreeMap<Uuid, KraftTopic>,
    /// Topics that were deleted since the snapshot.
    pub(super) removed: BTreeSet<Uuid>,
    /// By kind and name of the resource, then by key.
    pub(super) configs: BTreeMap<(i8, String), BTreeMap<String, String>>,
    pub(super) scram: BTreeMap<(String, i8), KraftScram>,
    pub(super) quotas: BTreeMap<(Entity, String), f64>,
    pub(super) acls: BTreeMap<Uuid, AclCodes>,
    pub(super) next_producer_id: i64,
    pub(super) has_tokens: bool,
    /// The records of a transaction of the controller, which count when it has ended (KIP-868).
    undecided: Option<Vec<KraftRecord>>,
}

#[derive(Debug, Default)]
pub(super) struct KraftTopic {
    pub(super) name: String,
    pub(super) partitions: BTreeMap<i32, PartitionState>,
}

impl KraftTopic {
    /// A partition that moves has more for a while.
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
    /// The nodes of which each has every committed record: those from which Kafka would choose the next leader.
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
const DELEGATION_TOKEN: u32 = 10;

impl KraftImage {
    pub(super) fn replay(&mut self, record: KraftRecord) {
        match (record, &mut self.undecided) {
            (KraftRecord::Begin, undecided) => *undecided = Some(Vec::new()),
            (KraftRecord::Abort, undecided) => *undecided = None,
            (KraftRecord::End, undecided) => {
                for record in undecided.take().unwrap_or_default() {
                    self.apply(record);
                }
            }
            (record, Some(undecided)) => undecided.push(record),
            (record, None) => self.apply(record),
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
            KraftRecord::Other(kind) => self.has_tokens |= kind == DELEGATION_TOKEN,
            KraftRecord::Begin | KraftRecord::End | KraftRecord::Abort => {}
        }
    }
}

/// `None` removes it.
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
    fn what_was_removed_or_never_decided_is_not_there() {
        use KraftRecord::{Abort, Begin, End};
        let mut image = KraftImage::default();
        let mut options = |records: Vec<KraftRecord>| {
            records.into_iter().for_each(|record| image.replay(record));
            let all = image.configs.values().flat_map(BTreeMap::values);
            all.cloned().collect::<Vec<_>>()
        };
        assert_eq!(options(vec![topic(1), option(Some("5"))]), ["5"]);
        let again = vec![KraftRecord::RemoveTopic(Uuid::from_u128(1)), topic(2)];
        assert!(options(again).is_empty(), "it is of the old one");
        assert!(options(vec![Begin, option(Some("6")), Abort]).is_empty());
        assert!(options(vec![Begin, option(Some("7"))]).is_empty());
        assert_eq!(options(vec![End]), ["7"]);
        assert!(options(vec![option(None)]).is_empty());
    }

    #[test]
    fn who_has_everything_is_who_could_lead() {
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
