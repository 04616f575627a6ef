//! The limits on schemas and values. They count work instead of time, so that every broker reaches the same result.

use crate::{Dependency, SchemaCause, SchemaError};

/// The maximum size of a schema's text.
pub const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// The maximum combined size of a schema's direct and indirect references.
pub const MAX_DEPENDENCY_BYTES: usize = 8 << 20;
/// The maximum number of a schema's direct and indirect references.
pub const MAX_DEPENDENCIES: usize = 1000;
/// The maximum nesting depth of a schema or a value. Operations at this depth fit in a 2 MiB stack, even in a debug build.
pub const MAX_DEPTH: usize = 100;
/// The number of types or values that one operation may visit.
pub const MAX_STEPS: usize = 2_000_000;
/// The maximum size of a decoded value.
pub const MAX_DECODED_BYTES: usize = 16 << 20;

pub(crate) fn check_size(text: &str, dependencies: &[Dependency]) -> Result<(), SchemaError> {
    let dependency_bytes: usize = dependencies
        .iter()
        .map(|dependency| dependency.text.len())
        .sum();
    let checks = [
        (text.len(), MAX_SCHEMA_BYTES, "bytes"),
        (dependencies.len(), MAX_DEPENDENCIES, "references"),
        (
            dependency_bytes,
            MAX_DEPENDENCY_BYTES,
            "bytes of references",
        ),
    ];
    match checks.iter().find(|(found, limit, _)| found > limit) {
        Some(&(found, limit, unit)) => {
            Err(SchemaError(SchemaCause::TooLarge { found, limit, unit }))
        }
        None => Ok(()),
    }
}
