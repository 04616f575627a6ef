//! Records the changes that a cluster link makes on its own, under the principal `Link:NAME`.

use dohle_audit_events::Actor;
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
