//! Sets the offsets of a group that need not exist yet: to those of another group, or to a position in a topic.
//!
//! Both are resets of the group in the field `name`, so `groups::prepare_reset` validates them. A copy includes each commit's leader epoch and
//! metadata, in which Kafka Streams and other clients keep state.

use std::collections::BTreeMap;

use maud::{Html, html};

use super::action::Action;
use super::apply::{Change, Effect};
use super::forms::Form;
use super::groups::{self, GroupState};
use super::permissions;
use dohle_base::types::TopicPartition;
use dohle_client::facts::soon;
use dohle_client::offset_reset::{Progress, Row, Target};
use dohle_client::{Committed, Reads};
use dohle_pages::components::{preview_or_error, warning};
use dohle_pages::fields::stale_preview;
use dohle_pages::response::PageError;

/// The field with the leader epoch and metadata of each previewed offset, in partition order. An active source group may overwrite them meanwhile.
const METADATA: &str = "offsets.metadata";
/// Keeps the confirmation within the limit of a request body, even if it is percent-encoded.
const MAX_METADATA_BYTES: usize = 256 << 10;

type Commits = BTreeMap<TopicPartition, Committed>;

pub(super) async fn page(form: Form<'_>) -> Html {
    let preview = match form.wants_preview() {
        true => preview_or_error(Box::pin(preview(form)).await),
        false => html! {},
    };
    let inputs = html! {
        @if form.action == Action::CopyOffsets {
            (form.input("source", "Source group", "It may have active members"))
            (form.input("name", "Target group", "It is created if it does not exist"))
            (form.input("topic", "Topic", "Default: all topics of the source group"))
            (form.input("partitions", "Partitions", "For example 0,3. Default: all"))
        } @else {
            (form.input("name", "Group", ""))
            (form.input("topic", "Topic", ""))
            (groups::target_inputs(form))
        }
    };
    html! { (form.preview_form(inputs)) (preview) }
}

async fn preview(form: Form<'_>) -> Result<Html, PageError> {
    permissions::enforce_named(form)?;
    let target = GroupState::load(form).await?;
    target.require_inactive(form.name())?;
    if form.action == Action::CopyOffsets {
        return copy_preview(form, &target).await;
    }
    form.fields.required("topic", "topic")?;
    groups::reset_preview(form, &target).await
}

/// A consumer group's commits, and whether an open transaction may change them.
async fn read_commits(form: Form<'_>, name: &str) -> Result<(Commits, bool), PageError> {
    let client = form.client()?;
    let coordinator = soon(client.coordinator(name)).await?;
    let stable = soon(client.offsets_of_group(name, coordinator, true)).await?;
    let is_pending = stable
        .iter()
        .any(|(partition, commit)| commit.is_none() && form.viewer.may_describe(&partition.topic));
    Ok((soon(client.committed(name, coordinator)).await?, is_pending))
}

/// A commit's epoch and metadata are dropped if its offset was clamped, because they describe that offset.
fn encode_metadata(rows: &[Row], commits: &Commits) -> Result<String, PageError> {
    let mut entries = BTreeMap::new();
    for row in rows {
        let commit = commits
            .get(&row.partition)
            .filter(|commit| commit.offset == row.new);
        entries.insert(
            &row.partition,
            commit.map_or((-1, ""), |commit| {
                (commit.leader_epoch, commit.metadata.as_str())
            }),
        );
    }
    let encoded = serde_json::to_string(&Vec::from_iter(entries.into_values()))
        .map_err(|_| PageError::Internal)?;
    if encoded.len() > MAX_METADATA_BYTES {
        return Err(PageError::BadRequest(format!(
            "the metadata of these commits exceeds {MAX_METADATA_BYTES} bytes; copy fewer topics or partitions at a time"
        )));
    }
    Ok(encoded)
}

async fn copy_preview(form: Form<'_>, target: &GroupState) -> Result<Html, PageError> {
    form.fields.required("source", "source group")?;
    let (name, image) = (form.fields.exact("source"), form.image()?);
    if name == form.name() {
        return Err(PageError::BadRequest(
            "the source and the target are the same group".to_owned(),
        ));
    }
    if !form.viewer.may_describe_group(name) {
        dohle_net::http_audit::note_denial();
        return Err(PageError::NotFound(format!("group {name}")));
    }
    let source = GroupState::load_named(form, name).await?;
    let (commits, is_pending) = match source.reads {
        Reads::Partitions => read_commits(form, name).await?,
        Reads::Records => (Commits::new(), false),
    };
    let mut partitions = BTreeMap::new();
    for partition in groups::selected_partitions(form, &image, &source)?.into_keys() {
        // A share group's start offset is used, because it has not completed all later records.
        let committed = commits.get(&partition).map(|commit| &commit.offset);
        if let Some(&offset) = committed.or(source.offsets.get(&partition)) {
            let position = offset;
            partitions.insert(partition, Some(Progress { offset, position }));
        }
    }
    if partitions.is_empty() {
        return Err(PageError::Conflict(format!(
            "group {name} has no offsets in the selected topics"
        )));
    }
    let mut rows = groups::plan(form, &partitions, Target::Shift(0)).await?;
    let is_clamped = rows
        .iter()
        .any(|row| row.old.is_some_and(|old| old.offset != row.new));
    for row in &mut rows {
        row.old = target.progress(&row.partition);
    }
    let metadata = encode_metadata(&rows, &commits)?;
    let notes = html! {
        input type="hidden" name=(METADATA) value=(metadata);
        p { "Group " strong { (form.name()) } " gets these offsets of " strong { (name) } ", and keeps its offsets in other partitions." }
        @if source.require_inactive(name).is_err() { (warning("The source group is active. Its commits after this preview are not copied.")) }
        @if source.reads == Reads::Records { (warning("The source is a share group. Records that it has completed out of order are delivered again.")) }
        @if is_pending { (warning("An open transaction has newer offsets of the source group. If it commits, the target group repeats its records.")) }
        @if is_clamped { (warning("Some offsets of the source group are outside the log, and are replaced with the nearest valid offset, without their metadata.")) }
        @if !form.viewer.caller().may_describe_all() { p.quiet { "Offsets in topics that you may not describe are not copied." } }
    };
    Ok(groups::reset_confirmation(
        form, &image, target, &rows, notes,
    ))
}

pub(super) async fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    let mut change = groups::prepare_reset(form).await?;
    change.details = format!(
        "{} source={:?}",
        change.details,
        form.fields.exact("source")
    );
    if let Effect::GroupOffsets(Reads::Partitions, offsets) = &change.effect {
        let entries = serde_json::from_str::<Vec<(i32, String)>>(form.fields.exact(METADATA)).ok();
        let entries = entries
            .filter(|entries| entries.len() == offsets.len())
            .ok_or_else(stale_preview)?;
        let mut commits = Commits::new();
        for ((partition, &offset), (leader_epoch, metadata)) in offsets.iter().zip(entries) {
            commits.insert(
                partition.clone(),
                Committed {
                    offset,
                    leader_epoch,
                    metadata,
                },
            );
        }
        change.effect = Effect::Commits(commits);
    }
    Ok(change)
}
