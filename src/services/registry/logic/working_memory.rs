//! Estimates the memory that serving a request takes, so that the driver can lease it first.
//!
//! A request parses at most its own schema and one stored version at a time, however long the subject's history is.

use std::sync::Arc;

use dohle_registry_formats::limits::MAX_SCHEMA_BYTES;
use dohle_registry_formats::{Format, memory};

use crate::parsed::Resolved;
use crate::request::{Submission, Target};
use crate::{Change, Query, Request, State, Version, names};

impl Submission {
    /// Invalid parts count as empty, because they are rejected before anything is parsed.
    fn parsed_bytes(&self, state: &State) -> usize {
        let (body, context) = (&self.body, names::context_of(&self.subject));
        let format = body
            .schema_type
            .as_deref()
            .and_then(Format::from_name)
            .unwrap_or(Format::Avro);
        let text = body
            .schema
            .as_deref()
            .filter(|text| text.len() <= MAX_SCHEMA_BYTES);
        let mut references = body.references.clone();
        for reference in references
            .iter_mut()
            .filter(|reference| reference.version == -1)
        {
            let latest = state.version(&names::qualify(context, &reference.subject), None, false);
            reference.version = latest.map_or(-1, |latest| latest.version);
        }
        memory::parsed_bytes(format, text.unwrap_or_default())
            + Resolved::of(state, context, &references)
                .map_or(0, |resolved| resolved.parsed_bytes())
    }

    fn working_bytes(&self, state: &State) -> usize {
        let (own, stored) = (
            self.parsed_bytes(state),
            largest(state, state.versions_of(&self.subject)),
        );
        memory::peak_bytes(own.max(stored))
    }
}

/// The parsed size of the largest version, with its references.
fn largest<'a>(state: &State, versions: impl Iterator<Item = &'a Arc<Version>>) -> usize {
    versions
        .max_by_key(|version| version.content.parsed_bytes())
        .map_or(0, |version| {
            let resolved = Resolved::of(state, version.context(), &version.content.references);
            version.content.parsed_bytes() + resolved.map_or(0, |resolved| resolved.parsed_bytes())
        })
}

impl Change {
    pub fn working_bytes(&self, state: &State) -> usize {
        match self {
            Self::Register(submission) => submission.working_bytes(state),
            Self::DeleteVersion { subject, .. } | Self::DeleteSubject { subject, .. } => {
                memory::peak_bytes(largest(state, state.versions_of(subject)))
            }
            _ => 0,
        }
    }
}

impl Query {
    fn working_bytes(&self, state: &State) -> usize {
        match &self.target {
            Target::Lookup(submission) | Target::Compatibility { submission, .. } => {
                submission.working_bytes(state)
            }
            Target::Version { subject, .. } | Target::WithMetadata { subject, .. } => {
                memory::peak_bytes(largest(state, state.versions_of(subject)))
            }
            Target::ById { id, .. } => memory::peak_bytes(largest(state, state.with_id(*id))),
            Target::ByGuid {
                guid: Some(guid), ..
            } => memory::peak_bytes(largest(state, state.with_guid(*guid))),
            Target::Schemas(_) => state.size_bytes(),
            _ => state.schema_count() * size_of::<Version>(),
        }
    }
}

impl Request {
    pub fn working_bytes(&self, state: &State) -> usize {
        match self {
            Self::Read(query) => query.working_bytes(state),
            Self::Write(change) => change.working_bytes(state),
            _ => 0,
        }
    }

    /// The part of `working_bytes` that the submitted schema needs by itself.
    pub fn submitted_bytes(&self, state: &State) -> usize {
        match self {
            Self::Write(Change::Register(submission))
            | Self::Read(Query {
                target: Target::Lookup(submission) | Target::Compatibility { submission, .. },
                ..
            }) => memory::peak_bytes(submission.parsed_bytes(state)),
            _ => 0,
        }
    }
}
