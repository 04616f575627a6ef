//! The Avro form of Iceberg's types and values (appendix A of the specification).

use std::collections::BTreeSet;

use dohle_registry_formats::avro::binary::Writer;
use serde_json::{Value as Json, json};

use crate::datum::{decimal_bytes, encode_decimal};
use crate::{Datum, Field, Type};

/// `value` must have been promoted to `kind`.
pub(crate) fn write_datum(out: &mut Writer, value: &Datum, kind: &Type) {
    match (value, kind) {
        (Datum::Int(value), _) => out.int(*value),
        (Datum::Long(value), _) => out.long(*value),
        (Datum::Bytes(value), Type::String | Type::Binary) => out.bytes(value),
        (Datum::Decimal(value), Type::Decimal { precision, .. }) => out
            .0
            .extend(encode_decimal(*value, decimal_bytes(*precision))),
        _ => out.0.extend(value.to_bytes()),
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
