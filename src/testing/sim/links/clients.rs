//! Producers and consumer groups on both clusters. Both clusters have issued producer id 0.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{Body, GROUPS, Log, Record, Stored, partitions};
use super::mutation::Mutation;
use super::world::World;
use dohle_base::types::{ProducerId, TopicPartition};
use dohle_controller::command::{AllocateProducerIds, Command, Reply};
use dohle_controller::image::MetadataImage;
use dohle_controller::links::MirrorState;
use dohle_controller::{producer_ids, testing};
use dohle_links_logic::mirrored_commits::Commit;

const SOURCE_PRODUCER: i64 = 0;

#[derive(Debug)]
pub(super) struct Clients {
    next_value: u64,
    source_sequences: BTreeMap<TopicPartition, i32>,
    /// The producer id of the local transactional id, which was first used before the link.
    producer: ProducerId,
    sequences: BTreeMap<TopicPartition, i32>,
    /// The partitions of the open local transaction.
    transaction: BTreeSet<TopicPartition>,
}

fn allocate(image: &mut MetadataImage) -> ProducerId {
    let broker = image.brokers().find(|broker| broker.is_active()).unwrap();
    let command = Command::AllocateProducerIds(AllocateProducerIds {
        broker: broker.id,
        broker_epoch: broker.epoch,
    });
    match testing::run(image, command) {
        Reply::ProducerIds(block) => block.unwrap().first,
        other => panic!("{other:?}"),
    }
}

fn next_sequence(sequences: &mut BTreeMap<TopicPartition, i32>, partition: &TopicPartition) -> i32 {
    let next = sequences.entry(partition.clone()).or_insert(0);
    std::mem::replace(next, *next + 1)
}

impl Clients {
    pub(super) fn new(image: &mut MetadataImage) -> Self {
        Self {
            next_value: 0,
            source_sequences: BTreeMap::new(),
            producer: allocate(image),
            sequences: BTreeMap::new(),
            transaction: BTreeSet::new(),
        }
    }

    pub(super) fn on_topic_deleted(&mut self, name: &str) {
        self.transaction.retain(|it| &*it.topic != name);
        self.sequences.retain(|it, _| &*it.topic != name);
    }
}

impl World {
    /// If `ends_transactions` is false, the open transactions stay open.
    pub(super) fn run_producers(&mut self, ends_transactions: bool) -> Result<(), String> {
        let partition = self.pick_partition();
        let state = self.mirror_state(&partition.topic);
        let is_stray = matches!(state, Some(MirrorState::Promoting | MirrorState::Own));
        let may_write = self.now < self.profile.source_writes_until
            && !self.source.is_down
            && (!is_stray || self.profile.has_stray_producers);
        let rate = if self.now < 3_000 { 700 } else { 150 };
        if may_write && self.chance.permille(rate) {
            let transaction = self.chance.permille(300).then(|| {
                let sequences = &mut self.clients.source_sequences;
                (SOURCE_PRODUCER, next_sequence(sequences, &partition))
            });
            let body = self.new_record(transaction);
            self.source.append(&partition, body, self.now, false);
        }
        if ends_transactions && self.chance.permille(80) {
            let commits = self.chance.permille(700);
            self.end_source_transaction(commits);
        }
        if ends_transactions && self.chance.permille(200) {
            let commits = self.chance.permille(700) && !self.is_failed_attempt();
            self.end_local_transaction(commits);
        }
        let is_writable = self.leader(&partition).is_some() && !self.is_mirrored(&partition);
        let is_stopped = self.is_finishing() && !self.profile.has_stray_producers;
        if is_writable && !is_stopped && self.chance.permille(300) {
            self.produce_locally(&partition)?;
        }
        Ok(())
    }

    fn is_failed_attempt(&self) -> bool {
        self.profile.aborts_first_attempt && self.history.counts.get("link created") <= Some(&1)
    }

    fn new_record(&mut self, transaction: Option<(i64, i32)>) -> Body {
        self.clients.next_value += 1;
        Body::Data {
            value: self.clients.next_value,
            bytes: if self.profile.has_large_records {
                400 << 10
            } else {
                100
            },
            transaction,
        }
    }

    fn end_source_transaction(&mut self, commits: bool) {
        for partition in partitions() {
            let log = &self.source.logs[&partition];
            for producer in log.open_transactions(log.end()).into_keys() {
                let marker = Body::Marker { producer, commits };
                self.source.append(&partition, marker, self.now, false);
            }
        }
    }

    fn produce_locally(&mut self, partition: &TopicPartition) -> Result<(), String> {
        let is_transactional = self.is_failed_attempt() || self.chance.permille(400);
        let transaction = is_transactional.then(|| {
            let clients = &mut self.clients;
            if clients.transaction.is_empty()
                && producer_ids::supersedes(self.image.next_producer_id(), clients.producer)
                && self.mutation != Mutation::KeepOldProducerId
            {
                clients.producer = allocate(&mut self.image);
            }
            clients.transaction.insert(partition.clone());
            (
                clients.producer.0,
                next_sequence(&mut clients.sequences, partition),
            )
        });
        let is_duplicate = |record: &Record| matches!(record.body, Body::Data { transaction: stored @ Some(_), .. } if stored == transaction);
        if self.logs[partition].records.iter().any(is_duplicate) {
            return Err(format!(
                "{partition}: batch {transaction:?} is acknowledged but not stored, because it looks like a duplicate"
            ));
        }
        let body = self.new_record(transaction);
        self.append_locally(partition, body).replicate();
        Ok(())
    }

    pub(super) fn append_locally(&mut self, partition: &TopicPartition, body: Body) -> &mut Log {
        let record = Record {
            body,
            epoch: self.state(partition).unwrap().leader_epoch.0,
            time: self.now,
            is_local: true,
        };
        let log = self.logs.get_mut(partition).unwrap();
        log.records.push(record);
        log
    }

    fn end_local_transaction(&mut self, commits: bool) {
        let producer = self.clients.producer.0;
        for partition in std::mem::take(&mut self.clients.transaction) {
            let marker = Body::Marker { producer, commits };
            self.append_locally(&partition, marker).replicate();
        }
    }

    pub(super) fn run_consumers(&mut self) {
        let (group, partition) = (self.chance.pick(&GROUPS).unwrap(), self.pick_partition());
        if self.chance.permille(30) {
            let active = match self.chance.permille(500) {
                true => &mut self.source.active,
                false => &mut self.active,
            };
            if !active.remove(group) && self.chance.permille(300) {
                active.insert(group);
            }
        }
        let key = (group, partition.clone());
        let rate = if self.now < 3_000 { 400 } else { 25 };
        if !self.source.is_down && self.chance.permille(rate) {
            let end = self.source.logs[&partition].end();
            let before = self.source.offsets.get(&key).map(|it| it.commit.offset);
            let offset = match self.chance.below(10) {
                0 => end + 1_000,
                1..=3 => before.unwrap_or(end),
                _ => self.chance.below(end as u64 + 1) as i64,
            };
            let stored = self.new_commit(offset, self.source.epochs[&partition]);
            self.log_event(format_args!("source commit {key:?}: {offset}"));
            self.source.offsets.insert(key.clone(), stored);
            self.history
                .moved_on_source
                .insert(key.clone(), (self.now, offset > end));
        }
        let is_promoted = self.mirror_state(&partition.topic) == Some(MirrorState::Own);
        if let Some(log) = self.logs.get(&partition)
            && self.chance.permille(if is_promoted { 60 } else { 3 })
        {
            let offset = self.chance.below(log.high_watermark as u64 + 1) as i64;
            let stored = self.new_commit(offset, -1);
            self.log_event(format_args!("local commit {key:?}: {offset}"));
            self.offsets.insert(key.clone(), stored);
            self.history.moved_here.insert(key, self.now);
            self.history.unnoticed.insert(group);
        }
    }

    fn new_commit(&self, offset: i64, leader_epoch: i32) -> Stored {
        let commit = Commit {
            offset,
            leader_epoch,
            metadata: self.now.to_string().into(),
        };
        Stored {
            commit,
            time: self.now,
        }
    }

    pub(super) fn stop_clients(&mut self) {
        self.end_source_transaction(false);
        self.end_local_transaction(true);
        self.source.active.clear();
        self.active.clear();
    }
}
