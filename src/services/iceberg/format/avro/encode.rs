//! Avro's binary encoding, and the Avro schema of an Iceberg type (appendix A of the specification).

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};

use crate::datum::{decimal_bytes, encode_decimal};
use crate::{Datum, Field, Type};

#[derive(Default)]
pub(crate) struct Encoder(pub Vec<u8>);

impl Encoder {
    pub fn long(&mut self, value: i64) {
        let mut rest = ((value << 1) ^ (value >> 63)) as u64;
        while rest >= 0x80 {
            self.0.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.0.push(rest as u8);
    }

    pub fn int(&mut self, value: i32) {
        self.long(value.into());
    }

    pub fn boolean(&mut self, value: bool) {
        self.0.push(value.into());
    }

    pub fn bytes(&mut self, value: &[u8]) {
        self.long(value.len() as i64);
        self.0.extend_from_slice(value);
    }

    pub fn string(&mut self, value: &str) {
        self.bytes(value.as_bytes());
    }

    pub fn optional<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.long(value.is_some().into());
        if let Some(value) = value {
            write(self, value);
        }
    }

    pub fn array<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T),
    ) {
        if items.len() > 0 {
            self.long(items.len() as i64);
        }
        for item in items {
            write(self, item);
        }
        self.long(0);
    }

    /// Writes null if there are no items.
    pub fn optional_array<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T),
    ) {
        self.optional((items.len() > 0).then_some(items), |out, items| {
            out.array(items, write)
        });
    }

    /// `value` must have been promoted to `kind`.
    pub fn datum(&mut self, value: &Datum, kind: &Type) {
        match (value, kind) {
            (Datum::Int(value), _) => self.int(*value),
            (Datum::Long(value), _) => self.long(*value),
            (Datum::Bytes(value), Type::String | Type::Binary) => self.bytes(value),
            (Datum::Decimal(value), Type::Decimal { precision, .. }) => self
                .0
                .extend(encode_decimal(*value, decimal_bytes(*precision))),
            _ => self.0.extend(value.to_bytes()),
        }
    }
}

/// Avro names consist of ASCII letters, digits and underscores, and do not start with a digit.
pub(crate) fn safe_name(name: &str) -> String {
    let safe = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    if safe.starts_with(|c: char| !c.is_ascii_digit()) {
        safe
    } else {
        format!("_{safe}")
    }
}

pub(crate) fn record_schema(name: &str, fields: &[Field]) -> Json {
    let mut names = BTreeSet::new();
    let describe = |field: &Field| {
        let mut name = safe_name(&field.name);
        while !names.insert(name.clone()) {
            name.push('_');
        }
        if field.required {
            json!({"name": name, "field-id": field.id, "type": type_schema(field)})
        } else {
            json!({"name": name, "field-id": field.id, "type": ["null", type_schema(field)], "default": null})
        }
    };
    json!({"type": "record", "name": name, "fields": fields.iter().map(describe).collect::<Vec<_>>()})
}

/// Manifests have no optional list elements and no maps with string keys.
fn type_schema(Field { id, kind, .. }: &Field) -> Json {
    match kind {
        Type::Boolean | Type::Int | Type::Long | Type::Float | Type::Double | Type::String => {
            json!(kind)
        }
        Type::Binary => json!("bytes"),
        Type::Date => json!({"type": "int", "logicalType": "date"}),
        Type::Time => json!({"type": "long", "logicalType": "time-micros"}),
        Type::Timestamp | Type::Timestamptz => {
            json!({"type": "long", "logicalType": "timestamp-micros", "adjust-to-utc": *kind == Type::Timestamptz})
        }
        Type::Uuid => {
            json!({"type": "fixed", "name": format!("uuid_{id}"), "size": 16, "logicalType": "uuid"})
        }
        Type::Fixed(size) => json!({"type": "fixed", "name": format!("fixed_{id}"), "size": size}),
        Type::Decimal { precision, scale } => json!({
            "type": "fixed", "name": format!("decimal_{id}"), "size": decimal_bytes(*precision),
            "logicalType": "decimal", "precision": precision, "scale": scale,
        }),
        // Older Java readers choose their classes by these record names.
        Type::Struct(fields) => record_schema(&format!("r{id}"), fields),
        Type::List(element) => {
            json!({"type": "array", "element-id": element.id, "items": type_schema(element)})
        }
        Type::Map(key, value) => {
            let pair = record_schema(
                &format!("k{}_v{}", key.id, value.id),
                &[(**key).clone(), (**value).clone()],
            );
            json!({"type": "array", "logicalType": "map", "items": pair})
        }
    }
}
