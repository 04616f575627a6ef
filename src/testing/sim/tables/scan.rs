//! Reads a table by the rules of the Iceberg specification. It shares the file decoders with the committer, but no code of `dohle_iceberg_logic`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::catalog::PROGRESS;
use super::world::{State, ensure};
use crate::runner::Check;
use dohle_iceberg_format::columnar::{Reader, position_delete_schema};
use dohle_iceberg_format::{
    Content, Entry, ManifestFile, Partitioner, Schema, Snapshot, Status, TableMetadata, Value,
    read_manifest, read_manifest_list,
};
use dohle_iceberg_logic::rows::{KEY, OFFSET, PARTITION, TIMESTAMP};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    pub partition: i64,
    pub offset: i64,
    /// Unique, even if a truncation reuses the offset.
    pub timestamp_ms: i64,
    pub key: i64,
    pub region: Option<i64>,
    pub extra: Option<i64>,
}

impl Row {
    fn of(schema: &Schema, values: &[Value<'_>]) -> Self {
        let column = |name: &str| match &values
            [schema.fields.iter().position(|field| field.name == name)?]
        {
            Value::Null => None,
            Value::Int(number) => Some(i64::from(*number)),
            Value::Long(number) => Some(*number),
            Value::Bytes(bytes) => Some(i64::from(bytes[0])),
            value => panic!("column {name} has {value:?}"),
        };
        Self {
            partition: column(PARTITION).unwrap(),
            offset: column(OFFSET).unwrap(),
            timestamp_ms: column(TIMESTAMP).unwrap() / 1000,
            key: column(KEY).unwrap(),
            region: column("region"),
            extra: column("extra"),
        }
    }
}

/// Decoded files by path. Files are immutable.
#[derive(Default)]
pub(super) struct Cache {
    lists: BTreeMap<String, Arc<[ManifestFile]>>,
    /// Also by schema id, which determines the types of partition values.
    manifests: BTreeMap<(i32, String), Vec<Arc<Entry>>>,
    rows: BTreeMap<String, Vec<Row>>,
    pub deletes: BTreeMap<String, Vec<(String, i64)>>,
}

pub(super) struct ScannedFile {
    pub spec_id: i32,
    pub entry: Arc<Entry>,
    /// The rows that are not deleted, by position.
    pub rows: BTreeMap<i64, Row>,
}

impl ScannedFile {
    pub(super) fn shares_partition(&self, other: &Self) -> bool {
        self.spec_id == other.spec_id && self.entry.file.partition == other.entry.file.partition
    }
}

pub(super) fn read_rows(data: &Bytes, schema: &Schema, see: &mut dyn FnMut(&[Value<'_>])) {
    let reader = Reader::new(data.clone(), schema).unwrap();
    for group in 0..reader.row_groups() {
        let ranges = reader.ranges(group).into_iter();
        let chunks = ranges.map(|range| data.slice(range.start as usize..range.end as usize));
        let mut rows = reader.open(group, chunks.collect()).unwrap();
        while rows.next_batch(see).unwrap() {}
    }
}

impl State {
    fn file(&self, path: &str) -> Check<&Bytes> {
        self.files
            .get(path)
            .ok_or_else(|| format!("a referenced file is missing: {path}"))
    }

    pub(super) fn manifests(&mut self, snapshot: &Snapshot) -> Check<Arc<[ManifestFile]>> {
        let path = &snapshot.manifest_list;
        if !self.cache.lists.contains_key(path) {
            let list = read_manifest_list(self.file(path)?).unwrap();
            self.cache.lists.insert(path.clone(), list.into());
        }
        Ok(Arc::clone(&self.cache.lists[path]))
    }

    fn live_entries(
        &mut self,
        table: &TableMetadata,
        manifest: &ManifestFile,
    ) -> Check<Vec<Arc<Entry>>> {
        let key = (table.current_schema_id, manifest.path.clone());
        if !self.cache.manifests.contains_key(&key) {
            let mut entries = read_manifest(table, manifest, self.file(&manifest.path)?).unwrap();
            entries.retain(|entry| entry.status != Status::Deleted);
            self.cache
                .manifests
                .insert(key.clone(), entries.into_iter().map(Arc::new).collect());
        }
        Ok(self.cache.manifests[&key].clone())
    }

    /// The metadata files, the staged dead letters, and the files of all retained snapshots. Fails if one is missing.
    pub(super) fn referenced(&mut self, name: &str) -> Check<BTreeSet<String>> {
        let table = Arc::clone(&self.tables[name].metadata);
        let mut paths = BTreeSet::from([self.tables[name].location.clone()]);
        paths.extend(
            table
                .metadata_log
                .iter()
                .map(|old| old.metadata_file.clone()),
        );
        let strings = table.properties[PROGRESS].split('"');
        paths.extend(
            strings
                .filter(|text| text.starts_with("sim://"))
                .map(str::to_owned),
        );
        for snapshot in &table.snapshots {
            paths.insert(snapshot.manifest_list.clone());
            for manifest in &*self.manifests(snapshot)? {
                if paths.insert(manifest.path.clone()) {
                    let entries = self.live_entries(&table, manifest)?;
                    paths.extend(entries.iter().map(|entry| entry.file.path.clone()));
                }
            }
        }
        paths
            .iter()
            .try_for_each(|path| self.file(path).map(drop))?;
        Ok(paths)
    }

    /// Adds a Parquet file to the cache, and compares it with its manifest entry.
    fn decode(&mut self, table: &TableMetadata, spec_id: i32, entry: &Entry) -> Check {
        let (file, path) = (&entry.file, &entry.file.path);
        let (data, schema) = (self.file(path)?, table.schema().unwrap());
        let (mut rows, mut deletes, mut fits) = (Vec::new(), Vec::new(), true);
        if file.content == Content::Data {
            let spec = table
                .partition_specs
                .iter()
                .find(|spec| spec.spec_id == spec_id);
            let partitioner = Partitioner::new(spec.unwrap(), schema).unwrap();
            read_rows(data, schema, &mut |values| {
                fits &= partitioner.partition(values) == file.partition;
                rows.push(Row::of(schema, values));
            });
        } else {
            read_rows(data, &position_delete_schema(), &mut |values| {
                if let [Value::Bytes(target), Value::Long(position)] = values {
                    deletes.push((String::from_utf8(target.to_vec()).unwrap(), *position));
                }
            });
        }
        ensure!(fits, "{path} has a row of another partition");
        ensure!(
            deletes.iter().all(|(target, _)| *target == deletes[0].0),
            "{path} names several data files"
        );
        ensure!(deletes.is_sorted(), "{path} is not sorted");
        let found = (data.len() as i64, (rows.len() + deletes.len()) as i64);
        ensure!(
            found == (file.size_bytes, file.metrics.record_count),
            "{path} differs from its manifest entry"
        );
        self.cache.rows.insert(path.clone(), rows);
        self.cache.deletes.insert(path.clone(), deletes);
        Ok(())
    }

    /// The data files and delete files of the current snapshot.
    pub(super) fn scan(&mut self, table: &TableMetadata) -> Check<Vec<ScannedFile>> {
        let (mut files, mut indexes) = (Vec::new(), BTreeMap::new());
        let Some(snapshot) = table.current_snapshot() else {
            return Ok(files);
        };
        for manifest in &*self.manifests(snapshot)? {
            for entry in self.live_entries(table, manifest)? {
                let (spec_id, path) = (manifest.spec_id, &entry.file.path);
                if !self.cache.rows.contains_key(path) {
                    self.decode(table, spec_id, &entry)?;
                }
                ensure!(
                    indexes.insert(path.clone(), files.len()).is_none(),
                    "{path} is listed twice"
                );
                let rows = (0..).zip(self.cache.rows[path].iter().copied()).collect();
                files.push(ScannedFile {
                    spec_id,
                    entry,
                    rows,
                });
            }
        }
        for (path, &delete) in &indexes {
            for (target, position) in &self.cache.deletes[path] {
                if let Some(&data) = indexes.get(target)
                    && files[data].shares_partition(&files[delete])
                    && files[data].entry.sequence_number <= files[delete].entry.sequence_number
                {
                    files[data].rows.remove(position);
                }
            }
        }
        Ok(files)
    }
}
