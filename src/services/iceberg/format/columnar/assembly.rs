//! Matches a projection with a file's schema by field id, and assembles nested values from the levels of their columns.

use std::ops::Range;

use parquet::basic::Repetition;
use parquet::schema::types::{SchemaDescriptor, Type as ParquetType, TypePtr};

use crate::columnar::Result;
use crate::columnar::cursor::{Conversion, Cursor};
use crate::{Field, FormatError, Schema, Type, Value};

/// Limits the nulls that one row gets for columns that were added to the elements of its lists and maps.
pub(crate) const MAX_ADDED_NULLS: usize = 2_000_000;

/// A field of the file.
#[derive(Clone, Copy)]
struct Stored<'a> {
    kind: &'a ParquetType,
    first_column: usize,
    definition: i16,
    repetition: i16,
}

impl Stored<'_> {
    fn id(&self) -> Option<i32> {
        let info = self.kind.get_basic_info();
        info.has_id().then(|| info.id())
    }

    fn children(&self) -> Vec<Self> {
        let mut first_column = self.first_column;
        let mut children = Vec::new();
        for kind in fields_of(self.kind) {
            let info = kind.get_basic_info();
            let is_repeated = info.has_repetition() && info.repetition() == Repetition::REPEATED;
            children.push(Self {
                kind,
                first_column,
                definition: self.definition + i16::from(is_repeated || kind.is_optional()),
                repetition: self.repetition + i16::from(is_repeated),
            });
            first_column += count_columns(kind);
        }
        children
    }

    /// The repeated field in a list or map.
    fn entry(&self) -> Option<Self> {
        match *self.children() {
            [entry] if entry.repetition > self.repetition => Some(entry),
            _ => None,
        }
    }
}

fn fields_of(kind: &ParquetType) -> &[TypePtr] {
    if kind.is_group() {
        kind.get_fields()
    } else {
        &[]
    }
}

fn count_columns(kind: &ParquetType) -> usize {
    let nested: usize = fields_of(kind)
        .iter()
        .map(|field| count_columns(field))
        .sum();
    nested + usize::from(kind.is_primitive())
}

/// Returns the projected fields, and the column of the file for each cursor that they need.
pub(crate) fn plan(
    file: &SchemaDescriptor,
    projection: &Schema,
) -> Result<(Vec<Node>, Vec<usize>)> {
    let root = Stored {
        kind: file.root_schema(),
        first_column: 0,
        definition: 0,
        repetition: 0,
    };
    let mut planner = Planner {
        file,
        columns: Vec::new(),
    };
    Ok((planner.members(&projection.fields, root)?, planner.columns))
}

struct Planner<'a> {
    file: &'a SchemaDescriptor,
    columns: Vec<usize>,
}

impl Planner<'_> {
    fn members(&mut self, fields: &[Field], parent: Stored<'_>) -> Result<Vec<Node>> {
        let children = parent.children();
        let without_id = children.iter().find(|child| child.id().is_none());
        let mut nodes = Vec::with_capacity(fields.len());
        for field in fields {
            if let Some(child) = children.iter().find(|child| child.id() == Some(field.id)) {
                nodes.push(self.node(field, *child, parent.repetition)?);
            } else if let Some(child) = without_id {
                return Err(FormatError(format!(
                    "the Parquet file has no field id for column `{}`; rewrite the file with an Iceberg engine",
                    child.kind.name()
                )));
            } else if field.required {
                return Err(FormatError(format!(
                    "the Parquet file lacks the required column `{}`",
                    field.name
                )));
            } else {
                nodes.push(Node::default());
            }
        }
        Ok(nodes)
    }

    fn node(&mut self, field: &Field, stored: Stored<'_>, repetition: i16) -> Result<Node> {
        let mismatch = || {
            FormatError(format!(
                "column `{}` (field id {}) has an incompatible type in the Parquet file",
                field.name, field.id
            ))
        };
        if stored.repetition != repetition || stored.id().is_some_and(|id| id != field.id) {
            return Err(mismatch());
        }
        let start = self.columns.len();
        let shape = match &field.kind {
            Type::Struct(fields) if stored.kind.is_group() && count_columns(stored.kind) > 0 => {
                let members = self.members(fields, stored)?;
                if self.columns.len() > start {
                    Shape::Struct(members)
                } else {
                    self.columns.push(stored.first_column);
                    Shape::StructOfNulls(members.len())
                }
            }
            Type::List(element) => {
                let entry = stored.entry().ok_or_else(mismatch)?;
                let stored = match *entry.children() {
                    [child] if entry.id() != Some(element.id) => child,
                    // In the legacy layout, the repeated field is the element.
                    _ => entry,
                };
                Shape::List(self.node(element, stored, entry.repetition)?.into())
            }
            Type::Map(key, value) => {
                let entry = stored.entry().ok_or_else(mismatch)?;
                let [keys, values] = *entry.children() else {
                    return Err(mismatch());
                };
                Shape::Map(
                    self.node(key, keys, entry.repetition)?.into(),
                    self.node(value, values, entry.repetition)?.into(),
                )
            }
            kind if stored.kind.is_primitive() => {
                self.columns.push(stored.first_column);
                let column = self.file.column(stored.first_column);
                Shape::Leaf(Conversion::between(&column, kind).ok_or_else(mismatch)?)
            }
            _ => return Err(mismatch()),
        };
        Ok(Node {
            definition: stored.definition,
            repetition,
            cursors: start..self.columns.len(),
            missing_columns: field
                .primitive_columns()
                .saturating_sub(self.columns.len() - start),
            shape,
        })
    }
}

/// A projected field.
#[derive(Default)]
pub(crate) struct Node {
    /// The field is null below this level.
    definition: i16,
    /// The number of lists and maps around the field.
    repetition: i16,
    cursors: Range<usize>,
    /// The number of projected columns that the file lacks.
    missing_columns: usize,
    shape: Shape,
}

#[derive(Default)]
enum Shape {
    #[default]
    Missing,
    Leaf(Conversion),
    Struct(Vec<Node>),
    /// The file has none of the projected fields. The cursor of another field provides the levels.
    StructOfNulls(usize),
    List(Box<Node>),
    Map(Box<Node>, Box<Node>),
}

impl Node {
    /// `None` if a value is invalid, the columns contradict each other, or `added_nulls` exceeds its limit.
    pub fn read<'a>(&self, cursors: &'a [Cursor], added_nulls: &mut usize) -> Option<Value<'a>> {
        let own = cursors.get(self.cursors.clone())?;
        let Some(first) = own.first() else {
            return Some(Value::Null);
        };
        let definition = first.definition()?;
        let without_values = |value| {
            let is_consistent = own
                .iter()
                .all(|cursor| cursor.definition() == Some(definition));
            own.iter().for_each(Cursor::skip_level);
            is_consistent.then_some(value)
        };
        if definition < self.definition {
            return without_values(Value::Null);
        }
        let has_entries = definition > self.definition;
        let continues = || first.repetition() > self.repetition;
        match &self.shape {
            Shape::Missing => Some(Value::Null),
            Shape::Leaf(_) if has_entries => None,
            Shape::Leaf(conversion) => first.take(*conversion),
            Shape::Struct(fields) => {
                let mut values = Vec::with_capacity(fields.len());
                for field in fields {
                    values.push(field.read(cursors, added_nulls)?);
                }
                Some(Value::Struct(values))
            }
            Shape::StructOfNulls(fields) => {
                first.skip_level();
                while continues() {
                    first.skip_level();
                }
                Some(Value::Struct(vec![Value::Null; *fields]))
            }
            Shape::List(element) if has_entries => {
                let mut values = Vec::new();
                while values.is_empty() || continues() {
                    values.push(element.read_element(cursors, added_nulls)?);
                }
                Some(Value::List(values))
            }
            Shape::Map(key, value) if has_entries => {
                let mut entries = Vec::new();
                while entries.is_empty() || continues() {
                    entries.push((
                        key.read_element(cursors, added_nulls)?,
                        value.read_element(cursors, added_nulls)?,
                    ));
                }
                Some(Value::Map(entries))
            }
            Shape::List(_) => without_values(Value::List(Vec::new())),
            Shape::Map(..) => without_values(Value::Map(Vec::new())),
        }
    }

    fn read_element<'a>(
        &self,
        cursors: &'a [Cursor],
        added_nulls: &mut usize,
    ) -> Option<Value<'a>> {
        *added_nulls += self.missing_columns;
        if *added_nulls > MAX_ADDED_NULLS {
            return None;
        }
        self.read(cursors, added_nulls)
    }
}
