//! The metadata files of the built-in catalog. A file takes effect only when the table's record points to it.
//!
//! Nothing outside the current warehouse is changed, so a copy of a data directory never touches the original's tables.

use std::sync::Arc;

use bytes::Bytes;

use super::rules::not_owner;
use crate::options::TablesOptions;
use crate::records::TableRecord;
use crate::store::{Buckets, Owner, TableStore, rejected};
use crate::warehouse;
use dohle_bucket::Overrides;
use dohle_host::task::boxed;
use dohle_iceberg_format::{Commit, CommitError, NewTable, TableMetadata};
use dohle_iceberg_logic::{ErrorKind, Loaded, Result, Store, TableError, metadata_path};
use dohle_node::Node;

const PAGE_SIZE: usize = 10_000;
/// A table with more snapshots has metadata files that are too large to leave to the sweep.
const MANY_SNAPSHOTS: usize = 200;

/// The table's location and the version, from the path of a metadata file.
fn split(path: &str) -> Result<(&str, u64)> {
    let parts = path.rsplit_once("/metadata/").and_then(|(location, name)| {
        let (version, _) = name.strip_suffix(".metadata.json")?.split_once('-')?;
        Some((location, version.parse::<u64>().ok()?))
    });
    parts.ok_or_else(|| {
        TableError::invalid(format!(
            "{path:?} is not a metadata file of the built-in catalog"
        ))
    })
}

fn pointer(record: &TableRecord) -> &str {
    record.metadata_location.as_deref().unwrap_or_default()
}

/// Deletes the large metadata files that a successful commit has removed from the metadata log. The sweep repeats a failed deletion.
pub(super) fn delete_unlogged(base: &Loaded, next: &Loaded) {
    let mut unlogged = base.metadata.metadata_log.clone();
    unlogged.retain(|entry| !next.metadata.metadata_log.contains(entry));
    if next.metadata.snapshots.len() > MANY_SNAPSHOTS {
        let paths: Vec<_> = unlogged
            .into_iter()
            .map(|entry| entry.metadata_file)
            .collect();
        let store = Arc::clone(&next.store);
        tokio::spawn(boxed(async move { store.delete(paths).await }));
    }
}

pub(super) struct BuiltIn {
    pub(super) node: Arc<Node>,
    pub(super) owner: Arc<dyn Owner>,
    pub(super) buckets: Arc<Buckets>,
}

impl BuiltIn {
    fn open(&self, root: &str, location: &str) -> Result<Arc<dyn Store>> {
        Ok(Arc::new(TableStore {
            location: location.to_owned(),
            source: Box::new(self.buckets.open(root, Overrides::default())?),
            owner: Arc::clone(&self.owner),
        }))
    }

    pub(super) fn store(&self, table: &str, location: &str) -> Result<Arc<dyn Store>> {
        let url = warehouse::url(&self.node)?;
        if !warehouse::contains(&url, location) {
            return Err(not_owner(format!(
                "table {table} is at {location}, outside the warehouse {url}; set iceberg.warehouse.url or log.dirs to its previous value, or run `dohle tables drop {table}` to start a new table and leave those files unchanged"
            )));
        }
        self.open(&url, location)
    }

    pub(super) fn is_in_warehouse(&self, record: &TableRecord) -> Result<bool> {
        Ok(warehouse::contains(
            &warehouse::url(&self.node)?,
            split(pointer(record))?.0,
        ))
    }

    /// A table in an earlier warehouse remains readable.
    pub(super) async fn read_anywhere(&self, path: &str) -> Result<Bytes> {
        let (location, _) = split(path)?;
        self.open(location, location)?.get(path).await
    }

    async fn read(&self, table: &str, path: &str) -> Result<Loaded> {
        let store = self.store(table, split(path)?.0)?;
        let metadata = TableMetadata::parse(&store.get(path).await?);
        let metadata = metadata
            .map_err(|error| TableError::invalid(format!("cannot read {path}: {error}")))?;
        Ok(Loaded {
            metadata,
            metadata_location: path.to_owned(),
            store,
        })
    }

    pub(super) async fn load(&self, table: &str, record: &TableRecord) -> Result<Loaded> {
        let mut loaded = self.read(table, pointer(record)).await;
        if let Err(error) = &mut loaded
            && error.kind == ErrorKind::NotFound
        {
            // The file may be missing only on this broker, and the table must then not be dropped.
            if let Err(refusal) = self.owner.confirm().await
                && refusal.kind == ErrorKind::Unavailable
            {
                error.message = format!("{error}; {refusal}");
                return loaded;
            }
            error.message = format!(
                "{error}; in a restored or copied cluster, run `dohle tables take-over TOPIC`; otherwise restore the file, or run `dohle tables drop {table}`"
            );
        }
        loaded
    }

    /// Loads the highest complete version. The pointer wins a tie, because the other file then belongs to a failed commit.
    pub(super) async fn load_newest(&self, table: &str, record: &TableRecord) -> Result<Loaded> {
        let (location, known) = split(pointer(record))?;
        let (store, directory) = (
            self.store(table, location)?,
            format!("{location}/metadata/"),
        );
        let (mut newer, mut next) = (Vec::new(), Some(directory.clone()));
        while let Some(after) = next {
            let mut page = store.list(&directory, &after, PAGE_SIZE).await?;
            next = page.get(PAGE_SIZE - 1).cloned();
            page.retain(|path| split(path).is_ok_and(|(_, version)| version > known));
            newer.append(&mut page);
        }
        while let Some(path) = newer.pop() {
            let loaded = self.read(table, &path).await?;
            // The cleanup after a failed commit can leave its metadata file.
            if let Some(snapshot) = loaded.metadata.current_snapshot() {
                match store.get(&snapshot.manifest_list).await {
                    Ok(_) => {}
                    Err(error) if error.kind == ErrorKind::NotFound => continue,
                    Err(error) => return Err(error),
                }
            }
            return Ok(loaded);
        }
        self.load(table, record).await
    }

    async fn write(
        &self,
        table: &str,
        metadata: TableMetadata,
        metadata_location: String,
    ) -> Result<Loaded> {
        let store = self.store(table, &metadata.location)?;
        store
            .put(&metadata_location, metadata.to_json().into())
            .await?;
        Ok(Loaded {
            metadata,
            metadata_location,
            store,
        })
    }

    pub(super) async fn write_first(&self, name: &str, table: &NewTable) -> Result<Loaded> {
        let namespace = TablesOptions::of(&self.node.config()).iceberg_namespace;
        let location = warehouse::new_location(&warehouse::url(&self.node)?, &namespace, name);
        let uuid = uuid::Uuid::new_v4().to_string();
        let metadata = TableMetadata::create(table, uuid, location, self.node.now().0);
        let path = metadata_path(&metadata, 0, rand::random());
        self.write(name, metadata, path).await
    }

    pub(super) async fn write_next(
        &self,
        table: &str,
        base: &Loaded,
        commit: &Commit,
    ) -> Result<Loaded> {
        let applied = base
            .metadata
            .apply(commit, &base.metadata_location, self.node.now().0);
        let metadata = applied.map_err(|error| {
            let message = format!("cannot commit to table {table}: {error}");
            match error {
                CommitError::Conflict(_) => TableError::new(ErrorKind::Conflict, message),
                CommitError::Invalid(_) => rejected(message),
            }
        })?;
        let version = split(&base.metadata_location)?.1.saturating_add(1);
        let path = metadata_path(&base.metadata, version, rand::random());
        self.write(table, metadata, path).await
    }

    /// Empties the two directories that dohle writes. Reads no file, so that it can resume after any deletion.
    pub(super) async fn purge(&self, table: &str, record: &TableRecord) -> Result<()> {
        let (location, _) = split(pointer(record))?;
        let store = self.store(table, location)?;
        for directory in [
            format!("{location}/data/dohle/"),
            format!("{location}/metadata/"),
        ] {
            let mut next = Some(directory.clone());
            while let Some(after) = next {
                let page = store.list(&directory, &after, PAGE_SIZE).await?;
                next = page.get(PAGE_SIZE - 1).cloned();
                store.delete(page).await?;
            }
        }
        Ok(())
    }
}
