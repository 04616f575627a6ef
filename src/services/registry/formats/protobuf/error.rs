//! Why a Protobuf schema is invalid.

use super::ast::Position;
use super::types::MAX_NAME_BYTES;
use crate::ValueError;
use crate::limits::{MAX_DEPTH, MAX_SCHEMA_BYTES, MAX_STEPS};

/// The parser recurses with this type, so its larger parts are boxed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProtoError {
    #[error("{0}: {1}")]
    Text(Position, Box<TextError>),
    #[error(transparent)]
    Descriptor(Box<DescriptorError>),
    #[error(
        "the schema is neither Protobuf text ({text}) nor a valid base64 file descriptor ({descriptor})"
    )]
    NeitherForm {
        text: Box<Self>,
        descriptor: Box<Self>,
    },
    #[error("reference {0:?}: {1}")]
    Reference(Box<str>, Box<Self>),
    #[error("resolving the names exceeds the limit of {MAX_STEPS} steps")]
    TooManyLookups,
    #[error("the full name '{0:.60}...' has {size} bytes, but the limit is {MAX_NAME_BYTES}", size = .0.len())]
    LongName(Box<str>),
    #[error("the schema is empty")]
    Empty,
    #[error("the formatted schema has {0} bytes, but the limit is {MAX_SCHEMA_BYTES}")]
    TooLarge(usize),
    /// A compiler would reject the file.
    #[error(transparent)]
    NoCodec(Box<ValueError>),
}

impl From<DescriptorError> for ProtoError {
    fn from(error: DescriptorError) -> Self {
        Self::Descriptor(Box::new(error))
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TextError {
    #[error("expected {expected}, but found {found}")]
    Unexpected { expected: String, found: String },
    #[error("the string is unterminated or has an invalid escape")]
    InvalidString,
    #[error("the nesting exceeds the limit of {MAX_DEPTH} levels")]
    TooDeep,
    #[error(transparent)]
    Syntax(#[from] UnsupportedSyntax),
    #[error("proto3 does not allow required fields")]
    RequiredInProto3,
    #[error("a map field cannot have a label")]
    LabeledMap,
    #[error("a field of a oneof cannot have a label")]
    LabelInOneof,
    #[error(
        "a proto2 field must be optional, required or repeated; for proto3, start the schema with syntax = \"proto3\";"
    )]
    MissingLabel,
    #[error(
        "the default of the bytes field '{0}' needs escapes, which are not supported; remove the default"
    )]
    EscapedDefault(String),
    #[error("the type '{0}' is not defined; define it, or import its file and add a reference")]
    UndefinedType(String),
    #[error(
        "the type '{name}' is not defined; the import {path:?} needs a reference with that name"
    )]
    MissingImport { name: String, path: String },
}

impl TextError {
    pub(super) fn at(self, position: Position) -> ProtoError {
        ProtoError::Text(position, Box::new(self))
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DescriptorError {
    #[error("descriptor.proto is missing")]
    MissingBuiltin,
    #[error(transparent)]
    Decode(#[from] prost_reflect::prost::DecodeError),
    #[error(transparent)]
    Syntax(#[from] UnsupportedSyntax),
    #[error("{word:?} is not a valid {field}")]
    InvalidWord { word: String, field: &'static str },
    #[error("a field refers to the undeclared oneof {0}")]
    UndeclaredOneof(i32),
    #[error("the group '{0}' has no message of its own")]
    GroupWithoutMessage(String),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UnsupportedSyntax {
    #[error("Protobuf editions are not supported; use proto2 or proto3")]
    Editions,
    #[error("unknown syntax {0:?}; use proto2 or proto3")]
    Unknown(String),
}
