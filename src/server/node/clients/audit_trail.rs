//! Records changes that no client has requested: those of cluster links, declarations and offline commands. Requests use a `Trail` directly.

use super::audit_subjects::Subject;
pub use super::audit_watch::{Trail, Watch, change_log_level};
use crate::Node;
use crate::hooks::Hooks;
use dohle_audit_events::Actor;
use dohle_audit_events::changes::{Changes, Resource, State};

/// Records the changes of work that no client has requested, such as a cluster link's. After an error, the outcome counts as unknown.
pub async fn record<T, E>(
    node: &Node,
    actor: Actor,
    action: &str,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    if !node.hooks.wants_events() {
        return work.await;
    }
    let mut pending = PendingEvents {
        hooks: &node.hooks,
        trail: Trail::default(),
        actor,
        action,
        is_interrupted: true,
    };
    let outcome = pending.trail.follow(work).await;
    pending.is_interrupted = outcome.is_err();
    drop(pending);
    outcome
}

/// Emits its events when it is dropped, so that cancelled work is recorded too.
struct PendingEvents<'a> {
    hooks: &'a Hooks,
    trail: Trail,
    actor: Actor,
    action: &'a str,
    is_interrupted: bool,
}

impl Drop for PendingEvents<'_> {
    fn drop(&mut self) {
        for event in self
            .trail
            .take()
            .into_events(&self.actor, self.action, self.is_interrupted)
        {
            self.hooks.emit(|| event);
        }
    }
}

/// Records an offline command that created or changed the cluster.
pub fn record_command(node: &Node, actor: &Actor, action: &str, facts: &[(&str, &str)]) {
    let mut state = State::default();
    for (field, value) in facts {
        state.set(field, value);
    }
    let cluster = ("CLUSTER", node.metadata().cluster_id().to_owned());
    record_state(node, actor, action, cluster, &state);
}

/// Records every resource that the cluster has after an offline command.
pub fn record_inventory(node: &Node, actor: &Actor, action: &str) {
    let image = node.metadata();
    for subject in Subject::all(&image) {
        record_state(
            node,
            actor,
            action,
            subject.resource(),
            &subject.state(&image),
        );
    }
}

fn record_state(node: &Node, actor: &Actor, action: &str, resource: Resource, state: &State) {
    let mut changes = Changes::default();
    changes.compare(resource, &State::default(), state);
    for event in changes.into_events(actor, action, false) {
        node.hooks.emit(|| event);
    }
}
