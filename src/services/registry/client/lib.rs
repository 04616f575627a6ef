//! Reads schemas from a registry for the console and the command line: decodes records, compares versions and explains incompatibilities.
//!
//! A [`Source`] is a registry: [`RegistryClient`] over HTTP, or the built-in one inside a broker. All calls block.

mod client;
mod comparison;
mod decoder;
mod source;
mod subjects;
#[cfg(test)]
mod tests;

pub use client::{RegistryClient, encode};
pub use comparison::{Problem, diff, problems, readable};
pub use decoder::{DecodeError, Decoder, Field, decode};
pub use source::{
    IdSource, InvalidReference, Reference, RegistryError, Source, StoredSchema, context_prefix,
};
