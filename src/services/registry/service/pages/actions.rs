//! Registers and deletes schemas, and sets a subject's compatibility level. Each form becomes a request of the registry's API, and its preview is a
//! dry run of that request.

use std::sync::Arc;

use maud::{Markup, html};
use serde_json::json;

use super::action::Action;
use super::apply::{Change, Effect};
use super::forms::Form;
use super::permissions;
use crate::schemas::{
    differences, find_problems, problem_list, reference_lines, stored, subject_of, submitted,
};
use dohle_client::ClientError;
use dohle_host::task::spawn_blocking;
use dohle_pages::components::{preview_or_error, warning};
use dohle_pages::fields::{VERSION, version_of};
use dohle_pages::response::PageError;
use dohle_registry::{ChangeRequest, Error, VersionSummary, View};
use dohle_registry_client::{diff, encode, readable};
use dohle_registry_formats::Format;

const LEVELS: [&str; 7] = [
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
];

fn page_error(error: Error) -> PageError {
    match error.status() {
        403 => {
            dohle_net::http_audit::note_denial();
            PageError::Disabled(error.message)
        }
        500.. => PageError::Cluster(ClientError::Other(error.message)),
        _ => PageError::Conflict(error.message),
    }
}

struct Subject {
    name: String,
    view: View,
    versions: Vec<VersionSummary>,
}

impl Subject {
    async fn load(form: Form<'_>) -> Result<Self, PageError> {
        let (state, name) = (form.viewer.state(), subject_of(form.name()));
        let view = state
            .services
            .registry
            .view(state.node()?, form.viewer.caller())
            .await
            .map_err(page_error)?;
        // The registry would change another subject than the previewed one.
        if form.action != Action::SetCompatibility && view.is_alias(&name) {
            return Err(PageError::Conflict(format!(
                "subject {name} is an alias; use the subject that it refers to"
            )));
        }
        let versions = view.versions(&name);
        if versions.is_empty() && form.action != Action::RegisterSchema {
            return Err(PageError::NotFound(format!("subject {name}")));
        }
        Ok(Self {
            name,
            view,
            versions,
        })
    }

    fn latest(&self) -> Option<&VersionSummary> {
        self.versions.iter().rfind(|version| !version.deleted)
    }

    fn level(&self) -> &'static str {
        self.view.compatibility(&self.name)
    }

    fn pin(&self) -> String {
        let versions: Vec<_> = self
            .versions
            .iter()
            .map(|version| (version.version, version.id, version.deleted))
            .collect();
        version_of(&(versions, self.level()))
    }
}

fn is_permanent(form: Form<'_>) -> bool {
    form.action == Action::DeleteSchema && form.fields.exact("permanent") == "true"
}

/// The request, and its description for the logs.
fn request(form: Form<'_>, subject: &Subject) -> Result<(ChangeRequest, String), PageError> {
    let (fields, name) = (form.fields, encode(&subject.name));
    let (method, target, body) = match (form.action, fields.trimmed("level")) {
        (Action::RegisterSchema, _) => {
            let schema = submitted(&fields.values).map_err(PageError::BadRequest)?;
            let normalize = fields.exact("normalize") == "true";
            (
                "POST",
                format!("/subjects/{name}/versions?normalize={normalize}"),
                json!(schema),
            )
        }
        (Action::DeleteSchema, _) => {
            let version = fields.number::<u32>("number", "version")?;
            let suffix = version.map_or_else(String::new, |number| format!("/versions/{number}"));
            (
                "DELETE",
                format!("/subjects/{name}{suffix}?permanent={}", is_permanent(form)),
                json!({}),
            )
        }
        (_, level) => (
            "PUT",
            format!("/config/{name}"),
            json!({ "compatibility": level }),
        ),
    };
    let request = ChangeRequest::parse(method, &target, &body.to_string()).map_err(page_error)?;
    Ok((request, format!("{method} {target}")))
}

fn registration_inputs(form: Form<'_>, subject: &Subject) -> Markup {
    let latest = subject
        .latest()
        .map(|version| stored(&subject.name, version))
        .unwrap_or_default();
    let format = form.fields.get("format").unwrap_or(latest.format_name());
    let text = form
        .fields
        .get("schema")
        .map_or_else(|| readable(&latest), str::to_owned);
    let references = form
        .fields
        .get("references")
        .map_or_else(|| reference_lines(&latest), str::to_owned);
    html! {
        (form.input("name", "Subject", "Usually TOPIC-value or TOPIC-key"))
        label { "Format" select name="format" { @for known in Format::ALL { option selected[known.name() == format] { (known.name()) } } } }
        (form.select("normalize", "Normalize", &[("false", "As configured"), ("true", "Yes")]))
        label.whole { "Schema" textarea name="schema" rows="14" spellcheck="false" required { (text) } }
        label.whole { "References" textarea name="references" rows="2" spellcheck="false" { (references) } small { "One NAME=SUBJECT:VERSION per line" } }
    }
}

pub(super) async fn page(form: Form<'_>) -> Result<Markup, PageError> {
    let subject = Subject::load(form).await?;
    let inputs = match form.action {
        Action::RegisterSchema => registration_inputs(form, &subject),
        Action::DeleteSchema => html! {
            (form.input("number", "Version", "Default: all versions"))
            (form.select("permanent", "Deletion", &[("false", "Soft"), ("true", "Permanent, after a soft deletion")]))
        },
        _ => form.select(
            "level",
            "Compatibility level",
            &LEVELS.map(|level| (level, level)),
        ),
    };
    let preview = match form.wants_preview() {
        true => preview_or_error(Box::pin(preview(form, subject)).await),
        false => html! {},
    };
    Ok(html! { (form.preview_form(inputs)) (preview) })
}

/// Renders on a blocking thread, because comparing schemas takes time.
async fn render(
    form: Form<'_>,
    work: impl FnOnce() -> Result<Markup, String> + Send + 'static,
) -> Result<Markup, PageError> {
    let permit = Arc::clone(&form.viewer.state().readers)
        .acquire_owned()
        .await;
    let task = spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    task.await
        .map_err(|_| PageError::Internal)?
        .map_err(PageError::BadRequest)
}

async fn preview(form: Form<'_>, subject: Subject) -> Result<Markup, PageError> {
    permissions::enforce_named(form)?;
    let (state, (request, _)) = (form.viewer.state(), request(form, &subject)?);
    let (pin, level, values) = (subject.pin(), subject.level(), form.fields.values.clone());
    let outcome = state
        .services
        .registry
        .dry_run(state.node()?, form.viewer.caller(), request)
        .await;
    let content = match (form.action, outcome) {
        (Action::RegisterSchema, Err(error)) if error.status() == 409 => {
            let explain = move || {
                Ok(problem_list(
                    level,
                    &find_problems(&subject.view, &subject.name, &values)?,
                ))
            };
            let problems = render(form, explain).await?;
            return Ok(html! { div id="preview" role="alert" { (problems) } });
        }
        (_, Err(error)) => return Err(page_error(error)),
        (Action::RegisterSchema, Ok(false)) => {
            return Err(PageError::Conflict(format!(
                "subject {} already has this schema",
                subject.name
            )));
        }
        (Action::RegisterSchema, Ok(true)) => {
            let describe = move || {
                let new = submitted(&values)?;
                Ok(html! { @if let Some(latest) = subject.latest() {
                    p { "The schema satisfies the level " (level) ". It differs from version " (latest.version) " as follows." }
                    (differences(&diff(&stored(&subject.name, latest), &new)))
                } @else {
                    p { "The schema is valid. Subject " strong { (subject.name) } " is created in the built-in registry." }
                } })
            };
            render(form, describe).await?
        }
        (Action::DeleteSchema, Ok(_)) => deletion(form, &subject)?,
        (_, Ok(_)) => html! {
            p { "The level changes from " (level) " to " strong { (form.fields.trimmed("level")) } ". Existing versions are not checked again." }
        },
    };
    Ok(form.confirmation(&[(VERSION, &pin)], content))
}

fn deletion(form: Form<'_>, subject: &Subject) -> Result<Markup, PageError> {
    let number = form.fields.number::<i32>("number", "version")?;
    let is_selected = |version: &&VersionSummary| {
        version.deleted == is_permanent(form)
            && number.is_none_or(|number| number == version.version)
    };
    Ok(html! {
        div.wide.scroll { table {
            thead { tr { th { "Version to delete" } th { "Schema id" } } }
            tbody { @for version in subject.versions.iter().filter(is_selected) { tr { td { (version.version) } td { (version.id) } } } }
        } }
        @if is_permanent(form) {
            (warning("Records with these schema ids can no longer be decoded, unless another subject has the same schema."))
            (form.typed_name())
        } @else {
            (warning("Existing records remain readable. Producers that look up these versions fail, or register them again."))
        }
    })
}

pub(super) async fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    let subject = Subject::load(form).await?;
    form.fields.require_version(&subject.pin())?;
    if is_permanent(form) {
        form.fields.require_typed_name()?;
    }
    let (request, details) = request(form, &subject)?;
    Ok(Change {
        effect: Effect::Registry(request),
        details,
    })
}

pub(super) async fn execute(form: Form<'_>, request: ChangeRequest) -> Result<(), PageError> {
    let state = form.viewer.state();
    let outcome = state
        .services
        .registry
        .apply(state.node()?, form.viewer.caller(), request)
        .await;
    outcome.map_err(page_error)
}
