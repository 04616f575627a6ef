//! Resolves references, and keeps recently parsed schemas in a bounded cache.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use dohle_schema::limits::{MAX_DEPENDENCIES, MAX_DEPTH};
use dohle_schema::{Dependency, Schema, Strictness};

use crate::content::{Content, Reference, Version};
use crate::{Error, State, names};

/// The maximum total size of the schema texts in one cache generation. A parsed schema takes several times the size of its text.
const GENERATION_BYTES: usize = 4 << 20;
/// This many bytes of compiled patterns count as one byte of text.
const PATTERN_BYTES_PER_BYTE: usize = 16;

/// The direct and indirect references of a schema, in dependency order.
#[derive(Default)]
pub(crate) struct Resolved {
    pub dependencies: Vec<Dependency>,
    contents: Vec<Arc<Content>>,
    seen: BTreeSet<(String, String, i32)>,
    path: Vec<(String, i32)>,
}

impl Resolved {
    /// References to soft-deleted versions still resolve, so that the schemas that reference them remain readable.
    pub fn of(state: &State, context: &str, references: &[Reference]) -> Result<Self, Error> {
        let mut resolved = Self::default();
        resolved.visit(state, context, references)?;
        Ok(resolved)
    }

    fn visit(
        &mut self,
        state: &State,
        context: &str,
        references: &[Reference],
    ) -> Result<(), Error> {
        for reference in references {
            let (subject, number) = (
                names::qualify(context, &reference.subject),
                reference.version,
            );
            if self.path.contains(&(subject.clone(), number)) {
                return Err(Error::invalid_schema(format!(
                    "version {number} of subject '{subject}' refers to itself"
                )));
            }
            if !self
                .seen
                .insert((reference.name.clone(), subject.clone(), number))
            {
                continue;
            }
            if self.seen.len() > MAX_DEPENDENCIES || self.path.len() >= MAX_DEPTH {
                return Err(Error::invalid_schema(format!(
                    "the references exceed the limit of {MAX_DEPENDENCIES} schemas or {MAX_DEPTH} levels"
                )));
            }
            let target = state
                .version(&subject, Some(number), true)
                .map_err(|_| missing(reference))?;
            self.path.push((subject, number));
            self.visit(state, target.context(), &target.content.references)?;
            self.path.pop();
            self.contents.push(Arc::clone(&target.content));
            self.dependencies.push(Dependency {
                name: reference.name.clone(),
                text: Arc::clone(&target.content.text),
            });
        }
        Ok(())
    }
}

pub(crate) fn missing(reference: &Reference) -> Error {
    let Reference {
        name,
        subject,
        version,
    } = reference;
    Error::invalid_schema(format!(
        "the reference '{name}' points to version {version} of subject '{subject}', which does not exist"
    ))
}

/// The key consists of the memory addresses of the contents, which the entry keeps alive. After a referenced schema is replaced, a lookup therefore
/// never finds the stale entry.
type Entries = BTreeMap<Vec<usize>, (Arc<Schema>, Vec<Arc<Content>>)>;

#[derive(Debug, Default)]
struct Generations {
    recent: Entries,
    recent_bytes: usize,
    older: Entries,
}

/// The cache affects only speed, never a result.
#[derive(Debug, Default)]
pub struct SchemaCache(Mutex<Generations>);

impl SchemaCache {
    /// Parses on a miss, without holding the lock.
    pub fn get(&self, state: &State, version: &Version) -> Result<Arc<Schema>, Error> {
        let content = &version.content;
        let Resolved {
            dependencies,
            mut contents,
            ..
        } = Resolved::of(state, version.context(), &content.references)?;
        contents.push(Arc::clone(content));
        let key: Vec<usize> = contents
            .iter()
            .map(|schema_version| Arc::as_ptr(schema_version).addr())
            .collect();
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((schema, _)) = lock().recent.get(&key) {
            return Ok(Arc::clone(schema));
        }
        let older = lock().older.remove(&key);
        let schema = match older {
            Some((schema, _)) => schema,
            None => {
                let parsed = Schema::parse(
                    content.format,
                    &content.text,
                    &dependencies,
                    Strictness::Stored,
                );
                Arc::new(parsed.map_err(Error::invalid_schema)?)
            }
        };
        let pattern_bytes = schema.pattern_bytes() / PATTERN_BYTES_PER_BYTE;
        let mut cache = lock();
        if cache.recent_bytes > GENERATION_BYTES {
            cache.older = std::mem::take(&mut cache.recent);
            cache.recent_bytes = 0;
        }
        cache.recent_bytes += pattern_bytes
            + contents
                .iter()
                .map(|schema_version| schema_version.size_bytes())
                .sum::<usize>();
        cache.recent.insert(key, (Arc::clone(&schema), contents));
        Ok(schema)
    }
}
