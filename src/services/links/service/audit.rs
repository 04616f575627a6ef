//! Records the changes that a cluster link makes on its own, under the principal `Link:NAME`.

use dohle_audit_events::Actor;
use dohle_audit_events::changes::{Changes, State};
use dohle_base::types::TopicPartition;
use dohle_controller::command::{Command, Reply};
use dohle_controller::image::MetadataImage;
use dohle_controller::links::LinkCommand;
use dohle_metadata_driver::zab_peer::SubmitError;
use dohle_node::Node;
use dohle_node::clients::audit_trail;

pub(crate) async fn submit(node: &Node, command: Command) -> Result<Reply, SubmitError> {
    match describe(&node.metadata(), &command) {
        Some((actor, action)) => {
            audit_trail::record(node, actor, action, node.submit(command)).await
        }
        None => node.submit(command).await,
    }
}

/// `None` for a command that only tracks the link's progress.
fn describe(image: &MetadataImage, command: &Command) -> Option<(Actor, &'static str)> {
    let link_of = |topic: &str| image.links().topic(topic).map(|topic| &topic.link);
    let (link, action) = match command {
        Command::Link(LinkCommand::Bring(grants)) => (&grants.link, "copy-access"),
        Command::Link(LinkCommand::MirrorTopic(topic)) => (&topic.link, "create-topic"),
        Command::Link(LinkCommand::AddPartitions(topic)) => {
            (link_of(&topic.name)?, "add-partitions")
        }
        Command::Link(LinkCommand::Promoted(promoted)) => {
            (link_of(&promoted.topic)?, "promote-topic")
        }
        Command::IncrementalAlterConfigs(alter) => (
            link_of(&alter.resources.first()?.resource.name)?,
            "configure-topic",
        ),
        _ => return None,
    };
    Some((Actor::link(link), action))
}

/// A partition, and a group's offset in it before and after a change.
type OffsetChange = (TopicPartition, Option<i64>, Option<i64>);

/// Records the offsets that a cluster link has copied. Advancing offsets are summarized, but every rewind and deletion gets its own event.
pub(crate) fn record_copied_offsets(
    node: &Node,
    link: &str,
    group: &str,
    offsets: &[OffsetChange],
) {
    record_offsets(node, link, "copy-offsets", group, Some(offsets));
}

/// Like `record_copied_offsets`, for the offsets that a reverse link has set on the source cluster. `None` records an unknown outcome.
pub(crate) fn record_source_offsets(
    node: &Node,
    link: &str,
    group: &str,
    offsets: Option<&[OffsetChange]>,
) {
    record_offsets(node, link, "copy-offsets-to-source", group, offsets);
}

fn record_offsets(
    node: &Node,
    link: &str,
    action: &str,
    group: &str,
    offsets: Option<&[OffsetChange]>,
) {
    if !node.hooks.wants_events() {
        return;
    }
    let (is_unknown, offsets) = (offsets.is_none(), offsets.unwrap_or_default());
    let (mut before, mut after) = (State::default(), State::default());
    for (partition, old, new) in offsets {
        for (state, offset) in [(&mut before, old), (&mut after, new)] {
            if let Some(offset) = offset {
                state.set(partition, offset);
            }
        }
    }
    let is_routine = offsets.iter().all(|(_, old, new)| new >= old);
    let (actor, mut changes) = (Actor::link(link), Changes::default());
    changes.compare(("GROUP", group.to_owned()), &before, &after);
    for event in changes.into_events(&actor, action, is_unknown) {
        node.hooks.emit(|| event.routine(is_routine));
    }
}
