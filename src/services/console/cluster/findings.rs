//! The findings of `dohle explain`: as JSON, as a separate page, and embedded in other pages.
//!
//! A page immediately shows the findings that follow from this node's own state. The other findings require requests to other brokers, or observing a
//! group for a few seconds, so `live.js` fetches them; without JavaScript, the page links to them. Facts that the viewer is not authorized to see are
//! removed before the analysis: by the brokers for a query, and here for the metadata and the responses of the Kafka protocol.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, State};
use axum::response::Response;
use futures_util::future::BoxFuture;
use maud::{Html, html};

use crate::admission::viewer::Viewer;
use crate::cluster::clients;
use crate::render::layout::{Section, html_response, page};
use crate::routing::get;
use crate::state::ConsoleState;
use crate::topics::topic_routes::require_topic;
use dohle_base::cold::CollectMap;
use dohle_base::types::{NodeId, TopicPartition};
use dohle_client::facts;
use dohle_client::facts::services::{Inquiry, Target};
use dohle_controller::balance::drain_blockers::check_new_drain;
use dohle_controller::image::MetadataImage;
use dohle_controller::topic_image::PartitionState;
use dohle_explain::broker::{self, BrokerFacts};
use dohle_explain::damage::DamagedReplica;
use dohle_explain::options::Subject;
use dohle_explain::partition::{self, PartitionFacts};
use dohle_explain::probes::with_unchecked_disks;
use dohle_explain::suspects::Slip;
use dohle_explain::{
    Answer, Finding, client, client_totals, cluster, damage, disk, group, hanging, retention,
};
use dohle_host::task::spawn_blocking;
use dohle_net::http_gate::CONSOLE_READ;
use dohle_net::http_routes::Routes;
use dohle_node::monitoring::moves;
use dohle_pages::components::segment;
use dohle_pages::findings::shown;
use dohle_pages::response::{PageError, json_response};
use dohle_security::{Operation, ResourceType};

pub(crate) fn routes() -> Routes<ConsoleState> {
    Routes::default()
        .get("/console/explain", CONSOLE_READ, get(show))
        .get("/console/explain/{what}", CONSOLE_READ, get(show))
        .get("/console/explain/{what}/{name}", CONSOLE_READ, get(show))
        .get("/explain", CONSOLE_READ, get(as_json))
        .get("/explain/{what}", CONSOLE_READ, get(as_json))
        .get("/explain/{what}/{name}", CONSOLE_READ, get(as_json))
}

/// The maximum number of unhealthy topics to inspect.
const TOPICS: usize = 100;
/// The maximum number of partitions without a leader to inspect.
const LEADERLESS: usize = 10_000;

/// The arguments of `dohle explain`, as path segments.
type PathSegments = Path<Vec<String>>;

/// The brokers and the first partitions without a leader, according to the metadata.
fn remembered(image: &MetadataImage, viewer: &Viewer) -> (Vec<BrokerFacts>, Vec<PartitionFacts>) {
    let brokers = image.brokers().map(|broker| BrokerFacts {
        id: broker.id.0,
        state: match broker.fenced {
            true => broker::State::Fenced,
            false => broker::State::Alive,
        },
        ..BrokerFacts::default()
    });
    let mut brokers: Vec<BrokerFacts> = brokers.collect();
    let mut leaderless = Vec::new();
    for topic in image.topics() {
        for (index, state) in topic.partitions() {
            let is_led = image.is_active(state.leader);
            for facts in &mut brokers {
                let id = NodeId(facts.id);
                if state.replicas.contains(&id) {
                    facts.holds += 1;
                    facts.leads += usize::from(state.leader == id);
                    facts.lacking += usize::from(!state.isr.contains(&id));
                    facts.leaderless += usize::from(!is_led);
                    facts.stranded += usize::from(!is_led && !state.isr.contains(&id));
                }
            }
            if !is_led && leaderless.len() < LEADERLESS && viewer.may_describe(&topic.name) {
                let name = TopicPartition::new(topic.name.clone(), index.0);
                leaderless.push(without_leader(image, name, state));
            }
        }
    }
    (brokers, leaderless)
}

fn without_leader(
    image: &MetadataImage,
    partition: TopicPartition,
    state: &PartitionState,
) -> PartitionFacts {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let replicas = state.replicas.iter();
    let offline = replicas.filter(|id| !image.is_in_online_dir(state, **id));
    let alive = image.brokers().filter(|broker| !broker.fenced);
    PartitionFacts {
        partition,
        leader: None,
        replicas: ids(&state.replicas),
        in_sync: ids(&state.isr),
        eligible: ids(state.elr()),
        offline: offline.map(|id| id.0).collect(),
        alive: alive.map(|broker| broker.id.0).collect(),
        // Any value will do, because a partition without a leader accepts no writes.
        min_in_sync: 1,
        refusal: None,
    }
}

async fn of_metadata(
    state: &ConsoleState,
    viewer: &Viewer,
) -> Result<(Vec<BrokerFacts>, Vec<PartitionFacts>), PageError> {
    viewer.needs_cluster()?;
    let (node, viewer) = (Arc::clone(state.node()?), viewer.clone());
    // Use a blocking thread, because the scan is slow with 100,000 partitions.
    let found = spawn_blocking(move || {
        let (mut brokers, leaderless) = remembered(&node.metadata(), &viewer);
        let mut moves = moves::report(&node, "");
        for facts in &mut brokers {
            facts.moves = moves.brokers.remove(&facts.id);
        }
        (brokers, leaderless)
    });
    found.await.map_err(|_| PageError::Internal)
}

/// The findings on the overview page. Empty if the viewer may not describe the cluster.
pub(crate) async fn of_cluster(state: &ConsoleState, viewer: &Viewer) -> Html {
    let (Ok((mut brokers, partitions)), Ok(node)) =
        (of_metadata(state, viewer).await, state.node())
    else {
        return html! {};
    };
    if let Some(own) = brokers.iter_mut().find(|facts| facts.id == node.id.0) {
        own.health = Some(node.health());
    }
    let mut known = cluster::explain(&brokers, &partitions, Vec::new());
    for pages in state.services.pages.iter() {
        known.extend(pages.local_findings(node, viewer.caller()));
    }
    part(&[], "Check the cluster for problems", &known)
}

/// A page section with the findings known so far, and a link to the full explanation.
pub(crate) fn part(words: &[&str], link: &str, known: &[Finding]) -> Html {
    let path: String = words
        .iter()
        .map(|word| format!("/{}", segment(word)))
        .collect();
    html! {
        section.findings data-findings={ "/explain" (path) } aria-live="polite" {
            (shown(known))
            p { a href={ "/console/explain" (path) } { (link) } }
        }
    }
}

/// The absent brokers whose drain would be accepted and could finish.
async fn drainable(state: &ConsoleState, brokers: &[BrokerFacts]) -> Result<Vec<i32>, PageError> {
    let image = state.node()?.metadata();
    let mut ids: Vec<i32> = brokers
        .iter()
        .filter(|facts| facts.state != broker::State::Alive && facts.leaderless == 0)
        .map(|facts| facts.id)
        .collect();
    let checked = spawn_blocking(move || {
        ids.retain(|id| check_new_drain(&image, NodeId(*id)).is_ok());
        ids
    });
    checked.await.map_err(|_| PageError::Internal)
}

async fn of_whole_cluster(state: &ConsoleState, viewer: &Viewer) -> Result<Answer, PageError> {
    let client = viewer.client()?;
    let (brokers, mut partitions) = of_metadata(state, viewer).await?;
    // Query the cluster, because the topic's configs determine whether an under-replicated partition rejects writes.
    if brokers.iter().any(|facts| facts.lacking > 0)
        && let Ok(troubled) = facts::troubled(&client, TOPICS).await
    {
        partitions.extend(troubled.into_iter().filter(|facts| facts.leader.is_some()));
    }
    let brokers = facts::query_brokers(&client, brokers).await;
    let (disks, failed) = facts::probe_troubled_disks(&client).await;
    let disks = hide_topics(disks, viewer);
    let tiered = facts::offloading_topics(&client, &disks.0).await;
    let of_disks = disk::explain(&disks.0, &disks.1, &tiered);
    let findings = cluster::explain(&brokers, &partitions, of_disks);
    let mut findings =
        facts::with_replication_limits(&client, Some(partitions.as_slice()), findings).await;
    findings.extend(facts::missing_replicas(&client, None).await);
    findings.extend(facts::slow_replicas(&client, None).await);
    findings.extend(hanging::explain(
        &facts::hanging_transactions(&client).await,
    ));
    findings.extend(facts::differing_declarations(&client).await);
    let is_visible = |subject: &Subject| may_see(viewer, subject);
    let findings = facts::with_option_differences(&client, &brokers, &is_visible, findings).await;
    let findings = broker::offer_drains(&drainable(state, &brokers).await?, findings);
    let damaged = facts::damage_on_brokers(&client, &brokers).await;
    let findings = with_damage(viewer, damaged, findings);
    let findings = facts::with_low_space(&client, &brokers, &disks.0, findings).await;
    let findings = facts::with_clocks(&client, &brokers, findings).await;
    let is_selected = |slip: &Slip| match slip.shows_options {
        true => is_visible(&Subject::Options),
        false => is_visible(&Subject::Voters),
    };
    let findings = facts::with_suspects(&client, &brokers, &is_selected, findings).await;
    let findings = facts::with_running_nodes(&client, &brokers, findings).await;
    let findings = facts::with_stalled_disks(&client, &brokers, findings).await;
    let mut findings = facts::with_memory(
        &client,
        &brokers,
        &|kind, name| viewer.may_describe_name(kind, name),
        findings,
    )
    .await;
    findings.extend(of_services(viewer, Target::Cluster(&brokers), Vec::new()).await?);
    let answer = Answer::of(
        findings,
        with_unchecked_disks(cluster::HEALTHY_SUMMARY, &failed),
    );
    let answer = facts::with_notices(&client, &is_selected, answer).await;
    let legacy = facts::legacy_clients_on(&client, &brokers).await;
    Ok(dohle_explain::legacy_clients::add(answer, legacy))
}

/// The viewer may describe the cluster.
fn may_see(viewer: &Viewer, subject: &Subject) -> bool {
    match subject {
        Subject::Voters => true,
        Subject::Options => viewer.may_describe_configs_of_cluster(),
        Subject::Topic(topic) => {
            viewer.may_describe_configs_of_cluster() && viewer.may_describe_configs(topic)
        }
    }
}

/// The findings, qualified by what could not be checked.
async fn explain(
    state: &ConsoleState,
    viewer: &Viewer,
    words: &[String],
) -> Result<Answer, PageError> {
    let client = viewer.client()?;
    let diagnosis: Pin<Box<dyn Future<Output = Result<Answer, PageError>> + Send + '_>> =
        Box::pin(diagnose(state, viewer, words));
    let (answer, mut gaps) = facts::with_gaps(&client, diagnosis).await;
    let mut answer = answer?;
    facts::check_slow_settings(&client, &mut answer.findings).await;
    // The errors can name internal addresses.
    if !viewer.may_describe_cluster() {
        gaps.failed.clear();
    }
    gaps.add_to(&mut answer);
    Ok(answer)
}

async fn diagnose(
    state: &ConsoleState,
    viewer: &Viewer,
    words: &[String],
) -> Result<Answer, PageError> {
    let client = viewer.client()?;
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words.as_slice() {
        [] => of_whole_cluster(state, viewer).await,
        ["broker", id] => of_broker(state, viewer, id).await,
        ["disk"] => of_disks(viewer).await,
        ["retention", topic] => {
            require_topic(state, viewer, topic)?;
            if !viewer.may_describe_configs(topic) {
                return Err(PageError::Forbidden("DescribeConfigs"));
            }
            let found = facts::retention(&client, topic).await?;
            let mut findings = of_services(viewer, Target::Retention(topic), Vec::new()).await?;
            findings.extend(retention::explain(&found));
            Ok(Answer::of(findings, retention::healthy_summary(topic)))
        }
        ["client", name] => {
            let (mut found, incomplete) = clients::find(viewer, "").await?;
            found.retain(|activity| activity.client_id == *name);
            let legacy = facts::legacy_clients(&client, Some(*name)).await;
            let findings = incomplete
                .into_iter()
                .chain(client::explain(name, &found))
                .chain(legacy);
            Ok(Answer::of(
                findings.collect(),
                client::healthy_summary(name),
            ))
        }
        ["partition" | "topic", target] => of_partitions(state, viewer, target).await,
        ["group", name] => of_group(state, viewer, name).await,
        words => Err(PageError::NotFound(format!(
            "explain page {}",
            words.join(" ")
        ))),
    }
}

async fn of_broker(state: &ConsoleState, viewer: &Viewer, id: &str) -> Result<Answer, PageError> {
    let client = viewer.client()?;
    let (mut brokers, _) = of_metadata(state, viewer).await?;
    brokers.retain(|facts| facts.id.to_string() == id);
    let found = facts::query_brokers(&client, brokers).await.pop();
    let found = found.ok_or_else(|| PageError::NotFound(format!("broker {id}")))?;
    let damaged = facts::damage_on_brokers(&client, std::slice::from_ref(&found)).await;
    let (findings, all_clear) = (broker::explain(&found), broker::healthy_summary(found.id));
    let findings = with_damage(viewer, damaged, findings);
    let target = Target::Broker(found.id);
    let found = [found];
    let findings = facts::with_replication_limits(&client, None, findings).await;
    let findings = broker::offer_drains(&drainable(state, &found).await?, findings);
    let findings = facts::with_low_space(&client, &found, &[], findings).await;
    let findings = facts::with_clocks(&client, &found, findings).await;
    let is_selected = |slip: &Slip| {
        matches!(target, Target::Broker(id) if id == slip.node)
            && (!slip.shows_options || may_see(viewer, &Subject::Options))
    };
    let findings = facts::with_suspects(&client, &found, &is_selected, findings).await;
    let findings = facts::with_running_nodes(&client, &found, findings).await;
    let mut findings = facts::with_stalled_disks(&client, &found, findings).await;
    findings.extend(facts::slow_replicas(&client, id.parse().ok()).await);
    let mut findings = facts::with_memory(
        &client,
        &found,
        &|kind, name| viewer.may_describe_name(kind, name),
        findings,
    )
    .await;
    findings.extend(of_services(viewer, target, Vec::new()).await?);
    Ok(Answer::of(findings, all_clear))
}

async fn of_disks(viewer: &Viewer) -> Result<Answer, PageError> {
    viewer.needs_cluster()?;
    let client = viewer.client()?;
    let (disks, failed) = facts::probe_disks(&client).await?;
    let (dirs, topics) = hide_topics(disks, viewer);
    let tiered = facts::offloading_topics(&client, &dirs).await;
    let findings = disk::explain(&dirs, &topics, &tiered);
    let mut findings = facts::with_low_space(&client, &[], &dirs, findings).await;
    findings.extend(of_services(viewer, Target::Disks, Vec::new()).await?);
    let mut answer = Answer::of(findings, facts::disk_summary(&client, &dirs).await);
    for probe in failed {
        answer.findings.push(probe.finding("its disks"));
    }
    client_totals::add_writers(facts::client_totals(&client).await, &mut answer);
    Ok(answer)
}

type Disks = (Vec<disk::DirFacts>, BTreeMap<String, disk::TopicFacts>);

/// Replaces the names of topics that the viewer may not describe with placeholders. They stay in the list because they take up space. A topic has the same
/// placeholder in every directory.
fn hide_topics((mut dirs, topics): Disks, viewer: &Viewer) -> Disks {
    let mut placeholders = BTreeMap::new();
    let mut shown_name = |topic: String| {
        if viewer.may_describe(&topic) {
            return topic;
        }
        let next = placeholders.len() + 1;
        format!("(hidden {})", placeholders.entry(topic).or_insert(next))
    };
    for dir in &mut dirs {
        let sizes = std::mem::take(&mut dir.topics).into_iter();
        dir.topics = sizes
            .map(|(topic, size)| (shown_name(topic), size))
            .collect_map();
    }
    let visible = topics
        .into_iter()
        .filter(|(topic, _)| viewer.may_describe_configs(topic));
    (dirs, visible.collect_map())
}

fn with_damage(
    viewer: &Viewer,
    mut damaged: Vec<DamagedReplica>,
    findings: Vec<Finding>,
) -> Vec<Finding> {
    damaged.retain(|replica| viewer.may_describe_cluster() && viewer.may_describe(&replica.topic));
    damage::explain(damaged, findings)
}

async fn of_services(
    viewer: &Viewer,
    target: Target<'_>,
    others: Vec<Finding>,
) -> Result<Vec<Finding>, PageError> {
    let client = viewer.client()?;
    let may =
        |operation: Operation, kind: ResourceType, name: &str| viewer.may(operation, kind, name);
    let inquiry = Inquiry {
        client: &client,
        target,
        may: &may,
    };
    Ok(inquiry.findings_around(others).await)
}

/// Reports a lost quorum first, because metadata cannot change without a quorum, which makes the cluster look healthy.
fn behind_quorum(state: &ConsoleState, viewer: &Viewer, findings: Vec<Finding>) -> Vec<Finding> {
    let node = state.node().ok().filter(|_| viewer.may_describe_cluster());
    let lost = node.and_then(|node| broker::without_quorum(&node.health()));
    lost.into_iter().chain(findings).collect()
}

async fn of_partitions(
    state: &ConsoleState,
    viewer: &Viewer,
    target: &str,
) -> Result<Answer, PageError> {
    let client = viewer.client()?;
    let found = facts::probe_partitions(&client, target).await;
    let (mut found, failed) = found.unwrap_or_default();
    found.retain(|facts| viewer.may_describe(&facts.partition.topic));
    if found.is_empty() {
        return Err(PageError::NotFound(format!("topic or partition {target}")));
    }
    let findings = found.iter().flat_map(partition::explain).collect();
    let mut findings = facts::with_admin_only(&client, findings).await;
    for probe in failed {
        let mut finding = probe.finding("the partitions that it leads");
        // The error can name an internal address.
        if !viewer.may_describe_cluster() {
            finding.evidence.clear();
        }
        findings.push(finding);
    }
    if viewer.may_describe_cluster() {
        findings = facts::with_moves(&client, &found, findings).await;
        let transactions = facts::hanging_transactions(&client).await;
        findings.extend(hanging::explain_in(&found, transactions));
        findings = facts::with_replication_limits(&client, Some(found.as_slice()), findings).await;
        findings = facts::with_running_nodes(&client, &[], findings).await;
    }
    findings.extend(blocking_records(viewer, found.iter().map(|state| &state.partition))?.await);
    let damaged = facts::damage_in_partitions(&client, &found).await;
    let mut findings = with_damage(viewer, damaged, findings);
    let mut slow = Vec::new();
    if viewer.needs_cluster().is_ok() {
        slow = facts::slow_replicas_in(&client, &found).await;
    }
    findings.extend(of_services(viewer, Target::Partitions(&found), slow).await?);
    Ok(Answer::of(
        behind_quorum(state, viewer, findings),
        partition::healthy_summary(target),
    ))
}

async fn of_group(state: &ConsoleState, viewer: &Viewer, name: &str) -> Result<Answer, PageError> {
    if !viewer.may_describe_group(name) {
        return Err(PageError::NotFound(format!("group {name}")));
    }
    let client = viewer.client()?;
    let found = facts::any_group(&client, name, || ()).await;
    let (mut found, reads) = found.map_err(|error| viewer.filter_error(error))?;
    if let Some(lacks) = found
        .rebalance
        .as_mut()
        .filter(|_| found.state == group::NOT_READY)
    {
        lacks.waits_for.retain(|topic| viewer.may_describe(topic));
    }
    let partitions = &mut found.partitions;
    partitions.retain(|facts| viewer.may_describe(&facts.partition.topic));
    for facts in partitions {
        let holder = facts.held_by.take();
        facts.held_by =
            holder.filter(|id| viewer.may(Operation::Describe, ResourceType::TransactionalId, id));
    }
    let mut findings = match reads {
        dohle_client::Reads::Partitions => {
            [group::out_of_range(&found), group::explain(&found)].concat()
        }
        dohle_client::Reads::Records => {
            let may_read_options =
                viewer.may(Operation::DescribeConfigs, ResourceType::Group, name);
            let queue = facts::dead_letters(&client, &found).await;
            let queue = queue.filter(|queue| may_read_options && viewer.may_describe(&queue.topic));
            let queue = queue
                .iter()
                .filter_map(dohle_explain::dead_letters::explain);
            queue.chain(group::explain_shared(&found)).collect()
        }
    };
    if viewer.may_describe_cluster() {
        findings = facts::with_hanging_in_group(&client, &found, findings).await;
        findings = facts::with_offset_errors(&client, &found, findings).await;
    }
    let names = found.partitions.iter().map(|state| &state.partition);
    findings.extend(blocking_records(viewer, names)?.await);
    let findings = behind_quorum(state, viewer, findings);
    Ok(Answer::of(findings, group::healthy_summary(&found)))
}

/// The finding reveals the topic's delay, which is a config.
fn blocking_records<'a>(
    viewer: &Viewer,
    partitions: impl Iterator<Item = &'a TopicPartition>,
) -> Result<BoxFuture<'static, Vec<Finding>>, PageError> {
    let may_see = |partition: &&TopicPartition| {
        viewer.may(
            Operation::DescribeConfigs,
            ResourceType::Topic,
            &partition.topic,
        )
    };
    let (client, names) = (
        viewer.client()?,
        partitions.filter(may_see).cloned().collect(),
    );
    Ok(Box::pin(async move {
        facts::blocking_records(&client, names).await
    }))
}

async fn as_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(words): PathSegments,
) -> Response {
    json_response(explain(&state, &viewer, &words).await)
}

async fn show(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(words): PathSegments,
) -> Response {
    let response = explain(&state, &viewer, &words).await.map(|found| {
        let body = html! {
            (shown(&found.findings))
            @if let Some(all_clear) = &found.well { p.note.well { (all_clear) } }
        };
        let title = format!("Explain {}", words.join(" "));
        page(&viewer, Section::Overview, title.trim_end(), body)
    });
    html_response(&viewer, Section::Overview, response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_findings_stay_text() {
        let hostile = "<img src=x>/..".to_owned();
        let finding = Finding::new(hostile.clone(), vec![hostile.clone()], hostile.clone());
        let html = part(&["group", &hostile], "Why?", &[finding]).into_string();
        assert!(!html.contains("<img"), "{html}");
        assert!(
            html.contains("\"/explain/group/%3Cimg%20src%3Dx%3E%2F..\""),
            "{html}"
        );
    }
}
