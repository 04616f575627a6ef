//! The regular expressions that members subscribe by, and the topics that each stands for in RE2/J.

use std::sync::Arc;

use regex::RegexBuilder;

use super::coordinator::TOPIC;

/// Beside the one that all groups read, each with one partition.
pub(super) const OTHER_TOPICS: [&str; 5] = ["a", "aaa", "b", "A1", "orders"];

#[derive(Debug, Clone, Copy)]
pub(super) struct Pattern {
    pub(super) text: &'static str,
    /// Of the other topics. Each stands for the one that all read, too.
    pub(super) topics: &'static [&'static str],
}

const fn pattern(text: &'static str, topics: &'static [&'static str]) -> Pattern {
    Pattern { text, topics }
}

/// Other dialects refuse each of them, or take it for something else.
pub(super) const PATTERNS: [Pattern; 6] = [
    pattern(r"t|\w{3,30}", &["aaa", "orders"]),
    // A brace that begins no repetition is itself.
    pattern(r"t|x{|b", &["b"]),
    pattern(r"t|a{,3}", &[]),
    // In octal.
    pattern(r"\164|\141", &["a"]),
    // Classes have no intersections.
    pattern(r"[t&&b]", &["b"]),
    // Words have no beginnings.
    pattern(r"(?i)T|a\d|\<b", &["A1"]),
];

/// An expression that stands for what the `regex` crate takes this one for, and is none where that refuses it.
pub(super) fn in_another_dialect(text: &str) -> Arc<str> {
    let mut builder = RegexBuilder::new(&format!(r"\A(?:{text})\z"));
    let Ok(regex) = builder.size_limit(1 << 20).build() else {
        return "(".into();
    };
    let names = OTHER_TOPICS.into_iter().chain([TOPIC]);
    let names = names.filter(|name| regex.is_match(name));
    names.chain(["none"]).collect::<Vec<_>>().join("|").into()
}
