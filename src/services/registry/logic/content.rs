//! A stored schema, its GUID, and the versions that use it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dohle_registry_formats::Format;
use md5::{Digest as _, Md5};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::names;
use crate::parsed::Memo;
use crate::rules::RuleSet;

/// The metadata property that holds a version's own number.
pub(crate) const VERSION_PROPERTY: &str = "confluent:version";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    pub subject: String,
    pub version: i32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    #[serde(
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "null_as_default"
    )]
    tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "scalars_as_text"
    )]
    properties: BTreeMap<String, String>,
    #[serde(
        skip_serializing_if = "BTreeSet::is_empty",
        deserialize_with = "null_as_default"
    )]
    sensitive: BTreeSet<String>,
}

pub(crate) fn null_as_default<'de, D, T>(input: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::<T>::deserialize(input).map(Option::unwrap_or_default)
}

fn scalars_as_text<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let values: BTreeMap<String, Value> = null_as_default(input)?;
    let mut texts = BTreeMap::new();
    for (key, value) in values {
        let text = match value {
            Value::String(text) => text,
            Value::Bool(_) | Value::Number(_) => value.to_string(),
            _ => {
                return Err(serde::de::Error::custom(
                    "a metadata property must be a string",
                ));
            }
        };
        texts.insert(key, text);
    }
    Ok(texts)
}

impl Metadata {
    /// The entries of later layers replace those of earlier ones.
    pub(crate) fn merge(layers: [Option<&Self>; 3]) -> Option<Self> {
        layers
            .into_iter()
            .flatten()
            .cloned()
            .reduce(|mut merged, layer| {
                merged.tags.extend(layer.tags);
                merged.properties.extend(layer.properties);
                merged.sensitive.extend(layer.sensitive);
                merged
            })
    }

    /// Sets or removes `VERSION_PROPERTY`. Returns `None` instead of empty metadata.
    pub(crate) fn with_version(metadata: Option<&Self>, version: Option<i32>) -> Option<Self> {
        let mut metadata = metadata.cloned().unwrap_or_default();
        match version {
            Some(version) => metadata
                .properties
                .insert(VERSION_PROPERTY.to_owned(), version.to_string()),
            None => metadata.properties.remove(VERSION_PROPERTY),
        };
        Some(metadata).filter(|metadata| *metadata != Self::default())
    }

    fn texts(&self) -> impl Iterator<Item = &String> {
        let tags = self
            .tags
            .iter()
            .flat_map(|(path, tags)| std::iter::once(path).chain(tags));
        let properties = self.properties.iter().flat_map(|(key, value)| [key, value]);
        tags.chain(properties).chain(&self.sensitive)
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.texts()
            .map(|text| text.len() + size_of::<String>())
            .sum()
    }
}

/// Everything that a schema id identifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Content {
    pub format: Format,
    pub text: Arc<str>,
    pub references: Vec<Reference>,
    pub(crate) metadata: Option<Box<Metadata>>,
    pub(crate) rule_set: Option<RuleSet>,
    pub guid: [u8; 16],
    pub(crate) memo: Memo,
}

impl Content {
    pub(crate) fn new(
        format: Format,
        text: &str,
        references: Vec<Reference>,
        metadata: Option<Metadata>,
        rule_set: Option<RuleSet>,
    ) -> Self {
        let mut content = Self {
            format,
            text: text.into(),
            references,
            metadata: metadata.map(Box::new),
            rule_set,
            memo: Memo::default(),
            guid: [0; 16],
        };
        let mut hash = content.hash_without_rules(text);
        if let Some(rules) = &content.rule_set {
            rules.add_to_guid(&mut hash);
        }
        content.guid = hash.finalize().into();
        content
    }

    /// The same schema with other metadata and rules.
    pub(crate) fn with(&self, metadata: Option<Metadata>, rule_set: Option<RuleSet>) -> Self {
        Self::new(
            self.format,
            &self.text,
            self.references.clone(),
            metadata,
            rule_set,
        )
    }

    fn hash_without_rules(&self, text: &str) -> Md5 {
        let mut hash = Md5::new();
        hash.update(text.as_bytes());
        for reference in &self.references {
            hash.update(reference.name.as_bytes());
            hash.update(reference.subject.as_bytes());
            hash.update(reference.version.to_be_bytes());
        }
        if let Some(metadata) = &self.metadata {
            hash.update([1_u8]);
            metadata
                .texts()
                .for_each(|text| hash.update(text.as_bytes()));
        }
        hash
    }

    /// The GUID of this content with `text`, and without its rules.
    pub(crate) fn guid_without_rules(&self, text: &str) -> [u8; 16] {
        self.hash_without_rules(text).finalize().into()
    }

    pub fn has_encryption_rule(&self) -> bool {
        self.rule_set.as_ref().is_some_and(RuleSet::encrypts)
    }

    pub fn guid_text(&self) -> String {
        format_guid(self.guid)
    }

    pub(crate) fn property(&self, key: &str) -> Option<&str> {
        self.metadata
            .as_ref()?
            .properties
            .get(key)
            .map(String::as_str)
    }

    /// An estimate of the memory of one version with this content, including its index entries.
    pub(crate) fn size_bytes(&self) -> usize {
        const OVERHEAD: usize = 1024;
        let references = self.references.iter();
        let references: usize = references
            .map(|reference| reference.name.len() + reference.subject.len() + OVERHEAD / 4)
            .sum();
        OVERHEAD
            + self.text.len()
            + references
            + self.metadata.as_deref().map_or(0, Metadata::size_bytes)
            + self.rule_set.as_ref().map_or(0, RuleSet::size_bytes)
    }
}

pub(crate) fn format_guid(guid: [u8; 16]) -> String {
    let mut text = format!("{:032x}", u128::from_be_bytes(guid));
    for at in [20, 16, 12, 8] {
        text.insert(at, '-');
    }
    text
}

pub(crate) fn parse_guid(text: &str) -> Option<[u8; 16]> {
    let digits = Some(text.replace('-', "")).filter(|digits| digits.len() == 32)?;
    u128::from_str_radix(&digits, 16)
        .ok()
        .map(u128::to_be_bytes)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    pub subject: Arc<str>,
    pub version: i32,
    pub id: i32,
    /// Soft-deleted. The schema is still served by id.
    pub deleted: bool,
    pub content: Arc<Content>,
    /// Set if the stored record has rules but no GUID. Such a version has been served under this GUID, so records may carry it.
    pub(crate) former_guid: Option<[u8; 16]>,
}

impl Version {
    pub(crate) fn guids(&self) -> impl Iterator<Item = [u8; 16]> {
        std::iter::once(self.content.guid).chain(self.former_guid)
    }

    pub fn context(&self) -> &str {
        names::context_of(&self.subject)
    }
}
