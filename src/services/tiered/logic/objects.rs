//! The operations that the procedures of this crate need from an object store, and their errors.

use bytes::Bytes;

use crate::sweep::PAGE_KEYS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The store failed or refused the request. It may still take effect later.
    Store,
    /// The object does not exist.
    Missing,
    /// The object's content is wrong.
    Damaged,
    /// The local log cannot be read or changed.
    Local,
    /// This broker no longer leads the partition, or the controller did not respond.
    NotCommitted,
    /// The topic no longer exists.
    TopicDeleted,
    /// The bucket has objects that are newer than this cluster's metadata, or the cluster does not own them.
    NewerObjects,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TierError {
    pub kind: ErrorKind,
    pub message: String,
}

impl TierError {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    pub fn damaged(key: &str, reason: &str) -> Self {
        Self::new(
            ErrorKind::Damaged,
            format!("the object {key} is damaged: {reason}"),
        )
    }

    /// Whether repeating the request cannot help, because the object is gone or wrong.
    pub fn is_loss(&self) -> bool {
        matches!(self.kind, ErrorKind::Missing | ErrorKind::Damaged)
    }
}

pub trait Objects {
    fn put(&self, key: &str, data: Bytes) -> impl Future<Output = Result<(), TierError>>;

    fn get(&self, key: &str) -> impl Future<Output = Result<Bytes, TierError>>;

    /// The first `limit` keys in `directory` that sort after the key `after`, in order.
    fn list(
        &self,
        directory: &str,
        after: &str,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<String>, TierError>>;

    /// Ignores keys that do not exist.
    fn delete(&self, keys: Vec<String>) -> impl Future<Output = Result<(), TierError>>;
}

/// All keys in `directory` that sort after the key `after`, in order.
pub(crate) async fn list_after(
    store: &impl Objects,
    directory: &str,
    mut after: String,
) -> Result<Vec<String>, TierError> {
    let mut keys = Vec::new();
    loop {
        let page = store.list(directory, &after, PAGE_KEYS).await?;
        let next = page.last().filter(|_| page.len() >= PAGE_KEYS).cloned();
        keys.extend(page);
        match next {
            Some(next) => after = next,
            None => return Ok(keys),
        }
    }
}
