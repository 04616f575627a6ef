//! Compiles subscription patterns and caches the topic names that match them. The groups of a shard share one cache.
//!
//! The syntax is RE2/J's (`re2.rs`), and a pattern must match the whole name. An entry remembers the topics that it was computed from.
//! An update therefore tests only the topics that were created since then, and a result never depends on what was cached before.
//! Results are not authorized: `regex.rs` filters them for each group.
//!
//! The cache has its own lock, which is never held while compiling or matching. The driver can thus fill it outside the shard's lock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use regex::bytes::{Regex, RegexBuilder};

use super::draft::Refusal;
use super::re2;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;
use dohle_controller::image::MetadataImage;
use dohle_controller::topic_image::TopicImage;

/// A pattern that compiles to a larger program is rejected.
const MAX_COMPILED_BYTES: usize = 4 << 20;
/// A larger program is not cached, but compiled again when a topic is created.
const MAX_CACHED_PROGRAM_BYTES: usize = 64 << 10;
/// Per shard. A further pattern evicts another one.
const MAX_PATTERNS: usize = 1_024;
/// The same limit for the total length of the patterns, which includes those of rejected requests.
const MAX_PATTERN_BYTES: usize = 1 << 20;
/// The number of topics that a heartbeat may process on a network thread.
pub(super) const MAX_INLINE_TOPICS: usize = 256;

#[derive(Debug, Clone, Default)]
struct Matches {
    program: Option<Arc<Regex>>,
    /// Shares its structure with the metadata image.
    topics: OrdMap<TopicId, Arc<TopicImage>>,
    names: OrdSet<Arc<str>>,
}

type Entries = BTreeMap<Arc<str>, Result<Matches, Refusal>>;

#[derive(Debug, Default)]
pub(crate) struct PatternCache {
    entries: Mutex<Entries>,
    /// The number of patterns compiled and of names tested.
    #[cfg(test)]
    pub work: Mutex<(usize, usize)>,
}

impl PatternCache {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The names of the topics in `image` that match, or INVALID_REGULAR_EXPRESSION.
    pub fn matching(
        &self,
        pattern: &Arc<str>,
        image: &MetadataImage,
    ) -> Result<OrdSet<Arc<str>>, Refusal> {
        let cached = self.entries().get(pattern).cloned().transpose()?;
        let updated = match cached {
            Some(cached) if cached.topics.ptr_eq(&image.topics) => return Ok(cached.names),
            cached => self.update(pattern, cached, image),
        };
        let mut entries = self.entries();
        if !entries.contains_key(pattern) {
            make_room(&mut entries, pattern);
        }
        entries.insert(pattern.clone(), updated.clone());
        updated.map(|matches| matches.names)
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
        for change in matches.topics.diff(&image.topics) {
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
        let regex = match matches.program.as_deref().cloned() {
            Some(regex) => regex,
            None => match compile(pattern, MAX_CACHED_PROGRAM_BYTES) {
                Ok(regex) => {
                    matches.program = Some(Arc::new(regex.clone()));
                    regex
                }
                Err(_) => compile(pattern, MAX_COMPILED_BYTES)?,
            },
        };
        created.retain(|name| regex.is_match(name.as_bytes()));
        matches.names.extend(created);
        Ok(matches)
    }

    /// Whether resolving the pattern needs a compilation, or has to process more than [`MAX_INLINE_TOPICS`] topics.
    pub fn is_expensive(&self, pattern: &str, image: &MetadataImage) -> bool {
        let cached = self.entries().get(pattern).cloned();
        match cached {
            None => true,
            Some(Err(_)) => false,
            Some(Ok(matches)) => {
                let limit = match matches.program {
                    Some(_) => MAX_INLINE_TOPICS,
                    None => 0,
                };
                matches.names.len() > MAX_INLINE_TOPICS
                    || matches.topics.diff(&image.topics).nth(limit).is_some()
            }
        }
    }

    pub fn retain(&self, is_used: impl Fn(&str) -> bool) {
        self.entries().retain(|pattern, _| is_used(pattern));
    }
}

fn make_room(entries: &mut Entries, pattern: &str) {
    let mut bytes = pattern.len() + entries.keys().map(|key| key.len()).sum::<usize>();
    while (entries.len() >= MAX_PATTERNS || bytes > MAX_PATTERN_BYTES)
        && let Some((evicted, _)) = entries.pop_first()
    {
        bytes -= evicted.len();
    }
}

fn compile(pattern: &str, max_bytes: usize) -> Result<Regex, Refusal> {
    let refused = |reason: &str| {
        let why = format!(
            "SubscribedTopicRegex `{pattern}` is not a valid regular expression: {reason}."
        );
        Refusal::new(ErrorCode::InvalidRegularExpression, why)
    };
    let translated = re2::translate(pattern).map_err(|error| refused(&error.to_string()))?;
    let mut builder = RegexBuilder::new(&format!(r"\A(?:{translated})\z"));
    let compiled = builder.unicode(false).size_limit(max_bytes).build();
    // The translation has already checked the syntax.
    compiled.map_err(|_| refused("the compiled expression is too large"))
}
