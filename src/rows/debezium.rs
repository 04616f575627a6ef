//! Recognizes and unwraps Debezium's change events.

use std::borrow::Cow;

use dohle_schema::typed::{Kind, Value};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::Outcome;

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
        (b"t", _) => "Debezium truncate events are not applied; the table keeps its rows",
        (b"m", _) => "a Debezium message event does not describe a row",
        _ => "the Debezium event has an unknown operation in the field op",
    };
    Err(Outcome::Bad(reason.to_owned()))
}

/// A change event from Connect's `JsonConverter`.
pub(crate) enum JsonEvent<'a> {
    WithSchema {
        schema: &'a str,
        payload: &'a [u8],
    },
    /// The JSON of the new row, or the outcome of an event that has none.
    Plain(Result<Cow<'a, [u8]>, Outcome<'static>>),
}

#[derive(Deserialize)]
struct Members<'a> {
    #[serde(borrow)]
    schema: Option<&'a RawValue>,
    payload: Option<&'a RawValue>,
    op: Option<&'a str>,
    source: Option<&'a RawValue>,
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
            Some((schema, payload)) => Self::WithSchema { schema, payload },
            None => Self::Plain(new_row(op.as_bytes(), event.after.map(document))),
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
