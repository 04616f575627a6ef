//! Another engine that changes the main table. Its snapshots rewrite all manifests, and their summaries have no counts.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::scan::{ScannedFile, read_rows};
use super::world::{MAIN, State};
use crate::runner::Check;
use dohle_iceberg_format::columnar::{Writer, position_delete_schema};
use dohle_iceberg_format::{
    Commit, Content, DataFile, Entry, PartitionTerm, Snapshot, SnapshotRef, Status, TableMetadata,
    Transform, Update, Value, write_manifest, write_manifest_list,
};

/// Part of the name of each of the engine's files.
pub(super) const FOREIGN: &str = "/foreign-";

impl State {
    pub(super) fn run_other_engine(&mut self) -> Check {
        let Some(table) = self
            .tables
            .get(MAIN)
            .map(|table| Arc::clone(&table.metadata))
        else {
            return Ok(());
        };
        let mut files = self.scan(&table)?;
        let candidates: Vec<_> = (0..files.len())
            .filter(|index| !files[*index].rows.is_empty())
            .collect();
        let Some(chosen) = self.chance.pick(&candidates) else {
            return Ok(());
        };
        let mut snapshot_ids: Vec<_> = table
            .snapshots
            .iter()
            .map(|snapshot| snapshot.snapshot_id)
            .collect();
        let (event, updates) = match self.chance.below(6) {
            0 => {
                let reference = SnapshotRef {
                    snapshot_id: self.chance.pick(&snapshot_ids).unwrap(),
                    kind: "tag".to_owned(),
                    ..table.refs["main"].clone()
                };
                self.model.tagged.push(reference.snapshot_id);
                (
                    "foreign tag",
                    vec![Update::SetSnapshotRef {
                        ref_name: "audit".to_owned(),
                        reference,
                    }],
                )
            }
            1 => {
                snapshot_ids.retain(|id| table.refs.values().all(|named| named.snapshot_id != *id));
                (
                    "foreign expiry",
                    vec![Update::RemoveSnapshots { snapshot_ids }],
                )
            }
            2 | 3 => {
                files.push(self.delete_row(&files[chosen]));
                (
                    "foreign delete",
                    self.write_snapshot(&table, &files, "delete"),
                )
            }
            _ => {
                self.rewrite(&table, &mut files, chosen);
                (
                    "foreign rewrite",
                    self.write_snapshot(&table, &files, "replace"),
                )
            }
        };
        self.note(event, ());
        self.commit_and_audit(updates)
    }

    fn commit_and_audit(&mut self, updates: Vec<Update>) -> Check {
        let commit = Commit {
            requirements: Vec::new(),
            updates,
        };
        self.apply(MAIN, &commit).unwrap();
        self.audit(MAIN).map(drop)
    }

    /// Partitions by a column that the topic's option never uses.
    pub(super) fn repartition(&mut self) {
        let term = PartitionTerm {
            column: dohle_iceberg_logic::rows::PARTITION.to_owned(),
            transform: Transform::Identity,
        };
        if let (Some(commit), _) = self.tables[MAIN].metadata.change_spec(&[term]) {
            self.note("foreign partitioning", ());
            self.commit_metadata(commit.updates);
        }
    }

    pub(super) fn commit_metadata(&mut self, updates: Vec<Update>) {
        let check = self.commit_and_audit(updates);
        self.require(check);
    }

    /// Returns to the previous snapshot. The offsets stay, so the model forgets the last commit's records.
    pub(super) fn roll_back(&mut self) -> Check {
        let snapshot = self.tables[MAIN].metadata.current_snapshot().unwrap();
        let commit = Commit {
            requirements: Vec::new(),
            updates: vec![Update::set_main(snapshot.parent_snapshot_id.unwrap())],
        };
        self.apply(MAIN, &commit).unwrap();
        let files = self.scan(&Arc::clone(&self.tables[MAIN].metadata))?;
        self.model.rows = files
            .iter()
            .flat_map(|file| file.rows.values().copied())
            .collect();
        self.audit(MAIN).map(drop)
    }

    fn foreign_path(&mut self, directory: &str) -> String {
        self.count("foreign file");
        format!("sim://{MAIN}/{directory}{FOREIGN}{:x}", self.chance.next())
    }

    fn upload(&mut self, writer: Writer, content: Content, neighbor: &ScannedFile) -> ScannedFile {
        let ((data, metrics), path) = (writer.finish().unwrap(), self.foreign_path("data/dohle"));
        let partition = neighbor.entry.file.partition.clone();
        let file = DataFile::parquet(content, path.clone(), partition, data.len() as i64, metrics);
        self.files.insert(path, data);
        let entry = Entry {
            status: Status::Added,
            snapshot_id: None,
            sequence_number: None,
            file_sequence_number: None,
            file,
        };
        ScannedFile {
            spec_id: neighbor.spec_id,
            entry: Arc::new(entry),
            rows: BTreeMap::new(),
        }
    }

    fn delete_row(&mut self, file: &ScannedFile) -> ScannedFile {
        let (position, row) = self.chance.pick(&Vec::from_iter(&file.rows)).unwrap();
        self.model.rows.remove(row);
        let mut writer = Writer::new(&position_delete_schema(), 1 << 20).unwrap();
        let path = Value::Bytes(file.entry.file.path.as_bytes().into());
        writer.push(&[path, Value::Long(*position)]).unwrap();
        self.upload(writer, Content::PositionDeletes, file)
    }

    /// Merges some data files of one partition, and leaves their deletes dangling.
    fn rewrite(&mut self, table: &TableMetadata, files: &mut Vec<ScannedFile>, chosen: usize) {
        let (first, schema) = (files.remove(chosen), table.schema().unwrap());
        let mut writer = Writer::new(schema, 1 << 20).unwrap();
        let is_input =
            |file: &mut ScannedFile| !file.rows.is_empty() && file.shares_partition(&first);
        let others: Vec<_> = files.extract_if(.., is_input).take(2).collect();
        for file in others.iter().chain([&first]) {
            let mut position = 0;
            read_rows(&self.files[&file.entry.file.path], schema, &mut |row| {
                if file.rows.contains_key(&position) {
                    writer.push(row).unwrap();
                }
                position += 1;
            });
        }
        files.push(self.upload(writer, Content::Data, &first));
    }

    fn write_snapshot(
        &mut self,
        table: &TableMetadata,
        files: &[ScannedFile],
        operation: &str,
    ) -> Vec<Update> {
        let snapshot = Snapshot {
            snapshot_id: (self.chance.next() >> 1) as i64,
            parent_snapshot_id: table.current_snapshot_id,
            sequence_number: table.last_sequence_number + 1,
            timestamp_ms: table.last_updated_ms + 1,
            manifest_list: self.foreign_path("metadata"),
            summary: [("operation".to_owned(), operation.to_owned())].into(),
            schema_id: None,
        };
        let mut groups = BTreeMap::<_, Vec<Entry>>::new();
        for file in files {
            let mut entry = Entry::clone(&file.entry);
            if entry.sequence_number.is_some() {
                entry.status = Status::Existing;
            }
            groups
                .entry((file.spec_id, entry.file.content))
                .or_default()
                .push(entry);
        }
        let mut manifests = Vec::new();
        for ((spec_id, _), entries) in groups {
            let path = self.foreign_path("metadata");
            let (data, manifest) =
                write_manifest(table, spec_id, path.clone(), &snapshot, &entries).unwrap();
            self.files.insert(path, data);
            manifests.push(manifest);
        }
        self.files.insert(
            snapshot.manifest_list.clone(),
            write_manifest_list(&snapshot, &manifests),
        );
        let set_main = Update::set_main(snapshot.snapshot_id);
        vec![Update::AddSnapshot { snapshot }, set_main]
    }
}
