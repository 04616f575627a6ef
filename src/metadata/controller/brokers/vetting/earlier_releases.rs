//! The compared options of brokers that run release 0.5, which publishes only some of them. A newer broker requests the others with DescribeConfigs.

use minicbor::{Decode, Encode};

use super::options::{self, AUTHORIZER, Harm, RETENTION_BYTES, RETENTION_MS, RULES, STORE, Values};
use super::retention::RetentionOptions;
use crate::MetadataDelta;
use crate::command::Command;
use crate::image::MetadataImage;
use crate::records::services::{OpaqueRecord, ServiceRecord};
use dohle_base::types::NodeId;

/// The options that release 0.5 publishes if they are set.
const PUBLISHED: [&str; 3] = [RETENTION_MS, RETENTION_BYTES, AUTHORIZER];

/// The entry in `node.options` that only later releases have. It is not an option.
pub const RELEASE: &str = "release";

/// The part of `node.options` that has the role and the values.
#[derive(Encode, Decode)]
pub(super) struct PublishedOptions {
    #[n(1)]
    is_broker: bool,
    #[n(7)]
    values: Values,
}

impl ServiceRecord for PublishedOptions {
    const NAME: &'static str = "node.options";
    type Key = NodeId;
}

impl OpaqueRecord for PublishedOptions {}

#[derive(Encode, Decode)]
pub(super) struct DescribedOptions {
    /// A part of the incarnation id of the process that has responded.
    #[n(0)]
    process: u64,
    #[n(1)]
    values: Values,
}

impl ServiceRecord for DescribedOptions {
    const NAME: &'static str = "broker.described";
    type Key = NodeId;
}

impl OpaqueRecord for DescribedOptions {}

/// The options to request. The audit topic's retention is omitted, because it counts only where the topic is enabled.
pub fn options() -> impl Iterator<Item = &'static str> {
    let deleting = RULES.into_iter().filter(|rule| rule.1 == Harm::Deletes);
    let names = deleting.map(|rule| rule.0);
    names.filter(|name| !PUBLISHED.contains(name) && *name != options::AUDIT_RETENTION)
}

fn described(image: &MetadataImage, id: NodeId) -> Option<DescribedOptions> {
    image.service_record(&id).ok()?
}

fn process(image: &MetadataImage, id: NodeId) -> Option<u64> {
    Some(image.broker(id)?.incarnation.as_u64_pair().1)
}

/// Whether the broker's last process that has published anything runs release 0.5. After a rollback, its `RetentionOptions` are outdated.
pub(super) fn runs(image: &MetadataImage, id: NodeId) -> bool {
    let published = image.service_record::<PublishedOptions>(&id).ok().flatten();
    let registered = image.broker(id);
    published.is_some_and(|own| !own.values.contains_key(RELEASE))
        && registered.is_some_and(|own| RetentionOptions::of_process(image, own).is_none())
}

/// Whether the node's last process that has published anything had no broker role.
pub(super) fn was_dedicated_controller(image: &MetadataImage, id: NodeId) -> bool {
    let published = image.service_record::<PublishedOptions>(&id).ok().flatten();
    published.is_some_and(|own| !own.is_broker)
}

fn is_described(image: &MetadataImage, id: NodeId) -> bool {
    described(image, id).map(|known| known.process) == process(image, id)
}

/// Whether the broker's values of `options` are unknown, or are those of an earlier process.
pub(super) fn needs_description(image: &MetadataImage, id: NodeId) -> bool {
    runs(image, id) && !is_described(image, id)
}

/// The running brokers whose options have to be requested.
pub fn undescribed(image: &MetadataImage) -> Vec<NodeId> {
    let ids = super::vetted(image).map(|broker| broker.id);
    ids.filter(|id| needs_description(image, *id)).collect()
}

/// Stores a broker's response. The value of an option that has a dynamic config is not the static one, and is dropped.
pub fn store<'a>(
    image: &MetadataImage,
    id: NodeId,
    response: impl Iterator<Item = (&'a str, &'a str)>,
) -> Option<Command> {
    let statics = response.filter(|(name, _)| options::dynamic(image, id, name).is_none());
    let values = statics.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let record = DescribedOptions {
        process: process(image, id)?,
        values: values.collect(),
    };
    Some(image.replace_service_record(&id, Some(&record)))
}

/// `None` if nothing is known about the broker.
pub(super) fn values(image: &MetadataImage, id: NodeId) -> Option<Values> {
    let published: PublishedOptions = image.service_record(&id).ok()??;
    let mut values = options::defaults().clone();
    values.retain(|option, _| PUBLISHED.contains(&option.as_str()));
    values.extend(published.values);
    values.extend(described(image, id).into_iter().flat_map(|own| own.values));
    values.remove(STORE);
    Some(values)
}

/// Like `values`, without those of an earlier process. Those still count as a broker's vote until it is described again.
pub(super) fn values_of_last_process(image: &MetadataImage, id: NodeId) -> Values {
    let mut values = values(image, id).unwrap_or_default();
    if !is_described(image, id) {
        values.retain(|name, _| options().all(|described| described != name));
    }
    values
}

pub(super) fn is_affected_by(delta: &MetadataDelta) -> bool {
    delta.service_records::<PublishedOptions>().next().is_some()
        || delta.service_records::<DescribedOptions>().next().is_some()
}
