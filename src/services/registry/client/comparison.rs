//! Compares schemas for display to users: line differences, and the reasons why a new schema is incompatible.

use std::time::Duration;

use dohle_client::json_text::laid_out;
use dohle_registry_formats::{Direction, Schema, Strictness};
use serde::Serialize;
use serde_json::value::RawValue;
use similar::TextDiff;

use crate::{RegistryError, Source, StoredSchema};

/// The time limit for computing a diff. If it is exceeded, the diff is still correct but may not be minimal.
const DIFF_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_PROBLEMS: usize = 100;

/// The schema's text, with JSON indented. It ends with a newline.
pub fn readable(schema: &StoredSchema) -> String {
    let text = match serde_json::from_str::<&RawValue>(&schema.schema) {
        Ok(_) => laid_out(&schema.schema, true),
        Err(_) => schema.schema.clone(),
    };
    format!("{}\n", text.trim_end())
}

/// A unified diff of the texts, references and metadata. It is empty if they are equal.
pub fn diff(old: &StoredSchema, new: &StoredSchema) -> String {
    let (old, new) = (description(old), description(new));
    let mut config = TextDiff::configure();
    config.timeout(DIFF_TIMEOUT);
    let lines = config.diff_lines(old.as_str(), new.as_str());
    lines.unified_diff().to_string()
}

fn description(schema: &StoredSchema) -> String {
    let mut text = format!("format: {}\n", schema.format_name());
    for reference in schema.references.iter().flatten() {
        text += &format!(
            "reference: {}={}:{}\n",
            reference.name, reference.subject, reference.version
        );
    }
    if let Some(metadata) = &schema.metadata {
        text += &format!("metadata: {metadata}\n");
    }
    text + &readable(schema)
}

/// One reason why a new schema is incompatible with an existing version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    pub version: i32,
    pub kind: &'static str,
    pub path: String,
    pub explanation: String,
}

/// Checks `new` against the subject's `versions`, which are in ascending order, under the compatibility `level`.
pub fn problems(
    source: &dyn Source,
    subject: &str,
    versions: &[i32],
    level: &str,
    new: &Schema,
) -> Result<Vec<Problem>, RegistryError> {
    let (base, count) = match level.strip_suffix("_TRANSITIVE") {
        Some(base) => (base, versions.len()),
        None => (level, usize::from(level != "NONE")),
    };
    let mut problems = Vec::new();
    for &version in versions.iter().rev().take(count) {
        let old = source.version(subject, version)?;
        let old = old.parse(source, Strictness::Stored)?;
        let mut found = Vec::new();
        if base != "FORWARD" {
            found.extend(new.incompatibilities(&old, Direction::Backward));
        }
        if base != "BACKWARD" {
            found.extend(old.incompatibilities(new, Direction::Forward));
        }
        problems.extend(found.into_iter().map(|found| Problem {
            version,
            kind: found.kind,
            path: found.path,
            explanation: found.explanation,
        }));
        if problems.len() >= MAX_PROBLEMS {
            break;
        }
    }
    problems.truncate(MAX_PROBLEMS);
    Ok(problems)
}
