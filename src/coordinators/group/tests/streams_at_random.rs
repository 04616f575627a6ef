//! Streams threads join, leave, crash and lose responses at random, while coordinators change and appends fail.
//!
//! The clients behave like real ones: they report their tasks only after a change or a lost response, take time to revoke tasks, and rejoin
//! when fenced. Checked after every step: no task is active on two members, no process holds a task twice, and each member can commit for
//! its own tasks only. At the end, every task must have an owner and its standby.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::harness::{Event, Harness, config};
use super::streams::{set, topology};
use crate::command::{OffsetCommit, OffsetCommitTopic, Reply, Request};
use crate::records::Record;
use crate::streams::command::{StreamsHeartbeat, StreamsReply, StreamsRequest};
use crate::streams::task::{Duties, Role, Task};
use crate::streams::{StreamsRecord, check_commit};
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, TopicId};
use dohle_controller::testing::{cluster_of, make, topic};

const PARTITIONS: i32 = 5;
const PROCESSES: u64 = 3;

#[derive(Default)]
struct Client {
    epoch: i32,
    owned: Duties,
    /// An assignment that the client has received but not yet applied.
    received: Option<Duties>,
    /// The tasks that the coordinator is known to have received in a heartbeat.
    reported: Option<Duties>,
}

struct World {
    harness: Harness,
    clients: BTreeMap<u64, Client>,
    born: u64,
    random: SmallRng,
    has_warmed_up: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut harness = Harness::new(config());
        harness.image = cluster_of(&[(1, None)]);
        let topics = ["in", "over", "log"].map(|name| topic(name, PARTITIONS, 1));
        make(&mut harness.image, topics.into());
        set(&mut harness, "g", "streams.num.standby.replicas", "1");
        Self {
            harness,
            clients: BTreeMap::new(),
            born: 0,
            random: SmallRng::seed_from_u64(seed),
            has_warmed_up: false,
        }
    }

    fn heartbeat(&mut self, id: u64, epoch: i32) -> StreamsHeartbeat {
        let is_warm = self.random.random_bool(0.3);
        let client = &self.clients[&id];
        let at = |offset| {
            let tasks = client.owned.iter();
            Some(tasks.map(|(_, task)| (task.clone(), offset)).collect())
        };
        StreamsHeartbeat {
            group_id: "g".into(),
            member_id: id.to_string().into(),
            member_epoch: epoch,
            instance_id: id.is_multiple_of(4).then(|| format!("i{}", id % 8).into()),
            rebalance_timeout_ms: 600_000,
            topology: (epoch == 0).then(|| topology("0:in:>over;1:<over:+log", 0)),
            owned: Some(client.owned.clone())
                .filter(|owned| epoch == 0 || client.reported.as_ref() != Some(owned)),
            process_id: Some((id % PROCESSES).to_string().into()),
            offsets: at(if is_warm { 1_000_000 } else { 0 }),
            end_offsets: at(1_000_000),
            ..StreamsHeartbeat::default()
        }
    }

    fn call(&mut self, heartbeat: StreamsHeartbeat) -> StreamsReply {
        let request = StreamsRequest::Heartbeat(Box::new(heartbeat));
        self.harness.request(Request::Streams(request));
        match self.harness.take_events().pop() {
            Some(Event::Replied(_, Reply::Streams(reply))) => *reply,
            other => panic!("{other:?}"),
        }
    }

    fn beat(&mut self, id: u64, is_lost: bool) {
        let heartbeat = self.heartbeat(id, self.clients[&id].epoch);
        let reply = self.call(heartbeat);
        let stored = self.harness.hard.streams_group("g");
        let stored = stored.and_then(|group| group.member(&id.to_string()));
        let client = self.clients.get_mut(&id).unwrap();
        match reply {
            _ if is_lost => client.reported = None,
            StreamsReply::Heartbeat(Ok(reply)) => {
                assert_eq!(stored.unwrap().current.epoch, reply.member_epoch);
                client.epoch = reply.member_epoch;
                client.reported = Some(client.owned.clone());
                if let Some(assignment) = reply.assignment {
                    self.has_warmed_up |= assignment.iter().any(|duty| duty.0 == Role::Warmup);
                    client.owned.extend(assignment.iter().cloned());
                    client.received = Some(assignment);
                }
            }
            StreamsReply::Heartbeat(Err(refusal)) => match refusal.error {
                ErrorCode::NotCoordinator => client.reported = None,
                ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => {
                    *client = Client::default();
                }
                ErrorCode::UnreleasedInstanceId => {}
                _ => panic!("{refusal:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    fn catch_up(&mut self, id: u64) {
        let client = self.clients.get_mut(&id).unwrap();
        if let Some(received) = client.received.take() {
            client.owned = received;
            client.reported = None;
        }
    }

    /// A member whose session expires has effectively stopped working, because its commits are rejected.
    fn pass(&mut self, ms: u64) {
        self.harness.advance(ms);
        for event in self.harness.take_events() {
            if let Event::Logged(Record::Streams { record, .. }) = event
                && let StreamsRecord::Member(id, None) = record
                && let Some(client) = self.clients.get_mut(&id.parse().unwrap())
            {
                *client = Client::default();
            }
        }
    }

    fn step(&mut self) {
        let at = self.random.random_range(0..self.clients.len().max(1));
        let id = self.clients.keys().nth(at).copied();
        match (self.random.random_range(0..100), id) {
            (0..6, _) | (_, None) if self.clients.len() < 6 => {
                self.born += 1;
                self.clients.insert(self.born, Client::default());
            }
            (6..8, Some(id)) => drop(self.clients.remove(&id)),
            (8..11, Some(id)) => {
                let leave = self.heartbeat(id, if id.is_multiple_of(4) { -2 } else { -1 });
                self.clients.remove(&id);
                self.call(leave);
            }
            (11, _) => self.harness.reload(),
            (12..14, _) => self.harness.fail_next_append = Some(ErrorCode::NotLeaderOrFollower),
            (14..30, _) => self.pass(700),
            (30..45, Some(id)) => self.catch_up(id),
            (45..49, Some(id)) => self.beat(id, true),
            (_, Some(id)) => self.beat(id, false),
            (_, None) => {}
        }
    }

    fn may_commit(&self, id: u64, epoch: i32, task: &Task) -> bool {
        let name: Arc<str> = if *task.subtopology == *"0" {
            "in".into()
        } else {
            "over".into()
        };
        let commit = OffsetCommit {
            group_id: "g".into(),
            generation: epoch,
            member_id: id.to_string().into(),
            group_instance_id: None,
            retention_time_ms: -1,
            topics: vec![OffsetCommitTopic::single(
                name,
                TopicId::ZERO,
                task.partition,
                Offset(1),
            )],
            supports_group_id_not_found: true,
        };
        let group = self.harness.hard.streams_group("g").unwrap();
        check_commit(group, &commit, true).is_ok()
    }

    /// Returns the numbers of active and standby tasks.
    fn check(&self) -> (usize, usize) {
        let (mut owners, mut kept, mut standby) = (BTreeMap::new(), BTreeSet::new(), 0);
        for (id, client) in &self.clients {
            for (role, task) in &client.owned {
                assert!(kept.insert((id % PROCESSES, task)), "{task:?} twice");
                standby += usize::from(*role == Role::Standby);
                if *role == Role::Active {
                    assert_eq!(owners.insert(task, *id), None, "{task:?} has two owners");
                    assert!(self.may_commit(*id, client.epoch, task), "{id} {task:?}");
                }
            }
        }
        for (id, client) in self.clients.iter().filter(|(_, one)| one.epoch > 1) {
            for task in owners.keys().filter(|task| owners[*task] != *id) {
                assert!(!self.may_commit(*id, client.epoch - 1, task));
            }
        }
        (owners.len(), standby)
    }

    /// Stops injecting faults, and lets the sessions of dead members expire.
    fn settle(&mut self) {
        self.harness.fail_next_append = None;
        for id in [1_001, 1_002] {
            self.clients.insert(id, Client::default());
        }
        for _ in 0..60 {
            for id in self.clients.keys().copied().collect::<Vec<_>>() {
                self.beat(id, false);
                self.catch_up(id);
            }
            self.pass(4_000);
            self.check();
        }
    }
}

#[test]
fn a_task_has_one_owner() {
    let mut has_warmed_up = false;
    for seed in 0..30 {
        let mut world = World::new(seed);
        for _ in 0..400 {
            world.step();
            world.check();
        }
        world.settle();
        let partitions = PARTITIONS as usize;
        assert_eq!(world.check(), (2 * partitions, partitions), "seed {seed}");
        let group = world.harness.hard.streams_group("g").unwrap();
        assert_eq!(group.state(), "Stable", "seed {seed}");
        world.harness.check_against_log();
        has_warmed_up |= world.has_warmed_up;
    }
    assert!(has_warmed_up);
}
