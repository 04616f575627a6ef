//! Reads a Kafka message by the schema table, and leaves out everything that can hold a secret.
//!
//! Byte fields hold SCRAM material, token HMACs and records, so none is kept. Error messages are dropped because they can quote a
//! rejected value. Tagged fields are skipped.

use uuid::Uuid;

use crate::json::Value;
use crate::redaction;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;
use dohle_protocol::schema::{Kind, Message, Struct};
use dohle_protocol::varint;
use dohle_security::{Operation, ResourceType};

const OMITTED_FIELDS: [&str; 4] = [
    "error_message",
    "committed_metadata",
    "throttle_time_ms",
    "timeout_ms",
];

/// Returns `Value::Null` if the message is malformed.
///
/// The size of the result is limited only by the message's length, as is the handler's own decoded copy. With a lower limit, a client could hide a
/// change by padding its request.
pub(super) fn read(message: &Message, version: i16, body: &[u8]) -> Value {
    let mut reader = Reader {
        rest: body,
        version,
        is_flexible: message.is_flexible(version),
    };
    reader.structure(&message.body).unwrap_or(Value::Null)
}

struct Reader<'a> {
    rest: &'a [u8],
    version: i16,
    is_flexible: bool,
}

impl<'a> Reader<'a> {
    fn take(&mut self, size: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(size)?;
        self.rest = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn varint(&mut self) -> Option<u32> {
        let (value, size) = varint::read_u32(self.rest)?;
        self.take(size)?;
        Some(value)
    }

    /// A length or count. It is negative for null.
    fn length(&mut self, is_wide: bool) -> Option<i64> {
        Some(match (self.is_flexible, is_wide) {
            (true, _) => i64::from(self.varint()?) - 1,
            (false, true) => i64::from(i32::from_be_bytes(self.array()?)),
            (false, false) => i64::from(i16::from_be_bytes(self.array()?)),
        })
    }

    fn structure(&mut self, definition: &Struct) -> Option<Value> {
        let mut fields = Vec::new();
        for field in &definition.fields {
            if field.tag.is_some() || !field.versions.contains(self.version) {
                continue;
            }
            let is_nullable = field.nullable.contains(self.version);
            let value = self.value(&field.kind, is_nullable)?;
            let is_omitted = matches!(field.kind, Kind::Bytes | Kind::Records)
                || OMITTED_FIELDS.contains(&field.name)
                // Omit the configs in a CreateTopics response, which lists every default.
                || (definition.name, field.name) == ("CreatableTopicResult", "configs");
            if !is_omitted {
                let name = match &value {
                    Value::Integer(code) => name_of_code(definition.name, field.name, *code),
                    _ => None,
                };
                fields.push((field.name, name.map_or(value, Value::text)));
            }
        }
        if self.is_flexible {
            for _ in 0..self.varint()? {
                self.varint()?;
                let size = self.varint()?;
                self.take(usize::try_from(size).ok()?)?;
            }
        }
        redact_config(&mut fields);
        Some(Value::Object(fields))
    }

    fn value(&mut self, kind: &Kind, is_nullable: bool) -> Option<Value> {
        Some(match kind {
            Kind::Bool => Value::Bool(self.array::<1>()? != [0]),
            Kind::Int8 => Value::Integer(i8::from_be_bytes(self.array()?).into()),
            Kind::Int16 => Value::Integer(i16::from_be_bytes(self.array()?).into()),
            Kind::Uint16 => Value::Integer(u16::from_be_bytes(self.array()?).into()),
            Kind::Int32 | Kind::BrokerId => {
                Value::Integer(i32::from_be_bytes(self.array()?).into())
            }
            Kind::Int64 | Kind::ProducerId => Value::Integer(i64::from_be_bytes(self.array()?)),
            Kind::Float64 => Value::Real(f64::from_be_bytes(self.array()?)),
            Kind::Uuid => Value::Text(TopicId(Uuid::from_bytes(self.array()?)).to_string()),
            Kind::String | Kind::GroupId | Kind::TopicName | Kind::TransactionalId => {
                match usize::try_from(self.length(false)?) {
                    Ok(size) => Value::Text(String::from_utf8_lossy(self.take(size)?).into_owned()),
                    Err(_) => Value::Null,
                }
            }
            Kind::Bytes | Kind::Records => {
                let size = usize::try_from(self.length(true)?).unwrap_or(0);
                self.take(size)?;
                Value::Null
            }
            Kind::Struct(definition) => match is_nullable && self.array::<1>()? != [1] {
                true => Value::Null,
                false => self.structure(definition)?,
            },
            Kind::Array(element) => match usize::try_from(self.length(true)?) {
                Ok(count) => {
                    let elements = (0..count).map(|_| self.value(element, false));
                    Value::List(elements.collect::<Option<Vec<Value>>>()?)
                }
                Err(_) => Value::Null,
            },
        })
    }
}

/// In every administrative message, a text field called `value` is the value of a config.
fn redact_config(fields: &mut [(&'static str, Value)]) {
    if !fields.iter().any(|(field, _)| *field == "value") {
        return;
    }
    let mut config = String::new();
    for (field, value) in fields {
        match (*field, value) {
            ("name", Value::Text(name)) => {
                config = std::mem::take(name);
                *name = redaction::config_name(&config);
            }
            ("value", Value::Text(text)) => *text = redaction::config_value(&config, text),
            _ => {}
        }
    }
}

/// Kafka's name for the value of an enumeration.
fn name_of_code(structure: &str, field: &str, code: i64) -> Option<&'static str> {
    let index = usize::try_from(code).ok();
    let from = |names: &[&'static str]| names.get(index?).copied();
    let small = i8::try_from(code).ok();
    match (field, code) {
        ("error_code", _) => ErrorCode::from_code(i16::try_from(code).ok()?).map(ErrorCode::name),
        ("resource_type", _) if structure.starts_with("AlterConfigs") => match code {
            2 => Some("TOPIC"),
            4 => Some("BROKER"),
            8 => Some("BROKER_LOGGER"),
            16 => Some("CLIENT_METRICS"),
            32 => Some("GROUP"),
            _ => None,
        },
        ("resource_type_filter" | "operation", 1) => Some("ANY"),
        ("resource_type" | "resource_type_filter", _) => {
            ResourceType::from_code(small?).map(ResourceType::name)
        }
        ("operation", _) => Operation::from_code(small?).map(Operation::name),
        ("permission_type", _) => from(&["UNKNOWN", "ANY", "DENY", "ALLOW"]),
        ("resource_pattern_type" | "pattern_type" | "pattern_type_filter", _) => {
            from(&["UNKNOWN", "ANY", "MATCH", "LITERAL", "PREFIXED"])
        }
        ("config_operation", _) => from(&["SET", "DELETE", "APPEND", "SUBTRACT"]),
        ("mechanism", _) => from(&["UNKNOWN", "SCRAM-SHA-256", "SCRAM-SHA-512"]),
        ("election_type", _) => from(&["PREFERRED", "UNCLEAN"]),
        _ => None,
    }
}
