//! Resolves regular expression subscriptions to topics, on the coordinator.
//!
//! Kafka resolves patterns asynchronously, with throttling. dohle resolves them within the heartbeat, and picks up new topics in the next
//! one. `pattern_cache.rs` finds the matching names; this module authorizes them and writes the records.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Visibility;
use super::draft::{Draft, Refusal};
use super::records::{ConsumerRecord, ResolvedRegex};

/// Limits how often a group resolves its patterns while topics are being created.
const MIN_REFRESH_INTERVAL_MS: i64 = 1_000;

/// Deletes the patterns that no member subscribes with.
pub(super) fn forget_unused(draft: &mut Draft) {
    let subscribed = draft.group.subscribed_regexes();
    let regexes = draft.group.regexes().map(|(regex, _)| regex.clone());
    let unused: Vec<Arc<str>> = regexes.filter(|one| !subscribed.contains(one)).collect();
    for regex in unused {
        draft.emit(ConsumerRecord::Regex(regex, None));
    }
}

/// Resolves new patterns, or all patterns if the metadata has changed or the refresh interval has passed. Returns whether the topics of
/// any pattern have changed.
pub(super) fn refresh(draft: &mut Draft, sees: &Visibility) -> Result<bool, Refusal> {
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
        let matching = draft.patterns.matching(&regex, &draft.cluster.image)?;
        let visible = matching.iter().filter(|name| (sees.0)(name));
        let topics: BTreeSet<Arc<str>> = visible.cloned().collect();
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
