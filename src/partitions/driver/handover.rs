//! Planned changes of leader: the leaders that a command replaces stop appending and finish their waiting produces first.
//!
//! Runs on the node that submits the command. The controller rejects the command with a list of the reigns to drain (`metadata/controller/partitions/handover.rs`), and
//! the node submits it again. The ensemble relays drain requests to other brokers (`member/leadership.rs`). The drain is
//! bounded: after a timeout the command is submitted unconditionally. Only committed metadata changes a leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::Replicas;
use dohle_base::cold::{CollectMap, join_all};
use dohle_base::types::NodeId;
use dohle_controller::command::{Command, Reply};
use dohle_controller::handover::{LeadershipTerm, TermsByLeader};
use dohle_controller::image::MetadataImage;
use dohle_host::{long_work, monotonic_clock};
use dohle_metadata_driver::zab_peer::{HandoverRequest, SubmitError};
use dohle_partition_logic::admission::HandoverId;

/// How long waiting produce requests have to complete.
const DRAIN_MS: u32 = 2_000;
/// A drained leader waits this long for the command to be committed before it appends again.
const COMMIT_MS: i64 = 3_000;
/// The maximum number of drain rounds. More than one may be needed, because the metadata can change during a drain so that the command replaces
/// further leaders.
const MAX_DRAINS: usize = 8;
/// The maximum number of relayed requests that a broker serves concurrently.
const MAX_SERVED: usize = 256;

impl Replicas {
    pub(crate) fn submit_with_handover(
        &self,
        command: Command,
    ) -> BoxFuture<'_, Result<Reply, SubmitError>> {
        Box::pin(async move {
            let (id, mut paused) = (HandoverId(rand::random()), TermsByLeader::new());
            let reply = self.drain_and_submit(command, id, &mut paused).await;
            let image = self.cluster.metadata();
            paused.retain(|_, terms| {
                terms.retain(|term| term.continues_in(&image));
                !terms.is_empty()
            });
            // A leader that misses this cancellation resumes appending when its pause expires.
            let _ = timeout_at(after(DRAIN_MS), self.send_to_leaders(&paused, id, None)).await;
            reply
        })
    }

    async fn drain_and_submit(
        &self,
        command: Command,
        id: HandoverId,
        paused: &mut TermsByLeader,
    ) -> Result<Reply, SubmitError> {
        let drain_ms = match command {
            // Use half of the time that a stopping broker has for its handover.
            Command::ChangeBroker(_) => {
                u32::try_from(self.cluster.config().shutdown_timeout_ms / 8)
                    .map_or(DRAIN_MS, |ms| ms.min(DRAIN_MS))
            }
            _ => DRAIN_MS,
        };
        let mut remaining = Duration::from_millis(drain_ms.into());
        for _ in 0..MAX_DRAINS {
            let drained: BTreeSet<LeadershipTerm> =
                paused.values().flatten().copied().collect_set();
            let submitted = self
                .cluster
                .metadata
                .submit_if_drained(command.clone(), drained);
            let undrained = match submitted.await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(undrained)) => undrained,
                // Retry without the list of leadership terms, which may have made the command too large.
                Err(SubmitError::TooLarge) => return self.cluster.metadata.submit(command).await,
                Err(error) => return Err(error),
            };
            for (leader, terms) in undrained {
                paused.entry(leader).or_default().extend(terms);
            }
            // This also renews the pauses of earlier rounds.
            let (started, drain) = (
                Instant::now(),
                self.send_to_leaders(paused, id, Some(drain_ms)),
            );
            if timeout(remaining, drain).await.is_err() {
                break;
            }
            remaining = remaining.saturating_sub(started.elapsed());
        }
        dohle_base::warn!(
            timeout_ms = drain_ms,
            "leadership handover timed out waiting for pending produce requests; producers without idempotence may write duplicates"
        );
        self.cluster.metadata.submit(command).await
    }

    async fn send_to_leaders(&self, reigns: &TermsByLeader, id: HandoverId, drain_ms: Option<u32>) {
        let applied = self.cluster.metadata().applied();
        let requests = reigns.iter().map(|(leader, terms)| {
            let request = HandoverRequest {
                terms: terms.iter().copied().collect(),
                drain_ms,
                id,
                applied,
            };
            self.send_handover(*leader, request)
        });
        join_all(requests).await;
    }

    async fn send_handover(&self, leader: NodeId, request: HandoverRequest) {
        if leader == self.cluster.id {
            return self.serve_handover(request).await;
        }
        if let Err(error) = self.cluster.metadata.relay_handover(leader, request).await {
            dohle_base::warn!(leader = leader.0, %error, "leadership handover request failed");
        }
    }

    /// The partition leader's side of a handover. Resolves when the partitions are drained or the drain times out.
    async fn serve_handover(&self, request: HandoverRequest) {
        let held = request.terms.iter().filter_map(|term| {
            let partition = self.partitions.by_id(term.topic, term.partition).ok()?;
            Some((partition, term.since))
        });
        let Some(drain_ms) = request.drain_ms.map(|ms| ms.min(DRAIN_MS)) else {
            return long_work::for_partitions(request.terms.len(), || {
                held.for_each(|(partition, term)| partition.resume_appends(term, request.id));
            });
        };
        let is_current = |image: &MetadataImage| image.applied() >= request.applied;
        let within = Duration::from_millis(drain_ms.into());
        self.cluster.current_metadata_with(is_current, within).await;
        let until = monotonic_clock().plus_ms(i64::from(drain_ms) + COMMIT_MS);
        let commits: Vec<_> = long_work::for_partitions(request.terms.len(), || {
            held.filter_map(|(partition, term)| partition.pause_appends(term, request.id, until))
                .collect()
        });
        // Ignore errors: if the response is lost, the submitter reports a timeout.
        let _ = timeout_at(after(drain_ms), join_all(commits)).await;
    }
}

/// Serves the handover requests of other nodes until shutdown.
pub async fn run(replicas: Arc<Replicas>, mut shutdown: watch::Receiver<bool>) {
    let mut serving = JoinSet::new();
    loop {
        let next = tokio::select! {
            next = replicas.cluster.metadata.next_handover(), if serving.len() < MAX_SERVED => next,
            Some(_) = serving.join_next() => continue,
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        };
        let Some((submitter, request)) = next else {
            return;
        };
        let (supervisor, replicas) = (replicas.partitions.supervisor(), Arc::clone(&replicas));
        serving.spawn(supervisor.until_done("handover", async move {
            replicas.serve_handover(request).await;
            replicas.cluster.metadata.complete_handover(submitter).await;
        }));
    }
}

fn after(ms: u32) -> Instant {
    Instant::now() + Duration::from_millis(ms.into())
}
