//! Supplies a schema and its dependencies to the `jsonschema` crate. A `$ref` can name only these documents and the standard meta-schemas.

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};

use jsonschema::{Draft, ReferencingError, Registry, Retrieve, Uri, uri};
use serde_json::Value;

use super::Invalid;
use crate::Dependency;
use crate::json::Json;
use crate::limits::{MAX_DEPENDENCIES, MAX_DEPENDENCY_BYTES};

/// The base URI of a schema without an absolute `$id`.
pub(super) const BASE_URI: &str = "registry:///";

pub(super) struct Documents<'a> {
    pub root: Value,
    pub draft: Draft,
    dependencies: &'a [Dependency],
}

impl<'a> Documents<'a> {
    pub(super) fn new(tree: &Json, dependencies: &'a [Dependency]) -> Result<Self, Invalid> {
        let root = to_value(tree)?;
        Ok(Self {
            draft: Draft::Draft7.detect(&root),
            root,
            dependencies,
        })
    }

    pub(super) fn registry(&self) -> Result<Registry<'_>, Invalid> {
        let builder = Registry::new()
            .retriever(self.retriever())
            .draft(self.draft)
            .retrieve_known_draft_meta_schemas(false);
        let builder = builder.add(BASE_URI, self.draft.create_resource_ref(&self.root));
        builder
            .and_then(|builder| builder.prepare())
            .map_err(|error| explain(&error))
    }

    pub(super) fn retriever(&self) -> Retriever {
        let relative = |dependency: &Dependency| {
            let name = dependency.name.trim_end_matches('#');
            let base = uri::from_str(BASE_URI);
            let resolved = base.and_then(|base| uri::resolve_against(&base.borrow(), name));
            resolved.map_or_else(
                |_| name.to_owned(),
                |uri| uri.as_str().replace(BASE_URI, "/"),
            )
        };
        Retriever {
            dependencies: self
                .dependencies
                .iter()
                .map(|entry| (relative(entry), entry.clone()))
                .collect(),
            retrieved: AtomicUsize::new(0),
            retrieved_bytes: AtomicUsize::new(0),
        }
    }
}

pub(super) fn explain(error: &ReferencingError) -> Invalid {
    match error {
        ReferencingError::Unretrievable { uri, source } => Invalid::Unretrievable {
            target: uri.replace(BASE_URI, ""),
            cause: source.to_string(),
        },
        ReferencingError::PointerToNowhere { pointer } => Invalid::MissingTarget(pointer.clone()),
        other => Invalid::Reference(other.to_string().replace(BASE_URI, "")),
    }
}

/// The pointer of the first `$ref` that mentions `target`.
pub(super) fn find_reference(json: &Json, target: &str) -> Option<String> {
    if json
        .get("$ref")
        .and_then(Json::as_str)
        .is_some_and(|reference| reference.contains(target))
    {
        return Some("/$ref".to_owned());
    }
    let mut members = json.as_object().unwrap_or_default().iter();
    let mut items = json.as_array().unwrap_or_default().iter().enumerate();
    members
        .find_map(|(name, member)| {
            find_reference(member, target).map(|rest| format!("/{}{rest}", escape_segment(name)))
        })
        .or_else(|| {
            items.find_map(|(index, item)| {
                find_reference(item, target).map(|rest| format!("/{index}{rest}"))
            })
        })
}

/// Escapes a name for a JSON pointer.
pub(super) fn escape_segment(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}

/// Removes an unknown `$schema`, which would otherwise have to be retrieved.
fn to_value(tree: &Json) -> Result<Value, Invalid> {
    let value = serde_json::from_str(&tree.compact());
    let mut value: Value = value.map_err(|_| Invalid::LargeNumber)?;
    if Draft::Draft7.detect(&value) == Draft::Unknown
        && let Some(members) = value.as_object_mut()
    {
        members.remove("$schema");
    }
    super::dialect::standardize(&mut value);
    Ok(value)
}

pub(super) struct Retriever {
    /// Each with its absolute URI, or with its path if the name is relative.
    dependencies: Vec<(String, Dependency)>,
    retrieved: AtomicUsize,
    retrieved_bytes: AtomicUsize,
}

impl Retrieve for Retriever {
    /// A relative name matches under any base URI, because the `$id` of the referring schema changes the base.
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        let matches = self
            .dependencies
            .iter()
            .filter(|(name, _)| uri.as_str().ends_with(name));
        let (_, dependency) = matches
            .max_by_key(|(name, _)| name.len())
            .ok_or("the schema has no reference with this name")?;
        // Limit the number of retrievals, because one document can be requested under infinitely many URIs, such as a/b, a/a/b and so on.
        let count = self.retrieved.fetch_add(1, Ordering::Relaxed);
        let bytes = self
            .retrieved_bytes
            .fetch_add(dependency.text.len(), Ordering::Relaxed);
        if count >= MAX_DEPENDENCIES || bytes > MAX_DEPENDENCY_BYTES {
            return Err(format!("the references exceed the limit of {MAX_DEPENDENCIES} documents or {MAX_DEPENDENCY_BYTES} bytes").into());
        }
        Ok(to_value(&Json::parse(
            dependency.text.trim_start_matches('\u{feff}'),
        )?)?)
    }
}
