//! Resolves regular expression subscriptions to topics, on the coordinator.
//!
//! Kafka resolves patterns asynchronously, with throttling. dohle resolves them within the heartbeat, and picks up new topics in the next
//! one. `pattern_cache.rs` finds the matching names; this module authorizes them and writes the records.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::draft::{Draft, Refusal};
use super::records::{ConsumerRecord, ResolvedRegex};
use super::{Seen, Visibility};
use crate::GroupConfig;
use dohle_base::state_machine::Tick;

/// Limits how often a group resolves its patterns while topics are being created.
const MIN_REFRESH_INTERVAL_MS: i64 = 1_000;

/// Deletes the patterns that no member subscribes with.
pub(super) fn forget_unused(draft: &mut Draft) {
    let subscribed = draft.group.subscribed_regexes();
    let regexes = draft.group.regexes().map(|(regex, _)| regex.clone());
    let unused: Vec<Arc<str>> = regexes
        .filter(|expression| !subscribed.contains(expression))
        .collect();
    for regex in unused {
        draft.emit(ConsumerRecord::Regex(regex, None));
    }
}

/// Whether a group has to resolve all of its patterns, because the metadata has changed or the refresh interval has passed.
pub(super) fn is_due(seen: &Seen, version: u64, config: &GroupConfig, now: Tick) -> bool {
    let has_passed = |ms: i64| seen.regexes_at.is_none_or(|at| at.plus_ms(ms) <= now);
    seen.regex_version != version && has_passed(MIN_REFRESH_INTERVAL_MS)
        || has_passed(config.consumer.regex_refresh_interval_ms)
}

/// Resolves new patterns, or all patterns if [`is_due`] returns true. Returns whether the topics of any pattern have changed.
///
/// Unless a refresh is due or `pattern_changed` is set, the cost does not depend on the number of patterns.
pub(super) fn refresh(
    draft: &mut Draft,
    sees: &Visibility,
    pattern_changed: bool,
) -> Result<bool, Refusal> {
    let version = draft.cluster.version;
    let all = is_due(&draft.seen, version, &draft.config, draft.now.tick);
    if !all && !pattern_changed && draft.group.regex_counts_agree() {
        return Ok(false);
    }
    forget_unused(draft);
    let subscribed = draft.group.subscribed_regexes();
    let is_new = |regex: &Arc<str>| draft.group.regex(regex).is_none();
    let regexes: Vec<Arc<str>> = subscribed
        .into_iter()
        .filter(|regex| all || is_new(regex))
        .collect();
    if all {
        draft.seen.regexes_at = Some(draft.now.tick);
        draft.seen.regex_version = version;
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
