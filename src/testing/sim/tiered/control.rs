//! Carries tier commands to the real controller. A command can be lost, or take effect after its sender has received an error.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::oneshot::{self, Sender};

use super::mutation::Mutation;
use crate::replication::cluster::Cluster;
use dohle_base::error::ErrorCode;
use dohle_controller::command::Reply;
use dohle_tiered_logic::{ErrorKind, TierChange, TierCommand, TierError, TierHead};

const MAX_LATE_MS: u64 = 900;

type Outcome = Result<Arc<TierHead>, ErrorKind>;

struct Request {
    node: usize,
    command: TierCommand,
    /// `None` once the sender has stopped waiting.
    reply: Option<Sender<Outcome>>,
}

/// The commands that brokers have sent since the last step.
#[derive(Clone, Default)]
pub(super) struct Outbox(Rc<RefCell<Vec<Request>>>);

impl Outbox {
    /// Sends the command immediately. The future returns a tier head that includes the command's change.
    pub(super) fn send(
        &self,
        node: usize,
        command: TierCommand,
    ) -> impl Future<Output = Result<Arc<TierHead>, TierError>> + use<> {
        let (sender, receiver) = oneshot::channel();
        self.0.borrow_mut().push(Request {
            node,
            command,
            reply: Some(sender),
        });
        async move {
            let outcome: Outcome = receiver.await.unwrap_or(Err(ErrorKind::NotCommitted));
            outcome.map_err(|kind| TierError::new(kind, "the command failed"))
        }
    }
}

#[derive(Default)]
pub(super) struct Control {
    pub(super) outbox: Outbox,
    /// The requests in flight, each with the time at which it reaches the controller.
    travelling: Vec<(u64, Request)>,
    /// The decided requests, each with the metadata version that its sender must apply before it gets the reply.
    decided: Vec<(usize, Request, Result<(), ErrorCode>)>,
}

impl Control {
    pub(super) fn is_idle(&self) -> bool {
        self.outbox.0.borrow().is_empty() && self.travelling.is_empty() && self.decided.is_empty()
    }

    /// Decides at most one command, so that the audit sees every published list.
    pub(super) fn step(&mut self, cluster: &mut Cluster, mutation: Mutation) -> Result<(), String> {
        for mut request in self.outbox.0.take() {
            let mut delay_ms = cluster.chance.latency(2);
            match cluster.chance.below(100) {
                _ if cluster.is_calm => {}
                0..=1 => continue,
                2..=4 => request.reply = None,
                5..=12 => (request.reply, delay_ms) = (None, cluster.chance.below(MAX_LATE_MS)),
                _ => {}
            }
            self.travelling.push((cluster.now + delay_ms, request));
        }
        if let Some(at) = self
            .travelling
            .iter()
            .position(|(due, _)| *due <= cluster.now)
        {
            let (_, request) = self.travelling.remove(at);
            let result = decide(cluster, &request.command, mutation)?;
            self.decided
                .push((cluster.versions.len() - 1, request, result));
        }
        for (version, request, result) in std::mem::take(&mut self.decided) {
            let applied = cluster.nodes[request.node].applied;
            if applied < version {
                self.decided.push((version, request, result));
                continue;
            }
            let head = cluster.versions[applied].image.tier(request.command.key);
            let outcome = match result {
                Ok(()) => head.cloned().ok_or(ErrorKind::NotCommitted),
                Err(ErrorCode::UnknownTopicId) => Err(ErrorKind::TopicDeleted),
                Err(_) => Err(ErrorKind::NotCommitted),
            };
            if let Some(reply) = request.reply {
                // The sender may have crashed.
                let _ = reply.send(outcome);
            }
        }
        Ok(())
    }
}

/// The outer error is a violated invariant.
fn decide(
    cluster: &mut Cluster,
    command: &TierCommand,
    mutation: Mutation,
) -> Result<Result<(), ErrorCode>, String> {
    let (state, mut sent) = (cluster.state(), command.clone());
    let before = cluster.latest().image.tier(command.key).cloned();
    if mutation == Mutation::IgnoreLeaderEpoch {
        sent.leader_epoch = state.leader_epoch;
    }
    if mutation == Mutation::IgnoreRevision
        && let (TierChange::Publish { revision, .. }, Some(head)) = (&mut sent.change, &before)
    {
        *revision = head.revision;
    }
    let Reply::Done(result) = cluster.decide(sent.to_command()) else {
        return Err(format!("unexpected reply to {command:?}"));
    };
    let result = result.map_err(|refused| refused.error);
    cluster.log_event(format_args!("{command:?}: {result:?}"));
    let latest = cluster.latest();
    let is_stale = latest.topic == command.key.0 && command.leader_epoch < state.reign();
    if is_stale && latest.image.tier(command.key) != before.as_ref() {
        return Err(format!("a former leader changed the head: {command:?}"));
    }
    Ok(result)
}
