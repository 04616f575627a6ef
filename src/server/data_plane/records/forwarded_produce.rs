//! Passes authorized batches to the `ProduceHook`, which delays them or forwards them to their leaders.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;

use super::produce::RequestOptions;
use crate::RequestContext;
use dohle_node::clients::client_activity::Activity;
use dohle_node::hooks::records::{ForwardedBatch, ForwardedRequest};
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
        options: RequestOptions,
        transactional_id: Option<&str>,
    ) -> Option<Self> {
        let hook = ctx.node.hooks.produce().filter(|_| !batches.is_empty())?;
        let (places, batches) = batches.into_iter().unzip();
        let request = ForwardedRequest {
            version: ctx.version,
            acks: options.acks,
            timeout_ms: options.timeout_ms,
            transactional_id: transactional_id.map(str::to_owned),
            is_closed: Arc::clone(&ctx.activity.forwarding.is_closed),
        };
        let responses =
            Arc::clone(hook).forward(&ctx.node, &ctx.activity.forwarding, request, batches);
        ctx.activity
            .forwarding
            .requests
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
            .forwarding
            .requests
            .fetch_sub(1, Ordering::Relaxed);
    }
}
