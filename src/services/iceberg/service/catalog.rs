//! The catalog as committers see it: the built-in catalog or an external one, together with the record of each table.
//!
//! Any topic can load a table, but only the topic and the cluster in its record can commit to it. `lifecycle` changes and removes records.

mod built_in;
mod lifecycle;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::ownership::Ownership;
use crate::records::{self, TableRecord};
use crate::rest_client::{RestClient, Settings};
use crate::store::{Buckets, Owner, from_bucket};
use built_in::BuiltIn;
use dohle_base::types::TopicId;
use dohle_bucket::Endpoint;
use dohle_controller::MetadataImage;
use dohle_iceberg_format::{Commit, NewTable};
use dohle_iceberg_logic::{Catalog, ErrorKind, Loaded, Result, Store, TableError};
use dohle_node::Node;

pub(crate) use rules::check_no_other_writer;

type SeenOption = (bool, Instant);

struct Clients {
    built_in: BuiltIn,
    outside: Option<Arc<RestClient>>,
}

impl Clients {
    /// The value of `TableRecord::catalog`.
    fn identity(&self) -> Option<String> {
        self.outside.as_ref().map(|client| client.identity())
    }

    async fn load(&self, table: &str, record: Option<&TableRecord>) -> Result<Option<Loaded>> {
        match (&self.outside, record) {
            (Some(client), _) => client.load(table).await,
            (None, Some(record)) => self.built_in.load(table, record).await.map(Some),
            (None, None) => Ok(None),
        }
    }
}

pub struct Catalogs {
    node: Arc<Node>,
    owner: Arc<dyn Owner>,
    /// Created on first use.
    clients: Mutex<Option<Arc<Clients>>>,
    /// The value of `iceberg.delete.with.topic` that this broker last saw, by table and topic id. The records may not show it yet.
    last_seen: Mutex<BTreeMap<(String, String), SeenOption>>,
    /// The ids of the topics on whose tables `drop_deleted` is working.
    busy: Mutex<BTreeSet<String>>,
}

impl Catalogs {
    pub fn new(node: Arc<Node>, ownership: Arc<Ownership>) -> Arc<Self> {
        Self::with_owner(node, ownership)
    }

    fn with_owner(node: Arc<Node>, owner: Arc<dyn Owner>) -> Arc<Self> {
        Arc::new(Self {
            node,
            owner,
            clients: Mutex::default(),
            last_seen: Mutex::default(),
            busy: Mutex::default(),
        })
    }

    fn clients(&self) -> Result<Arc<Clients>> {
        let mut clients = self.clients.lock();
        if let Some(clients) = &*clients {
            return Ok(Arc::clone(clients));
        }
        let (node, owner) = (Arc::clone(&self.node), Arc::clone(&self.owner));
        let config = node.config();
        let buckets = Arc::new(Buckets::new(&config)?);
        let connect =
            |settings| RestClient::new(settings, Arc::clone(&buckets), Arc::clone(&owner));
        let outside = Settings::of(&config)?.map(connect).transpose()?;
        let built_in = BuiltIn {
            node,
            owner,
            buckets,
        };
        Ok(Arc::clone(
            clients.insert(Arc::new(Clients { built_in, outside })),
        ))
    }

    pub fn for_topic(self: &Arc<Self>, topic: &str, id: TopicId) -> Arc<dyn Catalog> {
        Arc::new(TopicCatalog {
            catalogs: Arc::clone(self),
            topic: topic.to_owned(),
            id,
        })
    }

    /// The store for a job. It refuses a location that the warehouse or the external catalog does not confirm.
    pub async fn store(&self, table: &str, location: &str) -> Result<Arc<dyn Store>> {
        let clients = self.clients()?;
        match &clients.outside {
            Some(client) => Ok(client.store(table, location)),
            None => clients.built_in.store(table, location),
        }
    }

    /// Loads a table for its status. Returns `None` on any error.
    pub(crate) async fn inspect(&self, table: &str) -> Option<Loaded> {
        let record = records::get(&self.node.metadata(), table).ok()??;
        let clients = self.clients().ok()?;
        rules::check_usable(table, &record, clients.identity().as_deref()).ok()?;
        clients.load(table, Some(&record)).await.ok()?
    }

    pub(crate) async fn read_metadata_file(&self, path: &str) -> Result<Bytes> {
        self.clients()?.built_in.read_anywhere(path).await
    }

    pub(crate) fn s3_endpoint(&self) -> Result<Endpoint> {
        let clients = self.clients()?;
        clients
            .built_in
            .buckets
            .connector
            .s3_endpoint()
            .map_err(from_bucket)
    }

    /// The record that this topic would give to `table`, without a metadata location.
    async fn new_record(&self, table: &str, topic: &str, id: TopicId) -> Result<TableRecord> {
        let mut record = TableRecord {
            topic: topic.to_owned(),
            topic_id: id.to_string(),
            owner: self.owner.confirm().await?,
            catalog: self.clients()?.identity(),
            ..TableRecord::default()
        };
        let wanted = rules::deletes_with_topic(&self.node.metadata(), table, &record);
        record.delete_with_topic = wanted == Some(true);
        Ok(record)
    }
}

struct TopicCatalog {
    catalogs: Arc<Catalogs>,
    topic: String,
    id: TopicId,
}

impl TopicCatalog {
    /// The table's current record, and the image against which to replace it.
    async fn record(&self, table: &str) -> Result<(Arc<MetadataImage>, Option<TableRecord>)> {
        let image = records::current_image(&self.catalogs.node).await?;
        let record = records::get(&image, table)?;
        if let Some(record) = &record {
            rules::check_usable(
                table,
                record,
                self.catalogs.clients()?.identity().as_deref(),
            )?;
        }
        Ok((image, record))
    }

    async fn own_record(&self, table: &str) -> Result<TableRecord> {
        self.catalogs.new_record(table, &self.topic, self.id).await
    }
}

impl Catalog for TopicCatalog {
    fn load<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Loaded>>> {
        Box::pin(async move {
            let (image, record) = self.record(name).await?;
            let loaded = self.catalogs.clients()?.load(name, record.as_ref()).await?;
            // A creation in an external catalog can be interrupted before the record is written.
            if let (Some(loaded), None) = (&loaded, &record) {
                let own = self.own_record(name).await?;
                if rules::properties_match(&own, &loaded.metadata) {
                    records::replace(&self.catalogs.node, &image, name, Some(&own)).await?;
                }
            }
            Ok(loaded)
        })
    }

    fn create<'a>(&'a self, name: &'a str, table: &'a NewTable) -> BoxFuture<'a, Result<Loaded>> {
        Box::pin(async move {
            let clients = self.catalogs.clients()?;
            let (image, record) = self.record(name).await?;
            if image.topic_by_id(self.id).is_none() {
                let message = format!(
                    "cannot create table {name}: topic {} has been deleted",
                    self.topic
                );
                return Err(TableError::new(ErrorKind::NotFound, message));
            }
            let mut own = self.own_record(name).await?;
            let loaded = match &clients.outside {
                // The record of a table that another client has dropped is replaced.
                Some(client) => client.create(name, table).await?,
                None if record.is_some() => {
                    return Err(TableError::new(
                        ErrorKind::Conflict,
                        format!("table {name} already exists"),
                    ));
                }
                None => {
                    let loaded = clients.built_in.write_first(name, table).await?;
                    own.metadata_location = Some(loaded.metadata_location.clone());
                    loaded
                }
            };
            records::replace(&self.catalogs.node, &image, name, Some(&own)).await?;
            Ok(loaded)
        })
    }

    fn commit<'a>(
        &'a self,
        name: &'a str,
        base: &'a Loaded,
        commit: &'a Commit,
    ) -> BoxFuture<'a, Result<Loaded>> {
        Box::pin(async move {
            let clients = self.catalogs.clients()?;
            let conflict = || {
                TableError::new(
                    ErrorKind::Conflict,
                    format!("table {name} has changed since it was loaded"),
                )
            };
            let (image, record) = self.record(name).await?;
            let mut record = record.ok_or_else(conflict)?;
            rules::check_writer(name, &record, &self.own_record(name).await?)?;
            if let Some(client) = &clients.outside {
                return client.commit(name, commit).await;
            }
            if record.metadata_location.as_ref() != Some(&base.metadata_location) {
                return Err(conflict());
            }
            let loaded = clients.built_in.write_next(name, base, commit).await?;
            record.metadata_location = Some(loaded.metadata_location.clone());
            // The upload may have outlasted the permit.
            self.catalogs.owner.confirm().await?;
            records::replace(&self.catalogs.node, &image, name, Some(&record)).await?;
            built_in::delete_unlogged(base, &loaded);
            Ok(loaded)
        })
    }
}
