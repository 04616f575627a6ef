//! Compares two JSON schemas keyword by keyword, with the same results and error types as Confluent's registry.
//!
//! The comparison does not prove that the reader accepts every value of the writer. It ignores `format`, `contains`, `propertyNames`, `if` and
//! changes of `patternProperties`, and it rejects some harmless changes, such as replacing an `enum` with the type of its values. Error types
//! describe the change from the writer's schema to the reader's.

mod containers;
mod scalars;

use super::documents::escape_segment;
use super::graph::{Criterion, Graph, Node, NodeId, Shape};
use crate::comparison::Comparison;
use crate::json::excerpt;
use crate::{Direction, Incompatibility};

pub(super) fn check(reader: &Graph, writer: &Graph, direction: Direction) -> Vec<Incompatibility> {
    let mut checker = Checker {
        reader,
        writer,
        comparison: Comparison::new(direction),
        path: Vec::new(),
    };
    checker.accepts(0, 0);
    checker.comparison.finish()
}

/// The advice for a new reader, then the advice for a new writer.
type Remedies = [&'static str; 2];

#[derive(Clone, Copy)]
enum Segment<'a> {
    Keyword(&'static str),
    Name(&'static str, &'a str),
    Index(&'static str, usize),
}

struct Checker<'a> {
    reader: &'a Graph,
    writer: &'a Graph,
    comparison: Comparison,
    path: Vec<Segment<'a>>,
}

impl<'a> Checker<'a> {
    fn accepts(&mut self, reader: NodeId, writer: NodeId) -> bool {
        let (reader_node, writer_node) = (self.reader.resolve(reader), self.writer.resolve(writer));
        match self.comparison.enter(reader_node, writer_node) {
            Ok(visit) => {
                let is_compatible =
                    self.accepts_part(reader, writer) || self.compare(reader_node, writer_node);
                self.comparison.leave(visit, is_compatible)
            }
            Err(known) => known,
        }
    }

    fn accepts_at(&mut self, segment: Segment<'a>, reader: NodeId, writer: NodeId) -> bool {
        self.path.push(segment);
        let is_compatible = self.accepts(reader, writer);
        self.path.pop();
        is_compatible
    }

    /// Compares without reporting the reasons for a failure.
    fn probe(&mut self, reader: NodeId, writer: NodeId) -> bool {
        let was_probing = std::mem::replace(&mut self.comparison.is_probing, true);
        let is_compatible = self.accepts(reader, writer);
        self.comparison.is_probing = was_probing;
        is_compatible
    }

    /// Handles the case in which only one side is a combination (`anyOf`, `oneOf` or `allOf`). It is enough that one of the reader's alternatives, or
    /// one of the writer's `allOf` subschemas, is compatible.
    fn accepts_part(&mut self, reader: NodeId, writer: NodeId) -> bool {
        match (
            &self.reader.resolve(reader).shape,
            &self.writer.resolve(writer).shape,
        ) {
            (Shape::Combined(..), Shape::Combined(..)) => false,
            (Shape::Combined(criterion, parts), _)
                if *criterion != Criterion::All || parts.len() == 1 =>
            {
                parts.iter().any(|part| self.probe(*part, writer))
            }
            (_, Shape::Combined(criterion, parts))
                if *criterion == Criterion::All || parts.len() == 1 =>
            {
                parts.iter().any(|part| self.probe(reader, *part))
            }
            _ => false,
        }
    }

    fn compare(&mut self, reader: &'a Node, writer: &'a Node) -> bool {
        match (&reader.shape, &writer.shape) {
            (Shape::Anything, _)
            | (_, Shape::Nothing)
            | (Shape::Null, Shape::Null)
            | (Shape::Boolean, Shape::Boolean)
            | (Shape::Conditional(_), Shape::Conditional(_))
            | (Shape::Reference(_), Shape::Reference(_)) => true,
            (
                Shape::String { length, pattern },
                Shape::String {
                    length: written_length,
                    pattern: written_pattern,
                },
            ) => {
                self.bounds(&scalars::LENGTH, *length, *written_length)
                    & self.pattern(pattern.as_deref(), written_pattern.as_deref())
            }
            (Shape::Number(read), Shape::Number(written)) => self.numbers(read, written),
            (Shape::Const(read), Shape::Const(written)) => self.constants(read, written),
            (Shape::Enum(read), Shape::Enum(written)) => self.enums(read, written),
            (Shape::Array(read), Shape::Array(written)) => self.arrays(read, written),
            (Shape::Object(read), Shape::Object(written)) => self.objects(read, written),
            (Shape::Not(read), Shape::Not(written)) => self.negations(*read, *written),
            (Shape::Combined(criterion, parts), Shape::Combined(written_criterion, written)) => {
                self.criteria(*criterion, parts.len(), *written_criterion, written.len())
                    && self.parts(*criterion, parts, written)
            }
            (read, written) => self.type_changed("TYPE_CHANGED", describe(read), describe(written)),
        }
    }

    fn type_changed(&mut self, kind: &'static str, read: &str, written: &str) -> bool {
        let remedies = [
            "Keep the old type, or allow both with oneOf",
            "Keep the old type",
        ];
        self.fail(None, kind, remedies, &|reader, writer| {
            format!("{writer} allows {written}, but {reader} expects {read}")
        })
    }

    /// The reader may exclude only values that the writer excludes too, so the two schemas change roles.
    fn negations(&mut self, read: NodeId, written: NodeId) -> bool {
        std::mem::swap(&mut self.reader, &mut self.writer);
        let is_compatible = self.probe(written, read);
        std::mem::swap(&mut self.reader, &mut self.writer);
        let remedies = [
            "Exclude no more values than the old schema",
            "Keep excluding the values that the old schema excludes",
        ];
        is_compatible
            || self.fail(
                Some(Segment::Keyword("not")),
                "NOT_TYPE_EXTENDED",
                remedies,
                &|reader, writer| format!("{reader} excludes values that {writer} allows"),
            )
    }

    /// Compares the keywords and the numbers of subschemas of two combinations.
    fn criteria(
        &mut self,
        read: Criterion,
        count: usize,
        written: Criterion,
        written_count: usize,
    ) -> bool {
        let is_widened = read == written
            || read == Criterion::Any
            || written_count == 1 && (count == 1 || read == Criterion::One)
            || count == 1 && written == Criterion::All;
        if !is_widened {
            return self.fail(
                None,
                "COMBINED_TYPE_CHANGED",
                ["Keep the old keyword"; 2],
                &|reader, writer| {
                    format!(
                        "{reader} combines subschemas with {}, but {writer} uses {}",
                        keyword(read),
                        keyword(written)
                    )
                },
            );
        }
        let (kind, noun, remedies) = if count > written_count && read == Criterion::All {
            (
                "PRODUCT_TYPE_EXTENDED",
                "requirements",
                ["Remove the added requirements", "Keep all old requirements"],
            )
        } else if count < written_count && written != Criterion::All {
            (
                "SUM_TYPE_NARROWED",
                "alternatives",
                ["Keep all old alternatives", "Remove the added alternatives"],
            )
        } else {
            return true;
        };
        self.fail(
            Some(Segment::Keyword(keyword(read))),
            kind,
            remedies,
            &|reader, writer| {
                format!(
                    "the number of {noun} is {count} in {reader}, but {written_count} in {writer}"
                )
            },
        )
    }

    /// Every subschema of the shorter list needs its own compatible partner in the other list.
    fn parts(&mut self, criterion: Criterion, read: &[NodeId], written: &[NodeId]) -> bool {
        let mut matching = Matching {
            partners: vec![None; read.len()],
            choices: vec![None; written.len()],
        };
        let mut spare = written.len().saturating_sub(read.len());
        for start in 0..written.len() {
            if self.augment(&mut matching, start, read, written) {
                continue;
            }
            if spare == 0 {
                self.explain_parts(criterion, &matching, read, written.get(start).copied());
                return false;
            }
            spare -= 1;
        }
        true
    }

    /// Finds a partner for the writer's subschema `start` by breadth-first search, and reassigns earlier partners if necessary.
    fn augment(
        &mut self,
        matching: &mut Matching,
        start: usize,
        read: &[NodeId],
        written: &[NodeId],
    ) -> bool {
        let mut reached_from = std::collections::BTreeMap::new();
        let mut queue = std::collections::VecDeque::from([start]);
        while let Some(current) = queue.pop_front() {
            let Some(&written_id) = written.get(current) else {
                break;
            };
            // Most subschemas keep their position, so the search starts there.
            let candidates = read.iter().enumerate();
            for (index, &read_id) in candidates
                .clone()
                .skip(current)
                .chain(candidates.take(current))
            {
                if !self.comparison.spend(1) {
                    return false;
                }
                if reached_from.contains_key(&index) || !self.probe(read_id, written_id) {
                    continue;
                }
                reached_from.insert(index, current);
                if let Some(Some(partner)) = matching.partners.get(index) {
                    queue.push_back(*partner);
                    continue;
                }
                let mut next = Some(index);
                while let Some((index, from)) =
                    next.and_then(|index| Some((index, *reached_from.get(&index)?)))
                {
                    next = matching.assign(index, from);
                }
                return true;
            }
        }
        false
    }

    fn explain_parts(
        &mut self,
        criterion: Criterion,
        matching: &Matching,
        read: &[NodeId],
        unmatched: Option<NodeId>,
    ) {
        let segment = Segment::Keyword(keyword(criterion));
        let remedies = ["Keep a compatible counterpart for each old subschema"; 2];
        self.fail(
            Some(segment),
            "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
            remedies,
            &|reader, writer| {
                format!("a subschema of {writer} has no compatible counterpart in {reader}")
            },
        );
        // Also compare with an unmatched subschema of the same kind, to report the actual change, such as a new property in a nullable object.
        let Some(unmatched) = unmatched.filter(|_| self.comparison.wants_reasons()) else {
            return;
        };
        let kind = std::mem::discriminant(&self.writer.resolve(unmatched).shape);
        let mut free = read
            .iter()
            .zip(&matching.partners)
            .filter(|(_, partner)| partner.is_none());
        if let Some((similar, _)) =
            free.find(|(id, _)| std::mem::discriminant(&self.reader.resolve(**id).shape) == kind)
        {
            self.accepts(*similar, unmatched);
        }
    }

    /// Reports a problem at the current path, and returns false. `cause` receives the words for the reader's and the writer's schema.
    fn fail(
        &mut self,
        last: Option<Segment<'a>>,
        kind: &'static str,
        remedies: Remedies,
        cause: &dyn Fn(&str, &str) -> String,
    ) -> bool {
        if self.comparison.wants_reasons() {
            let segments = self
                .path
                .iter()
                .copied()
                .chain(last)
                .map(|segment| match segment {
                    Segment::Keyword(keyword) => keyword.to_owned(),
                    Segment::Name(keyword, name) => {
                        format!("{keyword}/{}", escape_segment(&excerpt(name, 100)))
                    }
                    Segment::Index(keyword, index) => format!("{keyword}/{index}"),
                });
            let path = format!("#/{}", segments.collect::<Vec<_>>().join("/"));
            let (reader, writer) = self.comparison.roles();
            self.comparison.report(
                kind,
                &path,
                &format!("At {path}, {}", cause(reader, writer)),
                remedies,
            );
        }
        false
    }
}

/// A one-to-one assignment between the subschemas of two combinations, by position.
struct Matching {
    /// The writer's subschema for each of the reader's.
    partners: Vec<Option<usize>>,
    /// The reader's subschema for each of the writer's.
    choices: Vec<Option<usize>>,
}

impl Matching {
    /// Returns the reader's subschema that `written` had before.
    fn assign(&mut self, read: usize, written: usize) -> Option<usize> {
        *self.partners.get_mut(read)? = Some(written);
        self.choices.get_mut(written)?.replace(read)
    }
}

fn keyword(criterion: Criterion) -> &'static str {
    match criterion {
        Criterion::All => "allOf",
        Criterion::Any => "anyOf",
        Criterion::One => "oneOf",
    }
}

fn describe(shape: &Shape) -> &'static str {
    match shape {
        Shape::Anything => "any value",
        Shape::Nothing => "no value",
        Shape::Null => "null",
        Shape::Boolean => "a boolean",
        Shape::String { .. } => "a string",
        Shape::Number(number) if number.is_integer => "an integer",
        Shape::Number(_) => "a number",
        Shape::Array(_) => "an array",
        Shape::Object(_) => "an object",
        Shape::Const(_) => "a constant",
        Shape::Enum(_) => "an enum value",
        Shape::Combined(Criterion::All, _) => "a combination of constraints",
        Shape::Combined(..) => "one of several alternatives",
        Shape::Not(_) => "a negated subschema",
        Shape::Conditional(_) => "a conditional subschema",
        Shape::Reference(_) => "a cyclic reference",
    }
}
