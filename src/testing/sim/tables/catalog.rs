//! The catalog. It names metadata files like the built-in catalog, and has the faults of a REST catalog behind a proxy.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::mutation::Mutation;
use super::process::Process;
use super::world::{START_MS, State};
use dohle_iceberg_format::{Commit, CommitError, NewTable, TableMetadata, Update};
use dohle_iceberg_logic::{
    Catalog, ErrorKind, Loaded, OWNER, Progress, Result, Store as _, TableError, metadata_path,
};

pub(super) const PROGRESS: &str = "dohle.progress";

pub(super) struct Table {
    pub metadata: Arc<TableMetadata>,
    pub location: String,
    /// The files that the last audit reached.
    pub referenced: BTreeSet<String>,
    version: u64,
}

impl State {
    pub(super) fn progress(&self, name: &str) -> Progress {
        Progress::of(&self.tables[name].metadata).unwrap().unwrap()
    }

    pub(super) fn is_referenced(&self, path: &str) -> bool {
        self.tables
            .values()
            .any(|table| table.referenced.contains(path))
    }

    fn publish(&mut self, name: &str, metadata: TableMetadata) {
        let base = self.tables.get(name);
        let version = base.map_or(0, |base| base.version + 1);
        let base = base.map_or(&metadata, |base| &base.metadata);
        let location = metadata_path(base, version, self.chance.next());
        self.files.insert(location.clone(), Bytes::new());
        let table = Table {
            metadata: Arc::new(metadata),
            referenced: [location.clone()].into(),
            location,
            version,
        };
        self.tables.insert(name.to_owned(), table);
    }

    pub(super) fn apply(&mut self, name: &str, commit: &Commit) -> Result<()> {
        let table = &self.tables[name];
        match table
            .metadata
            .apply(commit, &table.location, START_MS + self.now_ms)
        {
            Ok(metadata) => {
                self.publish(name, metadata);
                Ok(())
            }
            Err(error) => {
                self.count("conflict");
                if let CommitError::Invalid(_) = error {
                    self.require(Err(error.to_string()));
                }
                Err(TableError::new(ErrorKind::Conflict, error.to_string()))
            }
        }
    }

    fn mutate(&self, name: &str, commit: &mut Commit) {
        for update in &mut commit.updates {
            match (self.mutation, update) {
                (Mutation::UnconditionalCommit, Update::AddSnapshot { snapshot }) => {
                    commit.requirements.clear();
                    snapshot.sequence_number = self.tables[name].metadata.last_sequence_number + 1;
                }
                (Mutation::WrongTotals, Update::AddSnapshot { snapshot }) => {
                    if let Some(added) = snapshot.summary.get("added-records").cloned() {
                        snapshot.summary.insert("total-records".to_owned(), added);
                    }
                }
                (Mutation::ForgetDelivery, Update::SetProperties { updates })
                    if updates.contains_key(PROGRESS) =>
                {
                    let progress = updates[PROGRESS].replace("delivered", "ignored");
                    updates.insert(PROGRESS.to_owned(), progress);
                }
                _ => {}
            }
        }
    }
}

impl Process {
    /// The current table, so the response to a commit can include later commits.
    async fn respond(&self, name: &str) -> Option<Loaded> {
        let mut loaded = self.world.state().tables.get(name).map(|table| Loaded {
            metadata: TableMetadata::clone(&table.metadata),
            metadata_location: table.location.clone(),
            store: Arc::new(self.world.clone()),
        });
        if let Some(Loaded { metadata, .. }) = &mut loaded {
            if self.world.has(Mutation::IgnoreOwner) {
                metadata
                    .properties
                    .insert(OWNER.to_owned(), self.owner.clone());
            }
            if self.world.has(Mutation::SweepOldSnapshots) {
                metadata.snapshots = Vec::from_iter(metadata.current_snapshot().cloned());
            }
        }
        self.world.latency().await;
        loaded
    }
}

impl Catalog for Process {
    fn load<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Loaded>>> {
        Box::pin(async move {
            self.world.call("load", 2, |_| Ok(())).await?;
            Ok(self.respond(name).await)
        })
    }

    fn create<'a>(&'a self, name: &'a str, table: &'a NewTable) -> BoxFuture<'a, Result<Loaded>> {
        Box::pin(async move {
            let (key, table) = (name.to_owned(), table.clone());
            let response = self.world.call("commit request", 8, move |state| {
                if state.tables.contains_key(&key) {
                    return Err(TableError::new(ErrorKind::Conflict, "the table exists"));
                }
                let uuid = format!("{:x}", state.chance.next());
                state.publish(
                    &key,
                    TableMetadata::create(&table, uuid, format!("sim://{key}"), START_MS),
                );
                Ok(())
            });
            response.await?;
            Ok(self.respond(name).await.unwrap())
        })
    }

    fn commit<'a>(
        &'a self,
        name: &'a str,
        _: &'a Loaded,
        commit: &'a Commit,
    ) -> BoxFuture<'a, Result<Loaded>> {
        Box::pin(async move {
            let (key, mut request, author) = (name.to_owned(), commit.clone(), self.author());
            let response = self.world.call("commit request", 8, move |state| {
                if state.outage.rejects_commits {
                    return Err(TableError::new(ErrorKind::Rejected, "access denied"));
                }
                state.mutate(&key, &mut request);
                let before = Arc::clone(&state.tables[&key].metadata);
                state.apply(&key, &request)?;
                let check = state.on_commit(&key, &before, &author);
                state.require(check);
                if state.is_faulty(4) {
                    state.note("proxy retry", &key);
                    return Err(TableError::new(ErrorKind::Conflict, "409 after a retry"));
                }
                Ok(())
            });
            let Err(error) = response.await else {
                return Ok(self.respond(name).await.unwrap());
            };
            if error.kind == ErrorKind::Conflict
                && self.world.has(Mutation::DeleteAfterConflict)
                && let Some(Update::AddSnapshot { snapshot }) = commit.updates.first()
            {
                self.world
                    .delete(vec![snapshot.manifest_list.clone()])
                    .await?;
            }
            Err(error)
        })
    }
}
