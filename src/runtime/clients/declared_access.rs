//! The hook that rejects a client's changes to declared users, ACLs and quotas, because the active controller would undo them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::Node;
use dohle_base::error::ErrorCode;
use dohle_controller::command::ApiError;
use dohle_controller::security_changes::SecurityCommand;
use dohle_explain::declared_access::Disagreement;

pub trait DeclarationHook: Send + Sync {
    /// Removes the entries that contradict a declaration, and may append others. Blocks while it hashes passwords.
    fn screen(&self, node: &Node, command: &mut SecurityCommand) -> Rejected;

    fn disagreements(&self, node: &Node) -> Vec<Disagreement>;
}

/// The errors of the removed entries, by their index in the original command.
#[derive(Debug, Default)]
pub struct Rejected(pub BTreeMap<usize, ApiError>);

impl Rejected {
    /// Returns the results of the original command's `count` entries, given those of the screened command.
    pub fn merge<T>(
        mut self,
        count: usize,
        results: impl IntoIterator<Item = Result<T, ApiError>>,
    ) -> Vec<Result<T, ApiError>> {
        let mut results = results.into_iter();
        (0..count)
            .filter_map(|index| self.0.remove(&index).map(Err).or_else(|| results.next()))
            .collect()
    }
}

/// Returns the part of a client's command that may be submitted.
pub async fn screen(
    node: &Arc<Node>,
    mut command: SecurityCommand,
) -> Result<(SecurityCommand, Rejected), ApiError> {
    let Some(hook) = node.hooks.declarations().cloned() else {
        return Ok((command, Rejected::default()));
    };
    let node = Arc::clone(node);
    let screening = tokio::task::spawn_blocking(move || {
        let rejected = hook.screen(&node, &mut command);
        (command, rejected)
    });
    screening
        .await
        .map_err(|_| ErrorCode::UnknownServerError.into())
}
