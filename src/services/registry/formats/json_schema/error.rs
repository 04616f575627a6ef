//! Why a JSON schema is invalid.

use std::io;

use crate::json::{JsonError, Position, excerpt, quote};
use crate::limits::MAX_DEPTH;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Invalid {
    #[error(transparent)]
    Json(#[from] JsonError),
    #[error("{0} {1}")]
    At(Box<Self>, Position),
    #[error("a JSON schema must be an object or a boolean")]
    NotSchema,
    #[error("a number in the schema is outside the range of a double")]
    LargeNumber,
    #[error("the property '{0:.60}' has the reserved prefix $$; rename the property")]
    ReservedProperty(String),
    /// `cause` is the text of the retriever's error, which `jsonschema` only lends.
    #[error("cannot resolve the $ref {}: {cause}", quote(&excerpt(.target, 200)))]
    Unretrievable { target: String, cause: String },
    #[error("the target of the $ref {} does not exist", quote(&excerpt(&format!("#{}", .0), 200)))]
    MissingTarget(String),
    /// Has the description that `jsonschema` gives.
    #[error("{}", excerpt(.0, 500))]
    Reference(String),
    #[error("at #{}: {violation}", excerpt(.pointer, 200))]
    MetaSchema { pointer: String, violation: String },
    #[error(
        "the $ref keywords form a cycle, or a chain that exceeds the depth limit of {MAX_DEPTH} levels"
    )]
    ReferenceCycle,
    #[error("the subschemas that apply to one value exceed the limit of {limit}")]
    TooManySubschemas { limit: usize },
    #[error("the schema has {count} patterns, but the limit is {limit}")]
    TooManyPatterns { count: usize, limit: usize },
    #[error("cannot start a thread to compile the schema: {0}")]
    NoThread(io::Error),
    #[error("the schema compiler failed")]
    CompilerPanicked,
}
