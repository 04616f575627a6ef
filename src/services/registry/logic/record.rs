//! The records of `_schemas`. They are written in Confluent's format, and read in that of Confluent, Karapace or Redpanda.

use std::sync::Arc;

use dohle_registry_formats::Format;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::config::{Config, Mode};
use crate::content::{Content, Metadata, Reference, Version, null_as_default, parse_guid};
use crate::response::json;
use crate::rules::RuleSet;

/// A record to append. No value means a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub key: String,
    pub value: Option<String>,
}

/// Compaction compares keys as bytes, so the order of the fields is part of the format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Key {
    pub keytype: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
    #[serde(default)]
    pub magic: i32,
    /// The offset at which a Redpanda writer expected this record.
    #[serde(skip_serializing)]
    pub seq: Option<i64>,
}

impl Key {
    pub fn scoped(keytype: &str, scope: &str) -> Self {
        Self {
            keytype: keytype.to_owned(),
            subject: (!scope.is_empty()).then(|| scope.to_owned()),
            ..Self::default()
        }
    }

    pub fn schema(subject: &str, version: i32) -> Self {
        Self {
            version: Some(version),
            magic: 1,
            ..Self::scoped("SCHEMA", subject)
        }
    }

    pub fn context(context: &str) -> Self {
        Self {
            tenant: Some("default".to_owned()),
            context: Some(context.to_owned()),
            ..Self::scoped("CONTEXT", "")
        }
    }

    pub fn with(&self, value: &impl Serialize) -> Record {
        Record {
            key: json(self),
            value: Some(json(value)),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SchemaValue {
    subject: String,
    version: i32,
    id: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    guid: Option<String>,
    schema_type: Option<String>,
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "null_as_default"
    )]
    references: Vec<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<RuleSet>,
    schema: String,
    #[serde(default, deserialize_with = "null_as_default")]
    deleted: bool,
}

impl SchemaValue {
    pub fn id(&self) -> i32 {
        self.id
    }

    /// `None` if the schema has an unknown type.
    pub fn into_version(self, subject: &str, version: i32) -> Option<Version> {
        let format = self
            .schema_type
            .as_deref()
            .map_or(Some(Format::Avro), Format::from_name)?;
        let mut content = Content::new(
            format,
            &self.schema,
            self.references,
            self.metadata,
            self.rule_set,
        );
        let former_guid = (content.rule_set.is_some() && self.guid.is_none())
            .then(|| content.guid_without_rules(&content.text));
        content.guid = self
            .guid
            .as_deref()
            .and_then(parse_guid)
            .unwrap_or(content.guid);
        Some(Version {
            subject: subject.into(),
            version,
            id: self.id,
            deleted: self.deleted,
            content: Arc::new(content),
            former_guid,
        })
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct ModeValue {
    pub mode: Mode,
}

#[derive(Debug, Deserialize)]
pub(crate) struct DeleteSubjectValue {
    pub version: i32,
}

#[derive(Serialize)]
struct ConfigValue<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    subject: &'a str,
    #[serde(flatten)]
    config: &'a Config,
}

impl Record {
    pub(crate) fn schema(version: &Version) -> Self {
        let content = &version.content;
        // Store the GUID unless every release computes it. A version with a former GUID is recognized by the missing field.
        let is_computed =
            content.rule_set.is_none() && content.guid == content.guid_without_rules(&content.text);
        Key::schema(&version.subject, version.version).with(&SchemaValue {
            subject: version.subject.to_string(),
            version: version.version,
            id: version.id,
            guid: (!is_computed && version.former_guid.is_none()).then(|| content.guid_text()),
            schema_type: Some(content.format.name().to_owned()),
            references: content.references.clone(),
            metadata: content.metadata.as_deref().cloned(),
            rule_set: content.rule_set.clone(),
            schema: content.text.to_string(),
            deleted: version.deleted,
        })
    }

    pub(crate) fn config(scope: &str, config: &Config) -> Self {
        Key::scoped("CONFIG", scope).with(&ConfigValue {
            subject: scope,
            config,
        })
    }

    pub(crate) fn mode(scope: &str, mode: Mode) -> Self {
        Key::scoped("MODE", scope).with(&match scope {
            "" => json!({ "mode": mode }),
            _ => json!({ "subject": scope, "mode": mode }),
        })
    }

    /// Soft-deletes all versions up to `version`.
    pub(crate) fn delete_subject(subject: &str, version: i32) -> Self {
        Key::scoped("DELETE_SUBJECT", subject)
            .with(&json!({ "subject": subject, "version": version }))
    }

    pub(crate) fn context(context: &str) -> Self {
        Key::context(context).with(&json!({ "tenant": "default", "context": context }))
    }
}
