//! Reads the rows of an earlier release's upsert table once, to find stored placeholders and the schemas of keys.
//!
//! The next commit stores the results. A new committer repeats an inspection that no commit has marked as complete.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::drift::{Drifts, PLACEHOLDERS, SEARCH_MS, timestamp_ms};
use crate::error::Result;
use crate::files::FileReader;
use crate::inventory::{Inventory, LiveFile};
use crate::key_survey::KeySurvey;
use crate::migrate::KEY_SCHEMAS;
use crate::migrate::KeyFormat;
use crate::progress::Progress;
use crate::rows::{
    KEY, KeyDecoder, Mode, TIMESTAMP, VALUE, ValueFormat, has_placeholder_in_text, is_placeholder,
};
use crate::table::Table;
use dohle_iceberg_format::{Content, Schema, Value};

#[derive(Default)]
pub(crate) struct Inspection {
    /// Whether each data file still has to be read.
    files: BTreeMap<Arc<str>, bool>,
    /// Covers the rows, and the last key that the table has from each partition. A delete leaves its key only in the log.
    pub keys: KeySurvey,
    /// Not committed yet.
    pub drifts: Drifts,
}

pub(crate) fn is_due(progress: &Progress) -> bool {
    progress.mode == Some(Mode::Upsert) && !progress.upserts.is_inspected
}

impl Inspection {
    /// The files that remain to be read.
    pub(crate) fn remaining(&mut self, table: &Table<'_>, inventory: &Inventory) -> Vec<Arc<str>> {
        if !is_due(&table.progress) || table.settings.value_format == ValueFormat::Bytes {
            *self = Self::default();
            return Vec::new();
        }
        // A new file has unread rows only if an earlier release wrote it, or if it replaces an unread file.
        let mut reads_new =
            self.files.is_empty() || table.progress.upserts.format == KeyFormat::Bytes;
        self.files.retain(|path, is_unread| {
            let exists = inventory.files.contains_key(path);
            reads_new |= *is_unread && !exists;
            exists
        });
        let mut remaining = Vec::new();
        for (path, file) in &inventory.files {
            if file.content == Content::Data
                && file.is_parquet
                && *self.files.entry(Arc::clone(path)).or_insert(reads_new)
            {
                remaining.push(Arc::clone(path));
            }
        }
        remaining
    }

    /// Reads further files, and returns the drifts that the table does not store yet. A failed read is retried in the next step.
    pub(crate) async fn advance(&mut self, table: &Table<'_>, inventory: &Inventory) -> Drifts {
        let started_ms = table.host.now_ms();
        for path in self.remaining(table, inventory) {
            if table.host.now_ms().abs_diff(started_ms) > SEARCH_MS {
                break;
            }
            let Some(file) = inventory.files.get(&path) else {
                continue;
            };
            let has_failed = self.read(table, &path, file).await.is_err();
            self.files.insert(path, has_failed);
        }
        let mut drifts = self.drifts.clone();
        if table.progress.upserts.format == KeyFormat::Bytes
            && self.keys.has_several_schemas
            && inventory.rows() > 0
        {
            drifts.add(KEY_SCHEMAS, started_ms);
        }
        drifts
    }

    async fn read(&mut self, table: &Table<'_>, path: &str, file: &LiveFile) -> Result<()> {
        let schema = table.metadata().schema()?;
        let (decoder, _permit) = (KeyDecoder::new(schema), table.host.permit().await);
        let mut reader =
            FileReader::open(table.host, table.store(), path, file.size_bytes, schema).await?;
        let mut see = |position: u64, row: &[Value<'_>]| {
            if !file.deleted.contains(position) {
                self.on_row(schema, &decoder, row);
            }
            Ok(())
        };
        while reader.next_batch(&mut see).await? {}
        Ok(())
    }

    fn on_row(&mut self, schema: &Schema, decoder: &KeyDecoder, row: &[Value<'_>]) {
        let (mut at_ms, mut has_placeholder) = (-1, false);
        for (column, value) in schema.fields.iter().zip(row) {
            match (column.name.as_str(), value) {
                (TIMESTAMP, _) => at_ms = timestamp_ms(std::slice::from_ref(value)),
                (KEY, Value::Bytes(key)) => self.keys.add_schema(decoder.schema_bytes(key)),
                (VALUE, Value::Bytes(json)) => has_placeholder |= has_placeholder_in_text(json),
                _ => has_placeholder |= is_placeholder(value),
            }
        }
        if has_placeholder {
            self.drifts.add_row(PLACEHOLDERS, at_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inspect(column: &str, text: &str) -> Inspection {
        let mut field = crate::rows::base_schema().field(KEY).unwrap().clone();
        field.name = column.to_owned();
        let (schema, mut inspection) = (Schema::new(vec![field]), Inspection::default());
        inspection.on_row(
            &schema,
            &KeyDecoder::new(&schema),
            &[Value::Bytes(text.as_bytes().into())],
        );
        inspection
    }

    #[test]
    fn stored_placeholders_are_reported() {
        let (text, json) = (
            "__debezium_unavailable_value",
            r#"{"a":"__debezium_unavailable_value"}"#,
        );
        assert_eq!(inspect("body", text).drifts.causes(), [PLACEHOLDERS]);
        assert_eq!(inspect(VALUE, json).drifts.causes(), [PLACEHOLDERS]);
        assert!(inspect("body", json).drifts.causes().is_empty());
    }

    #[test]
    fn a_stored_key_is_compared_with_the_last_key_in_the_log() {
        let mut keys = inspect(KEY, r#"{"schema":{"type":"int32"},"payload":1}"#).keys;
        keys.add_schema(Some(br#"{"type":"int32"}"#));
        assert!(!keys.has_several_schemas);
        keys.add_schema(Some(br#"{"type":"int64"}"#));
        assert!(keys.has_several_schemas);
    }
}
