//! Takes over and drops tables. Every operation can be repeated after an interruption.
//!
//! A drop proves ownership, marks the record, deletes the files and removes the record. Without the proof, it only removes the record. The
//! dead-letter table is finished before the main table, whose record is the only link to it.

use std::time::{Duration, Instant};

use super::Catalogs;
use super::rules::{self, Upkeep, not_owner};
use crate::records::{self, TableRecord};
use dohle_base::types::TopicId;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_iceberg_logic::{DEAD_LETTER_SUFFIX, ErrorKind, Result, TOPIC_ID, TableError};

/// A commit can change the record between the proof and the mark.
const MARK_ATTEMPTS: usize = 5;
/// An older sighting of `iceberg.delete.with.topic=true` deletes nothing, because this broker may have missed a later change.
const MAX_OPTION_AGE: Duration = Duration::from_secs(5);

fn dead_letters_of(table: &str) -> String {
    format!("{table}{DEAD_LETTER_SUFFIX}")
}

fn missing(table: &str) -> TableError {
    TableError::new(
        ErrorKind::NotFound,
        format!("table {table} does not exist; see `dohle tables list`"),
    )
}

impl Catalogs {
    /// Remembers `iceberg.delete.with.topic`, because a topic can be deleted before its table's record has the option's last value.
    pub fn on_metadata(&self, image: &MetadataImage, delta: &MetadataDelta) {
        if !delta
            .configs
            .iter()
            .any(|it| it.kind == ConfigResourceType::Topic)
        {
            return;
        }
        let mut last_seen = self.last_seen.lock();
        let before = std::mem::take(&mut *last_seen);
        for (table, record) in records::all(image) {
            let option = rules::deletes_with_topic(image, &table, &record);
            let key = (table, record.topic_id);
            let seen = option.map(|deletes| (deletes, Instant::now()));
            if let Some(seen) = seen.or_else(|| before.get(&key).copied()) {
                last_seen.insert(key, seen);
            }
        }
    }

    /// Assigns the records to this topic and cluster. `dohle_iceberg_logic::take_over` then changes the tables' properties.
    pub async fn take_over(&self, table: &str, topic: &str, id: TopicId) -> Result<()> {
        let image = records::current_image(&self.node).await?;
        let previous = self.topic_id_of(&image, table).await?;
        let main = self
            .plan_take_over(&image, table, topic, id)
            .await?
            .ok_or_else(|| missing(table))?;
        // A table with this name can also be the main table of another topic.
        let name = dead_letters_of(table);
        let found = self.topic_id_of(&image, &name).await?;
        if found.is_some() && (found == previous || found == Some(id.to_string())) {
            let record = self.plan_take_over(&image, &name, topic, id).await?;
            records::replace(&self.node, &image, &name, record.as_ref()).await?;
        }
        records::replace(&self.node, &image, table, Some(&main)).await
    }

    async fn topic_id_of(&self, image: &MetadataImage, table: &str) -> Result<Option<String>> {
        if let Some(record) = records::get(image, table)? {
            return Ok(Some(record.topic_id));
        }
        let loaded = self.clients()?.load(table, None).await?;
        Ok(loaded.and_then(|mut loaded| loaded.metadata.properties.remove(TOPIC_ID)))
    }

    /// The table's new record, or `None` if the catalog lacks the table.
    async fn plan_take_over(
        &self,
        image: &MetadataImage,
        table: &str,
        topic: &str,
        id: TopicId,
    ) -> Result<Option<TableRecord>> {
        let (clients, old) = (self.clients()?, records::get(image, table)?);
        let mut new = self.new_record(table, topic, id).await?;
        rules::check_no_other_writer(image, table, topic)?;
        if let Some(client) = &clients.outside {
            return match client.load(table).await? {
                None => Ok(None),
                Some(loaded) if loaded.metadata.properties.contains_key(TOPIC_ID) => Ok(Some(new)),
                Some(_) => Err(not_owner(format!(
                    "dohle did not create table {table}; set another iceberg.table.name"
                ))),
            };
        }
        let Some(old) = old else {
            return Ok(None);
        };
        rules::check_usable(table, &old, None)?;
        let loaded = match clients.built_in.load(table, &old).await {
            Ok(loaded) if old.owner == new.owner => loaded,
            Err(error) if error.kind != ErrorKind::NotFound => return Err(error),
            _ => clients.built_in.load_newest(table, &old).await?,
        };
        new.metadata_location = Some(loaded.metadata_location);
        Ok(Some(new))
    }

    /// Returns whether the table's files were deleted.
    pub async fn drop_table(&self, table: &str) -> Result<bool> {
        let image = records::current_image(&self.node).await?;
        let record = records::get(&image, table)?.ok_or_else(|| missing(table))?;
        self.drop_both(table, &record.topic_id).await
    }

    async fn drop_both(&self, table: &str, topic_id: &str) -> Result<bool> {
        let main = self.mark(table, topic_id).await?;
        let name = dead_letters_of(table);
        if let Some(record) = self.mark(&name, topic_id).await? {
            self.finish_drop(&name, &record).await?;
        }
        match main {
            Some(record) => self.finish_drop(table, &record).await,
            None => Ok(false),
        }
    }

    /// Whether the record is this cluster's, in the configured catalog and warehouse.
    async fn is_own(&self, record: &TableRecord) -> Result<bool> {
        let (clients, owner) = (self.clients()?, self.owner.confirm().await?);
        Ok(record.owner == owner
            && record.catalog == clients.identity()
            && (clients.outside.is_some() || clients.built_in.is_in_warehouse(record)?))
    }

    async fn has_proof(&self, table: &str, record: &TableRecord) -> Result<bool> {
        if !self.is_own(record).await? {
            return Ok(false);
        }
        match self.clients()?.load(table, Some(record)).await {
            Ok(loaded) => Ok(loaded.is_some_and(|it| rules::may_purge(record, &it.metadata))),
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Invalid) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the record of this topic's table, marked if the files may be deleted.
    async fn mark(&self, table: &str, topic_id: &str) -> Result<Option<TableRecord>> {
        let mut attempts = 1;
        loop {
            let image = records::current_image(&self.node).await?;
            let record = records::get(&image, table)?;
            let Some(mut record) = record.filter(|record| record.topic_id == topic_id) else {
                return Ok(None);
            };
            if record.is_dropping || !self.has_proof(table, &record).await? {
                return Ok(Some(record));
            }
            record.is_dropping = true;
            match records::replace(&self.node, &image, table, Some(&record)).await {
                Err(_) if attempts < MARK_ATTEMPTS => attempts += 1,
                outcome => return outcome.map(|()| Some(record)),
            }
        }
    }

    async fn finish_drop(&self, table: &str, record: &TableRecord) -> Result<bool> {
        let clients = self.clients()?;
        // A copy of the cluster inherits the mark, and an external catalog may have a new table with this name.
        let files_deleted = record.is_dropping
            && match &clients.outside {
                Some(client) => {
                    self.has_proof(table, record).await? && client.drop_table(table).await?
                }
                None => {
                    let is_own = self.is_own(record).await?;
                    if is_own {
                        clients.built_in.purge(table, record).await?;
                    }
                    is_own
                }
            };
        let image = records::current_image(&self.node).await?;
        if records::get(&image, table)?.as_ref() != Some(record) {
            // Another broker has finished the drop, or `drop_deleted` will.
            return match record.is_dropping {
                true => Ok(files_deleted),
                false => Err(TableError::unavailable(format!(
                    "table {table} changed during the drop; retry"
                ))),
            };
        }
        records::replace(&self.node, &image, table, None).await?;
        let path = record.metadata_location.as_deref();
        dohle_base::info!(table, path, files_deleted, "dropped an Iceberg table");
        Ok(files_deleted)
    }

    /// Drops the tables of deleted topics, finishes interrupted drops, and copies `iceberg.delete.with.topic` into the records. A failure
    /// does not delay other tables, and concurrent calls work on different topics. A call must not be canceled.
    pub async fn drop_deleted(&self) -> Result<()> {
        let (image, mut outcome) = (self.node.metadata(), Ok(()));
        for (table, record) in records::all(&image) {
            if self.upkeep(&image, &table, &record).is_some()
                && self.busy.lock().insert(record.topic_id.clone())
            {
                outcome = outcome.and(self.run_upkeep(&table).await);
                self.busy.lock().remove(&record.topic_id);
            }
        }
        outcome
    }

    fn upkeep(&self, image: &MetadataImage, table: &str, record: &TableRecord) -> Option<Upkeep> {
        let key = (table.to_owned(), record.topic_id.clone());
        let seen = self.last_seen.lock().get(&key).copied();
        let seen = seen.filter(|&(deletes, at)| !deletes || at.elapsed() < MAX_OPTION_AGE);
        rules::decide_upkeep(
            record,
            rules::deletes_with_topic(image, table, record),
            seen.map(|(deletes, _)| deletes),
        )
    }

    async fn run_upkeep(&self, table: &str) -> Result<()> {
        let image = records::current_image(&self.node).await?;
        let Some(mut record) = records::get(&image, table)? else {
            return Ok(());
        };
        match self.upkeep(&image, table, &record) {
            Some(Upkeep::SetDeleteWithTopic(value)) => {
                record.delete_with_topic = value;
                records::replace(&self.node, &image, table, Some(&record)).await?;
                if self.upkeep(&image, table, &record) == Some(Upkeep::Drop) {
                    self.drop_both(table, &record.topic_id).await?;
                }
                Ok(())
            }
            Some(Upkeep::Drop) => self.drop_both(table, &record.topic_id).await.map(drop),
            None => Ok(()),
        }
    }
}
