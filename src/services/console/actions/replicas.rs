//! Changes a topic's replication factor, or moves its replicas to chosen brokers, with as little copying as possible. Also cancels such a move.

use std::collections::BTreeMap;

use maud::{Html, html};

use super::apply::{Change, Effect, rejected};
use super::forms::Form;
use super::{topic_options, topics};
use crate::admission::viewer::Viewer;
use crate::topics::topic_pages::ids;
use dohle_base::cold::{ColdSort, CollectMap};
use dohle_base::types::TopicPartition;
use dohle_client::Client;
use dohle_client::reassignments::{self, Assignments};
use dohle_pages::components::{Tone, grouped, preview_or_error, tile, warning};
use dohle_pages::fields::{VERSION, version_of};
use dohle_pages::response::PageError;

/// The brokers that may have replicas of the topic.
type Candidates = BTreeMap<i32, Candidate>;

#[derive(Clone)]
struct Candidate {
    rack: Option<String>,
    /// Why the broker accepts no new replicas.
    obstacle: Option<&'static str>,
    /// The number of the topic's replicas that the plan has placed here so far.
    replicas: usize,
}

#[derive(Hash)]
struct Move {
    partition: i32,
    old: Vec<i32>,
    new: Vec<i32>,
}

/// Prefers, in this order: in-sync replicas, other existing replicas, the preferred leader, another rack, and a broker with few replicas.
/// Returns `None` if there are too few brokers.
fn place(old: &[i32], isr: &[i32], factor: usize, candidates: &mut Candidates) -> Option<Vec<i32>> {
    for (id, candidate) in candidates.iter_mut() {
        candidate.replicas -= usize::from(old.contains(id));
    }
    let (mut new, mut racks) = (Vec::new(), Vec::new());
    while new.len() < factor {
        let open = candidates.iter_mut().filter(|(id, candidate)| {
            !new.contains(*id) && (candidate.obstacle.is_none() || old.contains(id))
        });
        let (id, chosen) = open.min_by_key(|(id, candidate)| {
            let in_rack = racks.iter().filter(|rack| **rack == candidate.rack).count();
            (
                !isr.contains(id),
                !old.contains(id),
                old.first() != Some(id),
                in_rack,
                candidate.replicas,
            )
        })?;
        chosen.replicas += 1;
        new.push(*id);
        racks.push(chosen.rack.clone());
    }
    new.cold_sort_by_key(|id| old.iter().position(|kept| kept == id).unwrap_or(usize::MAX));
    Some(new)
}

fn candidates(form: Form<'_>) -> Result<Candidates, PageError> {
    let (image, topic) = (form.image()?, topics::find(form)?);
    let mut all = Candidates::new();
    for broker in image.brokers() {
        let replicas = topic
            .partitions()
            .filter(|(_, state)| state.replicas.contains(&broker.id))
            .count();
        let candidate = Candidate {
            rack: broker.rack.clone(),
            obstacle: if !broker.is_active() {
                Some("is down")
            } else if broker.draining {
                Some("is draining")
            } else {
                (!broker.takes_replicas()).then_some("accepts no new replicas")
            },
            replicas,
        };
        all.insert(broker.id.0, candidate);
    }
    let mut named = Candidates::new();
    for word in form
        .fields
        .trimmed("brokers")
        .split([',', ' '])
        .filter(|word| !word.is_empty())
    {
        if word.parse::<i32>().is_ok_and(|id| named.contains_key(&id)) {
            return Err(PageError::BadRequest(format!(
                "broker {word} is listed twice"
            )));
        }
        let found = word
            .parse()
            .ok()
            .and_then(|id: i32| Some((id, all.get(&id)?.clone())));
        named
            .extend([found
                .ok_or_else(|| PageError::BadRequest(format!("broker {word} does not exist")))?]);
    }
    Ok(if named.is_empty() { all } else { named })
}

/// Explains why `place` failed.
fn shortage(factor: usize, old: &[i32], candidates: &Candidates) -> String {
    let cause = match candidates.len() {
        count if count >= factor => {
            let others = candidates.iter().filter(|(id, _)| !old.contains(id));
            let causes = others.filter_map(|(id, candidate)| {
                candidate
                    .obstacle
                    .map(|obstacle| format!("broker {id} {obstacle}"))
            });
            causes.collect::<Vec<_>>().join(" and ")
        }
        1 => "there is only 1 to choose from".to_owned(),
        count => format!("there are only {count} to choose from"),
    };
    match factor {
        1 => format!("1 replica needs an available broker, but {cause}"),
        _ => format!("{factor} replicas need {factor} available brokers, but {cause}"),
    }
}

async fn min_isr_warning(form: Form<'_>, factor: usize) -> Option<String> {
    if !form.viewer.may_describe_configs(form.name()) {
        return None;
    }
    let client = form.client().ok()?;
    let options = topic_options::effective(&client, form.name()).await.ok()?;
    let minimum: usize = options.get("min.insync.replicas")?.parse().ok()?;
    let subject = if factor == 1 {
        "replica is"
    } else {
        "replicas are"
    };
    (factor < minimum).then(|| format!("{factor} {subject} below min.insync.replicas={minimum}."))
}

/// The partitions that change, and the version of this plan.
fn plan(form: Form<'_>) -> Result<(Vec<Move>, String), PageError> {
    let (topic, mut candidates) = (topics::find(form)?, candidates(form)?);
    let factor = form
        .fields
        .number::<usize>("replicas", "replication factor")?
        .filter(|factor| *factor > 0);
    let factor = factor.ok_or_else(|| {
        PageError::BadRequest("the replication factor must be at least 1".to_owned())
    })?;
    let mut moves = Vec::new();
    for (index, state) in topic.partitions() {
        if state.is_reassigned() {
            return Err(PageError::Conflict(format!(
                "partition {index} is being reassigned; wait, or cancel the reassignment"
            )));
        }
        if state.leader.0 < 0 {
            return Err(PageError::Conflict(format!(
                "partition {index} has no leader; run `dohle explain` to find the cause"
            )));
        }
        let [old, isr]: [Vec<i32>; 2] =
            [&state.replicas, &state.isr].map(|nodes| nodes.iter().map(|node| node.0).collect());
        let new = place(&old, &isr, factor, &mut candidates)
            .ok_or_else(|| PageError::BadRequest(shortage(factor, &old, &candidates)))?;
        if new != old {
            moves.push(Move {
                partition: index.0,
                old,
                new,
            });
        }
    }
    if moves.is_empty() {
        return Err(PageError::BadRequest(
            "the topic already has these replicas".to_owned(),
        ));
    }
    let version = version_of(&(topics::version(&topic), &moves));
    Ok((moves, version))
}

fn move_table(moves: &[Move]) -> Html {
    html! {
        div.wide.scroll { table {
            thead { tr { th.number { "Partition" } th { "Current replicas" } th { "New replicas" } } }
            tbody { @for change in moves { tr { td.number { (change.partition) } td { (ids(&change.old)) } td { strong { (ids(&change.new)) } } } } }
        } }
    }
}

async fn preview(form: Form<'_>) -> Result<Html, PageError> {
    let (moves, version) = plan(form)?;
    let factor = moves.first().map_or(0, |change| change.new.len());
    let below_minimum = min_isr_warning(form, factor).await;
    let only_in = |one: &[i32], other: &[i32]| one.iter().filter(|id| !other.contains(id)).count();
    let added: usize = moves
        .iter()
        .map(|change| only_in(&change.new, &change.old))
        .sum();
    let removed: usize = moves
        .iter()
        .map(|change| only_in(&change.old, &change.new))
        .sum();
    let content = html! {
        dl.tiles {
            (tile("replicas to copy", &grouped(added), Tone::Plain, ""))
            (tile("replicas to delete", &grouped(removed), Tone::Plain, ""))
        }
        (move_table(&moves))
        p { "The partitions remain available. Automatic balancing may move their replicas again later." }
        @if added > 0 { (warning("Copying the replicas uses network bandwidth and disk space.")) }
        @if removed > added { (warning("With fewer replicas, the topic survives fewer broker failures.")) }
        @if let Some(text) = &below_minimum { (warning(text)) }
    };
    Ok(form.confirmation(&[(VERSION, &version)], content))
}

pub(super) async fn page(form: Form<'_>) -> Result<Html, PageError> {
    let factor = topics::find(form)?.replication_factor().to_string();
    let inputs = html! {
        (form.input_with("replicas", "Replication factor", &format!("Currently {factor}"), &factor))
        (form.input("brokers", "Brokers", "For example 1,2,4. Default: all"))
    };
    let preview = match form.wants_preview() {
        true => preview_or_error(preview(form).await),
        false => html! {},
    };
    Ok(html! { (form.preview_form(inputs)) (preview) })
}

pub(super) fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    let (moves, version) = plan(form)?;
    form.fields.require_version(&version)?;
    let details = format!(
        "replicas={} brokers={:?} partitions={}",
        form.fields.trimmed("replicas"),
        form.fields.trimmed("brokers"),
        moves.len()
    );
    let assignments = moves.into_iter().map(|change| {
        (
            TopicPartition::new(form.name(), change.partition),
            Some(change.new),
        )
    });
    Ok(Change {
        effect: Effect::Reassignments(assignments.collect_map()),
        details,
    })
}

pub(super) fn is_reassigning(viewer: &Viewer, topic: &str) -> bool {
    viewer.state().node().is_ok_and(|node| {
        let image = node.metadata();
        image
            .topic(topic)
            .is_some_and(|topic| topic.partitions().any(|(_, state)| state.is_reassigned()))
    })
}

/// The moves back to the original replicas, and their version.
fn plan_cancellation(form: Form<'_>) -> Result<(Vec<Move>, String), PageError> {
    let topic = topics::find(form)?;
    let mut moves = Vec::new();
    for (index, state) in topic
        .partitions()
        .filter(|(_, state)| state.is_reassigned())
    {
        let original = state
            .replicas
            .iter()
            .filter(|node| !state.adding_replicas().contains(node));
        moves.push(Move {
            partition: index.0,
            old: state.replicas.iter().map(|node| node.0).collect(),
            new: original.map(|node| node.0).collect(),
        });
    }
    if moves.is_empty() {
        return Err(PageError::Conflict(format!(
            "no reassignment of topic {} is in progress",
            form.name()
        )));
    }
    let version = version_of(&(topics::version(&topic), &moves));
    Ok((moves, version))
}

pub(super) fn cancellation_page(form: Form<'_>) -> Result<Html, PageError> {
    let (moves, version) = plan_cancellation(form)?;
    let content = html! {
        (move_table(&moves))
        p { "These partitions keep their original replicas, and the new copies are deleted. Automatic balancing or a drain may move them again." }
    };
    Ok(form.confirmation(&[(VERSION, &version)], content))
}

pub(super) fn prepare_cancellation(form: Form<'_>) -> Result<Change, PageError> {
    let (moves, version) = plan_cancellation(form)?;
    form.fields.require_version(&version)?;
    let cancelled = moves
        .iter()
        .map(|change| (TopicPartition::new(form.name(), change.partition), None));
    Ok(Change {
        effect: Effect::Reassignments(cancelled.collect_map()),
        details: format!("partitions={}", moves.len()),
    })
}

pub(super) async fn start(client: &Client, assignments: &Assignments) -> Result<(), PageError> {
    let refused = reassignments::alter(client, assignments, true)
        .await
        .map_err(rejected)?;
    match refused.first_key_value() {
        None => Ok(()),
        Some((partition, refusal)) => Err(PageError::Conflict(format!(
            "{} of {} reassignments were rejected. {partition}: {refusal}",
            refused.len(),
            assignments.len()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placement_keeps_in_sync_replicas_and_spans_racks() {
        let placed = |old: &[i32], isr: &[i32], factor| {
            let brokers = [(1, "a"), (2, "a"), (3, "b"), (4, "c")].map(|(id, rack)| {
                (
                    id,
                    Candidate {
                        rack: Some(rack.to_owned()),
                        obstacle: (id == 4).then_some("is down"),
                        replicas: 1,
                    },
                )
            });
            place(old, isr, factor, &mut brokers.into()).unwrap_or_default()
        };
        assert_eq!(placed(&[1], &[1], 2), [1, 3]);
        assert_eq!(placed(&[2, 1, 3], &[1, 2, 3], 2), [2, 3]);
        assert_eq!(placed(&[1, 2, 3], &[3], 1), [3]);
        assert_eq!(placed(&[4, 2, 1], &[1, 2], 3), [4, 2, 1]);
        assert!(placed(&[1], &[1], 4).is_empty());
    }

    #[test]
    fn a_shortage_names_its_cause() {
        let down = Candidate {
            rack: None,
            obstacle: Some("is down"),
            replicas: 0,
        };
        let candidates = Candidates::from([(3, down)]);
        assert_eq!(
            shortage(1, &[1], &candidates),
            "1 replica needs an available broker, but broker 3 is down"
        );
        assert!(shortage(2, &[1], &candidates).contains("only 1"));
    }
}
