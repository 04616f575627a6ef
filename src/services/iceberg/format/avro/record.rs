//! Decodes Avro values with the writer's schema, within limits on depth and memory.

use std::collections::BTreeMap;
use std::rc::Rc;

use dohle_registry_formats::avro::binary::{ReadError, Reader};
use serde_json::Value as Json;

use super::invalid;
use crate::{FormatError, Result};

const MAX_DEPTH: usize = 32;
/// The approximate memory of one number or container, once it is part of a manifest entry.
const VALUE_BYTES: usize = 16;
const NO_ID: i32 = -1;

/// The part of a schema that determines the encoding.
pub(super) enum Shape {
    Null,
    Boolean,
    Long,
    Float,
    Double,
    Bytes,
    Fixed(usize),
    Array(Rc<Shape>),
    Union(Vec<Rc<Shape>>),
    Record(Vec<(i32, Rc<Shape>)>),
}

impl Shape {
    /// A name is defined only after its type, so recursive types are rejected.
    pub fn parse(json: &Json, named: &mut BTreeMap<String, Rc<Self>>) -> Option<Rc<Self>> {
        if let Some(branches) = json.as_array() {
            let branches = branches.iter().map(|branch| Self::parse(branch, named));
            return Some(Rc::new(Self::Union(branches.collect::<Option<_>>()?)));
        }
        let kind = json.get("type").unwrap_or(json);
        let Some(kind) = kind.as_str() else {
            return Self::parse(json.get("type")?, named);
        };
        let shape = Rc::new(match kind {
            "null" => Self::Null,
            "boolean" => Self::Boolean,
            "int" | "long" | "enum" => Self::Long,
            "float" => Self::Float,
            "double" => Self::Double,
            "bytes" | "string" => Self::Bytes,
            "fixed" => Self::Fixed(json.get("size")?.as_u64()?.try_into().ok()?),
            "array" => Self::Array(Self::parse(json.get("items")?, named)?),
            "map" => {
                let value = Self::parse(json.get("values")?, named)?;
                Self::Array(Rc::new(Self::Record(vec![
                    (NO_ID, Rc::new(Self::Bytes)),
                    (NO_ID, value),
                ])))
            }
            "record" => {
                let mut fields = Vec::new();
                for field in json.get("fields")?.as_array()? {
                    let id = field
                        .get("field-id")
                        .and_then(|id| id.as_i64()?.try_into().ok());
                    fields.push((id.unwrap_or(NO_ID), Self::parse(field.get("type")?, named)?));
                }
                Self::Record(fields)
            }
            name => return named.get(name.rsplit('.').next()?).cloned(),
        });
        if let Some(name) = json.get("name").and_then(Json::as_str) {
            named.insert(name.rsplit('.').next()?.to_owned(), Rc::clone(&shape));
        }
        Some(shape)
    }
}

pub(crate) enum Node<'a> {
    Null,
    Boolean(bool),
    Long(i64),
    Float(f32),
    Double(f64),
    Bytes(&'a [u8]),
    Array(Vec<Node<'a>>),
    Record(Record<'a>),
}

/// Values with their field ids.
pub(crate) struct Record<'a>(Vec<(i32, Node<'a>)>);

impl<'a> Node<'a> {
    pub fn boolean(&self) -> Option<bool> {
        match self {
            Self::Boolean(value) => Some(*value),
            _ => None,
        }
    }

    pub fn long(&self) -> Option<i64> {
        match self {
            Self::Long(value) => Some(*value),
            _ => None,
        }
    }

    pub fn int(&self) -> Option<i32> {
        self.long()?.try_into().ok()
    }

    pub fn bytes(&self) -> Option<Vec<u8>> {
        match self {
            Self::Bytes(value) => Some(value.to_vec()),
            _ => None,
        }
    }

    pub fn string(&self) -> Option<String> {
        String::from_utf8(self.bytes()?).ok()
    }

    pub fn record(&self) -> Option<&Record<'a>> {
        match self {
            Self::Record(record) => Some(record),
            _ => None,
        }
    }

    pub fn list<T>(&self, item: impl Fn(&Self) -> Option<T>) -> Option<Vec<T>> {
        match self {
            Self::Array(items) => items.iter().map(item).collect(),
            _ => None,
        }
    }

    /// A map from column ids. In all such maps, the key's field id is less than the value's.
    pub fn map<T>(&self, convert: fn(&Self) -> Option<T>) -> Option<BTreeMap<i32, T>> {
        let Self::Array(pairs) = self else {
            return None;
        };
        let mut map = BTreeMap::new();
        for pair in pairs {
            let [first, second] = pair.record()?.0.as_slice() else {
                return None;
            };
            let ((_, key), (_, value)) = if first.0 <= second.0 {
                (first, second)
            } else {
                (second, first)
            };
            if !matches!(value, Self::Null) {
                map.insert(key.int()?, convert(value)?);
            }
        }
        Some(map)
    }
}

impl<'a> Record<'a> {
    pub fn get(&self, id: i32) -> Option<&Node<'a>> {
        self.0
            .iter()
            .find(|(other, _)| *other == id)
            .map(|(_, node)| node)
    }

    pub fn optional<'r, T>(
        &'r self,
        id: i32,
        convert: impl FnOnce(&'r Node<'a>) -> Option<T>,
    ) -> Result<Option<T>> {
        match self.get(id) {
            None | Some(Node::Null) => Ok(None),
            Some(node) => convert(node)
                .map(Some)
                .ok_or_else(|| FormatError(format!("field {id} has an invalid value"))),
        }
    }

    pub fn required<'r, T>(
        &'r self,
        id: i32,
        convert: impl FnOnce(&'r Node<'a>) -> Option<T>,
    ) -> Result<T> {
        self.optional(id, convert)?
            .ok_or_else(|| FormatError(format!("field {id} is missing")))
    }
}

pub(super) struct Decoder<'a> {
    pub data: Reader<'a>,
    /// The memory that further values may use. The input's length is no limit, because a value can have zero bytes.
    pub budget_bytes: usize,
}

impl<'a> Decoder<'a> {
    pub fn value(&mut self, shape: &Shape, depth: usize) -> Result<Node<'a>> {
        if depth > MAX_DEPTH {
            return Err(invalid("a value is nested too deeply"));
        }
        let node = match shape {
            Shape::Null => Node::Null,
            Shape::Boolean => Node::Boolean(self.data.fixed::<1>()? != [0]),
            Shape::Long => Node::Long(self.data.long()?),
            Shape::Float => Node::Float(f32::from_le_bytes(self.data.fixed()?)),
            Shape::Double => Node::Double(f64::from_le_bytes(self.data.fixed()?)),
            Shape::Bytes => Node::Bytes(self.data.bytes()?),
            Shape::Fixed(length) => Node::Bytes(self.data.take(*length)?),
            Shape::Union(branches) => {
                let branch = branches
                    .get(self.data.length()?)
                    .ok_or_else(|| invalid("a union index is out of range"))?;
                return self.value(branch, depth + 1);
            }
            Shape::Array(item) => {
                let mut items = Vec::new();
                while let (count @ 1.., _) = self.data.block()? {
                    for _ in 0..count {
                        items.push(self.value(item, depth + 1)?);
                    }
                }
                Node::Array(items)
            }
            Shape::Record(fields) => {
                let mut values = Vec::with_capacity(fields.len());
                for (id, field) in fields {
                    values.push((*id, self.value(field, depth + 1)?));
                }
                Node::Record(Record(values))
            }
        };
        let cost = match node {
            Node::Bytes(bytes) => 2 * VALUE_BYTES + bytes.len(),
            _ => VALUE_BYTES,
        };
        self.budget_bytes = self
            .budget_bytes
            .checked_sub(cost)
            .ok_or_else(|| invalid("a record is too large"))?;
        Ok(node)
    }
}

impl From<ReadError> for FormatError {
    fn from(error: ReadError) -> Self {
        invalid(match error {
            ReadError::Truncated => "the file is truncated",
            ReadError::LongVarint => "a number is too long",
            ReadError::NegativeLength => "a length is negative",
        })
    }
}
