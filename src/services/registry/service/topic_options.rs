//! The topic options for schemas. They are not in `TopicConfig`, which cannot get new fields, and DescribeConfigs lists them only where they are set.

use super::options::Valid::Any;
use super::options::{InvalidConfig, option_table};
use super::overrides::ConfigOverrides;
use super::value::{ConfigType, OptionValue, Refusal, trim};

pub const WRITABLE: &str = "schema.registry.writable";
const PACKAGE: &str = "io.confluent.kafka.serializers.subject.";

option_table! {
    /// A topic's options for schemas.
    #[non_exhaustive]
    pub struct SCHEMA_OPTIONS as SchemaOptions {
        validates_keys: bool = "confluent.key.schema.validation" "false" Any, None, ClusterWide, [] "Whether each non-null key must carry the id of a schema that is registered for this topic.";
        key_strategy: SubjectStrategy = "confluent.key.subject.name.strategy" "io.confluent.kafka.serializers.subject.TopicNameStrategy" Any, None, ClusterWide, [] "The subject of a validated key: TopicNameStrategy, RecordNameStrategy or TopicRecordNameStrategy.";
        validates_values: bool = "confluent.value.schema.validation" "false" Any, None, ClusterWide, [] "Whether each non-null value must carry the id of a schema that is registered for this topic.";
        value_strategy: SubjectStrategy = "confluent.value.subject.name.strategy" "io.confluent.kafka.serializers.subject.TopicNameStrategy" Any, None, ClusterWide, [] "The subject of a validated value: TopicNameStrategy, RecordNameStrategy or TopicRecordNameStrategy.";
        validates_payloads: bool = "schema.payload.validation" "false" Any, None, ClusterWide, [] "Whether validated keys and values must also decode with their schema.";
        is_writable: bool = "schema.registry.writable" "false" Any, None, ClusterWide, [] "For the topic _schemas: whether the broker's schema registry may write to it. dohle schemas take-over sets this option.";
    }
}

/// How a serializer derives a subject from a topic and a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubjectStrategy {
    Topic,
    Record,
    TopicRecord,
}

impl SubjectStrategy {
    fn class(self) -> &'static str {
        match self {
            Self::Topic => "TopicNameStrategy",
            Self::Record => "RecordNameStrategy",
            Self::TopicRecord => "TopicRecordNameStrategy",
        }
    }
}

impl OptionValue for SubjectStrategy {
    const TYPE: ConfigType = ConfigType::String;

    fn parse(text: &str) -> Result<Self, Refusal> {
        let class = trim(text).strip_prefix(PACKAGE).unwrap_or(trim(text));
        let found = [Self::Topic, Self::Record, Self::TopicRecord]
            .into_iter()
            .find(|strategy| strategy.class() == class);
        found.ok_or_else(|| Refusal::Text("String must be one of: TopicNameStrategy, RecordNameStrategy, TopicRecordNameStrategy".to_owned()))
    }

    fn show(&self) -> Option<String> {
        Some(format!("{PACKAGE}{}", self.class()))
    }
}

pub fn is_schema_option(name: &str) -> bool {
    SCHEMA_OPTIONS.iter().any(|spec| spec.name == name)
}

impl SchemaOptions {
    pub(super) fn validate(overrides: &ConfigOverrides) -> Result<(), InvalidConfig> {
        let mut options = Self::default();
        overrides
            .iter()
            .try_for_each(|(name, value)| options.set(name, value).unwrap_or(Ok(())))
    }

    pub fn of(overrides: &ConfigOverrides) -> Self {
        let mut options = Self::default();
        for (name, value) in overrides {
            // The controller has validated the value.
            let _ = options.set(name, value);
        }
        options
    }

    /// `None` unless the topic validates records. Every produce request calls this function, so that case is cheap.
    pub fn if_validating(overrides: &ConfigOverrides) -> Option<Self> {
        let is_set = overrides.keys().any(|name| name.starts_with("confluent."));
        is_set
            .then(|| Self::of(overrides))
            .filter(|options| options.validates_keys || options.validates_values)
    }
}
