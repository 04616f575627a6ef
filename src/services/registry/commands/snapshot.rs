//! Reads the contents of a registry over HTTP.

use std::collections::{BTreeMap, BTreeSet};

use dohle_registry_client::{RegistryClient, RegistryError, Source, StoredSchema, encode};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

const PAGE_SIZE: usize = 1000;
const MAX_SUBJECTS: usize = 2_000_000;
/// Every context inherits from this scope, but `/contexts` does not list it.
pub const GLOBAL_SCOPE: &str = ":.__GLOBAL:";

/// A subject and a version.
pub type Key = (String, i32);

#[derive(Debug, Default)]
pub struct Snapshot {
    /// Includes the soft-deleted versions.
    pub versions: BTreeMap<Key, StoredSchema>,
    pub deleted: BTreeSet<Key>,
    /// The names that can have a configuration and a mode: subjects, context prefixes, and the empty string for the whole registry.
    pub scopes: BTreeSet<String>,
}

/// Returns `None` instead of "not found".
pub fn optional<T: DeserializeOwned>(
    registry: &RegistryClient,
    path: &str,
) -> Result<Option<T>, RegistryError> {
    match registry.get(path) {
        Ok(found) => Ok(Some(found)),
        Err(
            RegistryError::NotFound(_)
            | RegistryError::WrongUrl
            | RegistryError::Rejected { status: 405, .. },
        ) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The prefixes of all contexts. The default context has an empty prefix.
fn contexts(registry: &RegistryClient) -> Result<BTreeSet<String>, RegistryError> {
    let names: Vec<String> = optional(registry, "/contexts")?.unwrap_or_default();
    let named = names
        .iter()
        .filter(|name| name.len() > 1 && name.starts_with('.'));
    let prefixes = named.map(|name| format!(":{name}:"));
    Ok(prefixes.chain([String::new()]).collect())
}

/// The subjects of all contexts.
pub fn subjects(
    registry: &RegistryClient,
    deleted: bool,
) -> Result<BTreeSet<String>, RegistryError> {
    let mut all = BTreeSet::new();
    for context in contexts(registry)? {
        let prefix = match context.is_empty() {
            true => String::new(),
            false => format!("&subjectPrefix={}", encode(&context)),
        };
        let mut found = BTreeSet::new();
        // A registry may shorten a page or ignore paging, so only a page without new subjects ends the list.
        loop {
            let offset = found.len();
            let path =
                format!("/subjects?deleted={deleted}&offset={offset}&limit={PAGE_SIZE}{prefix}");
            found.extend(registry.get::<Vec<String>>(&path)?);
            if found.len() == offset {
                break;
            }
            if found.len() > MAX_SUBJECTS {
                let message = format!("the registry has more than {MAX_SUBJECTS} subjects");
                return Err(RegistryError::Invalid(message));
            }
        }
        all.append(&mut found);
    }
    Ok(all)
}

/// In ascending order. Empty if the subject does not exist.
pub fn versions(
    registry: &RegistryClient,
    subject: &str,
    deleted: bool,
) -> Result<Vec<i32>, RegistryError> {
    let path = format!("/subjects/{}/versions?deleted={deleted}", encode(subject));
    let mut versions: Vec<i32> = optional(registry, &path)?.unwrap_or_default();
    versions.sort_unstable();
    Ok(versions)
}

/// `resource` is `config` or `mode`.
pub fn scope_path(resource: &str, scope: &str) -> String {
    match scope.is_empty() {
        true => format!("/{resource}"),
        false => format!("/{resource}/{}", encode(scope)),
    }
}

/// The mode that is set on this scope itself, not an inherited one.
pub fn mode(registry: &RegistryClient, scope: &str) -> Result<Option<String>, RegistryError> {
    let found: Option<Value> = optional(registry, &scope_path("mode", scope))?;
    Ok(found.and_then(|found| found.get("mode")?.as_str().map(str::to_owned)))
}

/// The configuration that is set on this scope itself, in the form of a request body that sets it.
pub fn config(registry: &RegistryClient, scope: &str) -> Result<Map<String, Value>, RegistryError> {
    let found = optional(registry, &scope_path("config", scope))?;
    let mut config: Map<String, Value> = found.unwrap_or_default();
    if let Some(level) = config.remove("compatibilityLevel") {
        config.insert("compatibility".to_owned(), level);
    }
    config.retain(|_, value| !value.is_null());
    Ok(config)
}

/// Whether the global scope has a configuration or a mode. A registry that does not support this scope may reject its name.
fn has_global_scope(registry: &RegistryClient) -> Result<bool, RegistryError> {
    let has_settings = config(registry, GLOBAL_SCOPE)
        .and_then(|found| Ok(!found.is_empty() || mode(registry, GLOBAL_SCOPE)?.is_some()));
    match has_settings {
        Err(RegistryError::Rejected {
            status: 400 | 422, ..
        }) => Ok(false),
        other => other,
    }
}

impl Snapshot {
    pub fn read(registry: &RegistryClient) -> Result<Self, RegistryError> {
        let mut snapshot = Self {
            scopes: contexts(registry)?,
            ..Self::default()
        };
        if has_global_scope(registry)? {
            snapshot.scopes.insert(GLOBAL_SCOPE.to_owned());
        }
        for subject in subjects(registry, true)? {
            let live = versions(registry, &subject, false)?;
            for version in versions(registry, &subject, true)? {
                let name = encode(&subject);
                let path = format!("/subjects/{name}/versions/{version}?deleted=true");
                let schema = StoredSchema {
                    subject: Some(subject.clone()),
                    version: Some(version),
                    ..registry.get::<StoredSchema>(&path)?
                };
                if live.binary_search(&version).is_err() {
                    snapshot.deleted.insert((subject.clone(), version));
                }
                snapshot.versions.insert((subject.clone(), version), schema);
            }
            snapshot.scopes.insert(subject);
        }
        Ok(snapshot)
    }

    /// Version -1 is the latest.
    pub fn find(&self, subject: &str, version: i32) -> Option<(&Key, &StoredSchema)> {
        let (first, last) = match version {
            -1 => (0, i32::MAX),
            _ => (version, version),
        };
        let range = (subject.to_owned(), first)..=(subject.to_owned(), last);
        self.versions.range(range).next_back()
    }
}

impl Source for Snapshot {
    fn version(&self, subject: &str, version: i32) -> Result<StoredSchema, RegistryError> {
        let found = self.find(subject, version).map(|(_, schema)| schema);
        let missing = || RegistryError::NotFound("version not found".to_owned());
        found.cloned().ok_or_else(missing)
    }
}
