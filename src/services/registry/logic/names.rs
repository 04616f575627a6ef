//! Subject names and contexts. `:.staging:orders` is the subject `orders` in the context `.staging`.
//!
//! A *scope* is the owner of a config or mode: a subject, a context (`:.staging:`), or the default context (the empty string).

use crate::Error;

pub const DEFAULT_CONTEXT: &str = ".";
/// The scope whose config and mode apply in every context that has none of its own.
pub(crate) const GLOBAL_SCOPE: &str = ":.__GLOBAL:";
pub(crate) const ALL_CONTEXTS: &str = ":*:";
const MAX_SUBJECT_BYTES: usize = 1024;

/// The context and the unqualified name.
pub fn split(subject: &str) -> (&str, &str) {
    match subject
        .strip_prefix(':')
        .filter(|rest| rest.starts_with('.'))
    {
        Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
        None => (DEFAULT_CONTEXT, subject),
    }
}

pub fn context_of(subject: &str) -> &str {
    split(subject).0
}

/// The stored form of `subject`. `context` applies unless the name has its own context.
///
/// This function must be idempotent, because replay qualifies names again. Otherwise a write could reach a different subject than the one that was
/// authorized.
pub fn qualify(context: &str, subject: &str) -> String {
    if context != DEFAULT_CONTEXT && !subject.starts_with(":.") {
        return qualify(DEFAULT_CONTEXT, &format!(":{context}:{subject}"));
    }
    match split(subject.trim_start_matches(":.:")) {
        (DEFAULT_CONTEXT, name) => name.to_owned(),
        (context, name) => format!(":{context}:{name}"),
    }
}

/// Whether a scope covers a whole context.
pub fn is_context(scope: &str) -> bool {
    split(scope).1.is_empty()
}

/// A prefix matches within one context, unless it starts with `:*:`.
pub(crate) fn has_prefix(subject: &str, prefix: &str) -> bool {
    let (context, name) = split(subject);
    match prefix.strip_prefix(ALL_CONTEXTS) {
        Some(prefix) => name.starts_with(prefix),
        None => context == context_of(prefix) && name.starts_with(split(prefix).1),
    }
}

/// Checks a name before it is written.
pub(crate) fn check_scope(scope: &str) -> Result<(), Error> {
    let name = split(scope).1;
    let cause = if scope.len() > MAX_SUBJECT_BYTES {
        format!(
            "the name has {} bytes, but the limit is {MAX_SUBJECT_BYTES}",
            scope.len()
        )
    } else if scope.chars().any(char::is_control) {
        "the name contains a control character".to_owned()
    } else if name.starts_with(":.")
        || name.starts_with(ALL_CONTEXTS)
        || ["__GLOBAL", "__EMPTY"].contains(&name)
        || crate::ids::Ids::is_reserved(scope)
    {
        format!("the name '{name}' is reserved")
    } else {
        return Ok(());
    };
    Err(Error::new(42208, format!("Invalid subject: {cause}")))
}
