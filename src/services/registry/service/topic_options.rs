//! The topic options that validate produced records against their schemas.

use dohle_base::config::Valid::Any;
use dohle_base::config::service_options::{OptionValue, Refusal, trim};
use dohle_base::config::service_topic_options::Handling;
use dohle_base::config::{ConfigOverrides, ConfigType};

const PACKAGE: &str = "io.confluent.kafka.serializers.subject.";

dohle_base::topic_options! {
    /// A topic's options for schemas.
    pub struct SchemaOptions {
        validates_keys: bool = "confluent.key.schema.validation" "false" Any, None, "Whether each non-null key must carry the id of a schema that is registered for this topic.";
        key_strategy: SubjectStrategy = "confluent.key.subject.name.strategy" "io.confluent.kafka.serializers.subject.TopicNameStrategy" Any, None, "The subject of a validated key: TopicNameStrategy, RecordNameStrategy or TopicRecordNameStrategy.";
        validates_values: bool = "confluent.value.schema.validation" "false" Any, None, "Whether each non-null value must carry the id of a schema that is registered for this topic.";
        value_strategy: SubjectStrategy = "confluent.value.subject.name.strategy" "io.confluent.kafka.serializers.subject.TopicNameStrategy" Any, None, "The subject of a validated value: TopicNameStrategy, RecordNameStrategy or TopicRecordNameStrategy.";
        validates_payloads: bool = "schema.payload.validation" "false" Any, None, "Whether validated keys and values must also decode with their schema.";
    }
    with Handling {
        title: "schemas",
        position: 10,
        is_mirrored: true,
        audits_values: false,
    };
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

impl SchemaOptions {
    /// `None` unless the topic validates records. Every produce request calls this function, so that case is cheap.
    pub fn if_validating(overrides: &ConfigOverrides) -> Option<Self> {
        let is_set = overrides.keys().any(|name| name.starts_with("confluent."));
        is_set
            .then(|| Self::of(overrides))
            .filter(|options| options.validates_keys || options.validates_values)
    }
}
