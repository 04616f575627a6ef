//! Counts the work of consumer groups with many members, topics or patterns. Time is simulated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::harness::config;
use crate::command::{
    Command, ConsumerGroupHeartbeat, ConsumerGroupHeartbeatReply, Reply, Request,
};
use crate::consumer::{TopicPartitions, Visibility};
use crate::coordinator::{Coordinator, ReplyToken};
use crate::{GroupCoordinator, GroupCoordinatorShard, GroupCoordinatorState};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::{Now, Tick};
use dohle_base::types::{Offset, ProducerId, TimestampMs};
use dohle_controller::command::Command as ControllerCommand;
use dohle_controller::image::MetadataImage;
use dohle_controller::testing::{cluster_of, make, run, topic};

/// A test driver for a shard. Unlike `Harness`, it does not check every group after every step.
struct Shard {
    hard: GroupCoordinatorState,
    soft: GroupCoordinatorShard,
    image: MetadataImage,
    now_ms: u64,
}

impl Shard {
    fn new() -> Self {
        Self {
            hard: GroupCoordinatorState::default(),
            soft: GroupCoordinatorShard::new(Arc::new(config())),
            image: cluster_of(&[(1, None)]),
            now_ms: 0,
        }
    }

    fn decide(&mut self, command: Command) -> Option<Reply> {
        let now = Now {
            wall: TimestampMs(1_000_000 + self.now_ms as i64),
            tick: Tick(self.now_ms),
        };
        let mut decision = GroupCoordinator::decide(&self.hard, &mut self.soft, command, now);
        for record in &decision.records {
            self.hard.replay(record, Offset(0), ProducerId::NONE);
        }
        decision.replies.pop().map(|out| out.reply)
    }

    /// Also lets the minimum interval between pattern refreshes pass.
    fn create(&mut self, names: impl IntoIterator<Item = String>, partitions: i32) {
        let topics = names.into_iter().map(|name| topic(&name, partitions, 1));
        make(&mut self.image, topics.collect());
        self.decide(Command::Metadata(Arc::new(self.image.clone())));
        self.now_ms += 1_000;
    }

    fn delete(&mut self, name: &str) {
        let ids = Vec::from_iter(self.image.topic_id(name));
        run(&mut self.image, ControllerCommand::DeleteTopics(ids));
    }

    fn send(&mut self, heartbeat: ConsumerGroupHeartbeat) -> ConsumerGroupHeartbeatReply {
        let request = Request::ConsumerGroupHeartbeat(Box::new(heartbeat));
        let token = ReplyToken(0);
        match self.decide(Command::Request { token, request }) {
            Some(Reply::ConsumerGroupHeartbeat(reply)) => reply,
            other => panic!("unexpected response: {other:?}"),
        }
    }

    /// Prepares the heartbeat as the driver does. Returns whether it is expensive.
    fn prepare(&self, request: &ConsumerGroupHeartbeat) -> bool {
        let now = Tick(self.now_ms);
        let Some(prepare) = self.soft.prepare_heartbeat(&self.hard, request, now) else {
            return false;
        };
        prepare();
        true
    }

    /// Adds members with distinct patterns to the group `g`, and returns the next heartbeat of the last one.
    fn join_with_patterns(&mut self, members: usize) -> ConsumerGroupHeartbeat {
        let mut next = None;
        for member in numbered("m", members) {
            let reply = self.send(ConsumerGroupHeartbeat {
                subscribed_topic_regex: Some(member.as_str().into()),
                ..heartbeat("g", &member, 0)
            });
            assert_eq!(reply.error, ErrorCode::None);
            next = Some(heartbeat("g", &member, reply.member_epoch));
        }
        next.unwrap()
    }

    /// The patterns compiled and the names tested since the last call.
    fn pattern_work(&self) -> (usize, usize) {
        std::mem::take(&mut self.soft.patterns.work.lock().unwrap())
    }

    fn resolved(&self, group: &str, pattern: &str) -> Vec<&str> {
        let resolved = self.hard.consumer_group(group).unwrap().regex(pattern);
        resolved
            .unwrap()
            .topics
            .iter()
            .map(|topic| &**topic)
            .collect()
    }
}

fn heartbeat(group: &str, member: &str, epoch: i32) -> ConsumerGroupHeartbeat {
    ConsumerGroupHeartbeat {
        group_id: group.into(),
        member_id: member.into(),
        member_epoch: epoch,
        instance_id: None,
        rack_id: None,
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: None,
        subscribed_topic_regex: None,
        server_assignor: None,
        owned: Some(TopicPartitions::new()),
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        sees: Visibility(Arc::new(|_| true)),
        fresh_id: Uuid::nil(),
    }
}

fn subscribe(group: &str, pattern: &str) -> ConsumerGroupHeartbeat {
    ConsumerGroupHeartbeat {
        subscribed_topic_regex: Some(pattern.into()),
        ..heartbeat(group, "m", 0)
    }
}

fn numbered(prefix: &str, count: usize) -> impl Iterator<Item = String> {
    (0..count).map(move |number| format!("{prefix}-{number}"))
}

#[test]
fn each_pattern_is_compiled_once_and_tests_each_topic_once() {
    let mut shard = Shard::new();
    shard.create(numbered("old", 500), 1);
    let round = |shard: &mut Shard| {
        for group in 0..40 {
            let request = subscribe(&format!("g{group}"), &format!(".*-{}", group % 10));
            assert_eq!(shard.send(request).error, ErrorCode::None);
        }
        shard.pattern_work()
    };
    assert_eq!(round(&mut shard), (10, 10 * 500));
    shard.create(numbered("new", 1), 1);
    assert_eq!(round(&mut shard), (0, 10));
    assert_eq!(shard.resolved("g30", ".*-0"), ["new-0", "old-0"]);
}

#[test]
fn groups_that_share_a_pattern_are_authorized_separately() {
    let mut shard = Shard::new();
    shard.create(numbered("t", 2), 1);
    shard.send(ConsumerGroupHeartbeat {
        sees: Visibility(Arc::new(|topic| topic == "t-1")),
        ..subscribe("restricted", "t.*")
    });
    shard.send(subscribe("other", "t.*"));
    assert_eq!(shard.resolved("restricted", "t.*"), ["t-1"]);
    assert_eq!(shard.resolved("other", "t.*"), ["t-0", "t-1"]);
}

#[test]
fn cached_matches_equal_a_full_scan_while_topics_are_deleted_and_recreated() {
    let mut shard = Shard::new();
    shard.create(numbered("t", 600), 1);
    let pattern: Arc<str> = ".*[0-7]".into();
    let mut previous = shard.image.clone();
    for step in 0..150 {
        let name = format!("t-{}", step * 37 % 600);
        shard.delete(&name);
        shard.create([[name, format!("u-{step}")][step % 2].clone()], 1);
        // The driver may prepare a heartbeat with an older image.
        for image in [&shard.image, &previous] {
            let cached = shard.soft.patterns.matching(&pattern, image).unwrap();
            let names = image.topics().map(|topic| &topic.name);
            let expected = names.filter(|name| !name.ends_with(['8', '9']));
            assert!(cached.iter().eq(expected), "step {step}");
        }
        if step % 7 == 0 {
            previous = shard.image.clone();
        }
    }
}

#[test]
fn a_prepared_heartbeat_neither_compiles_nor_scans() {
    let mut shard = Shard::new();
    let too_large_to_cache = &*"[a-z]{900}".repeat(6);
    for (round, created) in [500, 300].into_iter().enumerate() {
        shard.create(numbered(&format!("t{round}"), created), 1);
        for pattern in [".*-7", too_large_to_cache] {
            let request = subscribe(pattern, pattern);
            assert!(shard.prepare(&request));
            assert_eq!(shard.pattern_work().1, created);
            assert_eq!(shard.send(request).error, ErrorCode::None);
            assert_eq!(shard.pattern_work(), (0, 0));
        }
    }
    shard.create(numbered("new", 1), 1);
    assert!(!shard.prepare(&subscribe(".*-7", ".*-7")));
    assert!(shard.prepare(&subscribe(too_large_to_cache, too_large_to_cache)));
}

#[test]
fn cheap_patterns_are_prepared_together_and_only_when_a_refresh_is_due() {
    let mut shard = Shard::new();
    shard.create(numbered("t", 5), 1);
    let request = shard.join_with_patterns(100);
    assert!(!shard.prepare(&request));
    shard.pattern_work();
    shard.create(numbered("new", 3), 1);
    shard.now_ms -= 500;
    assert!(!shard.prepare(&request));
    shard.now_ms += 500;
    assert!(shard.prepare(&request));
    assert_eq!(shard.pattern_work().1, 100 * 3);
    assert_eq!(shard.send(request).error, ErrorCode::None);
    assert_eq!(shard.pattern_work(), (0, 0));
}

#[test]
fn the_periodic_refresh_is_prepared_without_a_metadata_change() {
    let mut shard = Shard::new();
    shard.create(numbered("t", 300), 1);
    let epoch = shard.send(subscribe("g", "t.*")).member_epoch;
    let request = heartbeat("g", "m", epoch);
    assert!(!shard.prepare(&request));
    shard.now_ms += shard.soft.config.consumer.regex_refresh_interval_ms as u64;
    assert!(shard.prepare(&request));
}

#[test]
fn rejected_heartbeats_neither_add_nor_evict_patterns() {
    let mut shard = Shard::new();
    shard.create(numbered("t", 1), 1);
    shard.send(subscribe("g", "live"));
    for (group, member, epoch, pattern, is_prepared) in [
        ("absent", "m", 7, "a", false),
        ("absent", "m", -1, "b", false),
        ("g", "unknown", 7, "c", false),
        ("g", "m", 77, "d", true),
        ("g", "m", 77, "live", false),
        ("other", "m", 0, "(", true),
    ] {
        let request = ConsumerGroupHeartbeat {
            subscribed_topic_regex: Some(pattern.into()),
            ..heartbeat(group, member, epoch)
        };
        assert_eq!(shard.prepare(&request), is_prepared, "{pattern}");
        assert_ne!(shard.send(request).error, ErrorCode::None, "{pattern}");
        assert_eq!(shard.soft.patterns.patterns(), ["live"], "{pattern}");
    }
}

#[test]
fn abandoned_patterns_are_evicted() {
    let mut shard = Shard::new();
    shard.create(numbered("t", 1), 1);
    shard.send(subscribe("live", "a"));
    for pattern in numbered("p", 200) {
        assert_eq!(shard.send(subscribe("g", &pattern)).error, ErrorCode::None);
    }
    let patterns = shard.soft.patterns.patterns();
    assert!(patterns.len() < 70 && patterns[0] == "a", "{patterns:?}");
}

#[test]
fn an_image_that_shares_nothing_with_the_cached_one_is_expensive() {
    let mut shard = Shard::new();
    shard.create(numbered("t", 300), 1);
    let pattern: Arc<str> = "t-[12]".into();
    let cache = shard.soft.patterns.clone();
    cache.matching(&pattern, &shard.image).unwrap();
    shard.delete("t-1");
    assert!(!cache.is_expensive([&pattern], &shard.image));
    let mut installed = shard.image.clone();
    let topics = shard.image.topics.iter();
    let copies = topics.map(|(id, topic)| (*id, Arc::new((**topic).clone())));
    installed.topics = copies.collect();
    assert!(cache.is_expensive([&pattern], &installed));
    shard.pattern_work();
    let names = cache.matching(&pattern, &installed).unwrap();
    assert!(names.iter().map(|name| &**name).eq(["t-2"]));
    assert_eq!(shard.pattern_work(), (0, 0));
    assert!(!cache.is_expensive([&pattern], &installed));
}

#[test]
fn a_thousand_members_balance_shortly_after_the_assignment_interval() {
    const MEMBERS: usize = 1_000;
    const REVOCATION_MS: u64 = 20;
    let mut shard = Shard::new();
    shard.create(["t".to_owned()], MEMBERS as i32);
    let started = shard.now_ms;
    let size = |owned: &TopicPartitions| owned.values().map(BTreeSet::len).sum::<usize>();
    // The members join within 900 ms.
    let joins = (0..MEMBERS).map(|member| (started + member as u64 * 9 / 10, member));
    let mut due: BTreeSet<(u64, usize)> = joins.collect();
    let mut members: BTreeMap<usize, (i32, TopicPartitions)> = BTreeMap::new();
    let (mut balanced, mut heartbeats) = (0, 0);
    while balanced < MEMBERS {
        let (at, member) = due.pop_first().unwrap();
        assert!(at - started <= 1_150, "{balanced} members are balanced");
        shard.now_ms = at;
        let (epoch, owned) = members.entry(member).or_default();
        let reply = shard.send(ConsumerGroupHeartbeat {
            subscribed_topic_names: Some(["t".into()].into()),
            owned: Some(owned.clone()),
            ..heartbeat("g", &format!("m{member}"), *epoch)
        });
        assert_eq!(reply.error, ErrorCode::None);
        let before = size(owned);
        (*epoch, *owned) = (reply.member_epoch, reply.assignment.unwrap());
        balanced = balanced + usize::from(size(owned) == 1) - usize::from(before == 1);
        // Clients acknowledge a revocation without waiting for the interval.
        let wait_ms = match size(owned) < before {
            true => REVOCATION_MS,
            false => reply.heartbeat_interval_ms as u64,
        };
        due.insert((at + wait_ms, member));
        heartbeats += 1;
    }
    assert!(heartbeats <= MEMBERS * 5 / 2, "{heartbeats} heartbeats");
    assert_eq!(shard.soft.topic_hashes.computed(), 1);
    shard.hard.consumer_group("g").unwrap().check();
}

#[test]
fn a_cached_topic_hash_follows_the_metadata() {
    use crate::consumer::metadata_hash::{TopicHashes, metadata_hash};
    let (hashes, names) = (TopicHashes::default(), BTreeSet::from(["t".into()]));
    let mut image = cluster_of(&[(1, Some("a"))]);
    make(&mut image, vec![topic("t", 20, 1)]);
    let mut other_rack = image.clone();
    other_rack.brokers = cluster_of(&[(1, Some("b"))]).brokers;
    let mut more_partitions = other_rack.clone();
    let id = image.topic_id("t").unwrap();
    let mut larger = cluster_of(&[(1, Some("a"))]);
    make(&mut larger, vec![topic("t", 30, 1)]);
    let larger = larger.topic("t").unwrap().clone();
    more_partitions.topics.insert(id, larger);
    for image in [&image, &image, &other_rack, &more_partitions] {
        let hash = hashes.metadata_hash(&names, image);
        assert_eq!(hash, metadata_hash(&names, image));
    }
    assert_eq!(hashes.computed(), 3);
}
