//! Types, fields and schemas, and their JSON form (appendix C of the specification).

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value as Json, json};

use crate::metadata::or_default;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Type {
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Decimal {
        precision: u32,
        scale: u32,
    },
    Date,
    Time,
    Timestamp,
    Timestamptz,
    String,
    Uuid,
    Fixed(u32),
    Binary,
    Struct(Vec<Field>),
    /// The field is named `element`.
    List(Box<Field>),
    /// The fields are named `key` and `value`. The key is required.
    Map(Box<Field>, Box<Field>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    pub id: i32,
    pub name: String,
    pub required: bool,
    #[serde(rename = "type")]
    pub kind: Type,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doc: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "struct", rename_all = "kebab-case")]
pub struct Schema {
    #[serde(default)]
    pub schema_id: i32,
    pub fields: Vec<Field>,
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub identifier_field_ids: Vec<i32>,
}

impl Field {
    /// The number of Parquet columns that store the field.
    pub fn primitive_columns(&self) -> usize {
        match &self.kind {
            Type::Struct(fields) => fields.iter().map(Self::primitive_columns).sum(),
            Type::List(element) => element.primitive_columns(),
            Type::Map(key, value) => key.primitive_columns() + value.primitive_columns(),
            _ => 1,
        }
    }

    pub fn optional(id: i32, name: &str, kind: Type) -> Self {
        Self {
            id,
            name: name.to_owned(),
            required: false,
            kind,
            doc: None,
        }
    }

    pub fn required(id: i32, name: &str, kind: Type) -> Self {
        Self {
            required: true,
            ..Self::optional(id, name, kind)
        }
    }
}

/// A field outside of all lists and maps, so it has at most one value per row.
pub(crate) struct Column<'a> {
    pub field: &'a Field,
    /// The dotted path.
    pub name: String,
    /// The position in the row, then in each nested struct.
    pub positions: Vec<usize>,
}

impl Schema {
    pub fn new(fields: Vec<Field>) -> Self {
        Self {
            schema_id: 0,
            fields,
            identifier_field_ids: Vec::new(),
        }
    }

    pub fn highest_field_id(&self) -> i32 {
        self.field_ids().into_iter().max().unwrap_or(0)
    }

    /// A top-level field.
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    pub(crate) fn field_ids(&self) -> Vec<i32> {
        let mut ids = Vec::new();
        let mut pending: Vec<&Field> = self.fields.iter().collect();
        while let Some(field) = pending.pop() {
            ids.push(field.id);
            match &field.kind {
                Type::Struct(fields) => pending.extend(fields),
                Type::List(element) => pending.push(element),
                Type::Map(key, value) => pending.extend([&**key, &**value]),
                _ => {}
            }
        }
        ids
    }

    /// Top-level fields come first.
    pub(crate) fn columns(&self) -> Vec<Column<'_>> {
        let mut columns = Vec::new();
        let mut pending = vec![(&self.fields, String::new(), Vec::new())];
        while let Some((fields, prefix, parent)) = pending.pop() {
            for (position, field) in fields.iter().enumerate() {
                let name = format!("{prefix}{}", field.name);
                let positions = [parent.as_slice(), &[position]].concat();
                if let Type::Struct(nested) = &field.kind {
                    pending.push((nested, format!("{name}."), positions.clone()));
                }
                columns.push(Column {
                    field,
                    name,
                    positions,
                });
            }
        }
        columns
    }

    pub(crate) fn column(&self, id: i32) -> Option<Column<'_>> {
        self.columns()
            .into_iter()
            .find(|column| column.field.id == id)
    }

    /// Assigns ids from 1 in Java's order: first all siblings, then the children of each.
    pub(crate) fn renumbered(&self) -> Self {
        fn assign(mut siblings: Vec<&mut Field>, old_ids: &mut Vec<i32>) {
            for field in &mut siblings {
                old_ids.push(field.id);
                field.id = old_ids.len() as i32;
            }
            for field in siblings {
                match &mut field.kind {
                    Type::Struct(fields) => assign(fields.iter_mut().collect(), old_ids),
                    Type::List(element) => assign(vec![element], old_ids),
                    Type::Map(key, value) => assign(vec![key, value], old_ids),
                    _ => {}
                }
            }
        }
        let mut schema = Self::new(self.fields.clone());
        let mut old_ids = Vec::new();
        assign(schema.fields.iter_mut().collect(), &mut old_ids);
        schema.identifier_field_ids = (1..)
            .zip(old_ids)
            .filter(|(_, old)| self.identifier_field_ids.contains(old))
            .map(|(new, _)| new)
            .collect();
        schema
    }
}

impl Type {
    pub fn is_primitive(&self) -> bool {
        !matches!(self, Self::Struct(_) | Self::List(_) | Self::Map(..))
    }

    fn from_name(name: &str) -> Option<Self> {
        if let Some(rest) = name.strip_prefix("fixed[") {
            return rest.strip_suffix(']')?.trim().parse().ok().map(Self::Fixed);
        }
        if let Some(rest) = name.strip_prefix("decimal(") {
            let (precision, scale) = rest.strip_suffix(')')?.split_once(',')?;
            let (precision, scale) = (precision.trim().parse().ok()?, scale.trim().parse().ok()?);
            return (1..=38)
                .contains(&precision)
                .then_some(Self::Decimal { precision, scale });
        }
        Some(match name {
            "boolean" => Self::Boolean,
            "int" => Self::Int,
            "long" => Self::Long,
            "float" => Self::Float,
            "double" => Self::Double,
            "date" => Self::Date,
            "time" => Self::Time,
            "timestamp" => Self::Timestamp,
            "timestamptz" => Self::Timestamptz,
            "string" => Self::String,
            "uuid" => Self::Uuid,
            "binary" => Self::Binary,
            _ => return None,
        })
    }

    fn from_json(json: &Json) -> Option<Self> {
        if let Some(name) = json.as_str() {
            return Self::from_name(&name.to_ascii_lowercase());
        }
        let child = |name: &str| {
            let id = json.get(format!("{name}-id"))?.as_i64()?.try_into().ok()?;
            let mut field = Field::optional(id, name, Self::from_json(json.get(name)?)?);
            field.required = name == "key" || json.get(format!("{name}-required"))?.as_bool()?;
            Some(Box::new(field))
        };
        match json.get("type")?.as_str()? {
            "struct" => Vec::deserialize(json.get("fields")?).ok().map(Self::Struct),
            "list" => Some(Self::List(child("element")?)),
            "map" => Some(Self::Map(child("key")?, child("value")?)),
            _ => None,
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Decimal { precision, scale } => {
                return write!(f, "decimal({precision}, {scale})");
            }
            Self::Fixed(length) => return write!(f, "fixed[{length}]"),
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Date => "date",
            Self::Time => "time",
            Self::Timestamp => "timestamp",
            Self::Timestamptz => "timestamptz",
            Self::String => "string",
            Self::Uuid => "uuid",
            Self::Binary => "binary",
            Self::Struct(_) => "struct",
            Self::List(_) => "list",
            Self::Map(..) => "map",
        })
    }
}

impl Type {
    fn to_json(&self) -> Json {
        match self {
            Self::Struct(fields) => json!({"type": "struct", "fields": fields}),
            Self::List(element) => json!({
                "type": "list",
                "element-id": element.id, "element": element.kind, "element-required": element.required,
            }),
            Self::Map(key, value) => json!({
                "type": "map",
                "key-id": key.id, "key": key.kind,
                "value-id": value.id, "value": value.kind, "value-required": value.required,
            }),
            primitive => Json::String(primitive.to_string()),
        }
    }
}

impl Serialize for Type {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Type {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Json::deserialize(deserializer)?;
        Self::from_json(&json)
            .ok_or_else(|| D::Error::custom(format!("unsupported type {:.200}", json.to_string())))
    }
}
