//! Finds and authorizes the partitions of a fetch, and reads them.

use std::sync::Arc;

use super::{Caller, may_replicate};
use crate::RequestContext;
use dohle_base::config::ReplicaSelector;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, Offset, PartitionId};
use dohle_controller::image::BrokerRegistration;
use dohle_partition_driver::fetch::{FetchParams, FetchResult, FetchTarget, fetch_until};
use dohle_partition_driver::partition::Partition;
use dohle_partition_driver::session_watch::{Read, SessionFetch, SessionWatch};
use dohle_partition_logic::fetch_session::{FetchKey, FetchPartition, FetchSession, FetchTopic};
use dohle_protocol::durable_offsets::DurableOffsets;
use dohle_security::{Operation, ResourceType};

pub(super) struct Reader<'a> {
    pub(super) ctx: &'a RequestContext,
    pub(super) caller: Caller,
    pub(super) rack: &'a str,
    pub(super) params: FetchParams<'a>,
    pub(super) unflushed: Option<&'a DurableOffsets>,
}

impl Reader<'_> {
    /// Reads these partitions, and waits if they have too little data.
    pub(super) async fn read(&self, requested: Vec<(FetchKey, FetchPartition)>) -> Read {
        let (node, locate) = (&self.ctx.node, self.locator());
        let targets = requested
            .into_iter()
            .map(|(key, request)| locate(key, request));
        let targets: Vec<FetchTarget> = targets.collect();
        let (cold, interrupted) = (&node.cold_reads, self.interrupted());
        let results = fetch_until(cold, &targets, self.params, self.unflushed, interrupted).await;
        (targets, results)
    }

    /// Like `read`, for the partitions of a session that have changed, or that the request names.
    pub(super) async fn read_changed(
        &self,
        session: &FetchSession,
        watch: &mut SessionWatch,
        named: &[FetchKey],
    ) -> Read {
        let fetch = SessionFetch {
            partitions: &self.ctx.node.partitions,
            cold: &self.ctx.node.cold_reads,
            session,
            named,
            params: self.params,
            unflushed: self.unflushed,
        };
        watch.fetch(fetch, self.locator(), self.interrupted()).await
    }

    /// Resolves when the broker stops, or the follower asks for the response.
    async fn interrupted(&self) {
        let id = self.unflushed.map(|listed| listed.fetch);
        tokio::select! {
            biased;
            () = self.ctx.activity.fetch_interrupt.wait(id) => {}
            () = self.ctx.node.waits_given_up() => {}
        }
    }

    fn locator(&self) -> impl Fn(FetchKey, FetchPartition) -> FetchTarget {
        let (ctx, caller) = (self.ctx, self.caller);
        let rack = (!caller.is_follower() && !self.rack.is_empty()).then_some(self.rack);
        let may_mistake_leader = !caller.is_follower() && ctx.may_mistake_leader();
        move |key, request| {
            let partition = locate(ctx, &key, caller)
                .and_then(|found| follower_of(ctx, found, caller, &request))
                .and_then(|found| match rack {
                    Some(_) => require_in_sync(ctx, found),
                    None if may_mistake_leader => require_proxy(ctx, found, request.fetch_offset),
                    None => Ok(found),
                });
            if let Ok(found) = &partition
                && !caller.is_follower()
                && request.fetch_offset.0 > 0
            {
                ctx.activity.positions.add(&found.topic, found.topic_id);
            }
            FetchTarget {
                preferred: nearest(ctx, rack, &partition, request.fetch_offset),
                partition,
                key,
                request,
            }
        }
    }
}

/// Keeps a consumer from resetting its position because a follower with `quorum.acks` lags.
pub(super) fn refer_to_leader(targets: &[FetchTarget], results: &mut [FetchResult]) {
    for (target, result) in targets.iter().zip(results) {
        if let (Ok(partition), Err(code @ ErrorCode::OffsetOutOfRange)) =
            (&target.partition, result)
            && partition.may_lack(target.request.fetch_offset)
        {
            *code = ErrorCode::NotLeaderOrFollower;
        }
    }
}

/// Sends a consumer back to the leader once the follower that it was redirected to has left the ISR. Observers are never in the ISR.
fn require_in_sync(
    ctx: &RequestContext,
    partition: Arc<Partition>,
) -> Result<Arc<Partition>, ErrorCode> {
    let (image, me) = (ctx.node.peek_metadata(), ctx.node.id);
    let state = image.partition(&partition.topic, partition.index);
    match state.is_some_and(|state| state.replicas.contains(&me) && !state.isr.contains(&me)) {
        true => Err(ErrorCode::NotLeaderOrFollower),
        false => Ok(partition),
    }
}

/// A client without a rack takes this broker for the leader. Sends the client away if this broker is no longer its proxy.
fn require_proxy(
    ctx: &RequestContext,
    partition: Arc<Partition>,
    offset: Offset,
) -> Result<Arc<Partition>, ErrorCode> {
    // A proxy that is cut off from the ensemble may receive no more records, so the client must not wait for them.
    let may_be_stale = || {
        !ctx.node.metadata.lease().is_in_contact() && offset >= partition.offsets().high_watermark
    };
    if ctx
        .proxied_leader(&partition.topic, partition.index)
        .is_none()
        || may_be_stale()
    {
        partition.leader_epoch()?;
    }
    Ok(partition)
}

fn nearest(
    ctx: &RequestContext,
    rack: Option<&str>,
    partition: &Result<Arc<Partition>, ErrorCode>,
    offset: Offset,
) -> Option<NodeId> {
    let (rack, partition) = (rack?, partition.as_ref().ok()?);
    let image = ctx.node.peek_metadata();
    let aware = ctx.node.config().replica_selector_class == ReplicaSelector::RackAware
        || ctx
            .leader_hook()
            .is_some_and(|(hook, _)| hook.is_rack_aware(partition.topic_id));
    // The partition applies an ISR change before Metadata responses show it.
    let isr = &image.partition(&partition.topic, partition.index)?.isr;
    partition.nearest_replica(offset, |node| {
        let serves = |broker: &BrokerRegistration| {
            broker.is_active()
                && (aware && isr.contains(&node) || broker.observes || node == ctx.node.id)
        };
        let near = |broker: &BrokerRegistration| broker.rack.as_deref() == Some(rack);
        let broker = image.broker(node);
        broker.is_some_and(|broker| serves(broker) && near(broker))
    })
}

fn locate(
    ctx: &RequestContext,
    key: &FetchKey,
    caller: Caller,
) -> Result<Arc<Partition>, ErrorCode> {
    let may_read = |topic: &str| match caller {
        Caller::Follower(_) => may_replicate(ctx),
        _ => ctx.authorize(Operation::Read, ResourceType::Topic, topic),
    };
    let (topic, index) = (&key.0, PartitionId(key.1));
    let partition = match topic {
        FetchTopic::Name(name) if may_read(name) => ctx.node.partition_by_name(name, index)?,
        FetchTopic::Name(_) => return Err(ErrorCode::TopicAuthorizationFailed),
        FetchTopic::Id(id) => ctx.node.partition_by_id(*id, index)?,
    };
    if matches!(topic, FetchTopic::Id(_)) && !may_read(&partition.topic) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    crate::audit::topic_access(ctx, Operation::Read, &partition.topic);
    Ok(partition)
}

/// Rejects a follower that is not another replica of the partition. A leader epoch mismatch takes precedence; the partition reports it.
fn follower_of(
    ctx: &RequestContext,
    partition: Arc<Partition>,
    caller: Caller,
    requested: &FetchPartition,
) -> Result<Arc<Partition>, ErrorCode> {
    let Caller::Follower(replica) = caller else {
        return Ok(partition);
    };
    let image = ctx.node.peek_metadata();
    let state = image.partition(&partition.topic, partition.index);
    let epoch = requested.current_leader_epoch;
    let is_allowed = state.is_some_and(|state| {
        let other_epoch = epoch != LeaderEpoch::UNKNOWN && epoch != state.leader_epoch;
        let broker = image.broker(replica);
        let observes = broker.is_some_and(|broker| broker.observes);
        let copies = observes || state.replicas.contains(&replica);
        other_epoch || (replica != ctx.node.id && copies)
    });
    if is_allowed {
        Ok(partition)
    } else {
        Err(ErrorCode::NotLeaderOrFollower)
    }
}
