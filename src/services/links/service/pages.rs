//! The Links page, and the actions that create and promote cluster links. Names are hidden as they are in `GET /links`.

use std::time::Duration;

use axum::Extension;
use axum::response::Response;
use maud::{Markup, html};

use super::action::Action;
use super::apply::{Change, Effect, conceal};
use super::buttons::{bar, button};
use super::fields::{VERSION, version_of};
use super::forms::{Form, preview_or_error, warning};
use crate::admission::viewer::Viewer;
use crate::render::layout::{Section, Tone, badge, empty, grouped, page, tile};
use crate::render::response::{PageError, html_response};
use dohle_controller::command::Command;
use dohle_controller::links::{Link, LinkCommand, MirrorState, Promote};
use dohle_links::status::{LinkStatus, TopicStatus};
use dohle_links::{authorize_promotion, filter_status};

const SOURCE_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_ROWS: usize = 200;
/// The values of `TopicStatus::state`, apart from `mirrored`.
const PROMOTING: &str = "promoting";
const PROMOTED: &str = "own";

async fn statuses(viewer: &Viewer) -> Result<Vec<LinkStatus>, PageError> {
    let node = viewer.state().node()?;
    let links = &viewer.state().services.links;
    Ok(filter_status(links.status(node).await, viewer.caller()))
}

pub(super) async fn list(Extension(viewer): Extension<Viewer>) -> Response {
    let result = statuses(&viewer).await.map(|links| {
        let body = html! {
            (bar(&viewer, &[Action::CreateLink], ""))
            div id="links" data-reload {
                @if links.is_empty() {
                    (empty("No cluster links exist.", "A cluster link mirrors the topics and group offsets of another Kafka cluster until you promote them."))
                }
                @for link in &links { (link_section(&viewer, link)) }
            }
        };
        page(&viewer, Section::Links, "Cluster links", body)
    });
    html_response(&viewer, Section::Links, result)
}

fn or_unknown(lag: Option<i64>) -> String {
    lag.map_or_else(|| "unknown".to_owned(), grouped)
}

fn total_lag(topics: &[&TopicStatus]) -> String {
    or_unknown(topics.iter().map(|topic| topic.lag).sum())
}

fn link_section(viewer: &Viewer, link: &LinkStatus) -> Markup {
    let mirrors: Vec<&TopicStatus> = link
        .topics
        .iter()
        .filter(|topic| topic.state != PROMOTED)
        .collect();
    let is_promoting = mirrors.iter().any(|topic| topic.state == PROMOTING)
        || link.groups.iter().any(|group| group.state == PROMOTING);
    let all: Vec<&TopicStatus> = link.topics.iter().collect();
    html! {
        h2 { (link.name) " " small { "from " (link.from) } }
        div.buttons {
            @if !mirrors.is_empty() { (button(viewer, Action::PromoteLink, Action::PromoteLink.label(), &link.name, &[])) }
            @if is_promoting { (button(viewer, Action::CancelPromotion, Action::CancelPromotion.label(), &link.name, &[])) }
        }
        dl.tiles {
            (tile("mirror topics", &grouped(mirrors.len()), Tone::Plain, ""))
            (tile("promoted topics", &grouped(all.len() - mirrors.len()), Tone::Plain, ""))
            (tile("records left to copy", &total_lag(&mirrors), Tone::Plain, ""))
        }
        @for error in &link.errors { p.problem { (error) } }
        @for reason in &link.waiting { p.warning { "Waiting: " (reason) } }
        @for remark in &link.remarks { p.quiet { (remark) } }
        @if let Some(coming) = link.coming.as_ref().filter(|coming| !coming.is_empty()) {
            p.quiet { "Source topics that are not mirrored yet: " (coming.len()) }
        }
        @if !all.is_empty() { (topic_table(&all)) }
        @for group in link.groups.iter().take(MAX_ROWS) { p { "Group " (group.name) " " (state_badge(&group.state)) } }
    }
}

fn state_badge(state: &str) -> Markup {
    match state {
        PROMOTED => badge(Tone::Good, "promoted"),
        PROMOTING => badge(Tone::Warn, state),
        _ => badge(Tone::Plain, state),
    }
}

fn topic_table(topics: &[&TopicStatus]) -> Markup {
    let mut topics = topics.to_vec();
    // Sort topics with problems first, so that they are not among the omitted rows.
    topics.sort_by_key(|topic| topic.stopped.is_none() && topic.troubles.is_empty());
    html! {
        div.wide.scroll { table {
            thead { tr { th { "Topic" } th { "State" } th.number { "Partitions" } th.number { "Lag" } th { "Notes" } } }
            tbody { @for topic in topics.iter().take(MAX_ROWS) { tr {
                td { (topic.name) }
                td { @if topic.stopped.is_some() { (badge(Tone::Bad, "stopped")) } @else { (state_badge(&topic.state)) } }
                td.number { (grouped(topic.partitions)) }
                td.number { @if topic.state == PROMOTED { "–" } @else { (or_unknown(topic.lag)) } }
                td {
                    @for problem in topic.stopped.iter().chain(&topic.troubles) { div.bad { (problem) } }
                    @if let Some(count) = topic.to_return { div { "Records left to copy back: " (grouped(count)) } }
                }
            } } }
        } }
        @if topics.len() > MAX_ROWS { p.quiet { "Showing " (MAX_ROWS) " of " (grouped(topics.len())) " topics. Run dohle link status to see all." } }
    }
}

pub(super) fn create_page(form: Form<'_>) -> Markup {
    let access = [
        ("true", "Copy from the source cluster"),
        ("false", "Do not copy"),
    ];
    form.post_form(html! {
        (form.input("name", "Name", "Letters, digits, '.', '_' and '-'"))
        (form.input("from", "Source brokers", "host:port, separated by commas"))
        (form.input_with("topics", "Topics", "A regular expression that matches whole names", ".*"))
        (form.select("access", "ACLs and quotas", &access))
        (form.input("config", "Client properties file", "For TLS or a login. An absolute path that exists on every node"))
    })
}

pub(super) async fn prepare_create(form: Form<'_>) -> Result<Change, PageError> {
    let fields = form.fields;
    let config = fields.trimmed("config");
    let link = Link {
        name: fields.required("name", "name of the link")?.to_owned(),
        bootstrap: fields.required("from", "source brokers")?.to_owned(),
        command_config: (!config.is_empty()).then(|| config.to_owned()),
        topics: fields.required("topics", "topic pattern")?.to_owned(),
        returns: None,
        copies_access: Some(fields.exact("access") != "false"),
    };
    if let Err(reason) = dohle_client::servers(&link.bootstrap) {
        return Err(PageError::BadRequest(format!(
            "invalid source brokers: {reason}"
        )));
    }
    form.viewer.state().node()?;
    let (links, image) = (&form.viewer.state().services.links, form.image()?);
    // Accept a source cluster that does not respond, because it may start later.
    let checked = tokio::time::timeout(SOURCE_TIMEOUT, links.check_source(&image, &link)).await;
    if let Ok(Err(reason)) = checked {
        return Err(conceal(form.viewer, reason));
    }
    Ok(Change {
        details: format!("from={:?} topics={:?}", link.bootstrap, link.topics),
        effect: Effect::Metadata(vec![Command::Link(LinkCommand::Create(link))]),
    })
}

fn promotion_of(form: Form<'_>) -> Promote {
    let topics = form.fields.exact("topics").split([',', ' ']);
    let cancels = form.action == Action::CancelPromotion;
    Promote {
        link: form.name().to_owned(),
        topics: topics
            .filter(|topic| !topic.is_empty())
            .map(str::to_owned)
            .collect(),
        as_it_is: !cancels && form.fields.exact("mode") == "force",
        groups: Vec::new(),
        cancels,
    }
}

fn is_selected(promote: &Promote, topic: &str) -> bool {
    promote.is_of_everything() || promote.topics.iter().any(|selected| selected == topic)
}

/// Authorizes the promotion, and returns a version that changes if the source cluster or the affected topics change.
fn authorized_version(form: Form<'_>, promote: &Promote) -> Result<String, PageError> {
    let image = form.image()?;
    let link = image.links().link(&promote.link);
    let link = link.ok_or_else(|| PageError::NotFound(format!("cluster link {}", promote.link)))?;
    authorize_promotion(form.viewer.caller(), &image, promote).map_err(|_| {
        PageError::Forbidden("Describe on all topics and groups that the promotion affects")
    })?;
    let mut topics = Vec::new();
    for topic in image.links().topics_of(&promote.link) {
        if topic.state != MirrorState::Own && is_selected(promote, &topic.name) {
            topics.push(topic.name.as_str());
        }
    }
    Ok(version_of(&(&link.bootstrap, topics)))
}

pub(super) async fn promotion_page(form: Form<'_>) -> Result<Markup, PageError> {
    if form.action == Action::CancelPromotion {
        return promotion_preview(form).await;
    }
    let preview = preview_or_error(promotion_preview(form).await);
    let modes = [
        ("wait", "Wait until all records are copied"),
        ("force", "Promote now: the source cluster is lost"),
    ];
    let inputs = html! {
        (form.input("topics", "Topics", "Separated by commas. Default: all topics and groups"))
        (form.select("mode", "Mode", &modes))
    };
    Ok(html! { (form.preview_form(inputs)) (preview) })
}

async fn promotion_preview(form: Form<'_>) -> Result<Markup, PageError> {
    let promote = promotion_of(form);
    let version = authorized_version(form, &promote)?;
    let links = statuses(form.viewer).await?;
    let mut topics: Vec<&TopicStatus> = Vec::new();
    for link in links.iter().filter(|link| link.name == promote.link) {
        topics.extend(&link.topics);
    }
    topics.retain(|topic| topic.state != PROMOTED && is_selected(&promote, &topic.name));
    let (label, tone) = match promote.as_it_is {
        true => ("records lost", Tone::Bad),
        false => ("records left to copy", Tone::Plain),
    };
    let content = html! {
        dl.tiles {
            (tile("topics", &grouped(topics.len()), Tone::Plain, ""))
            (tile(label, &total_lag(&topics), tone, ""))
        }
        (topic_table(&topics))
        @if promote.cancels {
            p { "Topics and groups that are not promoted yet remain mirrored. Promoted topics stay promoted." }
        } @else if promote.as_it_is {
            (warning("The topics accept writes immediately. Records that have not been copied will never reach this cluster. This cannot be undone."))
            (form.typed_name())
        } @else {
            (warning("Stop the producers on the source cluster first. Each topic accepts writes here once all of its records are copied, and is no longer mirrored. A completed promotion cannot be undone."))
        }
    };
    Ok(form.confirmation(&[(VERSION, version.as_str())], content))
}

pub(super) async fn prepare_promotion(form: Form<'_>) -> Result<Change, PageError> {
    let promote = promotion_of(form);
    form.fields
        .require_version(&authorized_version(form, &promote)?)?;
    if promote.as_it_is {
        form.fields.require_typed_name()?;
    }
    let node = form.viewer.state().node()?;
    let links = &form.viewer.state().services.links;
    let checked = tokio::time::timeout(SOURCE_TIMEOUT, links.check_promotion(node, &promote)).await;
    // Compare the version again, because the link may have created more mirror topics during the check.
    form.fields
        .require_version(&authorized_version(form, &promote)?)?;
    let Ok(checked) = checked else {
        let message = "the source cluster is not responding; if it is permanently unavailable, choose the mode \"Promote now\"";
        return Err(PageError::Conflict(message.to_owned()));
    };
    checked.map_err(|reason| conceal(form.viewer, reason))?;
    Ok(Change {
        details: format!("topics={:?} as_it_is={}", promote.topics, promote.as_it_is),
        effect: Effect::Metadata(vec![Command::Link(LinkCommand::Promote(promote))]),
    })
}
