//! Deletes a group's offsets in one topic. The coordinator rejects this while the group is subscribed to the topic.

use maud::{Html, html};

use super::apply::{Change, Effect};
use super::forms::Form;
use super::groups::{GroupState, readable_partitions};
use super::topics::{check_code, text};
use dohle_client::offset_reset::Offsets;
use dohle_client::{Client, Reads, To};
use dohle_pages::components::{preview_or_error, warning};
use dohle_pages::fields::VERSION;
use dohle_pages::response::PageError;
use dohle_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use dohle_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use dohle_protocol::messages::{
    DeleteShareGroupOffsetsRequest, GroupId, OffsetDeleteRequest, TopicName,
};

/// The group's offsets in the form's topic, and their version.
fn selected(form: Form<'_>, group: &GroupState) -> Result<(Offsets, String), PageError> {
    let (image, topic) = (form.image()?, form.fields.required("topic", "topic")?);
    readable_partitions(form, &image, topic)?;
    if group.reads == Reads::Records {
        group.require_inactive(form.name())?;
    }
    let mut offsets = group.offsets.clone();
    offsets.retain(|partition, _| &*partition.topic == topic);
    if offsets.is_empty() {
        return Err(PageError::Conflict(format!(
            "the group has no offsets in topic {topic}"
        )));
    }
    let version = group.version(&image, &offsets);
    Ok((offsets, version))
}

fn preview(form: Form<'_>, group: &GroupState) -> Result<Html, PageError> {
    let (offsets, version) = selected(form, group)?;
    let content = html! {
        p { "These offsets are deleted. The group keeps its offsets in other topics, and no records are deleted." }
        div.wide.scroll { table {
            thead { tr { th { "Topic" } th.number { "Partition" } th.number { "Offset" } } }
            tbody { @for (partition, offset) in &offsets { tr {
                td { (&*partition.topic) } td.number { (partition.partition.0) } td.number { (offset) }
            } } }
        } }
        (warning("First stop the members that subscribe to this topic. If the group reads the topic again, its offset reset policy decides where it begins."))
    };
    Ok(form.confirmation(&[(VERSION, &version)], content))
}

pub(super) async fn page(form: Form<'_>) -> Result<Html, PageError> {
    let group = GroupState::load(form).await?;
    let mut topics: Vec<(&str, &str)> = group
        .offsets
        .keys()
        .map(|partition| (&*partition.topic, &*partition.topic))
        .collect();
    topics.dedup();
    Ok(html! {
        (form.preview_form(form.select("topic", "Topic", &topics)))
        @if form.wants_preview() { (preview_or_error(preview(form, &group))) }
    })
}

pub(super) async fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    let group = GroupState::load(form).await?;
    let (offsets, version) = selected(form, &group)?;
    form.fields.require_version(&version)?;
    let topic = form.fields.trimmed("topic").to_owned();
    let partitions = offsets
        .keys()
        .map(|partition| partition.partition.0)
        .collect();
    Ok(Change {
        details: format!("topic={topic}"),
        effect: Effect::DeleteOffsets(group.reads, topic, partitions),
    })
}

pub(super) async fn delete_committed(
    client: &Client,
    group: &str,
    topic: &str,
    partitions: Vec<i32>,
) -> Result<(), PageError> {
    let coordinator = client.coordinator(group).await?;
    let partitions = partitions
        .into_iter()
        .map(|index| OffsetDeleteRequestPartition::default().with_partition_index(index))
        .collect();
    let deleted = OffsetDeleteRequestTopic::default()
        .with_name(TopicName(text(topic)))
        .with_partitions(partitions);
    let request = OffsetDeleteRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![deleted]);
    let response = client.call(To::Broker(coordinator), &request).await?;
    check_code(topic, response.error_code, None)?;
    response
        .topics
        .iter()
        .flat_map(|result| &result.partitions)
        .try_for_each(|result| check_code(topic, result.error_code, None))
}

pub(super) async fn delete_shared(
    client: &Client,
    group: &str,
    topic: &str,
) -> Result<(), PageError> {
    let coordinator = client.coordinator(group).await?;
    let deleted =
        DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(TopicName(text(topic)));
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![deleted]);
    let response = client.call(To::Broker(coordinator), &request).await?;
    check_code(
        topic,
        response.error_code,
        response.error_message.as_deref(),
    )?;
    response.responses.iter().try_for_each(|result| {
        check_code(topic, result.error_code, result.error_message.as_deref())
    })
}
