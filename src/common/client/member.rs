//! A consumer group member that uses the classic protocol and the `range` assignor, which every client supports.
//!
//! It has no background thread: the reader must call `is_current` frequently and rejoin when that returns false.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::{Client, ClientError, Committed, Refusal, To};
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_protocol::consumer_protocol::{
    NamedPartitions, PROTOCOL_TYPE, Subscription, decode_assignment, encode_assignment,
    subscription,
};
use dohle_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use dohle_protocol::messages::join_group_response::JoinGroupResponseMember;
use dohle_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use dohle_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, StrBytes, SyncGroupRequest,
};

/// Kafka's defaults of `session.timeout.ms` and `max.poll.interval.ms`.
const SESSION_MS: i32 = 45_000;
const REBALANCE_MS: i32 = 300_000;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Most fetches complete sooner, and are not accompanied by a heartbeat.
const SLOW_FETCH: Duration = Duration::from_secs(3);
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Fail with the last error if no coordinator responds for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const ASSIGNOR: &str = "range";
/// The last LeaveGroup version that names a single member instead of a list.
const LEAVE_VERSION: i16 = 2;

pub struct Member<'a> {
    client: &'a Client,
    group: GroupId,
    coordinator: i32,
    id: StrBytes,
    generation: i32,
    beat: Instant,
}

/// Whether the group has rebalanced, so that the member must rejoin.
fn needs_rejoin(error: &ClientError) -> bool {
    use ErrorCode::{IllegalGeneration, MemberIdRequired, RebalanceInProgress, UnknownMemberId};
    matches!(
        error.code(),
        Some(IllegalGeneration | MemberIdRequired | RebalanceInProgress | UnknownMemberId)
    )
}

/// Range assignment: each subscriber of a topic gets consecutive partitions, and the first subscribers get one extra.
fn ranges(
    members: &BTreeMap<StrBytes, Vec<Arc<str>>>,
    counts: &BTreeMap<Arc<str>, usize>,
) -> BTreeMap<StrBytes, NamedPartitions> {
    let mut all: BTreeMap<StrBytes, NamedPartitions> = members
        .keys()
        .map(|id| (id.clone(), Vec::new()))
        .collect_map();
    for (topic, count) in counts {
        let readers = members.iter().filter(|(_, topics)| topics.contains(topic));
        let readers: Vec<&StrBytes> = readers.map(|(id, _)| id).collect();
        let mut partitions = 0..;
        for (at, id) in readers.iter().enumerate() {
            let share = count / readers.len() + usize::from(at < count % readers.len());
            let own = partitions.by_ref().take(share).collect();
            all.entry((*id).clone())
                .or_default()
                .push((Arc::clone(topic), own));
        }
    }
    all
}

impl<'a> Member<'a> {
    /// Creates a member that has not joined yet.
    pub fn new(client: &'a Client, group: &str) -> Self {
        Self {
            client,
            group: GroupId(StrBytes::from_string(group.to_owned())),
            coordinator: -1,
            id: StrBytes::default(),
            generation: -1,
            beat: Instant::now(),
        }
    }

    fn check(&mut self, code: i16) -> Result<(), ClientError> {
        let Some(refusal) = Refusal::of(code, None) else {
            return Ok(());
        };
        if refusal.code == ErrorCode::UnknownMemberId {
            self.id = StrBytes::default();
        }
        Err(refusal.about(format!("group {}", self.group.as_str())))
    }

    /// Joins the group, and returns the member's assignment once all other members have joined.
    pub fn join<'f>(
        &'f mut self,
        topics: &'f [&'f str],
    ) -> BoxFuture<'f, Result<BTreeSet<TopicPartition>, ClientError>> {
        Box::pin(async move {
            let mut failing = None;
            loop {
                match self.join_once(topics).await {
                    Err(error) if needs_rejoin(&error) => failing = None,
                    Err(error) if error.is_retriable() => {
                        if failing.get_or_insert_with(Instant::now).elapsed() > RETRY_TIMEOUT {
                            return Err(error);
                        }
                        sleep(RETRY_AFTER).await;
                    }
                    joined => return joined,
                }
            }
        })
    }

    async fn join_once(
        &mut self,
        topics: &[&str],
    ) -> Result<BTreeSet<TopicPartition>, ClientError> {
        self.coordinator = self.client.coordinator(self.group.as_str()).await?;
        let (to, longer) = (
            To::Broker(self.coordinator),
            Duration::from_millis(REBALANCE_MS.unsigned_abs().into()),
        );
        let protocol =
            JoinGroupRequestProtocol::default().with_name(StrBytes::from_static_str(ASSIGNOR));
        let request = JoinGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(REBALANCE_MS)
            .with_member_id(self.id.clone())
            .with_protocol_type(StrBytes::from_static_str(PROTOCOL_TYPE))
            .with_protocols(vec![protocol.with_metadata(subscription(topics))]);
        let joined = self
            .client
            .call_with_extra_time(to, &request, longer)
            .await?;
        if !joined.member_id.is_empty() {
            self.id = joined.member_id;
        }
        self.check(joined.error_code)?;
        self.generation = joined.generation_id;
        let request = SyncGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_protocol_type(Some(StrBytes::from_static_str(PROTOCOL_TYPE)))
            .with_protocol_name(Some(StrBytes::from_static_str(ASSIGNOR)))
            .with_assignments(self.assignments(joined.members).await?);
        let synced = self
            .client
            .call_with_extra_time(to, &request, longer)
            .await?;
        self.check(synced.error_code)?;
        self.beat = Instant::now();
        let unreadable = |_| {
            ClientError::Other(
                "the group leader sent an assignment that cannot be decoded".to_owned(),
            )
        };
        let (topics, _) = decode_assignment(&synced.assignment).map_err(unreadable)?;
        let partitions = topics.into_iter().flat_map(|(topic, partitions)| {
            let partitions = partitions.into_iter();
            partitions.map(move |index| TopicPartition::new(topic.clone(), index))
        });
        Ok(partitions.collect())
    }

    /// Only the group's leader receives the member list.
    async fn assignments(
        &self,
        members: Vec<JoinGroupResponseMember>,
    ) -> Result<Vec<SyncGroupRequestAssignment>, ClientError> {
        let members = members.into_iter().map(|member| {
            let wants = Subscription::decode(&member.metadata);
            (
                member.member_id,
                wants.map(|wants| wants.topics).unwrap_or_default(),
            )
        });
        let members: BTreeMap<StrBytes, Vec<Arc<str>>> = members.collect_map();
        let topics: BTreeSet<&str> = members.values().flatten().map(|topic| &**topic).collect();
        let found = self
            .client
            .metadata(Some(&Vec::from_iter(topics)), false)
            .await?
            .topics;
        let counts = found.iter().filter_map(|topic| {
            Some((topic.name.as_ref()?.as_str().into(), topic.partitions.len()))
        });
        let assignments = ranges(&members, &counts.collect_map())
            .into_iter()
            .map(|(id, own)| {
                let assignment = SyncGroupRequestAssignment::default().with_member_id(id);
                assignment.with_assignment(encode_assignment(0, &own))
            });
        Ok(assignments.collect())
    }

    /// Whether the member still owns its assignment. Sends a heartbeat at most once per second.
    pub fn is_current(&mut self) -> BoxFuture<'_, Result<bool, ClientError>> {
        Box::pin(async move {
            if self.beat.elapsed() < HEARTBEAT_INTERVAL {
                return Ok(true);
            }
            self.beat = Instant::now();
            let request = HeartbeatRequest::default()
                .with_group_id(self.group.clone())
                .with_generation_id(self.generation)
                .with_member_id(self.id.clone());
            let response = self
                .client
                .call(To::Broker(self.coordinator), &request)
                .await;
            match response.and_then(|response| self.check(response.error_code)) {
                Ok(()) => Ok(true),
                Err(error) if needs_rejoin(&error) || error.is_retriable() => Ok(false),
                Err(error) => Err(error),
            }
        })
    }

    /// Sends heartbeats until the fetch completes, which can take longer than the session timeout. Returns `None`, and cancels the fetch, if the
    /// member must rejoin.
    pub async fn during<T>(
        &mut self,
        fetch: BoxFuture<'_, Result<T, ClientError>>,
    ) -> Result<Option<T>, ClientError> {
        let heartbeats = async {
            loop {
                sleep(SLOW_FETCH).await;
                if !self.is_current().await? {
                    return Ok(None);
                }
            }
        };
        tokio::select! {
            biased;
            fetched = fetch => fetched.map(Some),
            ended = heartbeats => ended,
        }
    }

    /// Commits offsets. Returns false if the group has rebalanced or its coordinator is unavailable; the uncommitted records may then be read again.
    pub async fn commit(
        &self,
        offsets: &BTreeMap<TopicPartition, Committed>,
    ) -> Result<bool, ClientError> {
        match self
            .client
            .commit_as(
                self.group.as_str(),
                self.id.clone(),
                self.generation,
                offsets,
            )
            .await
        {
            Ok(()) => Ok(true),
            Err(error) if needs_rejoin(&error) || error.is_retriable() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Leaves the group, so that the other members need not wait for the session timeout. If this fails, they wait.
    pub async fn leave(self) {
        let client = self.client;
        self.leave_through(client).await;
    }

    /// Like `leave`, for a member whose own client can no longer log in.
    pub async fn leave_through(self, client: &Client) {
        let request = LeaveGroupRequest::default()
            .with_group_id(self.group)
            .with_member_id(self.id);
        let to = To::Broker(self.coordinator);
        let _ = client.call_up_to(to, &request, LEAVE_VERSION).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_goes_to_one_of_those_that_read_its_topic() {
        let id = StrBytes::from_static_str;
        let members = BTreeMap::from([
            (id("a"), vec!["t".into(), "u".into()]),
            (id("b"), vec!["t".into()]),
            (id("c"), vec!["gone".into()]),
        ]);
        let given = ranges(
            &members,
            &BTreeMap::from([("t".into(), 3), ("u".into(), 1)]),
        );
        assert_eq!(
            given[&id("a")],
            [("t".into(), vec![0, 1]), ("u".into(), vec![0])]
        );
        assert_eq!(given[&id("b")], [("t".into(), vec![2])]);
        assert_eq!(given[&id("c")], []);
    }
}
