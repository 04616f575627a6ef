//! The permissions that each request needs, and the resolution of aliases.

use crate::config::Mode;
use crate::request::{Submission, Target};
use crate::{Change, Request, State, names};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Permission {
    Read(String),
    Register(String),
    Delete(String),
    Configure(String),
    DescribeRegistry,
    ConfigureRegistry,
}

impl Request {
    /// Replaces an alias with its subject. Check `permissions` both before and after this call, so that an alias grants no additional access.
    pub fn resolve_alias(&mut self, state: &State) {
        let subject = match self {
            Self::Read(query) => match &mut query.target {
                Target::Versions { subject, .. }
                | Target::Version { subject, .. }
                | Target::WithMetadata { subject, .. }
                | Target::ById { scope: subject, .. } => subject,
                Target::Lookup(submission) | Target::Compatibility { submission, .. } => {
                    &mut submission.subject
                }
                _ => return,
            },
            Self::Write(Change::Register(submission)) => &mut submission.subject,
            Self::Write(
                Change::DeleteVersion { subject, .. } | Change::DeleteSubject { subject, .. },
            ) => subject,
            _ => return,
        };
        *subject = state.resolve_alias(subject);
    }

    /// The permissions that the request needs. Listings and lookups by id need none, because `answer` filters their results.
    pub fn permissions(&self) -> Vec<Permission> {
        match self {
            Self::Read(query) => match &query.target {
                Target::Config { scope, .. } | Target::Mode { scope, .. }
                    if names::is_context(scope) =>
                {
                    Vec::new()
                }
                Target::Versions { subject, .. }
                | Target::Version { subject, .. }
                | Target::WithMetadata { subject, .. }
                | Target::Config { scope: subject, .. }
                | Target::Mode { scope: subject, .. } => vec![Permission::Read(subject.clone())],
                Target::Lookup(submission) | Target::Compatibility { submission, .. } => {
                    with_references(Permission::Read, submission)
                }
                _ => Vec::new(),
            },
            Self::Write(change) => for_change(change),
            Self::Owner(None) => vec![Permission::DescribeRegistry],
            Self::Owner(Some(_)) => vec![Permission::ConfigureRegistry],
            Self::ClusterId | Self::Constant(_) => Vec::new(),
        }
    }
}

fn for_change(change: &Change) -> Vec<Permission> {
    vec![match change {
        Change::Register(submission) => return with_references(Permission::Register, submission),
        Change::DeleteVersion { subject, .. } | Change::DeleteSubject { subject, .. } => {
            Permission::Delete(subject.clone())
        }
        // Import mode needs a registry-wide permission, because an importer chooses schema ids, which all subjects share.
        Change::SetMode {
            mode: Mode::Import, ..
        }
        | Change::DeleteContext { .. }
        | Change::RecordHighestIds => Permission::ConfigureRegistry,
        Change::SetConfig { scope, .. }
        | Change::DeleteConfig { scope }
        | Change::SetMode { scope, .. }
        | Change::DeleteMode { scope, .. } => match names::is_context(scope) {
            true => Permission::ConfigureRegistry,
            false => Permission::Configure(scope.clone()),
        },
    }]
}

fn with_references(own: fn(String) -> Permission, submission: &Submission) -> Vec<Permission> {
    let context = names::context_of(&submission.subject);
    let references = submission.body.references.iter();
    let references =
        references.map(|reference| Permission::Read(names::qualify(context, &reference.subject)));
    std::iter::once(own(submission.subject.clone()))
        .chain(references)
        .collect()
}
