//! The requests of the registry's API. Subjects are qualified, and a version of `None` means the latest.

use serde::{Deserialize, Serialize};

use crate::config::{Config, Mode};
use crate::content::{Metadata, Reference, null_as_default};
use crate::rules::RuleSet;

#[derive(Debug, Clone)]
pub enum Request {
    Read(Query),
    Write(Change),
    /// Reports whether dohle may write to the topic. If a value is given, first sets the permission to that value.
    Owner(Option<bool>),
    ClusterId,
    /// The response does not depend on the state.
    Constant(&'static str),
}

/// The body of a registration, look-up or compatibility test.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SchemaBody {
    pub(crate) schema: Option<String>,
    pub(crate) schema_type: Option<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) references: Vec<Reference>,
    pub(crate) metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rule_set: Option<RuleSet>,
    pub(crate) id: Option<i32>,
    pub(crate) version: Option<i32>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Submission {
    pub(crate) subject: String,
    pub(crate) body: SchemaBody,
    pub(crate) normalize: bool,
    /// The format of the schema in the response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) format: Option<String>,
}

/// Brokers forward changes to the leader as JSON, so a later release may only add variants and optional fields. A leader ignores
/// unknown fields, so a new one needs a new metadata format.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Change {
    Register(Submission),
    DeleteVersion {
        subject: String,
        version: Option<i32>,
        permanent: bool,
    },
    DeleteSubject {
        subject: String,
        permanent: bool,
    },
    SetConfig {
        scope: String,
        config: Box<Config>,
        /// The settings that the request sets to null.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        unset: Vec<String>,
    },
    DeleteConfig {
        scope: String,
    },
    SetMode {
        scope: String,
        mode: Mode,
        force: bool,
    },
    DeleteMode {
        scope: String,
        /// Also deletes the modes of a context's subjects.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        recursive: bool,
    },
    DeleteContext {
        context: String,
    },
    /// Records the highest schema ids, to prevent the reuse of ids whose schemas the previous registry deleted permanently.
    RecordHighestIds,
}

impl Change {
    /// Whether repeating the change gives the same response.
    pub fn is_idempotent(&self) -> bool {
        matches!(
            self,
            Self::Register(_)
                | Self::SetConfig { .. }
                | Self::SetMode { .. }
                | Self::RecordHighestIds
        )
    }
}

#[derive(Debug, Clone)]
pub struct Query {
    pub(crate) target: Target,
    pub(crate) options: Options,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Options {
    pub deleted: bool,
    pub deleted_only: bool,
    pub offset: usize,
    pub limit: Option<usize>,
    pub format: Option<String>,
    pub qualifies_references: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum Target {
    Subjects {
        prefix: String,
    },
    Versions {
        subject: String,
        deleted_as_negative: bool,
    },
    Version {
        subject: String,
        version: Option<i32>,
        part: VersionPart,
    },
    WithMetadata {
        subject: String,
        properties: Vec<(String, String)>,
    },
    Lookup(Submission),
    /// `against` is `None` for all versions that the level covers.
    Compatibility {
        submission: Submission,
        against: Option<Option<i32>>,
        verbose: bool,
        explain: bool,
    },
    Schemas(SchemaFilter),
    /// `scope` selects the context and the preferred subject.
    ById {
        id: i32,
        scope: String,
        part: IdPart,
    },
    ByGuid {
        guid: Option<[u8; 16]>,
        lists_ids: bool,
    },
    Config {
        scope: String,
        inherits: bool,
    },
    Mode {
        scope: String,
        inherits: bool,
    },
    Contexts {
        prefix: String,
    },
}

#[derive(Debug, Clone)]
pub(crate) struct SchemaFilter {
    pub prefix: String,
    pub latest_only: bool,
    pub rule_type: Option<String>,
    /// Also lists the subjects that have an alias with the prefix.
    pub with_aliases: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionPart {
    Whole,
    Text,
    Referrers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdPart {
    Whole { with_max_id: bool },
    Text,
    Subjects,
    Versions,
}

impl Query {
    /// Whether a successful response stays valid unless something is deleted. Such a query may be served while the topic has no leader.
    pub fn is_stable(&self) -> bool {
        match &self.target {
            Target::Lookup(_)
            | Target::ByGuid {
                lists_ids: false, ..
            } => true,
            Target::ById { part, .. } => {
                matches!(part, IdPart::Whole { with_max_id: false } | IdPart::Text)
            }
            Target::Version { version, part, .. } => {
                version.is_some() && *part != VersionPart::Referrers
            }
            _ => false,
        }
    }

    /// Whether the query neither parses a schema nor scans the registry.
    pub fn is_cheap(&self) -> bool {
        let is_costly = matches!(
            self.target,
            Target::Subjects { .. }
                | Target::Schemas(_)
                | Target::Contexts { .. }
                | Target::Lookup(_)
                | Target::Compatibility { .. }
        );
        !is_costly && self.options.format.is_none()
    }
}
