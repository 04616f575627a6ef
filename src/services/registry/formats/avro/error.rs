//! Why an Avro schema is invalid.

use crate::json::{JsonError, Position, TooDeep, excerpt, quote};
use crate::limits::MAX_STEPS;

/// Every full name repeats its namespace, so the memory of a schema grows with the length of its names.
pub(super) const MAX_NAME_BYTES: usize = 1024;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AvroError {
    #[error(transparent)]
    Json(#[from] JsonError),
    #[error("{} {position}", excerpt(&.cause.to_string(), 500))]
    Invalid {
        cause: Box<Cause>,
        position: Position,
    },
    #[error("reference {0}: {1}")]
    Reference(String, Box<Self>),
    #[error(transparent)]
    CanonicalText(TooDeep),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    #[error("expected a type name, an object or a union")]
    NoType,
    #[error("{}", TooDeep)]
    TooDeep,
    #[error("undefined type {} (define it, or add a reference)", quote(.0))]
    UndefinedType(String),
    #[error("the type {0} is defined twice")]
    Redefinition(String),
    #[error("duplicate type {0} in the union")]
    DuplicateBranch(String),
    #[error("a union cannot directly contain another union")]
    NestedUnion,
    #[error("a named type cannot have the name of the primitive type {0}")]
    PrimitiveName(String),
    #[error("invalid name {} (use letters, digits and underscores, and no leading digit)", quote(&excerpt(.0, 60)))]
    InvalidName(String),
    #[error("a name exceeds the limit of {MAX_NAME_BYTES} bytes")]
    LongName,
    #[error("an alias must be a string")]
    InvalidAlias,
    #[error("an enum symbol must be a string")]
    InvalidSymbol,
    #[error("duplicate enum symbol {0}")]
    DuplicateSymbol(String),
    #[error("the default of the enum is not one of its symbols")]
    UnknownDefaultSymbol,
    #[error("duplicate field {0}")]
    DuplicateField(String),
    #[error("the order must be ascending, descending or ignore")]
    InvalidOrder,
    #[error("invalid default for field {field}: {} does not match the type {expected}", excerpt(.default, 60))]
    WrongDefault {
        field: String,
        default: String,
        expected: String,
    },
    #[error("invalid default for field {0}: checking it exceeds the limit of {MAX_STEPS} steps")]
    CostlyDefault(String),
    #[error("the size of a fixed type must be an integer from 0 to 2147483647")]
    InvalidSize,
    #[error("missing attribute \"{0}\"")]
    MissingAttribute(&'static str),
    #[error("the attribute \"{0}\" must be a string")]
    NotText(&'static str),
    #[error("the attribute \"{0}\" must be an array")]
    NotArray(&'static str),
}
