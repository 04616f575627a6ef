//! Tests a node's coordinators over real in-memory partitions: elections, loading and topic deletion.

use super::*;
use dohle_base::config::broker::Origin;
use dohle_base::disk::memory::MemStorage;
use dohle_base::types::TopicId;
use dohle_controller::command::Command as ControllerCommand;
use dohle_controller::records::{PartitionChangeRecord, Record};
use dohle_controller::testing::{cluster_of, commit as commit_metadata, make, run, topic};
use dohle_group::command::{OffsetCommit, OffsetCommitTopic, OffsetFetch};
use dohle_partition_driver::testing::{ME, TestNode};

fn config() -> BrokerConfig {
    let mut config = BrokerConfig::default();
    let partitions = ("offsets.topic.num.partitions", "2");
    let segments = ("offsets.topic.segment.bytes", "1048576");
    for (name, value) in [partitions, segments] {
        config.set_static(name, value, Origin::File).unwrap();
    }
    config
}

struct Coordinators {
    broker: TestNode,
    groups: Arc<GroupCoordinators>,
}

impl Coordinators {
    /// A node that leads both partitions of `__consumer_offsets`.
    async fn start() -> Coordinators {
        let image = cluster_of(&[(1, None), (2, None)]);
        let broker = TestNode::empty(Arc::new(MemStorage::default()), image);
        broker.config.store(Arc::new(config()));
        let groups = GroupCoordinators::new(ME, broker.config.clone(), broker.partitions.clone());
        let mut node = Coordinators { broker, groups };
        assert_eq!(
            fetch_error(node.fetch("a").await),
            ErrorCode::NotCoordinator
        );
        make(&mut node.broker.image, vec![topic(CONSUMER_OFFSETS, 2, 1)]);
        node.elect(ME);
        node.loaded().await;
        node
    }

    fn apply(&self, delta: &MetadataDelta) {
        self.broker.apply(delta);
        self.groups
            .apply(&Arc::new(self.broker.image.clone()), delta);
    }

    /// Makes `leader` the leader of both partitions, in a new epoch.
    fn elect(&mut self, leader: NodeId) {
        let topic_id = self.broker.image.topic_id(CONSUMER_OFFSETS).unwrap();
        for index in 0..2 {
            let mut change = PartitionChangeRecord::new(topic_id, PartitionId(index));
            change.replicas = Some([NodeId(1), NodeId(2)].into_iter().collect());
            change.isr = Some([leader].into_iter().collect());
            change.leader = Some(leader);
            commit_metadata(&mut self.broker.image, &[Record::PartitionChange(change)]);
        }
        self.apply(&MetadataDelta::whole(&self.broker.image));
    }

    /// Waits until every shard is loaded.
    async fn loaded(&self) {
        while self.groups.list(ListGroups::default()).await
            == Err(ErrorCode::CoordinatorLoadInProgress)
        {
            tokio::task::yield_now().await;
        }
    }

    /// Sends a request, and keeps flushing until the reply arrives.
    async fn call(&self, group: &str, request: Request) -> Reply {
        let (groups, group) = (Arc::clone(&self.groups), group.to_owned());
        let task = tokio::spawn(async move { groups.request(&group, request).await });
        while !task.is_finished() {
            for partition in self.broker.partitions.all() {
                partition.flush();
            }
            tokio::task::yield_now().await;
        }
        task.await.unwrap()
    }

    async fn commit(&self, group: &str, topic_id: TopicId, offset: i64) -> ErrorCode {
        let request = Request::OffsetCommit(OffsetCommit::without_member(
            group,
            vec![OffsetCommitTopic::single("t", topic_id, 0, Offset(offset))],
        ));
        match self.call(group, request).await {
            Reply::OffsetCommit(topics) => topics[0].partitions[0].1,
            other => panic!("{other:?}"),
        }
    }

    async fn fetch(&self, group: &str) -> Reply {
        let request = Request::OffsetFetch(OffsetFetch {
            member: None,
            group_id: group.into(),
            topics: None,
            require_stable: false,
        });
        self.call(group, request).await
    }

    async fn offsets(&self, group: &str) -> Vec<i64> {
        match self.fetch(group).await {
            Reply::OffsetFetch(fetch) => fetch
                .topics
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(|p| p.offset.0))
                .collect(),
            other => panic!("{other:?}"),
        }
    }
}

fn fetch_error(reply: Reply) -> ErrorCode {
    match reply {
        Reply::OffsetFetch(fetch) => fetch.error,
        other => panic!("{other:?}"),
    }
}

fn names(listed: Result<Vec<ListedGroup>, ErrorCode>) -> Vec<String> {
    let listed = listed.unwrap();
    listed
        .iter()
        .map(|group| group.group_id.to_string())
        .collect()
}

// "a" and "b" hash to 97 and 98: one on each of two partitions.

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_are_spread_and_gathered() {
    let node = Coordinators::start().await;
    for (group, offset) in [("a", 1), ("b", 2), ("c", 3)] {
        assert_eq!(
            node.commit(group, TopicId::ZERO, offset).await,
            ErrorCode::None
        );
    }
    assert_eq!(node.offsets("b").await, [2]);
    assert_eq!(node.groups.partition_of("a"), PartitionId(1));
    assert_eq!(node.groups.partition_of("b"), PartitionId(0));
    let listed = node.groups.list(ListGroups::default()).await;
    assert_eq!(names(listed), ["b", "a", "c"]);
    let group_ids = ["a", "b", "nobody"].map(Arc::from).to_vec();
    let described = node.groups.describe(group_ids, false).await;
    let states: Vec<_> = described
        .iter()
        .map(|group| (&*group.group_id, group.state))
        .collect();
    assert!(states.contains(&("a", "Empty")) && states.contains(&("b", "Empty")));
    assert!(states.contains(&("nobody", "Dead")));
    let mut offsets = Vec::new();
    node.groups
        .for_each_offset(|group, _, _, offset| offsets.push(format!("{group}={offset}")));
    offsets.sort();
    assert_eq!(offsets, ["a=1", "b=2", "c=3"]);

    let groups = Arc::clone(&node.groups);
    let ids = ["a", "b"].map(Arc::from).to_vec();
    let deleting = tokio::spawn(async move { groups.delete(ids).await });
    while !deleting.is_finished() {
        for partition in node.broker.partitions.all() {
            partition.flush();
        }
        tokio::task::yield_now().await;
    }
    let mut deleted = deleting.await.unwrap();
    deleted.sort();
    let good = |id: &str| (Arc::from(id), ErrorCode::None);
    assert_eq!(deleted, [good("a"), good("b")]);
    assert_eq!(names(node.groups.list(ListGroups::default()).await), ["c"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_knows_what_was_committed() {
    let mut node = Coordinators::start().await;
    for offset in 1..=200 {
        node.commit("a", TopicId::ZERO, offset).await;
    }
    node.elect(NodeId(2));
    assert_eq!(
        fetch_error(node.fetch("a").await),
        ErrorCode::NotCoordinator
    );
    assert_eq!(
        names(node.groups.list(ListGroups::default()).await),
        [""; 0]
    );
    node.elect(ME);
    node.loaded().await;
    assert_eq!(node.offsets("a").await, [200]);
    // Re-electing the same leader starts a new leadership term.
    node.elect(ME);
    node.loaded().await;
    assert_eq!(node.offsets("a").await, [200]);
    assert_eq!(node.commit("a", TopicId::ZERO, 201).await, ErrorCode::None);
    assert_eq!(node.offsets("a").await, [201]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_is_loaded_again_after_a_request_has_panicked() {
    let node = Coordinators::start().await;
    node.commit("a", TopicId::ZERO, 7).await;
    let (shards, index) = (&node.groups.shards, node.groups.partition_of("a"));
    let before = shards.shard(index).unwrap();
    let request = || before.submit_with(|_, _, _, _| panic!("on purpose"));
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(request)).is_err());
    assert!(request().is_none(), "the discarded shard decides nothing");
    while !shards
        .shard(index)
        .is_ok_and(|shard| !Arc::ptr_eq(&shard, &before))
    {
        assert_eq!(node.broker.partitions.supervisor().failure(), None);
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert_eq!(node.offsets("a").await, [7]);
    assert_eq!(node.commit("a", TopicId::ZERO, 8).await, ErrorCode::None);
}

/// A leader gets a new epoch when a follower is replaced, for example.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_epoch_of_the_same_leader_loads_nothing_again() {
    let mut node = Coordinators::start().await;
    let id = node.broker.image.topic_id(CONSUMER_OFFSETS).unwrap();
    let mut begins = |continues| {
        let mut change = PartitionChangeRecord::new(id, PartitionId(0));
        (change.leader, change.reign_goes_on) = (Some(ME), continues);
        commit_metadata(&mut node.broker.image, &[Record::PartitionChange(change)]);
        let topic = node.broker.image.topic(CONSUMER_OFFSETS).unwrap();
        node.groups.shards.lead(topic)
    };
    assert!(!begins(Some(true)));
    assert!(begins(None), "another process");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_go_with_their_topic_and_everything_with_the_offsets_topic() {
    let mut node = Coordinators::start().await;
    let made = make(&mut node.broker.image, vec![topic("t", 1, 1)]);
    node.commit("a", made[0].id, 5).await;
    let t = Arc::clone(node.broker.image.topic("t").unwrap());
    run(
        &mut node.broker.image,
        ControllerCommand::DeleteTopics(vec![t.id]),
    );
    let mut delta = MetadataDelta::default();
    delta.topics.insert(t.id, TopicDelta::Deleted(t));
    node.apply(&delta);
    assert_eq!(node.offsets("a").await, [0i64; 0]);

    let offsets = Arc::clone(node.broker.image.topic(CONSUMER_OFFSETS).unwrap());
    let mut delta = MetadataDelta::default();
    delta
        .topics
        .insert(offsets.id, TopicDelta::Deleted(offsets));
    node.apply(&delta);
    assert_eq!(
        fetch_error(node.fetch("a").await),
        ErrorCode::NotCoordinator
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_of_deleted_topics_are_hidden_immediately_and_removed_in_the_background() {
    let mut node = Coordinators::start().await;
    let made = make(&mut node.broker.image, vec![topic("t", 1, 1)]);
    node.commit("a", made[0].id, 5).await;
    let t = Arc::clone(node.broker.image.topic("t").unwrap());
    run(
        &mut node.broker.image,
        ControllerCommand::DeleteTopics(vec![t.id]),
    );
    let stored = || {
        let mut count = 0;
        node.groups.for_each_offset(|_, _, _, _| count += 1);
        count
    };

    // The metadata commit is applied even while the log cannot accept tombstones.
    let log = node
        .broker
        .partitions
        .by_name(CONSUMER_OFFSETS, node.groups.partition_of("a"))
        .unwrap();
    let (groups, image) = (
        Arc::clone(&node.groups),
        Arc::new(node.broker.image.clone()),
    );
    let mut delta = MetadataDelta::default();
    delta.topics.insert(t.id, TopicDelta::Deleted(t));
    let (applied, is_applied) = std::sync::mpsc::channel();
    let in_time = log.with_log(|_| {
        std::thread::spawn(move || {
            groups.apply(&image, &delta);
            applied.send(())
        });
        is_applied.recv_timeout(std::time::Duration::from_secs(30))
    });
    assert_eq!(in_time, Ok(()));
    assert_eq!(node.offsets("a").await, [0i64; 0]);
    while stored() > 0 {
        tokio::task::yield_now().await;
    }
}

#[test]
fn topics_are_deleted_a_few_partitions_at_a_time() {
    let mut image = cluster_of(&[(1, None)]);
    let topics = [("a", 100), ("b", 200), ("c", 300), ("d", 1)];
    make(
        &mut image,
        topics
            .map(|(name, partitions)| topic(name, partitions, 1))
            .to_vec(),
    );
    let topics: Vec<&TopicImage> = image.topics().map(|topic| &**topic).collect();
    let names = |step| match step {
        Command::DeleteTopics(topics) => topics.iter().map(|(name, _)| &**name).collect::<String>(),
        other => panic!("{other:?}"),
    };
    let steps: Vec<String> = deletions(&topics).into_iter().map(names).collect();
    assert_eq!(steps, ["ab", "c", "d"]);
}
