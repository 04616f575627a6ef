//! Applies one action to several topics or groups.
//!
//! A bulk action has no rules of its own. Each object gets the permission check, the preview and the version check of the single action.

use maud::{Html, html};

use super::action::Action;
use super::forms::Form;
use super::groups::GroupState;
use super::{groups, permissions, topic_options, topic_removal};
use crate::render::layout::Section;
use dohle_pages::components::preview_or_error;
use dohle_pages::fields::{Fields, SELECT};
use dohle_pages::response::PageError;

pub(super) const MAX_SELECTED: usize = 100;
/// These limit the fields of which each object gets a copy.
const MAX_SHARED_FIELDS: usize = 100;
const MAX_SHARED_BYTES: usize = 16 << 10;

fn parts(form: Form<'_>) -> Result<Vec<Fields>, PageError> {
    let names = form.fields.selected();
    if !(1..=MAX_SELECTED).contains(&names.len()) {
        return Err(PageError::BadRequest(format!(
            "select between 1 and {MAX_SELECTED} rows of the list"
        )));
    }
    let sizes = form
        .fields
        .shared()
        .map(|(field, value)| field.len() + value.len());
    if form.fields.shared().count() > MAX_SHARED_FIELDS || sizes.sum::<usize>() > MAX_SHARED_BYTES {
        return Err(PageError::BadRequest(format!(
            "the form is too large: a bulk action accepts {MAX_SHARED_FIELDS} fields with {MAX_SHARED_BYTES} bytes in total"
        )));
    }
    Ok(names
        .into_iter()
        .enumerate()
        .map(|(index, name)| form.fields.for_part(index, name))
        .collect())
}

/// For example `3 topics`. The user types this text to confirm a removal.
fn counted(action: Action, count: usize) -> String {
    let noun = if action.section() == Section::Topics {
        "topic"
    } else {
        "group"
    };
    dohle_base::units::counted(count, noun)
}

pub(super) fn confirmed_parts(form: Form<'_>) -> Result<Vec<Fields>, PageError> {
    let parts = parts(form)?;
    if form.action.is_removal() {
        form.fields
            .require_typed(&counted(form.action, parts.len()))?;
    }
    Ok(parts)
}

/// An object that needs no change does not block the others.
pub(super) fn is_unchanged(part: Form<'_>) -> bool {
    part.action == Action::ConfigureTopic && topic_options::is_unchanged(part)
}

async fn preview_part(part: Form<'_>) -> Result<Html, PageError> {
    permissions::enforce(part.viewer, part.action, part.name())?;
    match part.action {
        _ if is_unchanged(part) => Ok(html! { p.quiet { "The topic already has these values." } }),
        Action::ConfigureTopic => topic_options::preview_only(part).await,
        Action::EmptyTopic | Action::DeleteTopic => topic_removal::page(part).await,
        Action::DeleteGroup => groups::delete_page(part).await,
        Action::ResetOffsets => {
            let group = GroupState::load(part).await?;
            group.require_inactive(part.name())?;
            groups::reset_preview(part, &group).await
        }
        _ => Err(PageError::Internal),
    }
}

async fn preview(form: Form<'_>, parts: &[Fields]) -> Result<Html, PageError> {
    let mut previews = Vec::new();
    for fields in parts {
        let preview = Box::pin(preview_part(form.part(fields))).await;
        previews.push(preview.map_err(|error| {
            PageError::Conflict(format!(
                "{}: {}",
                fields.name(),
                error.status_and_message().1
            ))
        })?);
    }
    let content = html! {
        @for (fields, preview) in parts.iter().zip(previews) { details.part open { summary { (fields.name()) } (preview) } }
        @if form.action.is_removal() { (Form::typed_confirmation(&counted(form.action, parts.len()))) }
    };
    Ok(form.confirmation(&[], content))
}

pub(super) async fn page(form: Form<'_>) -> Result<Html, PageError> {
    let (parts, names) = (parts(form)?, form.fields.selected());
    let inputs = match form.action {
        Action::ConfigureTopics => Some(topic_options::more_options(form)),
        Action::ResetGroups => Some(groups::target_inputs(form)),
        _ => None,
    };
    let preview = match inputs.is_none() || form.wants_preview() {
        true => preview_or_error(preview(form, &parts).await),
        false => html! {},
    };
    Ok(html! {
        p.selected { strong { (counted(form.action, names.len())) ": " } (names.join(", ")) }
        @if let Some(inputs) = inputs {
            (form.preview_form(html! { @for name in &names { input type="hidden" name={ (SELECT) (name) } value="on"; } (inputs) }))
        }
        (preview)
    })
}
