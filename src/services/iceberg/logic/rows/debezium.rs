//! Recognizes and unwraps Debezium's change events.

use std::borrow::Cow;
use std::sync::Arc;

use dohle_registry_formats::typed::{Kind, Value};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::rows::schema_source::SchemaSource;
use crate::rows::{Outcome, SourceColumn};

/// The default of Debezium's `unavailable.value.placeholder`, and its form in an array of UUIDs.
const PLACEHOLDER: &[u8] = b"__debezium_unavailable_value";
const UUID_PLACEHOLDER: &[u8] = b"b68a35a7-17ad-35b3-af2a-ae46edb4545a";
/// The form in a `bytea` column with `binary.handling.mode=base64` or `hex`, and in an `hstore` column.
const OTHER_PLACEHOLDERS: [&[u8]; 3] = [
    b"5f5f646562657a69756d5f756e617661696c61626c655f76616c7565",
    b"X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    br#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
];
const SOURCE_NAMES: [&str; 3] = ["db", "schema", "table"];

/// Whether the value stands for a large, unchanged value that the database did not log.
pub fn is_placeholder(value: &Value<'_>) -> bool {
    match value {
        Value::Bytes(bytes) => **bytes == *PLACEHOLDER || OTHER_PLACEHOLDERS.contains(&&**bytes),
        Value::Map(entries) => matches!(entries.as_slice(), [(key, _)] if is_placeholder(key)),
        Value::List(items) => match items.as_slice() {
            [item @ Value::Bytes(bytes)] => is_placeholder(item) || **bytes == *UUID_PLACEHOLDER,
            _ => items
                .iter()
                .map(integer)
                .eq(PLACEHOLDER.iter().map(|byte| Some(i64::from(*byte)))),
        },
        _ => false,
    }
}

/// Whether a JSON object without a schema has a placeholder.
pub(crate) fn has_placeholder_in_text(json: &[u8]) -> bool {
    json.starts_with(b"{")
        && str::from_utf8(json).is_ok_and(|json| {
            [PLACEHOLDER, UUID_PLACEHOLDER]
                .iter()
                .chain(&OTHER_PLACEHOLDERS)
                .any(|text| str::from_utf8(text).is_ok_and(|text| json.contains(text)))
        })
}

fn integer(value: &Value<'_>) -> Option<i64> {
    match value {
        Value::Int(number) => Some((*number).into()),
        Value::Long(number) => Some(*number),
        _ => None,
    }
}

/// The facts about a value that its row does not keep.
#[derive(Debug, Default)]
pub struct Event {
    /// The database table. Present if the value is an envelope.
    pub source: Option<String>,
    /// Orders a connector's events more finely than their timestamps.
    pub sequence: Option<i64>,
    /// Present if the value has a schema.
    pub columns: Option<Arc<[SourceColumn]>>,
    /// The value's schema has a name that Debezium gives to rows.
    pub is_named_like_row: bool,
    /// See `Plan::database_table`.
    pub database_table: Option<Arc<str>>,
    /// JSON without a schema contains a placeholder.
    pub has_placeholder_in_text: bool,
}

type Typed<'a> = (&'a Kind, &'a Value<'a>);

fn child<'a>((kind, value): Typed<'a>, name: &str) -> Option<Typed<'a>> {
    let ((index, kind), Value::Struct(values)) = (member(kind, name)?, value) else {
        return None;
    };
    Some((kind, values.get(index)?))
}

impl Event {
    pub(crate) fn read_envelope(&mut self, kind: &Kind, value: &Value<'_>) {
        let source = child((kind, value), "source");
        let names = SOURCE_NAMES
            .iter()
            .filter_map(|name| match child(source?, name)?.1 {
                Value::Bytes(text) => str::from_utf8(text).ok(),
                _ => None,
            });
        self.source = Some(Vec::from_iter(names).join("."));
        self.sequence = child((kind, value), "ts_ns")
            .and_then(|(_, time)| integer(time))
            .or_else(|| integer(child(source?, "lsn")?.1));
    }

    fn of_json(members: &Members<'_>, source: &str) -> Self {
        let source: serde_json::Value = serde_json::from_str(source).unwrap_or_default();
        let names = SOURCE_NAMES
            .iter()
            .filter_map(|name| source.get(*name)?.as_str());

        Self {
            source: Some(Vec::from_iter(names).join(".")),
            sequence: members
                .ts_ns
                .and_then(|time| time.get().parse().ok())
                .or_else(|| source.get("lsn")?.as_i64()),
            ..Self::default()
        }
    }
}

/// The positions of an envelope's fields.
#[derive(Clone, Copy)]
pub(crate) struct Envelope {
    op: usize,
    /// Absent in a message event.
    after: Option<usize>,
}

impl Envelope {
    /// Also returns the type of `after`.
    pub(crate) fn of(kind: &Kind) -> Option<(Self, &Kind)> {
        let (op, Kind::String) = member(kind, "op")? else {
            return None;
        };
        let (_, source @ (Kind::Struct(_) | Kind::Json)) = member(kind, "source")? else {
            return None;
        };
        let (after, row) = member(kind, "after").unzip();
        let is_message = member(kind, "message")
            .and(member(source, "connector"))
            .is_some();
        (after.is_some() || is_message).then_some((Self { op, after }, row.unwrap_or(&Kind::Null)))
    }

    /// The new row, or the outcome of an event that has none.
    pub(crate) fn flatten(self, value: Value<'_>) -> Result<Value<'_>, Outcome<'static>> {
        let Value::Struct(mut fields) = value else {
            return Err(Outcome::Delete);
        };
        let after = self
            .after
            .and_then(|index| fields.get_mut(index))
            .map(|after| std::mem::replace(after, Value::Null));
        let op: &[u8] = match fields.get(self.op) {
            Some(Value::Bytes(op)) => op,
            _ => &[],
        };
        new_row(op, after.filter(|after| *after != Value::Null))
    }
}

fn member<'a>(kind: &'a Kind, name: &str) -> Option<(usize, &'a Kind)> {
    let Kind::Struct(members) = kind else {
        return None;
    };
    let (index, found) = members
        .iter()
        .enumerate()
        .find(|(_, member)| member.name == name)?;
    Some((index, &found.kind))
}

fn new_row<T>(op: &[u8], after: Option<T>) -> Result<T, Outcome<'static>> {
    let reason = match (op, after) {
        (b"c" | b"r" | b"u", Some(after)) => return Ok(after),
        (b"d", _) => return Err(Outcome::Delete),
        (b"c" | b"r" | b"u", None) => "the Debezium event has no value in the field after",
        (b"t", _) => return Err(Outcome::Truncate),
        (b"m", _) => "a Debezium message event does not describe a row",
        _ => "the Debezium event has an unknown operation in the field op",
    };
    Err(Outcome::Bad(reason.to_owned()))
}

/// A change event from Connect's `JsonConverter`.
pub(crate) enum JsonEvent<'a> {
    WithSchema(SchemaSource<'a>),
    /// The JSON of the new row, or the outcome of an event that has none.
    Plain(Result<Cow<'a, [u8]>, Outcome<'static>>, Event),
}

#[derive(Deserialize)]
struct Members<'a> {
    #[serde(borrow)]
    schema: Option<&'a RawValue>,
    payload: Option<&'a RawValue>,
    op: Option<&'a str>,
    source: Option<&'a RawValue>,
    ts_ns: Option<&'a RawValue>,
    before: Option<&'a RawValue>,
    after: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct Source<'a> {
    connector: &'a str,
}

impl<'a> JsonEvent<'a> {
    pub(crate) fn parse(data: &'a [u8]) -> Option<Self> {
        let members = |data: &'a [u8]| {
            data.trim_ascii_start()
                .starts_with(b"{")
                .then(|| serde_json::from_slice::<Members<'a>>(data).ok())?
        };
        let outer = members(data)?;
        let embedded = outer
            .schema
            .zip(outer.payload)
            .map(|(schema, payload)| (schema.get(), payload.get().as_bytes()));
        let event = embedded.map_or(Some(outer), |(_, payload)| members(payload))?;
        let (op, source) = (event.op?, event.source?.get());
        let is_event = matches!(op, "c" | "r" | "u" | "d" | "t" | "m")
            && source.starts_with('{')
            && (event.after.or(event.before).is_some()
                || matches!(op, "t" | "m")
                || serde_json::from_str::<Source>(source)
                    .is_ok_and(|source| !source.connector.is_empty()));
        is_event.then(|| match embedded {
            Some((schema, payload)) => Self::WithSchema(SchemaSource::Embedded { schema, payload }),
            None => Self::Plain(
                new_row(op.as_bytes(), event.after.map(document)),
                Event::of_json(&event, source),
            ),
        })
    }
}

/// The MongoDB connector writes a document as a string that contains JSON.
fn document(after: &RawValue) -> Cow<'_, [u8]> {
    let json = after.get();
    if json.starts_with('"')
        && let Ok(text) = serde_json::from_str::<String>(json)
    {
        return Cow::Owned(text.into_bytes());
    }
    Cow::Borrowed(json.as_bytes())
}
