//! Collects the state of a consumer group. If one sample does not explain the group's lag, a second sample shows whether the group is making
//! progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::gaps::recorded;
use super::next_records;
use super::partition::probe_leaders;
use super::recent_commits::has_recent_commit;
use super::{client_reports, query_diagnostics};
use crate::log_position::before_now;
use crate::{Client, ClientError, Group, GroupMember, Reads, To, When};
use dohle_base::cold::CollectMap;
use dohle_base::types::TopicPartition;
use dohle_explain::Finding;
use dohle_explain::diagnostics::{ClientActivity, Question, Rebalance};
use dohle_explain::group::{
    GroupFacts, MemberFacts, NOT_READY, NextRecord, PartitionFacts, RECENT_MS,
};
use dohle_protocol::messages::{ListTransactionsRequest, ProducerId};

/// The time between two samples. It exceeds Kafka's `auto.commit.interval.ms`, so any consumer that makes progress has committed.
pub const LOOK_FOR: Duration = Duration::from_secs(6);
/// A record timestamp this far in the future is not trusted as the time at which the record arrived.
const CLOCKS_MS: i64 = 60_000;

type EndOffsets = BTreeMap<TopicPartition, i64>;

/// Omits partitions that have no leader or no matching record.
async fn offsets(
    client: &Client,
    leaders: &BTreeMap<TopicPartition, i32>,
    when: When,
    committed: bool,
) -> Result<EndOffsets, ClientError> {
    let latest = before_now(0) + CLOCKS_MS;
    let found = client.offsets(leaders, when, committed).await?.into_iter();
    let found = found.filter_map(|(partition, found)| {
        let found = found.ok()?;
        (found.offset >= 0 && found.timestamp <= latest).then_some((partition, found.offset))
    });
    Ok(found.collect_map())
}

/// Returns immediately, unless a consumer lags for a reason that one sample does not show. In that case, calls `waits` and takes a second sample.
pub async fn group(
    client: &Client,
    name: &str,
    waits: impl FnOnce(),
) -> Result<GroupFacts, ClientError> {
    Ok(any_group(client, name, waits).await?.0)
}

/// Like `group`, but also returns how the members consume.
pub async fn any_group(
    client: &Client,
    name: &str,
    waits: impl FnOnce(),
) -> Result<(GroupFacts, Reads), ClientError> {
    let started = Instant::now();
    let (mut before, reads) = sample_offsets(client, name).await?;
    if matches!(reads, Reads::Partitions) {
        // A larger lag gets a second sample anyway.
        next_records::add(client, &mut before, PartitionFacts::has_small_lag).await;
    }
    let may_have_standalone_consumer = matches!(reads, Reads::Partitions)
        && before.lags_without_members()
        && has_recent_commit(client, name).await;
    if !before.needs_second_look() && !may_have_standalone_consumer {
        return Ok((before, reads));
    }
    waits();
    sleep(LOOK_FOR).await;
    let elapsed_ms = i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX);
    let (mut now, reads) = sample_offsets(client, name).await?;
    now.elapsed_ms = elapsed_ms;
    let earlier = before
        .partitions
        .iter()
        .map(|state| (&state.partition, state));
    let earlier: BTreeMap<&TopicPartition, &PartitionFacts> = earlier.collect_map();
    for state in &mut now.partitions {
        if let Some(earlier) = earlier.get(&state.partition) {
            state.committed[0] = earlier.committed[1];
            state.end[0] = earlier.end[1];
        }
    }
    if matches!(reads, Reads::Partitions) {
        now.add_standalone_consumer();
        next_records::add(client, &mut now, |_| true).await;
    }
    Ok((now, reads))
}

/// Requests the missing end offsets again, to distinguish a failed request from a missing leader.
pub fn with_offset_errors<'a>(
    client: &'a Client,
    group: &'a GroupFacts,
    mut findings: Vec<Finding>,
) -> BoxFuture<'a, Vec<Finding>> {
    let unknown = group
        .partitions
        .iter()
        .filter(|state| state.end[1].is_none());
    let unknown: Vec<TopicPartition> = unknown.map(|state| state.partition.clone()).collect();
    Box::pin(async move {
        if unknown.is_empty() {
            return findings;
        }
        let leaders = client.leaders_of(unknown.iter()).await;
        let leaders = recorded("the metadata", leaders).unwrap_or_default();
        let (mut errors, failed) = probe_leaders(client, &leaders).await;
        for (partition, leader) in leaders {
            if let Some(probe) = failed.iter().find(|probe| probe.broker == leader) {
                errors.insert(partition, probe.error.clone());
            }
        }
        dohle_explain::group::add_offset_errors(group, &errors, &mut findings);
        findings
    })
}

fn sample_offsets<'a>(
    client: &'a Client,
    name: &'a str,
) -> BoxFuture<'a, Result<(GroupFacts, Reads), ClientError>> {
    Box::pin(async move {
        let (now, reads) = client.any_group(name).await?;
        let leaders = leaders_of_group(client, &now).await?;
        let mut ends_now = offsets(client, &leaders, When::End, false).await?;
        let mut stable = offsets(client, &leaders, When::End, true).await?;
        for (partition, offset) in among_pending(client, &leaders, &now, &ends_now).await? {
            stable.insert(partition.clone(), offset);
            ends_now.insert(partition, offset);
        }
        let recent = recent_offsets(client, &leaders, &now, &ends_now).await?;
        let starts = offsets(client, &leaders, When::Start, false).await?;
        let committed = with_empty_partitions(&now, &starts, &ends_now);
        // Use the client reports only if every broker responded. Otherwise a member that fetches from a silent broker would appear idle.
        let reports = client_reports(client).await?;
        let is_complete = reports.silent_brokers.is_empty();
        let known = reports.clients.filter(|_| is_complete);
        let mut owners = BTreeMap::new();
        for (at, member) in now.members.iter().enumerate() {
            owners.extend(member.owns.iter().map(|partition| (partition, at)));
        }
        // A group may still have committed offsets for a deleted topic.
        let all: Vec<&TopicPartition> = leaders.keys().collect();
        let held = all
            .iter()
            .filter(|partition| stable.get(**partition) < ends_now.get(**partition));
        let holders = holders(client, held.map(|partition| (*partition).clone()).collect()).await;
        let partitions = all.iter().map(|partition| PartitionFacts {
            partition: (*partition).clone(),
            committed: [committed.get(*partition).copied(); 2],
            start: starts.get(*partition).copied(),
            end: [ends_now.get(*partition).copied(); 2],
            recent: recent.get(*partition).copied(),
            last_stable: stable.get(*partition).copied(),
            held_by: holders.get(*partition).cloned(),
            member: owners.get(*partition).copied(),
            next_record: NextRecord::Unchecked,
        });
        let facts = GroupFacts {
            partitions: partitions.collect(),
            members: now
                .members
                .iter()
                .map(|member| facts_of(member, known.as_deref()))
                .collect(),
            rebalance: match now.state.as_str() {
                "Stable" | "Empty" => None,
                NOT_READY => Some(Rebalance {
                    waits_for: client.missing_sources(&now).await?,
                    ..Rebalance::default()
                }),
                _ => rebalance(client, &now).await,
            },
            group: now.group,
            state: now.state,
            elapsed_ms: 0,
        };
        Ok((facts, reads))
    })
}

/// The committed offsets that are beyond the visible end, but within the log. A raised `delivery.delay.ms` causes that, and nothing was truncated.
async fn among_pending(
    client: &Client,
    leaders: &BTreeMap<TopicPartition, i32>,
    group: &Group,
    ends: &EndOffsets,
) -> Result<EndOffsets, ClientError> {
    let mut ahead = leaders.clone();
    ahead.retain(|partition, _| {
        let end = ends.get(partition);
        end.is_some() && group.committed.get(partition) > end
    });
    let log_ends = client.log_ends(&ahead).await?.into_iter();
    let within = log_ends.filter_map(|(partition, log_end)| {
        let committed = *group.committed.get(&partition)?;
        (committed <= log_end.ok()?.offset).then_some((partition, committed))
    });
    Ok(within.collect_map())
}

/// The first record of each partition that became visible within `RECENT_MS`. A delay that the user may not describe counts as 0.
async fn recent_offsets(
    client: &Client,
    leaders: &BTreeMap<TopicPartition, i32>,
    group: &Group,
    ends: &EndOffsets,
) -> Result<EndOffsets, ClientError> {
    let since = |delay_ms: i64| When::Time(before_now(RECENT_MS).saturating_sub(delay_ms).max(0));
    let mut recent = offsets(client, leaders, since(0), false).await?;
    let mut lagging = BTreeSet::new();
    for (partition, end) in ends {
        if group.committed.get(partition).is_some_and(|at| at < end) {
            lagging.insert(&*partition.topic);
        }
    }
    for topic in lagging {
        if let Some(delay_ms @ 1..) = super::delivery::delay_ms(client, topic).await {
            let mut delayed = leaders.clone();
            delayed.retain(|partition, _| &*partition.topic == topic);
            recent.extend(offsets(client, &delayed, since(delay_ms), false).await?);
        }
    }
    Ok(recent)
}

/// All partitions of the topics in which the group has an offset or an assignment.
async fn leaders_of_group(
    client: &Client,
    group: &Group,
) -> Result<BTreeMap<TopicPartition, i32>, ClientError> {
    let mut topics = BTreeSet::new();
    for partition in group.committed.keys() {
        topics.insert(partition.topic.clone());
    }
    for member in &group.members {
        topics.extend(member.owns.iter().map(|partition| partition.topic.clone()));
    }
    let found = crate::lag::leaders(client, &topics).await?;
    let mut leaders = BTreeMap::new();
    for (topic, partitions) in found.by_topic {
        for (index, leader) in partitions {
            leaders.insert(TopicPartition::new(topic.clone(), index), leader);
        }
    }
    Ok(leaders)
}

/// The committed offsets, plus the end offset of each empty partition that has no committed offset. In an empty partition, the group can be at no
/// other position.
fn with_empty_partitions(group: &Group, starts: &EndOffsets, ends: &EndOffsets) -> EndOffsets {
    let mut positions = starts.clone();
    positions.retain(|partition, start| ends.get(partition) == Some(&*start));
    positions.extend(group.committed.clone());
    positions
}

/// The facts about a member, including how much its connections have fetched from its assigned topics.
fn facts_of(member: &GroupMember, known: Option<&[ClientActivity]>) -> MemberFacts {
    let host = member.host.trim_start_matches('/');
    let own = known.into_iter().flatten();
    let own =
        own.filter(|activity| activity.client_id == member.client_id && activity.address == host);
    let own: Vec<&ClientActivity> = own.collect();
    let owns = |topic: &str| {
        member
            .owns
            .iter()
            .any(|partition| &*partition.topic == topic)
    };
    let topics = own.iter().flat_map(|member| &member.topics);
    let read = topics
        .filter(|topic| owns(&topic.topic))
        .map(|topic| topic.read_bytes_per_second);
    MemberFacts {
        id: member.id.clone(),
        client_id: member.client_id.clone(),
        host: member.host.clone(),
        reads_bytes: (!own.is_empty()).then(|| read.sum()),
        throttled_percent: own
            .iter()
            .map(|activity| activity.throttled_percent)
            .max()
            .unwrap_or(0),
    }
}

/// Determines why the group is rebalancing. A dohle coordinator reports the cause. For other coordinators, this function infers which members still
/// own partitions that are assigned to others.
async fn rebalance(client: &Client, group: &Group) -> Option<Rebalance> {
    let question = Question::Rebalance(group.group.clone());
    let diagnostics = query_diagnostics(client, To::Broker(group.coordinator), &question).await;
    if let Ok(Some(Some(diagnostics))) = diagnostics {
        return Some(diagnostics);
    }
    let holds = |member: &&GroupMember| {
        let target = member.target.as_ref();
        target.is_some_and(|target| !member.owns.is_subset(target))
    };
    let waits_for = group.members.iter().filter(holds).map(|member| {
        format!(
            "{} on {}",
            member.client_id,
            member.host.trim_start_matches('/')
        )
    });
    let waits_for: Vec<String> = waits_for.collect();
    (!waits_for.is_empty()).then(|| Rebalance {
        waits_for,
        ..Rebalance::default()
    })
}

/// The owner of each partition's oldest open transaction. A user without permission to describe transactions gets less detail.
async fn holders(
    client: &Client,
    held: BTreeSet<TopicPartition>,
) -> BTreeMap<TopicPartition, String> {
    let mut holders = BTreeMap::new();
    if held.is_empty() {
        return holders;
    }
    let producers =
        recorded("the producers", client.producers(&held, None).await).unwrap_or_default();
    let first = producers.into_iter().filter_map(|(partition, states)| {
        let open = states
            .into_iter()
            .filter(|state| state.current_txn_start_offset >= 0);
        let first = open.min_by_key(|state| state.current_txn_start_offset)?;
        Some((partition, first.producer_id.0))
    });
    let first: BTreeMap<TopicPartition, i64> = first.collect_map();
    let ids = first.values().map(|id| ProducerId(*id));
    let request = ListTransactionsRequest::default()
        .with_duration_filter(-1)
        .with_producer_id_filters(ids.collect());
    let named =
        recorded("the transactions", client.transactions(&request).await).unwrap_or_default();
    let named = named.into_iter();
    let names: BTreeMap<i64, String> = named
        .map(|(_, state)| (state.producer_id.0, state.transactional_id.to_string()))
        .collect_map();
    for (partition, id) in first {
        let name = names.get(&id).cloned();
        holders.insert(partition, name.unwrap_or_else(|| format!("producer {id}")));
    }
    holders
}
