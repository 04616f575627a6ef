//! Compiles subscription patterns and caches the topic names that match them. The groups of a shard share one cache.
//!
//! The syntax is RE2/J's (`re2.rs`), and a pattern must match the whole name. An entry remembers the topics that it was computed from.
//! An update therefore tests only the topics that were created since then, and a result never depends on what was cached before.
//! Results are not authorized: `regex.rs` filters them for each group.
//!
//! The cache has its own lock, which is never held while compiling or matching. The driver can thus fill it outside the shard's lock.
//! Only the shard knows which patterns are in use, so the shard evicts entries, with [`PatternCache::trim`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use regex::bytes::{Regex, RegexBuilder};

use super::draft::Refusal;
use super::re2;
use dohle_base::cold::ColdSort;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;
use dohle_controller::image::MetadataImage;
use dohle_controller::topic_image::TopicImage;

/// A pattern that compiles to a larger program is rejected.
const MAX_COMPILED_BYTES: usize = 4 << 20;
/// A larger program is not cached, but compiled again when a topic is created.
const MAX_CACHED_PROGRAM_BYTES: usize = 64 << 10;
/// The number of cached programs in all shards together. Further patterns are treated like those with large programs.
const MAX_PROGRAMS: usize = 1_024;
/// The number of entries in a shard after it is trimmed. Twice as many may exist until then.
const MAX_PATTERNS: usize = 1_024;
/// The total length of a shard's patterns after it is trimmed.
const MAX_PATTERN_BYTES: usize = 1 << 20;
/// A shard is trimmed when entries of this estimated size have been added.
const TRIM_AFTER_BYTES: usize = 1 << 20;
const ESTIMATED_ENTRY_BYTES: usize = 16 << 10;
const ESTIMATED_NAME_BYTES: usize = 32;
/// The number of topics and patterns that a heartbeat may process on a network thread.
pub(super) const MAX_INLINE_TOPICS: usize = 256;

static CACHED_PROGRAMS: AtomicUsize = AtomicUsize::new(0);

type Topics = OrdMap<TopicId, Arc<TopicImage>>;

/// A compiled pattern that counts against [`MAX_PROGRAMS`] until it is dropped.
#[derive(Debug)]
struct Program {
    regex: Regex,
    count: &'static AtomicUsize,
}

impl Program {
    fn reserve(regex: &Regex, count: &'static AtomicUsize) -> Option<Arc<Self>> {
        let is_within_limit = count.fetch_add(1, Ordering::Relaxed) < MAX_PROGRAMS;
        let regex = regex.clone();
        let program = Arc::new(Self { regex, count });
        is_within_limit.then_some(program)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Debug, Clone, Default)]
struct Matches {
    program: Option<Arc<Program>>,
    /// Shares its structure with the metadata image.
    topics: Topics,
    names: OrdSet<Arc<str>>,
}

#[derive(Debug)]
struct Entry {
    outcome: Result<Matches, Refusal>,
    /// Whether a group has resolved the pattern. False for an invalid pattern, and for one that `prepare` has cached for a heartbeat that is still pending.
    is_accepted: bool,
    /// A value of [`State::clock`].
    used_at: u64,
}

#[derive(Debug, Default)]
struct State {
    entries: BTreeMap<Arc<str>, Entry>,
    /// Counts the lookups.
    clock: u64,
    trimmed_at: u64,
    /// The estimated size of the entries added since `trimmed_at`.
    added_bytes: usize,
}

impl State {
    fn store(&mut self, pattern: &Arc<str>, outcome: Result<Matches, Refusal>, accepts: bool) {
        self.clock += 1;
        let previous = self.entries.remove(pattern);
        if previous.is_none() {
            let names = outcome.as_ref().map_or(0, |matches| matches.names.len());
            self.added_bytes +=
                ESTIMATED_ENTRY_BYTES + pattern.len() + names * ESTIMATED_NAME_BYTES;
        }
        let was_accepted = previous.is_some_and(|entry| entry.is_accepted);
        let entry = Entry {
            is_accepted: was_accepted || accepts && outcome.is_ok(),
            outcome,
            used_at: self.clock,
        };
        if self.entries.len() < 2 * MAX_PATTERNS {
            self.entries.insert(pattern.clone(), entry);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct PatternCache {
    state: Mutex<State>,
    /// The number of patterns compiled and of names tested.
    #[cfg(test)]
    pub work: Mutex<(usize, usize)>,
}

impl PatternCache {
    pub(crate) fn size_bytes(&self) -> usize {
        self.state().entries.len() * ESTIMATED_ENTRY_BYTES
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cached(&self, pattern: &str) -> Option<Result<Matches, Refusal>> {
        let state = self.state();
        let entry = state.entries.get(pattern)?;
        Some(entry.outcome.clone())
    }

    /// The names of the topics in `image` that match, or INVALID_REGULAR_EXPRESSION.
    pub fn matching(
        &self,
        pattern: &Arc<str>,
        image: &MetadataImage,
    ) -> Result<OrdSet<Arc<str>>, Refusal> {
        let outcome = self.resolve(pattern, image);
        self.state().store(pattern, outcome.clone(), true);
        outcome.map(|matches| matches.names)
    }

    /// Caches the result of [`Self::matching`], which may be an error, ahead of a heartbeat. The heartbeat may still be rejected.
    pub fn prepare(&self, pattern: &Arc<str>, image: &MetadataImage) {
        let outcome = self.resolve(pattern, image);
        self.state().store(pattern, outcome, false);
    }

    fn resolve(&self, pattern: &str, image: &MetadataImage) -> Result<Matches, Refusal> {
        match self.cached(pattern).transpose()? {
            Some(cached) if cached.topics.ptr_eq(&image.topics) => Ok(cached),
            cached => self.update(pattern, cached, image),
        }
    }

    fn update(
        &self,
        pattern: &str,
        cached: Option<Matches>,
        image: &MetadataImage,
    ) -> Result<Matches, Refusal> {
        let is_new = cached.is_none();
        let mut matches = cached.unwrap_or_default();
        let mut created = Vec::new();
        // Deletions are applied first, because a new topic may have the name of a deleted one.
        for change in changes(&matches.topics, &image.topics) {
            match change {
                DiffItem::Add(_, topic) => created.push(topic.name.clone()),
                DiffItem::Remove(_, topic) => drop(matches.names.remove(&topic.name)),
                DiffItem::Update { .. } => {}
            }
        }
        matches.topics = image.topics.clone();
        if !is_new && created.is_empty() {
            return Ok(matches);
        }
        #[cfg(test)]
        if let Ok(mut work) = self.work.lock() {
            work.0 += usize::from(matches.program.is_none());
            work.1 += created.len();
        }
        // A clone has its own search buffers, so the cached program does not grow.
        let regex = match matches.program.clone() {
            Some(program) => program.regex.clone(),
            None => match compile(pattern, MAX_CACHED_PROGRAM_BYTES) {
                Ok(regex) => {
                    matches.program = Program::reserve(&regex, &CACHED_PROGRAMS);
                    regex
                }
                Err(_) => compile(pattern, MAX_COMPILED_BYTES)?,
            },
        };
        created.retain(|name| regex.is_match(name.as_bytes()));
        matches.names.extend(created);
        Ok(matches)
    }

    /// Whether resolving the patterns needs a compilation, or has to process more than [`MAX_INLINE_TOPICS`] topics and patterns in total.
    pub fn is_expensive<'a>(
        &self,
        patterns: impl IntoIterator<Item = &'a Arc<str>>,
        image: &MetadataImage,
    ) -> bool {
        let spend = |budget: usize, pattern: &Arc<str>| {
            let budget = budget.checked_sub(1)?;
            let Ok(matches) = self.cached(pattern)? else {
                return Some(budget);
            };
            let budget = budget.checked_sub(matches.names.len())?;
            let (old, new) = (&matches.topics, &image.topics);
            let changed = match shares_structure(old, new) {
                true => old.diff(new).take(budget + 1).count(),
                false => old.len().max(new.len()),
            };
            let needs_compilation = changed > 0 && matches.program.is_none();
            budget.checked_sub(changed).filter(|_| !needs_compilation)
        };
        let remaining = patterns.into_iter().try_fold(MAX_INLINE_TOPICS, spend);
        remaining.is_none()
    }

    /// Removes the pattern of a rejected heartbeat, unless a group has resolved it.
    pub fn discard(&self, pattern: &str) {
        let mut state = self.state();
        let entry = state.entries.get(pattern);
        if entry.is_some_and(|entry| !entry.is_accepted) {
            state.entries.remove(pattern);
        }
    }

    pub fn needs_trimming(&self) -> bool {
        self.state().added_bytes >= TRIM_AFTER_BYTES
    }

    /// Evicts the unused entries, except those recently prepared for heartbeats that have not been processed yet. If the cache still exceeds its
    /// limits, evicts the prepared entries too, and then the least recently used entries.
    pub fn trim(&self, is_used: impl Fn(&str) -> bool) {
        let mut state = self.state();
        let trimmed_at = state.trimmed_at;
        state.trimmed_at = state.clock;
        state.added_bytes = 0;
        let entries = &mut state.entries;
        entries.retain(|pattern, entry| {
            is_used(pattern) || !entry.is_accepted && entry.used_at > trimmed_at
        });
        let mut ranked: Vec<(bool, u64, Arc<str>)> = entries
            .iter()
            .map(|(pattern, entry)| (is_used(pattern), entry.used_at, pattern.clone()))
            .collect();
        ranked.cold_sort();
        let (mut count, mut bytes) = (0, 0);
        for (_, _, pattern) in ranked.into_iter().rev() {
            if count < MAX_PATTERNS && bytes + pattern.len() <= MAX_PATTERN_BYTES {
                count += 1;
                bytes += pattern.len();
            } else {
                entries.remove(&pattern);
            }
        }
    }

    #[cfg(test)]
    pub fn patterns(&self) -> Vec<String> {
        let state = self.state();
        state.entries.keys().map(ToString::to_string).collect()
    }
}

/// Whether one map was derived from the other, judged by a sample. After a snapshot is installed, the maps share nothing, and `diff`
/// would compare every partition.
fn shares_structure(old: &Topics, new: &Topics) -> bool {
    const SAMPLE_SIZE: usize = 16;
    let mut sample = old.iter().take(SAMPLE_SIZE);
    sample.any(|(id, topic)| new.get(id).is_some_and(|other| Arc::ptr_eq(topic, other)))
}

/// The topics that may differ between two maps. The result includes at least the created and the deleted topics.
fn changes<'a>(
    old: &'a Topics,
    new: &'a Topics,
) -> Vec<DiffItem<'a, 'a, TopicId, Arc<TopicImage>>> {
    if shares_structure(old, new) {
        return old.diff(new).collect();
    }
    let deleted = old.iter().filter(|(id, _)| !new.contains_key(*id));
    let created = new.iter().filter(|(id, _)| !old.contains_key(*id));
    let deleted = deleted.map(|(id, topic)| DiffItem::Remove(id, topic));
    let created = created.map(|(id, topic)| DiffItem::Add(id, topic));
    deleted.chain(created).collect()
}

fn compile(pattern: &str, max_bytes: usize) -> Result<Regex, Refusal> {
    let refused = |reason: &str| {
        let cause = format!(
            "SubscribedTopicRegex `{pattern}` is not a valid regular expression: {reason}."
        );
        Refusal::new(ErrorCode::InvalidRegularExpression, cause)
    };
    let translated = re2::translate(pattern).map_err(|error| refused(&error.to_string()))?;
    let mut builder = RegexBuilder::new(&format!(r"\A(?:{translated})\z"));
    let compiled = builder.unicode(false).size_limit(max_bytes).build();
    // The translation has already checked the syntax.
    compiled.map_err(|_| refused("the compiled expression is too large"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_limited_and_dropping_one_frees_its_place() {
        static COUNT: AtomicUsize = AtomicUsize::new(MAX_PROGRAMS - 1);
        let regex = compile("a", MAX_CACHED_PROGRAM_BYTES).unwrap();
        let last = Program::reserve(&regex, &COUNT).unwrap();
        assert!(Program::reserve(&regex, &COUNT).is_none());
        drop(last);
        assert!(Program::reserve(&regex, &COUNT).is_some());
    }

    #[test]
    fn a_full_cache_evicts_unused_entries_first() {
        let cache = PatternCache::default();
        let store = |pattern: &str, accepts: bool| {
            let outcome = Ok(Matches::default());
            cache.state().store(&Arc::from(pattern), outcome, accepts);
        };
        store("a-live", true);
        store("unused", true);
        for number in 0..3 * MAX_PATTERNS {
            store(&format!("prepared-{number}"), false);
        }
        assert_eq!(cache.patterns().len(), 2 * MAX_PATTERNS);
        assert!(cache.needs_trimming());
        cache.trim(|pattern| pattern == "a-live");
        let patterns = cache.patterns();
        assert_eq!(patterns.len(), MAX_PATTERNS);
        assert_eq!(patterns[0], "a-live");
        assert!(patterns.iter().all(|pattern| pattern != "unused"));
        cache.trim(|pattern| pattern == "a-live");
        assert_eq!(cache.patterns(), ["a-live"]);
    }
}
