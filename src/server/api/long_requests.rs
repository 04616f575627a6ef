//! Identifies expensive requests: those with very many entries, or that list all objects of a type. They are queued to run outside
//! the connection tasks (`common/host/long_work.rs`).
//!
//! No other request on the same connection starts until they complete, and their time counts toward `request_percentage` as usual.

use std::future::poll_fn;
use std::time::Instant;

use bytes::Bytes;

use super::{Api, Overlap};
use dohle_data_plane::{RequestContext, ServedRequest};
use dohle_host::long_work;
use dohle_host::sharing::Permits;
use dohle_security::quota::QuotaKey;

/// An application's overlapping requests in the queues of the controller and the coordinators. Above this, each connection gets one at a time.
const MAX_OVERLAPPING: usize = 512;

/// The body size from which a request of this API may be slow.
fn long_from(api: &str) -> usize {
    match api {
        "ListGroups"
        | "DescribeGroups"
        | "ConsumerGroupDescribe"
        | "DeleteGroups"
        | "ListTransactions"
        | "DescribeLogDirs"
        | "DescribeAcls"
        | "DescribeClientQuotas"
        | "DescribeUserScramCredentials"
        | "DescribeTopicPartitions"
        | "ListPartitionReassignments"
        | "ListConfigResources"
        | "ElectLeaders" => 0,
        // Each name in the request produces kilobytes of response.
        "DescribeConfigs" | "CreateTopics" | "OffsetFetch" | "DescribeProducers" => 1024,
        // Each partition takes only four bytes of the request, so a small body can list many.
        "AddPartitionsToTxn" => 4 * 1024,
        // These requests never count as slow. Record traffic must not queue behind large listings, and config changes must be able to overlap with
        // each other.
        "Produce"
        | "Fetch"
        | "ShareFetch"
        | "ShareAcknowledge"
        | "AlterConfigs"
        | "IncrementalAlterConfigs" => usize::MAX,
        _ => 16 * 1024,
    }
}

fn serve_short(api: &Api, ctx: RequestContext, body: Bytes) -> ServedRequest {
    static OVERLAPPING: Permits = Permits::new(MAX_OVERLAPPING);
    if api.overlap != Overlap::Alike {
        return crate::audit::serve(api, ctx, body);
    }
    let place = OVERLAPPING
        .try_acquire(ctx.application())
        .ok_or_else(|| ctx.unsettled.hold());
    let served = crate::audit::serve(api, ctx, body);
    Box::pin(async move {
        let _place = place;
        served.await
    })
}

pub(crate) fn serve(api: &Api, ctx: RequestContext, body: Bytes) -> ServedRequest {
    if body.len() < long_from(api.name) {
        return serve_short(api, ctx, body);
    }
    let application = ctx.application();
    let (payer, unsettled) = (ctx.clone(), ctx.unsettled.hold());
    let mut served = crate::audit::serve(api, ctx, body);
    let paid_for = poll_fn(move |cx| {
        let started = Instant::now();
        let polled = served.as_mut().poll(cx);
        // The quota is measured in percent of one second of thread time. The connection calculates the throttle time.
        let percent = started.elapsed().as_secs_f64() * 100.0;
        payer.used(QuotaKey::RequestPercentage, percent);
        polled
    });
    Box::pin(async move {
        let _unsettled = unsettled;
        long_work::run_for(application, paid_for).await
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;
    use crate::find;
    use crate::testing::node;
    use dohle_base::config::BrokerConfig;
    use dohle_data_plane::Response;
    use dohle_data_plane::testing::context;

    /// Responds only if another task can run while this one blocks its thread.
    fn blocks_its_thread(_: RequestContext, _: Bytes) -> ServedRequest {
        Box::pin(async {
            let (served, heard) = channel();
            tokio::spawn(async move { served.send(()) });
            let heard = heard.recv_timeout(Duration::from_secs(30));
            Ok(heard.ok().map(|()| Response::default()))
        })
    }

    #[tokio::test]
    async fn only_the_application_with_too_many_commits_stops_overlapping() {
        let node = node(BrokerConfig::default()).await;
        let commit = |client_id: &str| {
            let mut ctx = context(&node, 8);
            ctx.client_id = Some(client_id.into());
            (
                serve(find(8).unwrap(), ctx.clone(), Bytes::new()),
                ctx.unsettled.is_any(),
            )
        };
        let _queued: Vec<_> = (0..MAX_OVERLAPPING).map(|_| commit("flood")).collect();
        assert!(commit("flood").1 && !commit("shop").1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_long_request_holds_up_its_own_connection_only() {
        let node = node(BrokerConfig::default()).await;
        // ListGroups, DescribeLogDirs, DescribeConfigs, OffsetCommit, AddPartitionsToTxn.
        for (key, bytes) in [(16, 0), (35, 4), (32, 2_000), (8, 20_000), (24, 12_000)] {
            let api = Api {
                serve: blocks_its_thread,
                ..*find(key).unwrap()
            };
            let ctx = context(&node, api.max_version);
            let served = serve(&api, ctx.clone(), vec![0; bytes].into());
            assert!(ctx.unsettled.is_any(), "{api:?}");
            let response = tokio::spawn(served).await.unwrap().unwrap();
            assert!(response.is_some() && !ctx.unsettled.is_any(), "{api:?}");
        }
    }
}
