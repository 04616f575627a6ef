//! The hook that rejects a client's changes to declared users, ACLs and quotas, because the active controller would undo them.

use std::collections::BTreeMap;

use dohle_base::config::BrokerConfig;
use dohle_controller::MetadataImage;
use dohle_controller::command::ApiError;
use dohle_controller::links::access::Bring;
use dohle_controller::security_changes::SecurityCommand;

pub trait SecurityChangeHook: Send + Sync {
    /// Removes the entries that contradict a declaration, and may append others. Blocks while it hashes passwords.
    fn screen(
        &self,
        image: &MetadataImage,
        config: &BrokerConfig,
        command: &mut SecurityCommand,
    ) -> Rejected;

    /// Removes a cluster link's changes that contradict a declaration.
    fn screen_link(&self, image: &MetadataImage, changes: &mut Bring);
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
