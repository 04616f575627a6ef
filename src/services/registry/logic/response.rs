//! The JSON form of a schema in responses. Each route has exactly Confluent's fields, because Java clients reject unknown ones.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Serialize, Serializer};

use crate::content::{Metadata, Reference, Version};
use crate::rules::RuleSet;

/// This crate's types have only string keys, so serialization cannot fail.
pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SchemaResponse<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<i32>,
    pub guid: String,
    pub schema_type: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub references: Option<Cow<'a, [Reference]>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<&'a Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<&'a RuleSet>,
    #[serde(serialize_with = "shared_text")]
    pub schema: Arc<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aliases: Option<&'a [&'a str]>,
}

fn shared_text<S: Serializer>(text: &str, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_str(text)
}

impl<'a> SchemaResponse<'a> {
    pub fn of(version: &'a Version) -> Self {
        let content = &version.content;
        Self {
            subject: Some(&*version.subject),
            version: Some(version.version),
            id: Some(version.id),
            guid: content.guid_text(),
            schema_type: content.format.name(),
            references: Some(content.references.as_slice())
                .filter(|all| !all.is_empty())
                .map(Cow::Borrowed),
            metadata: content.metadata.as_deref(),
            rule_set: content.rule_set.as_ref(),
            schema: Arc::clone(&content.text),
            max_id: None,
            aliases: None,
            deleted: Some(version.deleted),
        }
    }
}
