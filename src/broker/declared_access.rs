//! Keeps the cluster's SCRAM users, ACLs and quotas equal to `declared.users`, `declared.acls` and `declared.quotas`.
//!
//! Only the active controller applies its options, so nodes whose options differ during a rolling restart do not undo each other's changes.

mod declaration;
mod plan;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::import::access::first_error;
use declaration::Declaration;
pub(crate) use declaration::declares_users;
use dohle_controller::command::{Command, Reply};
use dohle_controller::security_image::SecurityImage;
use dohle_runtime::Node;
use dohle_runtime::clients::audit_trail::{self, Actor};
use plan::{Managed, Pbkdf2, Step};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

struct Reconciler {
    node: Arc<Node>,
    declaration: Arc<Declaration>,
    /// The last state that needed no change. Planning hashes every password, so it is skipped for this state.
    settled: Option<(SecurityImage, Managed)>,
    logged_error: Option<String>,
}

/// The first round ends before this function returns, so a single broker accepts no client before its users exist.
pub(crate) async fn start(node: &Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    // The options were validated when they were loaded.
    let declaration = Declaration::of(&node.config()).unwrap_or_default();
    if declaration == Declaration::default() {
        return;
    }
    let mut reconciler = Reconciler {
        node: Arc::clone(node),
        declaration: Arc::new(declaration),
        settled: None,
        logged_error: None,
    };
    reconciler.round().await;
    tokio::spawn(async move {
        tokio::select! {
            () = reconciler.run() => {}
            _ = shutdown.wait_for(|stopping| *stopping) => {}
        }
    });
}

impl Reconciler {
    async fn run(&mut self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.round().await;
        }
    }

    fn is_active_controller(&self) -> bool {
        self.node.metadata.leader() == Some(self.node.id)
    }

    async fn round(&mut self) {
        if !self.is_active_controller() {
            return;
        }
        let error = match tokio::time::timeout(ROUND_TIMEOUT, self.reconcile()).await {
            Ok(outcome) => outcome.err(),
            Err(_) => Some("the change was not committed in time".to_owned()),
        };
        if let Some(reason) = &error
            && error != self.logged_error
        {
            dohle_base::warn!(%reason, "cannot apply the declared users, ACLs and quotas; retrying");
        }
        self.logged_error = error;
    }

    async fn reconcile(&mut self) -> Result<(), String> {
        let epoch = self.node.metadata.epoch();
        let image = self.node.metadata();
        let managed = image
            .service_record::<Managed>(&())
            .map_err(|error| error.to_string())?;
        let state = (image.security().clone(), managed.unwrap_or_default());
        if self.settled.as_ref() == Some(&state) {
            return Ok(());
        }
        let (declaration, (security, mut managed)) = (Arc::clone(&self.declaration), state.clone());
        let before = managed.clone();
        let plan = move || plan::steps(&declaration, &security, &before, &Pbkdf2(rand::random));
        let steps = tokio::task::spawn_blocking(plan)
            .await
            .map_err(|error| error.to_string())?;
        if steps.is_empty() {
            for user in &managed.kept_passwords {
                dohle_base::warn!(%user, "existing user keeps a password that differs from declared.users; declare that password, or delete the user");
            }
            self.settled = Some(state);
        }
        for step in steps {
            // In a later epoch, another controller may have applied its declaration since this plan was computed.
            if !self.is_active_controller() || self.node.metadata.epoch() != epoch {
                break;
            }
            self.apply(step, &mut managed).await?;
        }
        Ok(())
    }

    /// `managed` is the record that the plan expects.
    async fn apply(&self, step: Step, managed: &mut Managed) -> Result<(), String> {
        let node = &self.node;
        match step {
            Step::Record(new) => {
                let image = node.metadata();
                let stored = image
                    .service_record::<Managed>(&())
                    .map_err(|error| error.to_string())?;
                if stored.unwrap_or_default() != *managed {
                    return Err("another controller has applied its declaration".to_owned());
                }
                *managed = new;
                let replaced = dohle_service::records::replace(node, &image, &(), Some(&*managed));
                replaced.await.map_err(|error| error.to_string())
            }
            Step::Change(option, command) => {
                let submitted = node.submit(Command::Security(command));
                let reply = audit_trail::record(
                    node,
                    Actor::config(option),
                    "apply-declaration",
                    submitted,
                );
                let Reply::Security(reply) = reply.await.map_err(|error| error.to_string())? else {
                    return Err("the controller sent an unexpected response".to_owned());
                };
                if let Some(error) = first_error(reply) {
                    return Err(format!("{option}: {error}"));
                }
                dohle_base::info!(%option, "applied a declared change");
                Ok(())
            }
        }
    }
}
