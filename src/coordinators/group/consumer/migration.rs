//! Online migration of a non-empty group between protocols, as allowed by `group.consumer.migration.policy`.
//!
//! A classic group is upgraded when the first member with the consumer protocol joins, and downgraded when the last such member leaves.
//! Members keep their partitions. A static member that rejoins with the other protocol can trigger either conversion.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::classic_member::{by_id, by_name, supports};
use super::draft::{Draft, Refusal};
use super::group::{ConsumerGroup, Member};
use super::records::{
    ClassicMetadata, ConsumerRecord, CurrentAssignment, GroupValue, MemberMetadata, MemberState,
    TargetMetadata,
};
use super::{Cluster, Seen};
use crate::classic::{ClassicGroup, ClassicGroupMember};
use crate::command::JoinGroup;
use crate::records::{GroupMetadataValue, MemberMetadata as ClassicMember};
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::types::TimestampMs;
use dohle_protocol::consumer_protocol::{
    PROTOCOL_TYPE, Subscription, decode_assignment, encode_assignment,
};

/// Converts the classic group into the draft, or returns the reason why it cannot be converted.
pub(super) fn upgrade(draft: &mut Draft, classic: &ClassicGroup) -> Result<(), Refusal> {
    let group_id = draft.group_id.clone();
    let refused = |reason: &str| {
        let reason =
            format!("Cannot upgrade classic group {group_id} to consumer group because {reason}.");
        Refusal::new(ErrorCode::GroupIdNotFound, reason)
    };
    let config = draft.config.consumer.clone();
    if !config.migration_policy.allows_upgrade() {
        return Err(refused("online upgrade is disabled"));
    }
    if !classic.uses_consumer_protocol() {
        return Err(refused(
            "the group does not use the consumer embedded protocol",
        ));
    }
    if classic.size() > config.max_size {
        return Err(refused(
            "the group size exceeds the consumer group maximum size",
        ));
    }
    let protocol = classic
        .protocol_name
        .clone()
        .or_else(|| classic.select_protocol());
    let protocol = protocol.unwrap_or_default();
    let mut members = Vec::new();
    for member in classic.members() {
        let malformed = |_| refused("the embedded consumer protocol is malformed");
        let subscription = Subscription::decode(&member.metadata(&protocol)).map_err(malformed)?;
        let (assigned, has_user_data) = decode_assignment(&member.assignment).map_err(malformed)?;
        if has_user_data {
            let reason = "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default assignor before re-attempting the upgrade";
            return Err(refused(reason));
        }
        members.push((member, subscription, by_id(&assigned, &draft.cluster.image)));
    }
    let generation = classic.generation;
    for (member, subscription, _) in &members {
        let metadata = Some(Arc::new(metadata(member, subscription)));
        draft.emit(ConsumerRecord::Member(member.member_id.clone(), metadata));
    }
    // Store no metadata hash, so that the group gets a new assignment whichever member joins. The classic members may have been in the middle of a
    // rebalance, and a returning static member would not otherwise trigger an assignment.
    draft.seen = Seen::default();
    draft.emit(ConsumerRecord::Group(Some(GroupValue {
        epoch: generation,
        metadata_hash: 0,
    })));
    for (member, _, assigned) in &members {
        let target = Some(Arc::new(assigned.clone()));
        draft.emit(ConsumerRecord::Target(member.member_id.clone(), target));
    }
    draft.emit(ConsumerRecord::TargetMetadata(Some(TargetMetadata {
        epoch: generation,
        timestamp: TimestampMs(0),
    })));
    for (member, _, assigned) in members {
        let since = |(topic, partitions): (_, std::collections::BTreeSet<i32>)| {
            (
                topic,
                partitions
                    .into_iter()
                    .map(|partition| (partition, generation))
                    .collect_map(),
            )
        };
        let current = CurrentAssignment {
            epoch: generation,
            previous_epoch: generation,
            state: MemberState::Stable,
            assigned: assigned.into_iter().map(since).collect_map(),
            pending_revocation: BTreeMap::new(),
        };
        let current = Some(Arc::new(current));
        draft.emit(ConsumerRecord::Current(member.member_id.clone(), current));
        let timeout_ms = member.session_timeout_ms;
        draft.schedule(super::MemberTimer::Session, &member.member_id, timeout_ms);
    }
    Ok(())
}

fn metadata(member: &ClassicGroupMember, subscription: &Subscription) -> MemberMetadata {
    MemberMetadata {
        instance_id: member.group_instance_id.clone(),
        rack_id: subscription.rack_id.clone().filter(|rack| !rack.is_empty()),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        subscribed_topic_names: subscription.topics.iter().cloned().collect(),
        subscribed_topic_regex: Some("".into()),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        server_assignor: None,
        classic: Some(ClassicMetadata {
            session_timeout_ms: member.session_timeout_ms,
            protocols: member.protocols.clone(),
        }),
    }
}

/// The static member that a joining classic member replaces, if it is the last member that uses the consumer protocol. Once it is removed, the group
/// can be downgraded.
pub(super) fn replaced_static_member(draft: &Draft, request: &JoinGroup) -> Option<Arc<Member>> {
    let instance_id = request.group_instance_id.as_ref();
    let instance_id = instance_id.filter(|_| request.member_id.is_empty())?;
    let before = draft.group.static_member(instance_id)?;
    let is_last = draft
        .group
        .members()
        .all(|member| Arc::ptr_eq(member, before) || member.uses_classic_protocol());
    let may_change = draft.config.consumer.migration_policy.allows_downgrade()
        && draft.group.size() <= draft.config.max_size;
    (is_last && may_change && supports(&draft.group, request)).then(|| Arc::clone(before))
}

/// Whether the members that remain after `leaving` can form a classic group, and the downgrade is allowed.
pub(super) fn may_downgrade(draft: &Draft, leaving: &[Arc<Member>]) -> bool {
    let mut stay = 0;
    for member in draft.group.members() {
        if leaving
            .iter()
            .any(|gone| gone.member_id == member.member_id)
        {
            continue;
        }
        if !member.uses_classic_protocol() {
            return false;
        }
        stay += 1;
    }
    stay > 0
        && draft.config.consumer.migration_policy.allows_downgrade()
        && stay <= draft.config.max_size
}

/// The stored form of the group as a classic group, without `leaving`. Each member gets its target assignment. The group has no leader until it
/// rebalances, so a coordinator that loads the record knows that a rebalance is still needed.
pub(super) fn downgraded(
    group: &ConsumerGroup,
    leaving: &[Arc<Member>],
    cluster: &Cluster,
    now: TimestampMs,
) -> GroupMetadataValue {
    let stay: Vec<&Arc<Member>> = group
        .members()
        .filter(|member| {
            leaving
                .iter()
                .all(|gone| gone.member_id != member.member_id)
        })
        .collect();
    let classic = |member: &Arc<Member>| member.metadata.classic.clone();
    let protocols: Vec<ClassicMetadata> = stay
        .iter()
        .filter_map(|other_member| classic(other_member))
        .collect();
    let is_common = |name: &Arc<str>| {
        protocols
            .iter()
            .all(|all| all.protocols.iter().any(|(known, _)| known == name))
    };
    let mut names = protocols
        .iter()
        .flat_map(|all| &all.protocols)
        .map(|(name, _)| name);
    let protocol = names.find(|name| is_common(name)).cloned();
    let members = stay.iter().zip(&protocols).map(|(member, classic)| {
        let own = classic
            .protocols
            .iter()
            .find(|(name, _)| Some(name) == protocol.as_ref());
        let subscription = own
            .map(|(_, metadata)| metadata.clone())
            .unwrap_or_default();
        let version = Subscription::decode(&subscription).map_or(0, |known| known.version);
        let target = by_name(&group.target(&member.member_id), &cluster.image);
        ClassicMember {
            member_id: member.member_id.clone(),
            group_instance_id: member.metadata.instance_id.clone(),
            client_id: member.metadata.client_id.clone(),
            client_host: member.metadata.client_host.clone(),
            rebalance_timeout_ms: member.metadata.rebalance_timeout_ms,
            session_timeout_ms: classic.session_timeout_ms,
            subscription,
            assignment: encode_assignment(version, &target),
        }
    });
    let members: Vec<ClassicMember> = members.collect();
    GroupMetadataValue {
        protocol_type: PROTOCOL_TYPE.into(),
        generation: group.epoch,
        leader: None,
        protocol,
        state_timestamp: Some(now),
        members,
    }
}
