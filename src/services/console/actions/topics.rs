//! Creates topics and adds partitions.
//!
//! The Kafka API validates each change. The change is then submitted to the controller directly, where it can count against the user's quota.

use std::sync::Arc;

use maud::{Html, html};

use super::apply::{Change, Effect, rejected};
use super::forms::Form;
use super::topic_options;
use dohle_client::{Refusal, To};
use dohle_controller::command::{Command, ConfigEntry, CreatableTopic};
use dohle_controller::topic_image::TopicImage;
use dohle_controller::topics::replication;
use dohle_pages::components::{preview_or_error, warning};
use dohle_pages::fields::{VERSION, version_of};
use dohle_pages::response::PageError;
use dohle_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, StrBytes, TopicName, create_partitions_request,
    create_topics_request,
};

const VALIDATION_TIMEOUT_MS: i32 = 15_000;

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Turns an error code in a response about `topic` into an error.
pub(super) fn check_code(topic: &str, code: i16, message: Option<&str>) -> Result<(), PageError> {
    match Refusal::of(code, message) {
        Some(refusal) => Err(rejected(refusal.about(format!("topic {topic}")))),
        None => Ok(()),
    }
}

/// The topic that the form names.
pub(super) fn find(form: Form<'_>) -> Result<Arc<TopicImage>, PageError> {
    let topic = form.image()?.topic(form.name()).cloned();
    topic.ok_or_else(|| PageError::NotFound(format!("topic {}", form.name())))
}

/// Changes when the topic is recreated or gets more partitions.
pub(super) fn version(topic: &TopicImage) -> String {
    version_of(&(topic.id.to_string(), topic.partition_count()))
}

pub(super) fn create_page(form: Form<'_>) -> Result<Html, PageError> {
    let node = form.viewer.state().node()?;
    let config = node.config();
    let factor = replication::default_factor(&node.metadata(), config.chosen_replication_factor());
    let hint = |option: &str, value: i32| match form.viewer.may_describe_configs_of_cluster() {
        true => format!("Default: {value}"),
        false => format!("Default: the broker's {option}"),
    };
    let partitions_hint = hint("num.partitions", config.num_partitions);
    let replicas_hint = hint("default.replication.factor", factor.into());
    let policies = [
        ("", "Broker default"),
        ("delete", "Delete old records"),
        ("compact", "Keep the latest record of each key"),
        ("compact,delete", "Compact and delete"),
    ];
    Ok(form.post_form(html! {
        div.whole { (form.input("name", "Name", "Letters, digits, '.', '_' and '-'")) }
        (form.input("partitions", "Partitions", &partitions_hint))
        (form.input("replicas", "Replication factor", &replicas_hint))
        (form.input("option.retention.ms", "Retention time", "For example 12h, 7d or unlimited"))
        (form.input("option.retention.bytes", "Retention size per partition", "For example 10GiB"))
        (form.select("option.cleanup.policy", "Cleanup policy", &policies))
        (topic_options::more_options(form))
    }))
}

fn positive<T: std::str::FromStr + PartialOrd + Default>(
    form: Form<'_>,
    field: &str,
    label: &str,
) -> Result<Option<T>, PageError> {
    match form.fields.number::<T>(field, label)? {
        Some(number) if number <= T::default() => Err(PageError::BadRequest(format!(
            "the {label} must be at least 1"
        ))),
        number => Ok(number),
    }
}

pub(super) async fn prepare_create(form: Form<'_>) -> Result<Change, PageError> {
    form.fields.required("name", "topic name")?;
    let name = form.name();
    let num_partitions = positive::<i32>(form, "partitions", "partition count")?.unwrap_or(-1);
    let replication_factor = positive::<i16>(form, "replicas", "replication factor")?.unwrap_or(-1);
    let (mut configs, mut request_configs) = (Vec::new(), Vec::new());
    let mut details = format!("partitions={num_partitions} replicas={replication_factor}");
    for (option, value) in topic_options::entered(form.fields)? {
        let Some(value) = value else { continue };
        details.push_str(&format!(" {option:?}={value:?}"));
        let config = create_topics_request::CreatableTopicConfig::default();
        request_configs.push(
            config
                .with_name(text(&option))
                .with_value(Some(text(&value))),
        );
        configs.push(ConfigEntry {
            name: option.as_str().into(),
            value: Some(value.as_str().into()),
        });
    }
    let topic = create_topics_request::CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(num_partitions)
        .with_replication_factor(replication_factor)
        .with_configs(request_configs);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_validate_only(true)
        .with_timeout_ms(VALIDATION_TIMEOUT_MS);
    let client = form.client()?;
    let response = client.call(To::Controller, &request).await?;
    for result in &response.topics {
        check_code(name, result.error_code, result.error_message.as_deref())?;
    }
    let command = Command::create_topics(vec![CreatableTopic {
        num_partitions,
        replication_factor,
        configs,
        ..CreatableTopic::with_defaults(name)
    }]);
    let effect = Effect::Partitions(Box::new(command));
    Ok(Change { effect, details })
}

fn new_count(form: Form<'_>, topic: &TopicImage) -> Result<i32, PageError> {
    let current = topic.partition_count();
    let count = form.fields.number::<i32>("partitions", "partition count")?;
    let count = count.filter(|count| usize::try_from(*count).is_ok_and(|count| count > current));
    count.ok_or_else(|| {
        PageError::BadRequest(format!(
            "enter a total above {current}: partitions cannot be removed"
        ))
    })
}

pub(super) fn partitions_page(form: Form<'_>) -> Result<Html, PageError> {
    let topic = find(form)?;
    let current = topic.partition_count();
    let preview = new_count(form, &topic).map(|count| {
        let content = html! {
            p { "The partition count grows from " strong { (current) } " to " strong { (count) } ". Existing records stay in their partitions." }
            (warning("Most keys will map to a different partition, so consumers may see the records of a key out of order. This cannot be undone."))
        };
        form.confirmation(&[(VERSION, version(&topic).as_str())], content)
    });
    let hint = format!("Currently {current}");
    Ok(html! {
        (form.preview_form(form.input("partitions", "New total number of partitions", &hint)))
        @if form.wants_preview() { (preview_or_error(preview)) }
    })
}

pub(super) async fn prepare_partitions(form: Form<'_>) -> Result<Change, PageError> {
    let (name, topic) = (form.name(), find(form)?);
    form.fields.require_version(&version(&topic))?;
    let count = new_count(form, &topic)?;
    let wanted = create_partitions_request::CreatePartitionsTopic::default()
        .with_name(TopicName(text(name)))
        .with_count(count)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![wanted])
        .with_validate_only(true)
        .with_timeout_ms(VALIDATION_TIMEOUT_MS);
    let client = form.client()?;
    let response = client.call(To::Controller, &request).await?;
    for result in &response.results {
        check_code(name, result.error_code, result.error_message.as_deref())?;
    }
    let command = Command::create_partitions(name, count);
    Ok(Change {
        effect: Effect::Partitions(Box::new(command)),
        details: format!("partitions={count}"),
    })
}
