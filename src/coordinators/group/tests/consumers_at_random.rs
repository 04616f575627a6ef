//! Consumers join, leave, crash and lose responses at random. No two may ever own the same partition.
//!
//! The clients behave like real ones: they revoke partitions as soon as they are told to, report that in the next heartbeat, and rejoin when
//! fenced. After every step, each live client must own its partitions exclusively and be able to commit them. At the end, every partition
//! must have an owner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::harness::{Event, Harness, config};
use crate::command::{
    Command, ConsumerGroupHeartbeat, OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, Reply,
    Request,
};
use crate::consumer::{TopicPartitions, Visibility};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, TopicId};
use dohle_controller::testing::{cluster_of, make, topic};

const PARTITIONS: i32 = 7;

#[derive(Default)]
struct Client {
    epoch: i32,
    owned: TopicPartitions,
}

struct World {
    harness: Harness,
    clients: BTreeMap<u64, Client>,
    born: u64,
    seed: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut harness = Harness::new(config());
        harness.image = cluster_of(&[(1, None)]);
        make(&mut harness.image, vec![topic("t", PARTITIONS, 1)]);
        harness.command(Command::Metadata(Arc::new(harness.image.clone())));
        Self {
            harness,
            clients: BTreeMap::new(),
            born: 0,
            seed,
        }
    }

    fn random(&mut self, below: u64) -> u64 {
        self.seed = self
            .seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.seed >> 33) % below
    }

    fn call(&mut self, request: Request) -> Reply {
        self.harness.request(request);
        let replies = self.harness.take_events().into_iter();
        let mut replies = replies.filter_map(|event| match event {
            Event::Replied(_, reply) => Some(reply),
            Event::Logged(_) => None,
        });
        replies.next().unwrap()
    }

    fn beat(&mut self, id: u64, epoch: i32, is_heard: bool) {
        let client = &self.clients[&id];
        let joins = epoch == 0;
        let request = ConsumerGroupHeartbeat {
            group_id: "g".into(),
            member_id: format!("m{id}").into(),
            member_epoch: epoch,
            instance_id: None,
            rack_id: None,
            rebalance_timeout_ms: 600_000,
            subscribed_topic_names: Some(vec!["t".into()]),
            subscribed_topic_regex: None,
            server_assignor: (id.is_multiple_of(3)).then(|| "range".into()),
            owned: Some(if joins {
                TopicPartitions::new()
            } else {
                client.owned.clone()
            }),
            client_id: "c".into(),
            client_host: "/127.0.0.1".into(),
            sees: Visibility(Arc::new(|_| true)),
            fresh_id: Uuid::nil(),
        };
        let reply = self.call(Request::ConsumerGroupHeartbeat(Box::new(request)));
        let Reply::ConsumerGroupHeartbeat(reply) = reply else {
            panic!("{reply:?}");
        };
        let client = self.clients.get_mut(&id).unwrap();
        match reply.error {
            _ if !is_heard => {}
            ErrorCode::None => {
                client.epoch = reply.member_epoch;
                if let Some(assignment) = reply.assignment {
                    client.owned = assignment;
                }
            }
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId => {
                *client = Client::default()
            }
            ErrorCode::CoordinatorNotAvailable => {}
            error => panic!("{error}"),
        }
    }

    fn step(&mut self) {
        let ids: Vec<u64> = self.clients.keys().copied().collect();
        let chosen = match ids.len() {
            0 => None,
            count => Some(ids[self.random(count as u64) as usize]),
        };
        match (self.random(40), chosen) {
            (0..3, _) | (_, None) if self.clients.len() < 9 => {
                self.born += 1;
                self.clients.insert(self.born, Client::default());
                self.beat(self.born, 0, true);
            }
            (3, Some(id)) => {
                self.beat(id, -1, false);
                self.clients.remove(&id);
            }
            // The client dies, and its session expires while the others continue.
            (4, Some(id)) => {
                self.clients.remove(&id);
                for _ in 0..4 {
                    self.harness.advance(15_000);
                    self.heartbeat_all();
                }
            }
            (5, _) => self.harness.fail_next_append = Some(ErrorCode::NotEnoughReplicas),
            (6, _) => self.harness.reload(),
            (7..10, Some(id)) => self.beat(id, self.clients[&id].epoch, false),
            (_, Some(id)) => self.beat(id, self.clients[&id].epoch, true),
            _ => {}
        }
        let pause = self.random(800);
        self.harness.advance(pause);
        self.check();
    }

    fn heartbeat_all(&mut self) {
        for id in self.clients.keys().copied().collect::<Vec<_>>() {
            self.beat(id, self.clients[&id].epoch, true);
        }
    }

    fn check(&mut self) {
        let mut taken: BTreeSet<(TopicId, i32)> = BTreeSet::new();
        for client in self.clients.values() {
            for (topic, partitions) in &client.owned {
                for partition in partitions {
                    assert!(
                        taken.insert((*topic, *partition)),
                        "{partition} is read twice"
                    );
                }
            }
        }
    }

    /// A client may commit any partition that it owns, even if it has not yet seen its latest epoch.
    fn commit(&mut self) {
        self.harness.fail_next_append = None;
        for id in self.clients.keys().copied().collect::<Vec<_>>() {
            let client = &self.clients[&id];
            let topics = client
                .owned
                .iter()
                .map(|(topic_id, partitions)| OffsetCommitTopic {
                    name: "t".into(),
                    topic_id: *topic_id,
                    partitions: partitions
                        .iter()
                        .map(|partition| OffsetCommitPartition {
                            partition: *partition,
                            offset: Offset(1),
                            leader_epoch: LeaderEpoch::UNKNOWN,
                            metadata: "".into(),
                        })
                        .collect(),
                });
            let commit = OffsetCommit {
                group_id: "g".into(),
                generation: client.epoch,
                member_id: format!("m{id}").into(),
                group_instance_id: None,
                retention_time_ms: -1,
                topics: topics.collect(),
                supports_group_id_not_found: true,
            };
            if commit.generation == 0 {
                continue;
            }
            let Reply::OffsetCommit(topics) = self.call(Request::OffsetCommit(commit)) else {
                panic!("no answer to a commit");
            };
            let mut answers = topics.iter().flat_map(|topic| &topic.partitions);
            assert!(
                answers.all(|(_, error)| *error == ErrorCode::None),
                "{topics:?}"
            );
        }
    }
}

#[test]
fn every_partition_has_exactly_one_consumer() {
    for seed in 0..60 {
        let mut world = World::new(seed);
        for step in 0..150 {
            world.step();
            if step % 10 == 0 {
                world.commit();
            }
        }
        world.harness.fail_next_append = None;
        for _ in 0..16 {
            world.harness.advance(8_000);
            world.heartbeat_all();
            world.check();
        }
        let owned = world
            .clients
            .values()
            .flat_map(|client| client.owned.values());
        let owned: usize = owned.map(BTreeSet::len).sum();
        assert!(
            world.clients.is_empty() || owned == PARTITIONS as usize,
            "seed {seed}: {owned}"
        );
        world.harness.check_against_log();
    }
}
