//! Passes authorized batches to the zone service, which delays them for the bucket transport or forwards them to their leaders.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;

use crate::RequestContext;
use dohle_node::clients::client_activity::Activity;
use dohle_node::zones::{ForwardedBatch, ForwardedRequest};
use dohle_protocol::produce::{ProducePartitionResponse, ProduceResponse};

/// The positions of a topic and a partition in the request.
pub(super) type RequestIndex = (usize, usize);

/// While this exists, the connection starts no request that could observe the batches.
pub(super) struct Forwarding {
    activity: Arc<Activity>,
    places: Vec<RequestIndex>,
    responses: BoxFuture<'static, Vec<ProducePartitionResponse>>,
}

impl Forwarding {
    pub(super) fn start(
        ctx: &RequestContext,
        batches: Vec<(RequestIndex, ForwardedBatch)>,
        request: impl FnOnce() -> ForwardedRequest,
    ) -> Option<Self> {
        let zones = ctx.node.hooks.zones().filter(|_| !batches.is_empty())?;
        let (places, batches) = batches.into_iter().unzip();
        let responses =
            Arc::clone(zones).forward(&ctx.node, &ctx.activity.zones, request(), batches);
        ctx.activity
            .zones
            .forwarding
            .fetch_add(1, Ordering::Relaxed);
        Some(Self {
            activity: Arc::clone(&ctx.activity),
            places,
            responses,
        })
    }

    pub(super) async fn finish(mut self, response: &mut ProduceResponse) {
        for (result, (topic, partition)) in
            (&mut self.responses).await.into_iter().zip(&self.places)
        {
            if let Some(place) = response
                .topics
                .get_mut(*topic)
                .and_then(|topic| topic.partitions.get_mut(*partition))
            {
                *place = result;
            }
        }
    }
}

impl Drop for Forwarding {
    fn drop(&mut self) {
        self.activity
            .zones
            .forwarding
            .fetch_sub(1, Ordering::Relaxed);
    }
}
