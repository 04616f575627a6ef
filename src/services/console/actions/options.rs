//! Changes the options of a group, a broker or all brokers, as `dohle configs` does.
//!
//! Secret options are rejected, because the confirmation repeats its values. So are unknown ones, which a broker would store without effect.

use std::collections::BTreeMap;

use maud::{Html, html};

use super::action::Action;
use super::apply::{Change, Effect, rejected};
use super::forms::Form;
use super::topic_options::{self, Edits, Options};
use crate::cluster::configs;
use dohle_audit_events::redaction;
use dohle_base::cold::CollectMap;
use dohle_base::config::broker_options;
use dohle_base::types::NodeId;
use dohle_client::To;
use dohle_client::configs::{BROKER, GROUP};
use dohle_client::facts::soon;
use dohle_controller::records::ConfigResourceType;
use dohle_pages::components::preview_or_error;
use dohle_pages::fields::{VERSION, version_of};
use dohle_pages::response::PageError;

pub(super) fn resource_type(action: Action) -> ConfigResourceType {
    match action {
        Action::ConfigureGroup => ConfigResourceType::Group,
        _ => ConfigResourceType::Broker,
    }
}

/// Kafka's code of the resource type, and the broker that validates the change. The empty broker name means all brokers.
fn destination(form: Form<'_>) -> Result<(i8, To), PageError> {
    match (form.action, form.name()) {
        (Action::ConfigureGroup, _) => Ok((GROUP, To::Controller)),
        (_, "") => Ok((BROKER, To::Controller)),
        (_, name) => match name.parse::<i32>() {
            Ok(id) if id.to_string() == name && form.image()?.broker(NodeId(id)).is_some() => {
                Ok((BROKER, To::Broker(id)))
            }
            _ => Err(PageError::NotFound(format!("broker {name}"))),
        },
    }
}

/// The changes, and a version of the values that they replace.
fn plan(form: Form<'_>) -> Result<(Edits, String), PageError> {
    for (option, value) in topic_options::entered(form.fields)? {
        let value = value.unwrap_or_default();
        let is_known = form.action == Action::ConfigureGroup
            || broker_options().iter().any(|spec| spec.name == option);
        if !is_known || redaction::config_value(&option, &value) != value {
            return Err(PageError::BadRequest(format!(
                "option {option} is unknown, secret or specific to a listener; check its name, or use `dohle configs`"
            )));
        }
    }
    let image = form.image()?;
    let set = image
        .configs(resource_type(form.action), form.name())
        .iter();
    let current: Options = set
        .map(|(option, value)| (option.to_string(), value.to_string()))
        .collect_map();
    let edits = topic_options::edits(form.fields, &current)?;
    let replaced: BTreeMap<_, _> = edits
        .iter()
        .map(|(option, _)| (option, current.get(option)))
        .collect_map();
    let version = version_of(&replaced);
    Ok((edits, version))
}

pub(super) async fn page(form: Form<'_>) -> Result<Html, PageError> {
    let ((kind, to), client) = (destination(form)?, form.client()?);
    let options = soon(configs::of(&client, kind, form.name(), to)).await?;
    let preview = match form.wants_preview() {
        true => preview_or_error(preview(form, &options).await),
        false => html! {},
    };
    let hint = "One name=value per line. An empty value restores the default. Durations and sizes accept units, such as 7d and 10GiB";
    Ok(html! {
        (form.preview_form(form.textarea("more", "Options", hint)))
        (preview)
        h2 { "Current options" }
        (configs::tables(&options, ""))
    })
}

async fn preview(form: Form<'_>, options: &[configs::Opt]) -> Result<Html, PageError> {
    let (edits, version) = plan(form)?;
    alter(form, &edits, true).await?;
    let values: Options = options
        .iter()
        .filter_map(|option| Some((option.name.clone(), option.value.clone()?)))
        .collect_map();
    let ((kind, _), client) = (destination(form)?, form.client()?);
    let deleted = topic_options::deletions(&client, (kind, form.name()), &edits).await;
    let content = html! { (topic_options::comparison(&edits, &values)) (deleted) };
    Ok(form.confirmation(&[(VERSION, &version)], content))
}

pub(super) fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    let (edits, version) = plan(form)?;
    form.fields.require_version(&version)?;
    Ok(Change {
        details: topic_options::summary(&edits),
        effect: Effect::Options(edits),
    })
}

pub(super) async fn alter(
    form: Form<'_>,
    edits: &[(String, Option<String>)],
    validate_only: bool,
) -> Result<(), PageError> {
    let ((kind, to), client) = (destination(form)?, form.client()?);
    let refusal = client
        .alter_configs(
            to,
            (kind, form.name()),
            topic_options::operations(edits),
            validate_only,
        )
        .await?;
    refusal.map_or(Ok(()), |refusal| {
        Err(rejected(refusal.about("the options")))
    })
}
