//! Decodes a response to JSON using the schema table. Fields with default values are omitted, and values that vary between runs are
//! replaced with placeholders.

use std::collections::BTreeSet;

use dohle_base::error::ErrorCode;
use dohle_protocol::schema::{Field, Kind, Message, Struct};
use dohle_protocol::varint;
use serde_json::{Value, json};
use uuid::Uuid;

use super::batches;
use super::json::{Fields, Json};
use super::names::Names;

/// The name prefix of unknown tagged fields, which is followed by the tag number.
pub const UNKNOWN_TAG: &str = "tag ";

type Outcome<T> = Result<T, String>;

/// Decodes a response body. The error shows where decoding failed.
pub fn body(message: &Message, version: i16, bytes: &[u8], names: &mut Names) -> Outcome<Json> {
    let mut reader = Reader {
        bytes,
        version,
        flexible: message.is_flexible(version),
        names,
    };
    let value = reader.structure(&message.body)?;
    match reader.bytes.len() {
        0 => Ok(value),
        more => Err(format!("{more} bytes too many")),
    }
}

/// A field's default value.
pub fn default_of(field: &Field) -> Value {
    if field.default == Some("null") {
        return Value::Null;
    }
    let default = field.default.unwrap_or_default();
    match &field.kind {
        Kind::Bool => json!(default == "true"),
        Kind::Float64 => json!(default.parse().unwrap_or(0.0)),
        Kind::Uuid => json!(Uuid::nil().to_string()),
        Kind::Bytes | Kind::Records | Kind::String => json!(default),
        Kind::GroupId | Kind::TopicName | Kind::TransactionalId => json!(default),
        Kind::Array(_) => json!([]),
        Kind::Struct(_) => json!({}),
        _ => json!(default.parse().unwrap_or(0i64)),
    }
}

/// Returns printable text unchanged, and other bytes as hex (`0x…`).
pub fn bytes_word(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.starts_with("0x") && !text.contains(char::is_control) => text.to_owned(),
        _ => format!("0x{}", hex::encode(bytes)),
    }
}

/// Options that only dohle has.
const OWN_OPTIONS: [&str; 4] = [
    "durable.acks",
    "log.durable.acks",
    "share.redelivery.delay.ms",
    "share.redelivery.delay.max.ms",
];

fn is_own_option(element: &Json) -> bool {
    let element = element.to_value();
    let name = element.get("name").and_then(Value::as_str);
    name.is_some_and(|name| OWN_OPTIONS.contains(&name))
}

/// Removes the `hidden` fields and dohle's own options. Sorts arrays of structs unless `ordered` is set.
pub fn tidied(value: Json, hidden: &BTreeSet<String>, ordered: bool) -> Json {
    match value {
        Json::Object(Fields(fields)) => Json::Object(Fields(
            fields
                .into_iter()
                .filter(|(name, _)| !hidden.contains(name))
                .map(|(name, value)| (name, tidied(value, hidden, ordered)))
                .collect(),
        )),
        Json::Array(elements) => {
            let mut elements: Vec<Json> = elements
                .into_iter()
                .filter(|element| !is_own_option(element))
                .map(|element| tidied(element, hidden, ordered))
                .collect();
            if !ordered
                && elements
                    .iter()
                    .all(|element| matches!(element, Json::Object(_)))
            {
                elements.sort_by_cached_key(Json::to_string);
            }
            Json::Array(elements)
        }
        plain => plain,
    }
}

struct Reader<'a, 'n> {
    bytes: &'a [u8],
    version: i16,
    flexible: bool,
    names: &'n mut Names,
}

impl<'a> Reader<'a, '_> {
    fn take(&mut self, count: usize) -> Outcome<&'a [u8]> {
        let (taken, rest) = self.bytes.split_at_checked(count).ok_or("it ends early")?;
        self.bytes = rest;
        Ok(taken)
    }

    fn number(&mut self, size: usize, signed: bool) -> Outcome<i64> {
        let bytes = self.take(size)?;
        let negative = signed && bytes.first().is_some_and(|byte| *byte >= 0x80);
        let start = if negative { -1 } else { 0 };
        Ok(bytes
            .iter()
            .fold(start, |value: i64, byte| value << 8 | i64::from(*byte)))
    }

    fn unsigned(&mut self) -> Outcome<u32> {
        let (value, size) = varint::read_u32(self.bytes).ok_or("a varint ends early")?;
        self.take(size)?;
        Ok(value)
    }

    fn length(&mut self, wide: bool) -> Outcome<Option<usize>> {
        let length = match (self.flexible, wide) {
            (true, _) => i64::from(self.unsigned()?) - 1,
            (false, true) => self.number(4, true)?,
            (false, false) => self.number(2, true)?,
        };
        Ok(usize::try_from(length).ok())
    }

    fn structure(&mut self, found: &Struct) -> Outcome<Json> {
        let version = self.version;
        let mut out = Fields::default();
        let of_version = || {
            found
                .fields
                .iter()
                .filter(|field| field.versions.contains(version))
        };
        for field in of_version().filter(|field| field.tag.is_none()) {
            self.field(field, &mut out)?;
        }
        if self.flexible {
            for _ in 0..self.unsigned()? {
                let tag = self.unsigned()?;
                let size = self.unsigned()? as usize;
                let bytes = self.take(size)?;
                let Some(field) = of_version().find(|field| field.tag == Some(tag)) else {
                    out.push(
                        &format!("{UNKNOWN_TAG}{tag}"),
                        Json::scalar(bytes_word(bytes)),
                    );
                    continue;
                };
                let rest = std::mem::replace(&mut self.bytes, bytes);
                self.field(field, &mut out)?;
                if !self.bytes.is_empty() {
                    return Err(format!("{} has trailing bytes", field.name));
                }
                self.bytes = rest;
            }
        }
        Ok(Json::Object(out))
    }

    fn field(&mut self, field: &Field, out: &mut Fields) -> Outcome<()> {
        let nullable = field.nullable.contains(self.version);
        let value = self
            .value(&field.kind, nullable, field)
            .map_err(|error| format!("{}: {error}", field.name))?;
        if value.to_value() != default_of(field) || field.name.ends_with("error_code") {
            out.push(field.name, value);
        }
        Ok(())
    }

    fn value(&mut self, kind: &Kind, nullable: bool, field: &Field) -> Outcome<Json> {
        Ok(Json::Scalar(match kind {
            Kind::Struct(inner) => {
                if nullable && self.number(1, true)? < 0 {
                    return Ok(Json::Scalar(Value::Null));
                }
                return self.structure(inner);
            }
            Kind::Array(element) => match self.length(true)? {
                None => Value::Null,
                Some(count) => {
                    let elements: Outcome<Vec<Json>> = (0..count)
                        .map(|_| self.value(element, false, field))
                        .collect();
                    return elements.map(Json::Array);
                }
            },
            Kind::String | Kind::GroupId | Kind::TopicName | Kind::TransactionalId => {
                match self.length(false)? {
                    None => Value::Null,
                    Some(length) => {
                        let text = String::from_utf8_lossy(self.take(length)?).into_owned();
                        // A number in a commit's metadata may contain the digits of a producer id.
                        if field.name == "metadata" && text.parse::<u64>().is_ok() {
                            text.into()
                        } else {
                            self.text(text, field).into()
                        }
                    }
                }
            }
            Kind::Bytes | Kind::Records => match self.length(true)? {
                None => Value::Null,
                Some(0) => json!(""),
                Some(length) => {
                    let bytes = self.take(length)?;
                    match kind {
                        Kind::Records => return Ok(batches::decode(bytes, self.names)),
                        _ if field.name == "hmac" => self.names.hmac(bytes).into(),
                        _ => bytes_word(bytes).into(),
                    }
                }
            },
            Kind::Bool => json!(self.number(1, false)? != 0),
            Kind::Float64 => {
                let bits = self.number(8, true)?;
                json!(f64::from_bits(bits.cast_unsigned()))
            }
            Kind::Uuid => {
                let id = Uuid::from_slice(self.take(16)?).map_err(|error| error.to_string())?;
                // Kafka reserves low UUIDs, such as the zero UUID and the id of its metadata topic.
                match id.as_u128() < 100 {
                    true => json!(id.to_string()),
                    false => json!(self.names.uuid(id)),
                }
            }
            _ => {
                let number = self.number(
                    kind.min_bytes(self.version, self.flexible),
                    !matches!(kind, Kind::Uint16),
                )?;
                self.word(number, kind, field)
            }
        }))
    }

    fn text(&mut self, text: String, field: &Field) -> String {
        if field.name == "cluster_id" && !text.is_empty() {
            self.names.cluster = Some(text);
            return "cluster".to_owned();
        }
        if field.name == "token_id" && !text.is_empty() {
            return self.names.token(text);
        }
        self.names.text(&text)
    }

    fn word(&mut self, number: i64, kind: &Kind, field: &Field) -> Value {
        let port = i64::from(self.names.port);
        match (kind, field.name) {
            (Kind::Int16, name) if name.ends_with("error_code") => {
                let known = i16::try_from(number).ok().and_then(ErrorCode::from_code);
                known.map_or(json!(number), |code| json!(code.name()))
            }
            (Kind::ProducerId, _) | (_, "producer_id") if number >= 0 => {
                json!(self.names.producer(number))
            }
            (Kind::Int32, "session_id") if number > 0 => json!(self.names.session(number)),
            (_, "port") if number == port => json!("port"),
            (Kind::Int64, _) if Names::is_now(number) => json!("now"),
            _ => json!(number),
        }
    }
}
