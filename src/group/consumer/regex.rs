//! Resolves regular expression subscriptions to topics, on the coordinator.
//!
//! The syntax is RE2/J's (`re2.rs`), and an expression must match the whole name. Kafka resolves expressions on another thread, with
//! throttling. dohle resolves them within the heartbeat, and picks up new topics in the next one.

use std::collections::BTreeSet;
use std::sync::Arc;

use regex::bytes::{Regex, RegexBuilder};

use super::Visibility;
use super::draft::{Draft, Refusal};
use super::re2;
use super::records::{ConsumerRecord, ResolvedRegex};
use dohle_base::error::ErrorCode;

/// Bytes that a compiled expression may take.
const MAX_COMPILED_BYTES: usize = 4 << 20;

/// With topics that come one after the other, a group looks them all up no more often than this.
const MIN_REFRESH_INTERVAL_MS: i64 = 1_000;

fn compile(pattern: &str) -> Result<Regex, Refusal> {
    let refused = |reason: &str| {
        let why = format!(
            "SubscribedTopicRegex `{pattern}` is not a valid regular expression: {reason}."
        );
        Refusal::new(ErrorCode::InvalidRegularExpression, why)
    };
    let translated = re2::translate(pattern).map_err(|error| refused(&error.to_string()))?;
    let mut builder = RegexBuilder::new(&format!(r"\A(?:{translated})\z"));
    let compiled = builder
        .unicode(false)
        .size_limit(MAX_COMPILED_BYTES)
        .build();
    // Its syntax is right.
    compiled.map_err(|_| refused("the compiled expression is too large"))
}

/// Lets go of expressions that nobody is subscribed to any more.
pub(super) fn forget_unused(draft: &mut Draft) {
    let subscribed = draft.group.subscribed_regexes();
    let regexes = draft.group.regexes().map(|(regex, _)| regex.clone());
    let unused: Vec<Arc<str>> = regexes.filter(|one| !subscribed.contains(one)).collect();
    for regex in unused {
        draft.emit(ConsumerRecord::Regex(regex, None));
    }
}

/// Looks up what has to be: a new expression, or all when topics have changed or the last time is long ago. Whether any stands
/// for other topics now.
pub(super) fn refresh(
    draft: &mut Draft,
    changed: Option<&Arc<str>>,
    sees: &Visibility,
) -> Result<bool, Refusal> {
    if let Some(regex) = changed {
        compile(regex)?;
    }
    forget_unused(draft);
    let subscribed = draft.group.subscribed_regexes();
    let since = draft.seen.regexes_at;
    let is_due = |after_ms: i64| since.is_none_or(|at| at.plus_ms(after_ms) <= draft.now.tick);
    let is_new = |regex: &Arc<str>| draft.group.regex(regex).is_none();
    let has_new_topics = draft.seen.regex_version != draft.cluster.version;
    let all = has_new_topics && is_due(MIN_REFRESH_INTERVAL_MS)
        || is_due(draft.config.consumer.regex_refresh_interval_ms);
    let regexes: Vec<Arc<str>> = subscribed
        .into_iter()
        .filter(|regex| all || is_new(regex))
        .collect();
    if all {
        draft.seen.regexes_at = Some(draft.now.tick);
        draft.seen.regex_version = draft.cluster.version;
    }
    let mut any = false;
    for regex in regexes {
        let topics = matching(draft, &regex, sees)?;
        let known = draft.group.regex(&regex);
        if known.is_some_and(|known| known.topics == topics) {
            continue;
        }
        any |= known.is_some() || !topics.is_empty();
        let resolved = ResolvedRegex {
            topics,
            version: i64::try_from(draft.cluster.image.applied().0).unwrap_or(i64::MAX),
            timestamp: draft.now.wall,
        };
        draft.emit(ConsumerRecord::Regex(regex, Some(Arc::new(resolved))));
    }
    Ok(any)
}

fn matching(
    draft: &Draft,
    pattern: &str,
    sees: &Visibility,
) -> Result<BTreeSet<Arc<str>>, Refusal> {
    let regex = compile(pattern)?;
    let topics = draft.cluster.image.topics().map(|topic| &topic.name);
    let matching = topics.filter(|name| regex.is_match(name.as_bytes()) && (sees.0)(name));
    Ok(matching.cloned().collect())
}
