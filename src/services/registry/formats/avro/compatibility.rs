//! Decides whether one Avro schema can read the data of another, with the same results as Java's `SchemaCompatibility`.
//!
//! Logical types do not affect the result.

use std::collections::{BTreeMap, BTreeSet};

use dohle_base::cold::CollectMap;

use super::{Field, Schema, Shape, Type, TypeId};
use crate::comparison::Comparison;
use crate::{Direction, Incompatibility};

pub(super) fn check(
    reader: &Schema,
    writer: &Schema,
    direction: Direction,
) -> Vec<Incompatibility> {
    let mut checker = Checker {
        reader,
        writer,
        comparison: Comparison::new(direction),
        path: Vec::new(),
    };
    checker.can_read(reader.root, writer.root);
    checker.comparison.finish()
}

#[derive(Clone, Copy)]
enum Segment<'a> {
    Attribute(&'static str),
    Branch(usize),
    Field(usize, &'a str),
}

enum Problem<'a> {
    Type(TypeId, TypeId),
    Branch(TypeId, TypeId),
    Name(TypeId, TypeId),
    Size(usize, usize),
    Symbols(Vec<&'a str>),
    MissingDefault,
    AmbiguousField,
}

struct Checker<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    comparison: Comparison,
    path: Vec<Segment<'a>>,
}

impl<'a> Checker<'a> {
    fn can_read(&mut self, reader: TypeId, writer: TypeId) -> bool {
        match self
            .comparison
            .enter(self.reader.get(reader), self.writer.get(writer))
        {
            Ok(visit) => {
                let is_compatible = self.compare(reader, writer);
                self.comparison.leave(visit, is_compatible)
            }
            Err(known) => known,
        }
    }

    fn can_read_at(&mut self, attribute: &'static str, reader: TypeId, writer: TypeId) -> bool {
        self.path.push(Segment::Attribute(attribute));
        let is_compatible = self.can_read(reader, writer);
        self.path.pop();
        is_compatible
    }

    fn compare(&mut self, reader: TypeId, writer: TypeId) -> bool {
        let (reader_type, writer_type) = (self.reader.get(reader), self.writer.get(writer));
        match (&reader_type.shape, &writer_type.shape) {
            (_, Shape::Union(branches)) => {
                let mut is_compatible = true;
                for (index, branch) in branches.iter().enumerate() {
                    self.path.push(Segment::Branch(index));
                    is_compatible &= self.can_read(reader, *branch);
                    self.path.pop();
                }
                is_compatible
            }
            (Shape::Union(branches), _) => self.union(reader, branches, writer),
            (Shape::Array(items), Shape::Array(written)) => {
                self.can_read_at("items", *items, *written)
            }
            (Shape::Map(values), Shape::Map(written)) => {
                self.can_read_at("values", *values, *written)
            }
            (Shape::Fixed(size), Shape::Fixed(written)) => {
                self.names(reader, writer)
                    & (size == written || self.fail(Some("size"), &Problem::Size(*size, *written)))
            }
            (
                Shape::Enum { symbols, default },
                Shape::Enum {
                    symbols: written, ..
                },
            ) => self.names(reader, writer) & self.symbols(symbols, default.as_deref(), written),
            (
                Shape::Record { fields, .. },
                Shape::Record {
                    fields: written, ..
                },
            ) => self.names(reader, writer) & self.fields(fields, written),
            (Shape::Long, Shape::Int)
            | (Shape::Float, Shape::Int | Shape::Long)
            | (Shape::Double, Shape::Int | Shape::Long | Shape::Float)
            | (Shape::Bytes, Shape::String)
            | (Shape::String, Shape::Bytes) => true,
            (read, written) => {
                read.keyword() == written.keyword()
                    || self.fail(None, &Problem::Type(reader, writer))
            }
        }
    }

    fn union(&mut self, reader: TypeId, branches: &[TypeId], writer: TypeId) -> bool {
        if !self.comparison.spend(branches.len() / 16) {
            return false;
        }
        let written = self.writer.get(writer);
        let candidates: Vec<TypeId> = branches
            .iter()
            .copied()
            .filter(|id| names_match(self.reader.get(*id), written))
            .collect();
        let was_probing = std::mem::replace(&mut self.comparison.is_probing, true);
        let has_match = candidates.iter().any(|id| self.can_read(*id, writer));
        self.comparison.is_probing = was_probing;
        if has_match {
            return true;
        }
        self.fail(None, &Problem::Branch(reader, writer));
        // Also compare with the branch of the same kind, to report the actual change, such as a new field in an optional record.
        let similar = candidates
            .iter()
            .find(|id| self.reader.get(**id).shape.keyword() == written.shape.keyword());
        if let Some(similar) = similar.filter(|_| self.comparison.wants_reasons()) {
            self.can_read(*similar, writer);
        }
        false
    }

    fn names(&mut self, reader: TypeId, writer: TypeId) -> bool {
        names_match(self.reader.get(reader), self.writer.get(writer))
            || self.fail(Some("name"), &Problem::Name(reader, writer))
    }

    fn symbols(&mut self, symbols: &[String], default: Option<&str>, written: &[String]) -> bool {
        if !self.comparison.spend(symbols.len() + written.len()) {
            return false;
        }
        let known: BTreeSet<&str> = symbols.iter().map(String::as_str).collect_set();
        let missing: Vec<&str> = written
            .iter()
            .map(String::as_str)
            .filter(|symbol| !known.contains(symbol))
            .collect();
        missing.is_empty()
            || default.is_some_and(|default| known.contains(default))
            || self.fail(Some("symbols"), &Problem::Symbols(missing))
    }

    fn fields(&mut self, fields: &'a [Field], written: &[Field]) -> bool {
        let aliases: usize = fields.iter().map(|field| field.aliases.len()).sum();
        if !self
            .comparison
            .spend(fields.len() + aliases + written.len())
        {
            return false;
        }
        let written: BTreeMap<&str, TypeId> = written
            .iter()
            .map(|field| (field.name.as_str(), field.type_id))
            .collect_map();
        let mut is_compatible = true;
        for (index, field) in fields.iter().enumerate() {
            let names = std::iter::once(&field.name).chain(&field.aliases);
            let mut sources = names.filter_map(|name| written.get(name.as_str()));
            self.path.push(Segment::Field(index, &field.name));
            is_compatible &= match (sources.next(), sources.next()) {
                (None, _) => field.default.is_some() || self.fail(None, &Problem::MissingDefault),
                (Some(source), None) => self.can_read_at("type", field.type_id, *source),
                (Some(_), Some(_)) => self.fail(None, &Problem::AmbiguousField),
            };
            self.path.pop();
            if !is_compatible && self.comparison.is_probing {
                break;
            }
        }
        is_compatible
    }

    /// Reports a problem at the current path, and returns false.
    fn fail(&mut self, attribute: Option<&'static str>, problem: &Problem<'_>) -> bool {
        if !self.comparison.wants_reasons() {
            return false;
        }
        let (mut path, mut fields) = (String::new(), Vec::new());
        for segment in self
            .path
            .iter()
            .copied()
            .chain(attribute.map(Segment::Attribute))
        {
            path += &match segment {
                Segment::Attribute(name) => format!("/{name}"),
                Segment::Branch(index) => format!("/{index}"),
                Segment::Field(index, name) => {
                    fields.push(name);
                    format!("/fields/{index}")
                }
            };
        }
        let subject = if fields.is_empty() {
            "The value".to_owned()
        } else {
            format!("The field '{}'", fields.join("."))
        };
        let (kind, cause, remedies) = self.explain(problem);
        let path = if path.is_empty() { "/" } else { &path };
        self.comparison
            .report(kind, path, &format!("{subject} {cause}"), remedies);
        false
    }

    fn explain(&self, problem: &Problem<'_>) -> (&'static str, String, [&'static str; 2]) {
        let (reader, writer) = self.comparison.roles();
        let types = |read: &TypeId, written: &TypeId| {
            let (read, written) = (self.reader.describe(*read), self.writer.describe(*written));
            format!("is written as {written} by {writer}, and {reader} cannot read that as {read}")
        };
        match problem {
            Problem::Type(read, written) => (
                "TYPE_MISMATCH",
                types(read, written),
                [
                    "Keep the old type, or use a union that includes it",
                    "Keep the old type, and add a field for the new type",
                ],
            ),
            Problem::Branch(read, written) => (
                "MISSING_UNION_BRANCH",
                types(read, written),
                [
                    "Keep a branch in the union that can read the old type",
                    "Write only types that the old union can read",
                ],
            ),
            Problem::Name(read, written) => (
                "NAME_MISMATCH",
                types(read, written),
                [
                    "Keep the old name, or add it to the aliases of the type",
                    "Keep the old name",
                ],
            ),
            Problem::Size(read, written) => (
                "FIXED_SIZE_MISMATCH",
                format!("has {written} bytes in {writer}, but {read} bytes in {reader}"),
                ["Keep the old size"; 2],
            ),
            Problem::Symbols(missing) => (
                "MISSING_ENUM_SYMBOLS",
                format!(
                    "has enum symbols in {writer} that are missing from {reader}: {}",
                    missing.join(", ")
                ),
                [
                    "Keep these symbols, or give the enum a default",
                    "Register a version whose enum has a default before adding symbols",
                ],
            ),
            Problem::MissingDefault => (
                "READER_FIELD_MISSING_DEFAULT_VALUE",
                format!(
                    "is missing from {writer} and has no default in {reader}, so consumers with {reader} have no value for it"
                ),
                [
                    "Give the field a default, or an alias if it was renamed",
                    "Keep the field, or register a version that gives it a default before removing it",
                ],
            ),
            Problem::AmbiguousField => (
                "NAME_MISMATCH",
                format!("of {reader} matches more than one field of {writer} through its aliases"),
                [
                    "Remove the alias that names another field",
                    "Rename the field whose name is an alias in the old schema",
                ],
            ),
        }
    }
}

/// Namespaces are ignored, except in aliases. Types without a name always match.
fn names_match(reader: &Type, writer: &Type) -> bool {
    match (&reader.named, &writer.named) {
        (Some(reader), Some(writer)) => {
            reader.name.simple() == writer.name.simple() || reader.aliases.contains(&writer.name)
        }
        _ => true,
    }
}
