//! Starts and cancels the drain of a broker. Like `dohle drain`, the console rejects a drain that could not finish.

use maud::{Html, html};

use super::action::Action;
use super::apply::{Change, Effect, conceal, message_of};
use super::forms::Form;
use dohle_base::types::NodeId;
use dohle_controller::balance::drain_blockers::check_new_drain;
use dohle_host::task::spawn_blocking;
use dohle_pages::components::{Tone, grouped, tile, warning};
use dohle_pages::response::PageError;

/// The form's broker, if the action is possible for it.
async fn checked_broker(form: Form<'_>) -> Result<NodeId, PageError> {
    let image = form.image()?;
    let id = form.name().parse::<i32>().ok().map(NodeId);
    let id = id.filter(|id| image.broker(*id).is_some());
    let id = id.ok_or_else(|| PageError::NotFound(format!("broker {}", form.name())))?;
    if form.action == Action::DrainBroker {
        let checked = spawn_blocking(move || check_new_drain(&image, id)).await;
        let checked = checked.map_err(|_| PageError::Internal)?;
        checked.map_err(|error| conceal(form.viewer, message_of(error)))?;
    }
    Ok(id)
}

pub(super) async fn page(form: Form<'_>) -> Result<Html, PageError> {
    let id = checked_broker(form).await?;
    let image = form.image()?;
    let (mut replicas, mut leaders) = (0_usize, 0_usize);
    for (_, state) in image.topics().flat_map(|topic| topic.partitions()) {
        replicas += usize::from(state.replicas.contains(&id));
        leaders += usize::from(state.leader == id);
    }
    let content = html! {
        dl.tiles {
            (tile("replicas on this broker", &grouped(replicas), Tone::Plain, ""))
            (tile("partitions that it leads", &grouped(leaders), Tone::Plain, ""))
        }
        @if form.action == Action::DrainBroker {
            p { "All replicas move to other brokers, and broker " (id.0) " gets no new ones. The broker keeps running, and the Brokers page shows the progress." }
            (warning("Copying the replicas uses network bandwidth, and disk space on the other brokers."))
        } @else {
            p { "Broker " (id.0) " accepts replicas again. Automatic balancing, if it is on, moves replicas back to the broker." }
        }
    };
    Ok(form.confirmation(&[], content))
}

pub(super) async fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    let id = checked_broker(form).await?;
    Ok(Change {
        effect: Effect::Draining(id, form.action == Action::DrainBroker),
        details: String::new(),
    })
}
