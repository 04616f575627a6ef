//! A share group member that reads one topic (KIP-932): its heartbeats, and one share session for each leader.
//!
//! Requests are sent one at a time. The client then keeps a single connection to each broker, which a share session depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dohle_base::error::ErrorCode;
use dohle_base::types::{TopicId, random_uuid};
use dohle_client::{Client, ClientError, Refusal, To};
use dohle_protocol::messages::share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic};
use dohle_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use dohle_protocol::messages::share_fetch_response::PartitionData;
use dohle_protocol::messages::{
    GroupId, ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest, StrBytes,
    TopicName,
};

/// The epoch that leaves the group or closes a session.
const FINAL_EPOCH: i32 = -1;
/// How long one round of fetches from all leaders waits for records.
const ROUND_WAIT_MS: i32 = 200;
const MAX_FETCH_BYTES: i32 = 50 << 20;
/// The heartbeat interval of a member that has no assignment. It is short, because the first assignment arrives only in the response to a later
/// heartbeat.
const UNASSIGNED_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Session {
    /// The epoch of the next request.
    epoch: i32,
    partitions: BTreeSet<i32>,
}

pub struct ShareMember<'a> {
    client: &'a Client,
    group: &'a str,
    topic: &'a str,
    topic_id: TopicId,
    id: StrBytes,
    epoch: i32,
    next_heartbeat: Instant,
    assignment: BTreeSet<i32>,
    /// The assigned partitions, by leader.
    by_leader: BTreeMap<i32, BTreeSet<i32>>,
    sessions: BTreeMap<i32, Session>,
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

impl<'a> ShareMember<'a> {
    pub fn new(client: &'a Client, group: &'a str, topic: &'a str) -> Self {
        Self {
            client,
            group,
            topic,
            topic_id: TopicId::ZERO,
            id: text(&TopicId(random_uuid()).to_string()),
            epoch: 0,
            next_heartbeat: Instant::now(),
            assignment: BTreeSet::new(),
            by_leader: BTreeMap::new(),
            sessions: BTreeMap::new(),
        }
    }

    /// Converts an error code. After an error, the next call of [`Self::leaders`] refreshes the assignment and the metadata.
    pub fn check(&mut self, code: i16, message: Option<&str>) -> Result<(), ClientError> {
        let Some(refusal) = Refusal::of(code, message) else {
            return Ok(());
        };
        self.next_heartbeat = Instant::now();
        Err(refusal.about(format!("group {}", self.group)))
    }

    fn heartbeat_request(&self, epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(self.group)))
            .with_member_id(self.id.clone())
            .with_member_epoch(epoch)
            .with_subscribed_topic_names(Some(vec![TopicName(text(self.topic))]))
    }

    /// The brokers to fetch from. Sends a heartbeat if one is due.
    pub async fn leaders(&mut self) -> Result<Vec<i32>, ClientError> {
        if Instant::now() >= self.next_heartbeat {
            self.heartbeat().await?;
        }
        Ok(self.by_leader.keys().copied().collect())
    }

    async fn heartbeat(&mut self) -> Result<(), ClientError> {
        let topic = self.client.topic_soon(self.topic).await?;
        let coordinator = self.client.coordinator(self.group).await?;
        let request = self.heartbeat_request(self.epoch);
        let response = self.client.call(To::Broker(coordinator), &request).await?;
        let evicted = [ErrorCode::FencedMemberEpoch, ErrorCode::UnknownMemberId];
        if self.epoch != 0 && evicted.map(ErrorCode::code).contains(&response.error_code) {
            self.epoch = 0;
            self.assignment.clear();
            self.by_leader.clear();
            return Ok(());
        }
        self.check(response.error_code, response.error_message.as_deref())?;
        self.epoch = response.member_epoch;
        if self.topic_id.0 != topic.topic_id {
            self.topic_id = TopicId(topic.topic_id);
            self.sessions.clear();
        }
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            self.assignment = topics.flat_map(|topic| topic.partitions).collect();
        }
        self.by_leader.clear();
        for partition in &topic.partitions {
            let (index, leader) = (partition.partition_index, partition.leader_id.0);
            if leader >= 0 && self.assignment.contains(&index) {
                self.by_leader.entry(leader).or_default().insert(index);
            }
        }
        let interval_ms = u64::try_from(response.heartbeat_interval_ms).unwrap_or(0);
        let mut interval = Duration::from_millis(interval_ms);
        if self.by_leader.is_empty() {
            interval = interval.min(UNASSIGNED_INTERVAL);
        }
        self.next_heartbeat = Instant::now() + interval;
        Ok(())
    }

    /// Acquires records from one leader. The broker rounds `max_records` up to whole batches. After a failure, a new session begins.
    pub async fn fetch(
        &mut self,
        leader: i32,
        max_records: i32,
    ) -> Result<Vec<PartitionData>, ClientError> {
        let session = self.sessions.remove(&leader).unwrap_or_default();
        let partitions = self.by_leader.get(&leader).cloned().unwrap_or_default();
        let fetched = partitions.iter().map(|index| FetchPartition {
            partition_index: *index,
            ..FetchPartition::default()
        });
        let mut forgotten = vec![ForgottenTopic {
            topic_id: self.topic_id.0,
            partitions: session
                .partitions
                .difference(&partitions)
                .copied()
                .collect(),
            ..ForgottenTopic::default()
        }];
        forgotten.retain(|topic| !topic.partitions.is_empty());
        let leaders = i32::try_from(self.by_leader.len().max(1)).unwrap_or(i32::MAX);
        let request = ShareFetchRequest {
            group_id: Some(GroupId(text(self.group))),
            member_id: Some(self.id.clone()),
            share_session_epoch: session.epoch,
            max_wait_ms: (ROUND_WAIT_MS / leaders).max(1),
            min_bytes: 1,
            max_bytes: MAX_FETCH_BYTES,
            max_records,
            batch_size: max_records,
            topics: vec![FetchTopic {
                topic_id: self.topic_id.0,
                partitions: fetched.collect(),
                ..FetchTopic::default()
            }],
            forgotten_topics_data: forgotten,
            ..ShareFetchRequest::default()
        };
        let response = self.client.call(To::Broker(leader), &request).await?;
        self.check(response.error_code, response.error_message.as_deref())?;
        let epoch = next_epoch(session.epoch);
        self.sessions.insert(leader, Session { epoch, partitions });
        let topics = response.responses.into_iter();
        Ok(topics.flat_map(|topic| topic.partitions).collect())
    }

    fn acknowledge_request(&self, epoch: i32) -> ShareAcknowledgeRequest {
        ShareAcknowledgeRequest {
            group_id: Some(GroupId(text(self.group))),
            member_id: Some(self.id.clone()),
            share_session_epoch: epoch,
            ..ShareAcknowledgeRequest::default()
        }
    }

    /// Acknowledges records of the last [`Self::fetch`] from this leader. Returns false if the broker rejects some, such as records
    /// whose locks have expired.
    pub async fn acknowledge(
        &mut self,
        leader: i32,
        partitions: Vec<AcknowledgePartition>,
    ) -> Result<bool, ClientError> {
        let mut session = self.sessions.remove(&leader).unwrap_or_default();
        let mut request = self.acknowledge_request(session.epoch);
        request.topics = vec![AcknowledgeTopic {
            topic_id: self.topic_id.0,
            partitions,
            ..AcknowledgeTopic::default()
        }];
        let response = self.client.call(To::Broker(leader), &request).await?;
        self.check(response.error_code, response.error_message.as_deref())?;
        session.epoch = next_epoch(session.epoch);
        self.sessions.insert(leader, session);
        let mut results = response
            .responses
            .iter()
            .flat_map(|outcome| &outcome.partitions);
        Ok(results.all(|result| result.error_code == 0))
    }

    /// Releases the remaining records and leaves the group. Failures are ignored, because sessions and memberships also expire.
    pub async fn leave(&self) {
        for leader in self.sessions.keys() {
            let request = self.acknowledge_request(FINAL_EPOCH);
            let _ = self.client.call(To::Broker(*leader), &request).await;
        }
        if self.epoch != 0
            && let Ok(coordinator) = self.client.coordinator(self.group).await
        {
            let request = self.heartbeat_request(FINAL_EPOCH);
            let _ = self.client.call(To::Broker(coordinator), &request).await;
        }
    }
}

fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}
