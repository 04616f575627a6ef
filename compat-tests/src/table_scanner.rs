//! Reads an Iceberg table in a local folder through the built-in catalog.
//!
//! The scanner shares its codecs with the broker, so it tests which rows a table has. The outside readers test the file formats.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use dohle_iceberg_format::columnar::{Reader, position_delete_schema};
use dohle_iceberg_format::{
    Content, DataFile, Entry, ManifestFile, Schema, Snapshot, Status, TableMetadata, Value,
    read_manifest, read_manifest_list,
};
use dohle_testkit::{http, wait};

use crate::wire::{Blob, Incoming};

pub const TABLES_PATH: &str = "/iceberg/v1/namespaces/kafka/tables";

/// The HTTP port of a broker.
#[derive(Clone)]
pub struct Catalog {
    pub address: String,
    /// Header lines for each request.
    pub headers: String,
}

impl Catalog {
    pub fn at(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            headers: String::new(),
        }
    }

    /// `request` is a method and a path.
    pub fn send(&self, request: &str) -> Result<(u16, String)> {
        http::call(&self.address, request, &self.headers, "", wait::SOON)
    }

    pub fn get(&self, path: &str) -> Result<serde_json::Value> {
        let (status, body) = self.send(&format!("GET {path}"))?;
        ensure!(status == 200, "GET {path}: {status} {body}");
        Ok(serde_json::from_str(&body)?)
    }

    /// The status that `dohle tables describe` prints.
    pub fn status(&self, topic: &str) -> Result<serde_json::Value> {
        let all = self.get(&format!("/tables?name={topic}"))?;
        let found = crate::spoken::each(&all).find(|status| {
            status["topic"] == topic && status["state"] != "kept" && status["state"] != "dropping"
        });
        found
            .cloned()
            .with_context(|| format!("{topic} has no table: {all}"))
    }

    pub fn load(&self, table: &str) -> Result<Table> {
        let response = self.get(&format!("{TABLES_PATH}/{table}"))?;
        Ok(Table {
            metadata: TableMetadata::parse(response["metadata"].to_string().as_bytes())?,
            metadata_file: local(
                response["metadata-location"]
                    .as_str()
                    .context("no metadata location")?,
            ),
        })
    }
}

#[derive(Debug)]
pub struct Row {
    /// The `kafka_` columns.
    pub record: Incoming,
    /// The other columns that are not null, as text.
    pub columns: BTreeMap<String, String>,
}

/// One version of a table. Reads fail once the broker has deleted this version's files.
pub struct Table {
    pub metadata: TableMetadata,
    pub metadata_file: PathBuf,
}

impl Table {
    /// The data and delete files of the current snapshot.
    pub fn entries(&self) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        if let Some(snapshot) = self.metadata.current_snapshot() {
            for manifest in manifests(snapshot)? {
                entries.extend(self.live_entries(&manifest)?);
            }
        }
        Ok(entries)
    }

    fn live_entries(&self, manifest: &ManifestFile) -> Result<Vec<Entry>> {
        let mut entries = read_manifest(&self.metadata, manifest, &read(&manifest.path)?)?;
        entries.retain(|entry| entry.status != Status::Deleted);
        Ok(entries)
    }

    /// In the order of partitions and offsets.
    pub fn rows(&self) -> Result<Vec<Row>> {
        let (schema, entries) = (self.metadata.schema()?, self.entries()?);
        let (data, deletes): (Vec<&Entry>, Vec<&Entry>) = entries
            .iter()
            .partition(|entry| entry.file.content == Content::Data);
        let mut deleted = BTreeSet::new();
        for delete in deletes {
            ensure!(
                delete.file.content == Content::PositionDeletes,
                "{} has equality deletes",
                delete.file.path
            );
            scan(&delete.file, &position_delete_schema(), &mut |values| {
                let [Value::Bytes(path), Value::Long(position)] = values else {
                    bail!("invalid position delete {values:?}");
                };
                // Readers ignore a delete that is older than its data file, or in another partition.
                let target = data.iter().position(|entry| {
                    entry.file.path.as_bytes() == &path[..]
                        && entry.file.partition == delete.file.partition
                        && entry.sequence_number <= delete.sequence_number
                });
                deleted.extend(target.map(|index| (index, *position)));
                Ok(())
            })?;
        }
        let mut rows = Vec::new();
        for (index, entry) in data.iter().enumerate() {
            let mut position = 0;
            scan(&entry.file, schema, &mut |values| {
                if !deleted.contains(&(index, position)) {
                    rows.push(row(schema, values)?);
                }
                position += 1;
                Ok(())
            })?;
            ensure!(
                position == entry.file.metrics.record_count,
                "{} has the wrong record count",
                entry.file.path
            );
        }
        rows.sort_by_key(|row| (row.record.partition, row.record.offset));
        Ok(rows)
    }

    /// The files that exist in the table's location.
    pub fn stored_files(&self) -> BTreeSet<PathBuf> {
        let location = local(&self.metadata.location);
        let directories = ["data/dohle", "metadata"]
            .into_iter()
            .filter_map(|name| fs::read_dir(location.join(name)).ok());
        directories
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .collect()
    }

    /// Checks the limits, that every snapshot is complete, and that no orphaned file remains.
    pub fn check_files(&self, max_files: usize, max_snapshots: usize) -> Result<()> {
        let (files, snapshots) = (self.entries()?.len(), self.metadata.snapshots.len());
        ensure!(
            files <= max_files && snapshots <= max_snapshots,
            "{} has {files} files and {snapshots} snapshots",
            self.metadata.location
        );
        let mut referenced = BTreeSet::from([self.metadata_file.clone()]);
        for snapshot in &self.metadata.snapshots {
            referenced.insert(local(&snapshot.manifest_list));
            for manifest in manifests(snapshot)? {
                if referenced.insert(local(&manifest.path)) {
                    referenced.extend(
                        self.live_entries(&manifest)?
                            .iter()
                            .map(|entry| local(&entry.file.path)),
                    );
                }
            }
        }
        let stored = self.stored_files();
        ensure!(
            referenced.is_subset(&stored),
            "missing files: {:?}",
            &referenced - &stored
        );
        referenced.extend(
            self.metadata
                .metadata_log
                .iter()
                .map(|entry| local(&entry.metadata_file)),
        );
        ensure!(
            stored.is_subset(&referenced),
            "orphaned files: {:?}",
            &stored - &referenced
        );
        Ok(())
    }
}

fn local(url: &str) -> PathBuf {
    PathBuf::from(url.strip_prefix("file://").unwrap_or(url))
}

fn read(url: &str) -> Result<Bytes> {
    Ok(Bytes::from(
        fs::read(local(url)).with_context(|| url.to_owned())?,
    ))
}

fn manifests(snapshot: &Snapshot) -> Result<Vec<ManifestFile>> {
    Ok(read_manifest_list(&read(&snapshot.manifest_list)?)?)
}

fn scan(
    file: &DataFile,
    schema: &Schema,
    visit: &mut dyn FnMut(&[Value<'_>]) -> Result<()>,
) -> Result<()> {
    let bytes = read(&file.path)?;
    ensure!(
        bytes.len() as i64 == file.size_bytes,
        "{} has the wrong size",
        file.path
    );
    let reader = Reader::new(bytes.clone(), schema)?;
    let mut errors = Vec::new();
    for group in 0..reader.row_groups() {
        let chunks = reader
            .ranges(group)
            .into_iter()
            .map(|range| bytes.slice(range.start as usize..range.end as usize));
        let mut rows = reader.open(group, chunks.collect())?;
        while rows.next_batch(&mut |values| errors.extend(visit(values).err()))? {}
    }
    errors.pop().map_or(Ok(()), Err)
}

fn row(schema: &Schema, values: &[Value<'_>]) -> Result<Row> {
    let mut record = Incoming {
        partition: -1,
        offset: -1,
        timestamp: -1,
        key: None,
        value: None,
        headers: Vec::new(),
    };
    let mut columns = BTreeMap::new();
    for (field, value) in schema.fields.iter().zip(values) {
        match (field.name.as_str(), value) {
            (_, Value::Null) => {}
            ("kafka_partition", Value::Int(partition)) => record.partition = *partition,
            ("kafka_offset", Value::Long(offset)) => record.offset = *offset,
            ("kafka_timestamp", Value::Long(micros)) => record.timestamp = *micros / 1000,
            ("kafka_key", _) => record.key = blob(value),
            ("kafka_value", _) => record.value = blob(value),
            ("kafka_headers", Value::List(headers)) => {
                record.headers = headers.iter().map(header).collect::<Result<_>>()?
            }
            _ => drop(columns.insert(field.name.clone(), text(value))),
        }
    }
    Ok(Row { record, columns })
}

fn header(value: &Value<'_>) -> Result<(String, Option<Blob>)> {
    match value {
        Value::Struct(fields) if fields.len() == 2 => Ok((text(&fields[0]), blob(&fields[1]))),
        _ => bail!("invalid header {value:?}"),
    }
}

fn blob(value: &Value<'_>) -> Option<Blob> {
    match value {
        Value::Bytes(bytes) => Some(Blob(bytes.to_vec())),
        _ => None,
    }
}

fn text(value: &Value<'_>) -> String {
    match value {
        Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => format!("{other:?}"),
    }
}
