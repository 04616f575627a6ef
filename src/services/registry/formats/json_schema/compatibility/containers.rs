//! Compares the keywords for objects and arrays.
//!
//! A content model is open if unlisted properties or items may have any value, closed if they are forbidden, and otherwise partially open.

use super::{Checker, Remedies, Segment, scalars};
use crate::json::excerpt;
use crate::json_schema::graph::{Additional, ArrayShape, Graph, NodeId, ObjectShape, Shape};
use crate::json_schema::validator::{Pattern, can_backtrack};

/// The words and error types that differ between properties and tuple items.
struct Vocabulary {
    noun: &'static str,
    additional: &'static str,
    additional_removed: &'static str,
    additional_narrowed: &'static str,
    added_to_open: &'static str,
    added_not_covered: &'static str,
    removed_from_closed: &'static str,
    removed_not_covered: &'static str,
    open_remedies: Remedies,
}

const PROPERTY: Vocabulary = Vocabulary {
    noun: "property",
    additional: "additionalProperties",
    additional_removed: "ADDITIONAL_PROPERTIES_REMOVED",
    additional_narrowed: "ADDITIONAL_PROPERTIES_NARROWED",
    added_to_open: "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
    added_not_covered: "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    removed_from_closed: "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
    removed_not_covered: "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    open_remedies: [
        "Use the compatibility level FORWARD, or start a subject whose objects set additionalProperties to false",
        "Keep the property",
    ],
};

const ITEM: Vocabulary = Vocabulary {
    noun: "item",
    additional: "additionalItems",
    additional_removed: "ADDITIONAL_ITEMS_REMOVED",
    additional_narrowed: "ADDITIONAL_ITEMS_NARROWED",
    added_to_open: "ITEM_ADDED_TO_OPEN_CONTENT_MODEL",
    added_not_covered: "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    removed_from_closed: "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL",
    removed_not_covered: "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    open_remedies: [
        "Use the compatibility level FORWARD, or start a subject whose tuples forbid additional items",
        "Keep the item",
    ],
};

const COVER: Remedies = ["Make the listed and the unlisted definition compatible"; 2];
/// The cost of matching a pattern that can backtrack.
const PATTERN_STEPS: usize = 1000;

impl<'a> Checker<'a> {
    pub(super) fn objects(&mut self, read: &'a ObjectShape, written: &'a ObjectShape) -> bool {
        let size = read.properties.len()
            + written.properties.len()
            + read.dependent_required.len()
            + read.dependent_schemas.len();
        if !self.comparison.spend(size / 4) {
            return false;
        }
        let mut is_compatible = true;
        for (name, &id) in &read.properties {
            is_compatible &= match written.properties.get(name) {
                Some(&written_id) => {
                    self.accepts_at(Segment::Name("properties", name), id, written_id)
                }
                None => {
                    let rule = self.rule_for(self.writer, written, name);
                    self.only_read(&PROPERTY, Segment::Name("properties", name), id, rule)
                }
            } & self.required(name, read, written);
            if !is_compatible && self.comparison.is_probing {
                return false;
            }
        }
        for (name, &id) in written
            .properties
            .iter()
            .filter(|(name, _)| !read.properties.contains_key(*name))
        {
            let rule = self.rule_for(self.reader, read, name);
            is_compatible &=
                self.only_written(&PROPERTY, Segment::Name("properties", name), rule, id);
        }
        is_compatible
            & self.dependencies(read, written)
            & self.additional(&PROPERTY, read.additional, written.additional)
            & self.bounds(&scalars::PROPERTIES, read.count, written.count)
    }

    pub(super) fn arrays(&mut self, read: &ArrayShape, written: &ArrayShape) -> bool {
        let count = read.tuple.len().max(written.tuple.len());
        if !self.comparison.spend(count) {
            return false;
        }
        let mut is_compatible = match (read.items, written.items) {
            (Some(items), Some(written)) => {
                self.accepts_at(Segment::Keyword("items"), items, written)
            }
            (Some(_), None) => self.added("items", "SCHEMA_ADDED"),
            (None, _) => true,
        };
        for index in 0..count {
            let segment = Segment::Index("items", index);
            is_compatible &= match (read.tuple.get(index), written.tuple.get(index)) {
                (Some(id), Some(written)) => self.accepts_at(segment, *id, *written),
                (Some(id), None) => self.only_read(&ITEM, segment, *id, written.additional),
                (None, Some(id)) => self.only_written(&ITEM, segment, read.additional, *id),
                (None, None) => true,
            };
        }
        is_compatible
            & self.additional(&ITEM, read.additional, written.additional)
            & self.bounds(&scalars::ITEMS, read.count, written.count)
            & (!read.is_unique
                || written.is_unique
                || self.added("uniqueItems", "UNIQUE_ITEMS_ADDED"))
    }

    /// The rule for a property that `object` does not list. An object with patterns counts as closed for names that nothing covers.
    fn rule_for(&mut self, graph: &Graph, object: &ObjectShape, name: &str) -> Additional {
        for pattern in &object.patterns {
            let steps = if can_backtrack(&pattern.text) {
                PATTERN_STEPS
            } else {
                1
            };
            if !self.comparison.spend(steps) {
                break;
            }
            let compiled = pattern
                .compiled
                .get_or_init(|| Pattern::compile(graph, &pattern.text));
            if compiled
                .as_ref()
                .is_some_and(|compiled| compiled.is_match(name))
            {
                return Additional::Matching(pattern.schema);
            }
        }
        match object.additional {
            Additional::Allowed if !object.patterns.is_empty() => Additional::Forbidden,
            rule => rule,
        }
    }

    /// A property or item that only the reader lists.
    fn only_read(
        &mut self,
        words: &Vocabulary,
        segment: Segment<'a>,
        read: NodeId,
        written: Additional,
    ) -> bool {
        let noun = words.noun;
        match written {
            Additional::Forbidden => true,
            Additional::Allowed if matches!(self.reader.get(read).shape, Shape::Anything) => true,
            Additional::Allowed => self.fail(Some(segment), words.added_to_open, words.open_remedies, &|reader, writer| {
                format!("{reader} restricts the {noun}, but {writer} does not list it and therefore allows any value there")
            }),
            Additional::Matching(written) => {
                self.accepts_at(segment, read, written)
                    || self.fail(Some(segment), words.added_not_covered, COVER, &|reader, writer| {
                        format!("{reader} lists the {noun}, and rejects values that {writer} allows for it as an unlisted {noun}")
                    })
            }
        }
    }

    /// A property or item that only the writer lists.
    fn only_written(
        &mut self,
        words: &Vocabulary,
        segment: Segment<'a>,
        read: Additional,
        written: NodeId,
    ) -> bool {
        let noun = words.noun;
        match read {
            Additional::Allowed => true,
            Additional::Forbidden if matches!(self.writer.get(written).shape, Shape::Nothing) => true,
            Additional::Forbidden => {
                let remedies = ["Keep its definition", "Remove its definition, or use the compatibility level BACKWARD"];
                self.fail(Some(segment), words.removed_from_closed, remedies, &|reader, writer| {
                    format!("{writer} lists the {noun}, but {reader} neither lists nor covers it")
                })
            }
            Additional::Matching(read) => {
                self.accepts_at(segment, read, written)
                    || self.fail(Some(segment), words.removed_not_covered, COVER, &|reader, writer| {
                        format!("{writer} lists the {noun}, with values that {reader} rejects for an unlisted {noun}")
                    })
            }
        }
    }

    fn additional(&mut self, words: &Vocabulary, read: Additional, written: Additional) -> bool {
        let segment = Segment::Keyword(words.additional);
        let (kind, verb) = match (read, written) {
            (Additional::Allowed, _) | (_, Additional::Forbidden) => return true,
            (Additional::Matching(read), Additional::Matching(written)) => {
                return self.accepts_at(segment, read, written);
            }
            (Additional::Matching(_), Additional::Allowed) => {
                (words.additional_narrowed, "restricts")
            }
            (Additional::Forbidden, _) => (words.additional_removed, "forbids"),
        };
        self.fail(
            Some(segment),
            kind,
            ["Keep the old rule"; 2],
            &|reader, writer| {
                format!(
                    "{reader} {verb} an unlisted {}, but {writer} does not",
                    words.noun
                )
            },
        )
    }

    /// A property of the reader may become required only if it has a default.
    fn required(&mut self, name: &'a str, read: &ObjectShape, written: &ObjectShape) -> bool {
        let has_default = read
            .properties
            .get(name)
            .is_some_and(|id| self.reader.get(*id).has_default);
        if !read.required.contains(name) || has_default {
            return true;
        }
        let is_open = written.additional == Additional::Allowed && written.patterns.is_empty();
        let kind = match written.properties.contains_key(name) {
            true if !written.required.contains(name) => "REQUIRED_ATTRIBUTE_ADDED",
            false if !is_open => "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
            _ => return true,
        };
        let remedies = [
            "Make the property optional, or give it a default",
            "Keep the property required",
        ];
        self.fail(
            Some(Segment::Name("required", name)),
            kind,
            remedies,
            &|reader, writer| {
                format!(
                    "{reader} requires the property '{}', but {writer} does not",
                    excerpt(name, 100)
                )
            },
        )
    }

    fn dependencies(&mut self, read: &'a ObjectShape, written: &ObjectShape) -> bool {
        let mut is_compatible = true;
        for (name, required) in &read.dependent_required {
            if !self.comparison.spend(required.len() / 4) {
                return false;
            }
            is_compatible &= match written.dependent_required.get(name) {
                None => self.dependency_added(name, "DEPENDENCY_ARRAY_ADDED"),
                Some(written) if required.is_subset(written) => true,
                Some(written) if written.is_subset(required) => {
                    self.dependency_added(name, "DEPENDENCY_ARRAY_EXTENDED")
                }
                Some(_) => self.dependency_added(name, "DEPENDENCY_ARRAY_CHANGED"),
            };
        }
        for (name, id) in &read.dependent_schemas {
            is_compatible &= match written.dependent_schemas.get(name) {
                Some(written) => {
                    self.accepts_at(Segment::Name("dependencies", name), *id, *written)
                }
                None => self.dependency_added(name, "DEPENDENCY_SCHEMA_ADDED"),
            };
        }
        is_compatible
    }

    fn dependency_added(&mut self, name: &'a str, kind: &'static str) -> bool {
        let remedies = ["Remove the added dependency", "Keep the old dependency"];
        self.fail(Some(Segment::Name("dependencies", name)), kind, remedies, &|reader, writer| {
            format!("{reader} has requirements for objects with this property that {writer} does not have")
        })
    }
}
