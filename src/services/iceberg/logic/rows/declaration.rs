//! Reads the parts of a schema that decoding does not need, but that describe a database table: its name, and its columns' defaults.

use dohle_registry_formats::typed::{Kind, Logical, Origin};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::rows::evolution::describe;

/// A column of the database table that a change event comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceColumn {
    pub name: String,
    /// Equal for types that share a column of the Iceberg table.
    pub kind: String,
    /// The precision of a time or a floating-point number.
    pub digits: u8,
    /// The column has a default or is `NOT NULL`, so adding it gave the existing rows a value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_filled: bool,
}

/// The JSON of an Avro, JSON or Connect schema. Null for Protobuf.
pub(crate) struct Declaration {
    json: Json,
    pub name: String,
    pub is_debezium_key: bool,
    pub is_embedded: bool,
}

/// Debezium names a key `PREFIX.SCHEMA.TABLE.Key`.
fn is_debezium_key(name: &str) -> bool {
    name.ends_with(".Key") && name.split('.').count() >= 4
}

fn text<'a>(json: &'a Json, name: &str) -> Option<&'a str> {
    json.get(name)?.as_str()
}

impl Declaration {
    pub(crate) fn registered(schema: &dohle_registry_formats::Schema) -> Self {
        let json: Json = serde_json::from_str(&schema.canonical()).unwrap_or_default();
        let connect_name = text(&json, "connect.name");
        Self {
            is_debezium_key: connect_name.is_some_and(is_debezium_key),
            is_embedded: false,
            name: connect_name
                .map(str::to_owned)
                .or_else(|| schema.record_name())
                .unwrap_or_default(),
            json,
        }
    }

    pub(crate) fn embedded(schema: &str) -> Self {
        let json: Json = serde_json::from_str(schema).unwrap_or_default();
        let name = text(&json, "name").unwrap_or_default().to_owned();
        Self {
            is_debezium_key: is_debezium_key(&name),
            is_embedded: true,
            name,
            json,
        }
    }

    /// `row` is the type of the whole value, or of an envelope's `after`.
    pub(crate) fn columns(&self, row: &Kind, is_envelope: bool) -> Vec<SourceColumn> {
        let Kind::Struct(members) = row else {
            return Vec::new();
        };
        let record = match is_envelope {
            // Avro defines the record in `before`, and only names it in `after`.
            true => ["after", "before"]
                .into_iter()
                .find_map(|name| record_in(field(&self.json, name)?)),
            false => record_in(&self.json),
        };
        let declared = members
            .iter()
            .filter(|member| member.origin != Origin::Undeclared);
        declared
            .map(|member| SourceColumn {
                name: member.name.clone(),
                kind: family(&member.kind),
                digits: match member.kind {
                    Kind::Logical(
                        Logical::Time(digits)
                        | Logical::Timestamp(digits)
                        | Logical::LocalTimestamp(digits),
                    ) => digits,
                    Kind::Float => 6,
                    Kind::Double => 15,
                    _ => 0,
                },
                is_filled: record
                    .and_then(|record| field(record, &member.name))
                    .is_some_and(is_filled),
            })
            .collect()
    }
}

fn record_in(json: &Json) -> Option<&Json> {
    match json {
        Json::Array(branches) => branches.iter().find_map(record_in),
        _ if json.get("fields").or(json.get("properties")).is_some() => Some(json),
        _ => record_in(json.get("oneOf").or(json.get("type"))?),
    }
}

fn field<'a>(record: &'a Json, name: &str) -> Option<&'a Json> {
    match record.get("fields").and_then(Json::as_array) {
        Some(fields) => fields
            .iter()
            .find(|field| text(field, "field").or(text(field, "name")) == Some(name)),
        None => record.get("properties")?.get(name),
    }
}

fn is_filled(field: &Json) -> bool {
    let has_default = |json: &Json| json.get("default").is_some_and(|value| !value.is_null());
    let branches = field
        .get("oneOf")
        .or(field.get("type"))
        .and_then(Json::as_array);
    let is_optional = branches.is_some() || field.get("optional") == Some(&Json::Bool(true));
    !is_optional || has_default(field) || branches.into_iter().flatten().any(has_default)
}

fn family(kind: &Kind) -> String {
    match kind {
        Kind::Int | Kind::Long => "integer".to_owned(),
        Kind::Float | Kind::Double => "float".to_owned(),
        Kind::Logical(Logical::Time(_)) => "time".to_owned(),
        Kind::Logical(Logical::Decimal { scale, .. }) => format!("decimal with scale {scale}"),
        Kind::List(element) => format!("list of {}", family(element)),
        _ => describe(kind).0.to_owned(),
    }
}
