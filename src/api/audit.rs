//! Records Kafka requests in the audit log, by the rules in `dohle_audit_events::kafka`.
//!
//! A change is recorded by the node that received it from the client, not by the controller. Requests from the cluster's own nodes are not recorded.
//! That includes the console's requests, whose changes `net/http_audit.rs` records under the user's name.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use crate::{Api, RequestContext, RequestError, Response, ResponsePart, ServedRequest};
use dohle_audit_events::kafka::{self, Audited, Change, Messages};
use dohle_audit_events::{Actor, Event, Kind, Outcome};
use dohle_protocol::schema;
use dohle_security::{Operation, ResourceType};

fn is_audited(ctx: &RequestContext) -> bool {
    ctx.node.hooks.wants_events() && !ctx.principal.is_server()
}

fn actor(ctx: &RequestContext) -> Actor {
    Actor::kafka(ctx.client, &ctx.listener, ctx.client_id.as_deref()).with_principal(&ctx.principal)
}

pub(crate) fn denial(ctx: &RequestContext, operation: Operation, kind: ResourceType, name: &str) {
    let event = || Event::denial(actor(ctx), operation.name(), kind.name(), name);
    ctx.node.hooks.emit(event);
}

/// Records the connection's first authorized read or write of an existing topic.
pub(crate) fn topic_access(ctx: &RequestContext, operation: Operation, topic: &Arc<str>) {
    if is_audited(ctx) && ctx.activity.audited_topics.insert(topic, operation) {
        let event = || Event::access(actor(ctx), operation, topic);
        ctx.node.hooks.emit(event);
    }
}

/// Records a topic that the request of `api` created as a side effect.
pub(crate) fn topic_creation(ctx: &RequestContext, api: &str, topic: &str) {
    if is_audited(ctx) {
        let event = Event::new(Kind::Change, Outcome::Success, actor(ctx), api);
        let event = || event.with_resource("TOPIC", Some(topic));
        ctx.node.hooks.emit(event);
    }
}

/// Runs the handler of `api`, and records the request if it is a change.
pub(crate) fn serve(api: &Api, ctx: RequestContext, body: Bytes) -> ServedRequest {
    let Some(change) = change_of(api, &ctx, &body) else {
        return (api.serve)(ctx, body);
    };
    let served = (api.serve)(ctx.clone(), body.clone());
    Box::pin(async move {
        // A request that is never polled has no effect, and therefore no event.
        let pending = PendingChange {
            change,
            ctx,
            request: Some(body),
            response: None,
        };
        Uncancellable(Some(Box::pin(pending.finish(served)))).await
    })
}

fn change_of(
    api: &Api,
    ctx: &RequestContext,
    body: &[u8],
) -> Option<(Change, &'static schema::Api)> {
    if !is_audited(ctx) {
        return None;
    }
    let Audited::Change(change) = kafka::declaration(api.name)? else {
        return None;
    };
    let schema = schema::api(api.key)?;
    let is_from_member = kafka::is_member_commit(schema, ctx.version, body)
        || kafka::is_member_leave(schema, ctx.version, body);
    (!is_from_member).then_some((change, schema))
}

/// Records the change when it is dropped, so that a request that a shutdown interrupts is recorded as well.
struct PendingChange {
    change: (Change, &'static schema::Api),
    ctx: RequestContext,
    /// `None` if the handler did not run.
    request: Option<Bytes>,
    /// The whole frame.
    response: Option<Bytes>,
}

impl PendingChange {
    async fn finish(mut self, served: ServedRequest) -> Result<Option<Response>, RequestError> {
        let result = served.await;
        match &result {
            Ok(Some(response)) => {
                if let Some(ResponsePart::Bytes(frame)) = response.parts.first() {
                    self.response = Some(frame.clone());
                }
            }
            Err(RequestError::Decode { .. }) => self.request = None,
            Ok(None) | Err(_) => {}
        }
        drop(self);
        result
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        let Some(request) = self.request.as_deref() else {
            return;
        };
        let ((change, api), version) = (self.change, self.ctx.version);
        // The frame length, the correlation id and, in a flexible header, an empty list of tags.
        let header = 8 + usize::from(api.response_header_version(version) > 0);
        let response = self.response.as_deref();
        let messages = Messages {
            api,
            version,
            request,
            response: response.and_then(|frame| frame.get(header..)),
        };
        let hooks = &self.ctx.node.hooks;
        change.record(messages, &actor(&self.ctx), &mut |event| {
            hooks.emit(|| event);
        });
    }
}

/// Finishes a request in the background if its client disconnects. The client could otherwise hide the outcome of a change.
struct Uncancellable(Option<ServedRequest>);

impl Future for Uncancellable {
    type Output = Result<Option<Response>, RequestError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // Take the future out while polling it, so that a request that has panicked is not resumed.
        let Some(mut served) = self.0.take() else {
            return Poll::Pending;
        };
        let polled = served.as_mut().poll(context);
        if polled.is_pending() {
            self.0 = Some(served);
        }
        polled
    }
}

impl Drop for Uncancellable {
    fn drop(&mut self) {
        if let Some(served) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move { drop(served.await) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::APIS;

    #[test]
    fn every_api_declares_how_it_is_audited() {
        let names = APIS.iter().map(|api| api.name);
        let undeclared: Vec<_> = names.filter(|n| kafka::declaration(n).is_none()).collect();
        assert!(
            undeclared.is_empty(),
            "add {undeclared:?} to audit_events/kafka.rs"
        );
    }

    #[tokio::test]
    async fn a_dropped_request_runs_to_its_end() {
        let (finished, has_finished) = tokio::sync::oneshot::channel();
        let served: ServedRequest = Box::pin(async move {
            finished.send(()).unwrap();
            Ok(None)
        });
        drop(Uncancellable(Some(served)));
        has_finished.await.unwrap();
    }
}
