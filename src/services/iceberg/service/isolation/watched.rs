//! A store and a catalog whose requests can be abandoned. Each request owns its arguments, because it may outlive its caller.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::Admission;
use dohle_iceberg_format::{Commit, NewTable};
use dohle_iceberg_logic::{Catalog, Loaded, Result, Store};

/// The transfer that may take as long as listing or deleting one file.
const BYTES_PER_PATH: usize = 4096;

struct Watched<T: ?Sized> {
    inner: Arc<T>,
    admission: Arc<Admission>,
}

impl Admission {
    pub(crate) fn store(self: &Arc<Self>, inner: Arc<dyn Store>) -> Arc<dyn Store> {
        let admission = Arc::clone(self);
        Arc::new(Watched { inner, admission })
    }

    pub(crate) fn catalog(self: &Arc<Self>, inner: Arc<dyn Catalog>) -> Arc<dyn Catalog> {
        let admission = Arc::clone(self);
        Arc::new(Watched { inner, admission })
    }

    fn loaded(self: &Arc<Self>, mut loaded: Loaded) -> Loaded {
        loaded.store = self.store(loaded.store);
        loaded
    }
}

impl Store for Watched<dyn Store> {
    fn put<'a>(&'a self, path: &'a str, data: Bytes) -> BoxFuture<'a, Result<()>> {
        let (store, owned, bytes) = (Arc::clone(&self.inner), path.to_owned(), data.len());
        let request = Box::pin(async move { store.put(&owned, data).await });
        Box::pin(self.admission.watch(path, bytes, request))
    }

    fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        let (store, owned) = (Arc::clone(&self.inner), path.to_owned());
        let request = Box::pin(async move { store.get(&owned).await });
        Box::pin(self.admission.watch(path, 0, request))
    }

    fn get_range<'a>(&'a self, path: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>> {
        let (store, owned) = (Arc::clone(&self.inner), path.to_owned());
        let bytes = range.end.saturating_sub(range.start) as usize;
        let request = Box::pin(async move { store.get_range(&owned, range).await });
        Box::pin(self.admission.watch(path, bytes, request))
    }

    fn list<'a>(
        &'a self,
        directory: &'a str,
        after: &'a str,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        let (store, owned, after) = (
            Arc::clone(&self.inner),
            directory.to_owned(),
            after.to_owned(),
        );
        let request = Box::pin(async move { store.list(&owned, &after, limit).await });
        Box::pin(
            self.admission
                .watch(directory, limit * BYTES_PER_PATH, request),
        )
    }

    fn delete(&self, paths: Vec<String>) -> BoxFuture<'_, Result<()>> {
        let (store, bytes) = (Arc::clone(&self.inner), paths.len() * BYTES_PER_PATH);
        let request = Box::pin(async move { store.delete(paths).await });
        Box::pin(self.admission.watch("unused files", bytes, request))
    }
}

impl Catalog for Watched<dyn Catalog> {
    fn load<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Loaded>>> {
        let (catalog, owned) = (Arc::clone(&self.inner), name.to_owned());
        let request: BoxFuture<'static, _> = Box::pin(async move { catalog.load(&owned).await });
        Box::pin(async move {
            let loaded = self.admission.watch(name, 0, request).await?;
            Ok(loaded.map(|loaded| self.admission.loaded(loaded)))
        })
    }

    fn create<'a>(&'a self, name: &'a str, table: &'a NewTable) -> BoxFuture<'a, Result<Loaded>> {
        let (catalog, owned, table) = (Arc::clone(&self.inner), name.to_owned(), table.clone());
        let request: BoxFuture<'static, _> =
            Box::pin(async move { catalog.create(&owned, &table).await });
        Box::pin(async move {
            let loaded = self.admission.watch(name, 0, request).await?;
            Ok(self.admission.loaded(loaded))
        })
    }

    /// A commit waits for its own timeout. It holds no permit, and abandoning it would waste the whole round.
    fn commit<'a>(
        &'a self,
        name: &'a str,
        base: &'a Loaded,
        commit: &'a Commit,
    ) -> BoxFuture<'a, Result<Loaded>> {
        Box::pin(async move {
            let loaded = self.inner.commit(name, base, commit).await?;
            Ok(self.admission.loaded(loaded))
        })
    }
}
