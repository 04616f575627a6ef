//! The object store. It checks that files are immutable, and that no table needs a deleted file.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;

use super::mutation::Mutation;
use super::world::World;
use dohle_lake::{ErrorKind, Result, Store, TableError};

#[async_trait]
impl Store for World {
    async fn put(&self, path: &str, data: Bytes) -> Result<()> {
        let path = path.to_owned();
        let response = self.call("store request", 1, move |state| {
            if state.files.insert(path.clone(), data).is_some() {
                state.require(Err(format!("{path} was overwritten")));
            }
            Ok(())
        });
        match response.await {
            Err(_) if self.has(Mutation::IgnoreFailedUpload) => Ok(()),
            response => response,
        }
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        let path = path.to_owned();
        let response = self.call("store request", 1, move |state| {
            let data = state.files.get(&path).cloned();
            data.ok_or_else(|| TableError::new(ErrorKind::NotFound, path))
        });
        response.await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        let data = self.get(path).await?;
        Ok(data.slice(range.start as usize..range.end as usize))
    }

    async fn list(&self, directory: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        let (directory, after) = (directory.to_owned(), after.to_owned());
        let limit = if self.has(Mutation::NoSweep) {
            0
        } else {
            limit
        };
        let response = self.call("listing", 1, move |state| {
            let is_listed = |path: &&String| path.starts_with(&directory) && **path > after;
            Ok(state
                .files
                .keys()
                .filter(is_listed)
                .take(limit)
                .cloned()
                .collect())
        });
        response.await
    }

    async fn delete(&self, paths: Vec<String>) -> Result<()> {
        let response = self.call("store request", 4, move |state| {
            for path in paths {
                state.files.remove(&path);
                if state.is_referenced(&path) {
                    state.require(Err(format!("a referenced file was deleted: {path}")));
                }
            }
            Ok(())
        });
        response.await
    }
}
