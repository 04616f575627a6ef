//! Decides whether a record becomes typed columns, bytes, a delete or a dead letter.

use std::borrow::Cow;

use dohle_iceberg::{FormatError, Schema};
use dohle_schema::ValueError;
use dohle_schema::typed::{Decoded, Kind, Member, Origin, Value};
use dohle_schema::wire::{self, KEY_HEADER, VALUE_HEADER};

use crate::cast::nulls;
use crate::debezium::{Envelope, JsonEvent};
use crate::kafka_columns::KafkaColumns;
use crate::names::{Note, VALUE};
use crate::plan::{Destination, Part, Stop};
use crate::plan_cache::PlanCache;
use crate::{Mode, Outcome, Record, SchemaId, SchemaLookup, Settings, ValueFormat};

const NO_KEY: &str = "the record has no key, which an upsert table requires (Debezium writes no key for truncate events and for tables without a primary key)";

/// Converts records for one version of a table's schema.
pub struct Converter {
    table: Schema,
    settings: Settings,
    kafka_columns: KafkaColumns,
    plans: PlanCache,
    /// Whether the schema ids of values are looked up.
    decodes_values: bool,
    /// The column `kafka_value`. Absent if undecodable values are dead letters.
    bytes: Option<Destination>,
}

impl Converter {
    /// Fails if another engine has changed the table so that rows cannot be written.
    pub fn new(table: &Schema, settings: Settings) -> Result<Self, FormatError> {
        let bytes = Member::new(VALUE, Origin::Synthetic, Kind::Binary);
        let notes: Vec<_> = table.fields.iter().filter_map(Note::of_column).collect();
        let bytes_keys = Note::of_member(&bytes).keys;
        let has_bytes =
            table.field(VALUE).is_some() || notes.iter().any(|note| note.keys == bytes_keys);
        let has_schema = settings.has_value_subject || !notes.iter().all(Note::is_synthetic);
        let (decodes_values, accepts_bytes) = match settings.value_format {
            ValueFormat::Auto => (
                settings.has_value_subject || !has_bytes,
                has_bytes || !has_schema,
            ),
            ValueFormat::Schema => (true, false),
            ValueFormat::Bytes => (false, true),
        };
        Ok(Self {
            kafka_columns: KafkaColumns::new(table, settings.mode)?,
            table: table.clone(),
            settings,
            plans: PlanCache::default(),
            decodes_values,
            bytes: accepts_bytes.then(|| Destination::column(bytes)),
        })
    }

    pub fn add_schema(&mut self, id: SchemaId, lookup: SchemaLookup) {
        self.plans.add_schema(id, lookup);
    }

    pub fn convert<'a>(&mut self, record: &Record<'a>) -> Outcome<'a> {
        if let Some(reason) = record.omission {
            return Outcome::Bad(reason.to_owned());
        }
        match (self.settings.mode, record.key, record.value) {
            (Mode::Upsert, None, _) => return Outcome::Bad(NO_KEY.to_owned()),
            (Mode::Upsert, _, None) => return Outcome::Delete,
            _ => {}
        }
        let mut row = nulls(self.table.fields.len());
        // One request covers the key and the value, so that a record needs at most one schema change.
        let value = self.fill_value(record, &mut row);
        let key = match value {
            Ok(()) | Err(Stop::Return(Outcome::NeedsColumns(_))) => self.fill_key(record, &mut row),
            Err(_) => Ok(()),
        };
        match (value, key) {
            (
                Err(Stop::Return(Outcome::NeedsColumns(value))),
                Err(Stop::Return(Outcome::NeedsColumns(key))),
            ) => Outcome::NeedsColumns(value.and(key)),
            (_, Err(Stop::Return(outcome))) | (Err(Stop::Return(outcome)), _) => outcome,
            (Err(Stop::Undecodable(reason)), _) => Outcome::Bad(reason),
            (Ok(()), _) => match self.kafka_columns.fill(record, &mut row) {
                Ok(()) => Outcome::Row(row),
                Err(error) => Outcome::Bad(ValueError::from(error).0),
            },
        }
    }

    /// Whether the record is a Debezium event with a key. `None` for tombstones, bad records and events that do not concern a row.
    /// The error is the id of a missing schema.
    pub fn is_change_event(&mut self, record: &Record<'_>) -> Result<Option<bool>, SchemaId> {
        let Some(data) = record.value else {
            return Ok(None);
        };
        let verdict = |outcome: Option<Outcome<'_>>| {
            (!matches!(outcome, Some(Outcome::Bad(_)))).then_some(record.key.is_some())
        };
        let (part, as_bytes) = (
            Part::Value(self.settings.mode),
            self.bytes.as_ref().map(|_| false),
        );
        let planned = match wire::parse(data, header(record, VALUE_HEADER)) {
            Some(framed) if self.decodes_values => self.plans.registered(&framed, part),
            _ => match self.json_event(data) {
                Some(JsonEvent::WithSchema { schema, payload }) => self
                    .plans
                    .embedded(schema, part)
                    .map(|plan| (plan, payload)),
                Some(JsonEvent::Plain(after)) => return Ok(verdict(after.err())),
                None => return Ok(as_bytes),
            },
        };
        match planned.and_then(|(plan, payload)| {
            Ok((
                plan.decoder.decode(payload)?,
                Envelope::of(plan.decoder.kind()),
            ))
        }) {
            Ok((decoded, Some((envelope, _)))) => {
                Ok(verdict(envelope.flatten(decoded.value).err()))
            }
            Ok((_, None)) => Ok(Some(false)),
            Err(Stop::Return(Outcome::NeedsSchema(id))) => Err(id),
            Err(_) => Ok(as_bytes),
        }
    }

    fn json_event<'a>(&self, data: &'a [u8]) -> Option<JsonEvent<'a>> {
        (self.settings.value_format != ValueFormat::Bytes).then(|| JsonEvent::parse(data))?
    }

    fn fill_key<'a>(&mut self, record: &Record<'a>, row: &mut [Value<'a>]) -> Result<(), Stop> {
        let header = header(record, KEY_HEADER);
        if (self.settings.has_key_subject || header.is_some())
            && let Some(framed) = record.key.and_then(|key| wire::parse(key, header))
        {
            let (plan, payload) = self.plans.registered(&framed, Part::Key)?;
            plan.fill(&self.table, payload, row)?;
        }
        Ok(())
    }

    fn fill_value<'a>(&mut self, record: &Record<'a>, row: &mut [Value<'a>]) -> Result<(), Stop> {
        let Some(data) = record.value else {
            return Ok(());
        };
        let (part, header) = (
            Part::Value(self.settings.mode),
            header(record, VALUE_HEADER),
        );
        if self.decodes_values
            && let Some(framed) = wire::parse(data, header)
        {
            let planned = self.plans.registered(&framed, part);
            return match planned.and_then(|(plan, payload)| plan.fill(&self.table, payload, row)) {
                Err(Stop::Undecodable(cause)) => self.fill_bytes(data.into(), row, &|| {
                    format!(
                        "cannot convert the value with schema {}: {cause}",
                        describe(framed.id)
                    )
                }),
                other => other,
            };
        }
        let data = match (self.settings.mode == Mode::Upsert)
            .then(|| self.json_event(data))
            .flatten()
        {
            Some(JsonEvent::WithSchema { schema, payload }) => {
                return self
                    .plans
                    .embedded(schema, part)?
                    .fill(&self.table, payload, row);
            }
            Some(JsonEvent::Plain(after)) => after.map_err(Stop::Return)?,
            None => Cow::Borrowed(data),
        };
        self.fill_bytes(data, row, &|| match header {
            Some(_) => format!("the header {VALUE_HEADER} does not contain a schema id"),
            None => "the value has no schema id; produce it with a schema registry serializer"
                .to_owned(),
        })
    }

    /// Fails with `reason` if the table does not accept values as bytes.
    fn fill_bytes<'a>(
        &mut self,
        data: Cow<'a, [u8]>,
        row: &mut [Value<'a>],
        reason: &dyn Fn() -> String,
    ) -> Result<(), Stop> {
        let destination = self
            .bytes
            .as_mut()
            .ok_or_else(|| Stop::Undecodable(reason()))?;
        destination.fill(
            &self.table,
            Decoded {
                value: Value::Bytes(data),
                has_undeclared: false,
            },
            row,
        )
    }
}

fn header<'a>(record: &Record<'a>, name: &str) -> Option<&'a [u8]> {
    record
        .headers
        .iter()
        .rfind(|(key, _)| *key == name.as_bytes())?
        .1
}

fn describe(id: SchemaId) -> String {
    match id {
        SchemaId::Id(id) => format!("id {id}"),
        SchemaId::Guid(guid) => {
            let mut text = format!("{:032x}", u128::from_be_bytes(guid));
            for position in [20, 16, 12, 8] {
                text.insert(position, '-');
            }
            format!("GUID {text}")
        }
    }
}
