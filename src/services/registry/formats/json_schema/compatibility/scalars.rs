//! Compares the keywords for strings, numbers and enums, and the bounds of all types.

use std::collections::BTreeSet;

use num_bigint::BigUint;

use super::{Checker, Remedies, Segment};
use crate::json::{Decimal, excerpt};
use crate::json_schema::graph::{Bounds, NumberShape};

/// For the lower and the upper bound: its keyword, and the error types for adding and for tightening it.
pub(super) type BoundNames = [[&'static str; 3]; 2];

pub(super) const LENGTH: BoundNames = [
    ["minLength", "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"],
    ["maxLength", "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"],
];
pub(super) const ITEMS: BoundNames = [
    ["minItems", "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"],
    ["maxItems", "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"],
];
pub(super) const PROPERTIES: BoundNames = [
    [
        "minProperties",
        "MIN_PROPERTIES_ADDED",
        "MIN_PROPERTIES_INCREASED",
    ],
    [
        "maxProperties",
        "MAX_PROPERTIES_ADDED",
        "MAX_PROPERTIES_DECREASED",
    ],
];
const INCLUSIVE: BoundNames = [
    ["minimum", "MINIMUM_ADDED", "MINIMUM_INCREASED"],
    ["maximum", "MAXIMUM_ADDED", "MAXIMUM_DECREASED"],
];
const EXCLUSIVE: BoundNames = [
    [
        "exclusiveMinimum",
        "EXCLUSIVE_MINIMUM_ADDED",
        "EXCLUSIVE_MINIMUM_INCREASED",
    ],
    [
        "exclusiveMaximum",
        "EXCLUSIVE_MAXIMUM_ADDED",
        "EXCLUSIVE_MAXIMUM_DECREASED",
    ],
];

const KEEP_VALUES: Remedies = [
    "Keep all old values",
    "Use only values that the old schema allows",
];

impl Checker<'_> {
    /// Reports a keyword that only the reader has.
    pub(super) fn added(&mut self, keyword: &'static str, kind: &'static str) -> bool {
        self.fail(Some(Segment::Keyword(keyword)), kind, ["Remove the keyword", "Keep the keyword"], &|reader, writer| {
            format!("{reader} sets {keyword} and {writer} does not, so {reader} rejects values that {writer} allows")
        })
    }

    fn changed(
        &mut self,
        keyword: &'static str,
        kind: &'static str,
        read: &str,
        written: &str,
    ) -> bool {
        self.fail(Some(Segment::Keyword(keyword)), kind, ["Keep the old value"; 2], &|reader, writer| {
            let (read, written) = (excerpt(read, 100), excerpt(written, 100));
            format!("{keyword} is {read} in {reader} but {written} in {writer}, so {reader} rejects values that {writer} allows")
        })
    }

    pub(super) fn bounds(
        &mut self,
        [lower, upper]: &BoundNames,
        read: Bounds,
        written: Bounds,
    ) -> bool {
        self.bound(lower, read.min, written.min, f64::gt)
            & self.bound(upper, read.max, written.max, f64::lt)
    }

    fn bound(
        &mut self,
        names: &[&'static str; 3],
        read: Option<f64>,
        written: Option<f64>,
        is_tighter: fn(&f64, &f64) -> bool,
    ) -> bool {
        let [keyword, added, tightened] = *names;
        match (read, written) {
            (Some(_), None) => self.added(keyword, added),
            (Some(read), Some(written)) if is_tighter(&read, &written) => {
                self.changed(keyword, tightened, &read.to_string(), &written.to_string())
            }
            _ => true,
        }
    }

    pub(super) fn pattern(&mut self, read: Option<&str>, written: Option<&str>) -> bool {
        match (read, written) {
            (Some(_), None) => self.added("pattern", "PATTERN_ADDED"),
            (Some(read), Some(written)) if read != written => {
                self.changed("pattern", "PATTERN_CHANGED", read, written)
            }
            _ => true,
        }
    }

    pub(super) fn numbers(&mut self, read: &NumberShape, written: &NumberShape) -> bool {
        let is_narrowed = read.is_integer && !written.is_integer;
        (!is_narrowed || self.type_changed("TYPE_NARROWED", "an integer", "any number"))
            & self.bounds(&INCLUSIVE, read.inclusive, written.inclusive)
            & self.bounds(&EXCLUSIVE, read.exclusive, written.exclusive)
            & match (&read.multiple_of, &written.multiple_of) {
                (Some(_), None) => self.added("multipleOf", "MULTIPLE_OF_ADDED"),
                (Some(read), Some(written)) if !is_multiple(written, read) => {
                    let kind = if is_multiple(read, written) {
                        "MULTIPLE_OF_EXPANDED"
                    } else {
                        "MULTIPLE_OF_CHANGED"
                    };
                    self.changed(
                        "multipleOf",
                        kind,
                        &read.to_java_text(),
                        &written.to_java_text(),
                    )
                }
                _ => true,
            }
    }

    pub(super) fn constants(&mut self, read: &str, written: &str) -> bool {
        read == written || self.changed("const", "ENUM_ARRAY_CHANGED", read, written)
    }

    pub(super) fn enums(&mut self, read: &BTreeSet<String>, written: &BTreeSet<String>) -> bool {
        if !self.comparison.spend((read.len() + written.len()) / 8) {
            return false;
        }
        if written.is_subset(read) {
            return true;
        }
        let kind = if read.is_subset(written) {
            "ENUM_ARRAY_NARROWED"
        } else {
            "ENUM_ARRAY_CHANGED"
        };
        self.fail(
            Some(Segment::Keyword("enum")),
            kind,
            KEEP_VALUES,
            &|reader, writer| {
                let missing: Vec<&str> = written.difference(read).map(String::as_str).collect();
                format!(
                    "{writer} allows values that {reader} rejects: {}",
                    excerpt(&missing.join(", "), 200)
                )
            },
        )
    }
}

/// Exact, so that 0.3 is a multiple of 0.1. Both numbers come from doubles, which bounds their scales.
fn is_multiple(value: &Decimal, factor: &Decimal) -> bool {
    let scale = value.scale.max(factor.scale);
    let unscaled = |decimal: &Decimal| -> Option<BigUint> {
        let zeros = "0".repeat(usize::try_from(scale - decimal.scale).ok()?);
        format!("{}{zeros}", decimal.digits).parse().ok()
    };
    value == factor
        || unscaled(value)
            .zip(unscaled(factor))
            .is_some_and(|(value, factor)| {
                factor != BigUint::ZERO && value % factor == BigUint::ZERO
            })
}
