//! Records why a consumer group is rebalancing, for `dohle explain`. The cause is kept only in memory. After a coordinator change, the new
//! coordinator can report only which members the group is waiting for.

use super::group::ConsumerGroup;
use super::records::{ConsumerRecord, MemberMetadata, MemberState};
use crate::GroupCoordinatorState;
use crate::shard::GroupCoordinatorShard;
use dohle_base::types::TimestampMs;
use dohle_explain::diagnostics::Rebalance;

/// The cause of the group's latest epoch.
#[derive(Debug, Clone)]
pub(crate) struct Cause {
    at: TimestampMs,
    what: String,
}

impl Cause {
    /// `by_member` describes the member's change, as returned by `of_record`. `None` means that the group's subscribed topics changed.
    pub(super) fn new(at: TimestampMs, by_member: Option<String>) -> Self {
        let what = by_member.unwrap_or_else(|| "its subscribed topics changed".to_owned());
        Self { at, what }
    }
}

fn shown(member: &MemberMetadata) -> String {
    let host = member.client_host.trim_start_matches('/');
    format!("{} on {host}", member.client_id)
}

/// Describes how a record changes a member. `group` is the state before the record.
pub(super) fn of_record(group: &ConsumerGroup, record: &ConsumerRecord) -> Option<String> {
    let ConsumerRecord::Member(member_id, after) = record else {
        return None;
    };
    Some(match (group.member(member_id), after) {
        (None, Some(after)) => format!("{} joined", shown(after)),
        (Some(_), Some(after)) => format!("{} changed its subscription", shown(after)),
        (Some(before), None) => format!("{} left or timed out", shown(&before.metadata)),
        (None, None) => return None,
    })
}

impl GroupCoordinatorShard {
    /// `None` if the group is stable or is not a consumer group.
    pub fn why_reassigning(
        &self,
        hard: &GroupCoordinatorState,
        group_id: &str,
        now: TimestampMs,
    ) -> Option<Rebalance> {
        let group = hard.consumer_group(group_id)?;
        let cause = self.causes.get(group_id)?;
        let target = group.target_metadata.epoch;
        let holding = group.members().filter(|member| {
            let is_revoking = member.current.state == MemberState::UnrevokedPartitions;
            is_revoking || member.current.epoch < target
        });
        (!matches!(group.state(), "Stable" | "Empty")).then(|| Rebalance {
            since_ms: now.0 - cause.at.0,
            cause: cause.what.clone(),
            waits_for: holding.map(|member| shown(&member.metadata)).collect(),
        })
    }
}
