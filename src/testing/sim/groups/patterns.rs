//! The regular expressions that members subscribe with, and the topics that each matches in RE2/J.

use std::sync::Arc;

use regex::RegexBuilder;

use super::coordinator::TOPIC;

/// The topics other than the shared one. Each has one partition.
pub(super) const OTHER_TOPICS: [&str; 5] = ["a", "aaa", "b", "A1", "orders"];

#[derive(Debug, Clone, Copy)]
pub(super) struct Pattern {
    pub(super) text: &'static str,
    /// The matching topics in `OTHER_TOPICS`. Every pattern also matches the shared topic.
    pub(super) topics: &'static [&'static str],
}

const fn pattern(text: &'static str, topics: &'static [&'static str]) -> Pattern {
    Pattern { text, topics }
}

/// Patterns that other dialects reject or interpret differently.
pub(super) const PATTERNS: [Pattern; 6] = [
    pattern(r"t|\w{3,30}", &["aaa", "orders"]),
    // A brace that does not start a repetition is a literal.
    pattern(r"t|x{|b", &["b"]),
    pattern(r"t|a{,3}", &[]),
    // Octal escapes.
    pattern(r"\164|\141", &["a"]),
    // RE2/J has no character class intersection.
    pattern(r"[t&&b]", &["b"]),
    // RE2/J has no start-of-word assertion.
    pattern(r"(?i)T|a\d|\<b", &["A1"]),
];

/// Returns an expression that matches what `text` matches in the `regex` crate, or an invalid one if that crate rejects `text`.
pub(super) fn in_another_dialect(text: &str) -> Arc<str> {
    let mut builder = RegexBuilder::new(&format!(r"\A(?:{text})\z"));
    let Ok(regex) = builder.size_limit(1 << 20).build() else {
        return "(".into();
    };
    let names = OTHER_TOPICS.into_iter().chain([TOPIC]);
    let names = names.filter(|name| regex.is_match(name));
    names.chain(["none"]).collect::<Vec<_>>().join("|").into()
}
