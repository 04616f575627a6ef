//! Registers and deletes schemas, and sets a subject's compatibility level. Each form becomes a request of the registry's API, and its preview is a
//! dry run of that request.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use maud::{Html, html};
use serde_json::json;

use super::{
    SECTION, differences, find_problems, path, problem_list, reference_lines, stored, subject_of,
    submitted,
};
use crate::changes::ChangeRequest;
use crate::{Error, SchemaRegistry, VersionSummary, View};
use dohle_client::ClientError;
use dohle_pages::Viewer;
use dohle_pages::actions::{Action, Actions, Change, Effect, Form, Kind};
use dohle_pages::components::{preview_or_error, warning};
use dohle_pages::fields::{Fields, VERSION, version_of};
use dohle_pages::response::PageError;
use dohle_registry_client::{diff, encode, readable};
use dohle_registry_formats::Format;
use dohle_security::Operation;

const LEVELS: [&str; 7] = [
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
];

pub(super) const REGISTER: Action = Action {
    slug: "register-schema",
    label: "Register schema",
    notice: "The schema was registered under subject NAME.",
    section: SECTION,
    resource_type: "SUBJECT",
    kind: Kind::Upload,
};
pub(super) const SET_COMPATIBILITY: Action = Action {
    slug: "set-compatibility",
    label: "Set compatibility",
    notice: "The compatibility level of subject NAME was set.",
    section: SECTION,
    resource_type: "SUBJECT",
    kind: Kind::Update,
};
pub(super) const DELETE: Action = Action {
    slug: "delete-schema",
    label: "Delete versions",
    notice: "The versions of subject NAME were deleted.",
    section: SECTION,
    resource_type: "SUBJECT",
    kind: Kind::Delete,
};

impl Actions for SchemaRegistry {
    fn list(&self) -> &'static [Action] {
        &[REGISTER, SET_COMPATIBILITY, DELETE]
    }

    fn authorize(
        &self,
        action: &Action,
        viewer: &dyn Viewer,
        name: &str,
    ) -> Option<Result<(), PageError>> {
        Some(authorize(action, viewer, name))
    }

    fn path_before(&self, action: &Action, name: &str) -> String {
        match *action {
            REGISTER => SECTION.to_owned(),
            _ => path(name),
        }
    }

    fn path_after(&self, action: &Action, fields: &Fields) -> String {
        match *action {
            DELETE if is_permanent(fields) => SECTION.to_owned(),
            _ => path(fields.name()),
        }
    }

    fn render<'a>(
        &'a self,
        action: &'a Action,
        form: &'a dyn Form,
    ) -> BoxFuture<'a, Result<Html, PageError>> {
        Box::pin(page(self, action, form))
    }

    fn prepare<'a>(
        &'a self,
        action: &'a Action,
        form: &'a dyn Form,
    ) -> BoxFuture<'a, Result<Change, PageError>> {
        Box::pin(prepare(self, action, form))
    }
}

/// The registry authorizes the complete request again, including its references.
fn authorize(action: &Action, viewer: &dyn Viewer, name: &str) -> Result<(), PageError> {
    let (operation, permission) = match *action {
        REGISTER => (Operation::Write, "Write on the subject or its topic"),
        DELETE => (Operation::Delete, "Delete on the subject or its topic"),
        _ => (
            Operation::AlterConfigs,
            "AlterConfigs on the subject or its topic",
        ),
    };
    let (node, subject) = (viewer.node()?, subject_of(name));
    if name.is_empty() {
        let allowed = viewer.may_on_any_topic(node, operation).then_some(());
        return allowed.ok_or(PageError::Forbidden(permission));
    }
    if subject.is_empty() {
        return Err(PageError::BadRequest(
            "enter a subject after the context".to_owned(),
        ));
    }
    let require = |operation, permission| {
        let allowed =
            SchemaRegistry::allows(node, viewer.caller(), operation, &subject).then_some(());
        allowed.ok_or(PageError::Forbidden(permission))
    };
    require(operation, permission)?;
    require(Operation::Describe, "Describe on the subject or its topic")
}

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
    async fn load(
        registry: &SchemaRegistry,
        action: &Action,
        form: &dyn Form,
    ) -> Result<Self, PageError> {
        let (viewer, name) = (form.viewer(), subject_of(form.fields().name()));
        let view = registry
            .view(viewer.node()?, viewer.caller())
            .await
            .map_err(page_error)?;
        // The registry would change another subject than the previewed one.
        if *action != SET_COMPATIBILITY && view.is_alias(&name) {
            return Err(PageError::Conflict(format!(
                "subject {name} is an alias; use the subject that it refers to"
            )));
        }
        let versions = view.versions(&name);
        if versions.is_empty() && *action != REGISTER {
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

fn is_permanent(fields: &Fields) -> bool {
    fields.exact("permanent") == "true"
}

/// The request, and its description for the logs.
fn request(
    action: &Action,
    fields: &Fields,
    subject: &Subject,
) -> Result<(ChangeRequest, String), PageError> {
    let name = encode(&subject.name);
    let (method, target, body) = match (action, fields.trimmed("level")) {
        (&REGISTER, _) => {
            let schema = submitted(&fields.values)
                .map_err(|error| PageError::BadRequest(error.to_string()))?;
            let normalize = fields.exact("normalize") == "true";
            (
                "POST",
                format!("/subjects/{name}/versions?normalize={normalize}"),
                json!(schema),
            )
        }
        (&DELETE, _) => {
            let version = fields.number::<u32>("number", "version")?;
            let suffix = version.map_or_else(String::new, |number| format!("/versions/{number}"));
            (
                "DELETE",
                format!(
                    "/subjects/{name}{suffix}?permanent={}",
                    is_permanent(fields)
                ),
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

fn registration_inputs(form: &dyn Form, subject: &Subject) -> Html {
    let latest = subject
        .latest()
        .map(|version| stored(&subject.name, version))
        .unwrap_or_default();
    let format = form.fields().get("format").unwrap_or(latest.format_name());
    let text = form
        .fields()
        .get("schema")
        .map_or_else(|| readable(&latest), str::to_owned);
    let references = form
        .fields()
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

async fn page(
    registry: &SchemaRegistry,
    action: &Action,
    form: &dyn Form,
) -> Result<Html, PageError> {
    let subject = Subject::load(registry, action, form).await?;
    let inputs = match *action {
        REGISTER => registration_inputs(form, &subject),
        DELETE => html! {
            (form.input("number", "Version", "Default: all versions"))
            (form.select("permanent", "Deletion", &[("false", "Soft"), ("true", "Permanent, after a soft deletion")]))
        },
        _ => form.select(
            "level",
            "Compatibility level",
            &LEVELS.map(|level| (level, level)),
        ),
    };
    let preview = match form.fields().get("preview").is_some() {
        true => preview_or_error(Box::pin(preview(registry, action, form, subject)).await),
        false => html! {},
    };
    Ok(html! { (form.preview_form(inputs)) (preview) })
}

async fn preview(
    registry: &SchemaRegistry,
    action: &Action,
    form: &dyn Form,
    subject: Subject,
) -> Result<Html, PageError> {
    form.authorize_name()?;
    let (viewer, (request, _)) = (form.viewer(), request(action, form.fields(), &subject)?);
    let (pin, level, values) = (subject.pin(), subject.level(), form.fields().values.clone());
    let outcome = registry
        .dry_run(viewer.node()?, viewer.caller(), request)
        .await;
    let content = match (action, outcome) {
        (&REGISTER, Err(error)) if error.status() == 409 => {
            let explain = move || -> Result<Html, PageError> {
                let problems = find_problems(&subject.view, &subject.name, &values)
                    .map_err(|error| PageError::BadRequest(error.to_string()))?;
                Ok(problem_list(level, &problems))
            };
            let problems = viewer.render_blocking(Box::new(explain)).await?;
            return Ok(html! { div id="preview" role="alert" { (problems) } });
        }
        (_, Err(error)) => return Err(page_error(error)),
        (&REGISTER, Ok(false)) => {
            return Err(PageError::Conflict(format!(
                "subject {} already has this schema",
                subject.name
            )));
        }
        (&REGISTER, Ok(true)) => {
            let describe = move || -> Result<Html, PageError> {
                let new =
                    submitted(&values).map_err(|error| PageError::BadRequest(error.to_string()))?;
                Ok(html! { @if let Some(latest) = subject.latest() {
                    p { "The schema satisfies the level " (level) ". It differs from version " (latest.version) " as follows." }
                    (differences(&diff(&stored(&subject.name, latest), &new)))
                } @else {
                    p { "The schema is valid. Subject " strong { (subject.name) } " is created in the built-in registry." }
                } })
            };
            viewer.render_blocking(Box::new(describe)).await?
        }
        (&DELETE, Ok(_)) => deletion(form, &subject)?,
        (_, Ok(_)) => html! {
            p { "The level changes from " (level) " to " strong { (form.fields().trimmed("level")) } ". Existing versions are not checked again." }
        },
    };
    Ok(form.confirmation(&[(VERSION, &pin)], content))
}

fn deletion(form: &dyn Form, subject: &Subject) -> Result<Html, PageError> {
    let number = form.fields().number::<i32>("number", "version")?;
    let is_selected = |version: &&VersionSummary| {
        version.deleted == is_permanent(form.fields())
            && number.is_none_or(|number| number == version.version)
    };
    Ok(html! {
        div.wide.scroll { table {
            thead { tr { th { "Version to delete" } th { "Schema id" } } }
            tbody { @for version in subject.versions.iter().filter(is_selected) { tr { td { (version.version) } td { (version.id) } } } }
        } }
        @if is_permanent(form.fields()) {
            (warning("Records with these schema ids can no longer be decoded, unless another subject has the same schema."))
            (form.typed_name())
        } @else {
            (warning("Existing records remain readable. Producers that look up these versions fail, or register them again."))
        }
    })
}

async fn prepare(
    registry: &SchemaRegistry,
    action: &Action,
    form: &dyn Form,
) -> Result<Change, PageError> {
    let subject = Subject::load(registry, action, form).await?;
    form.fields().require_version(&subject.pin())?;
    if *action == DELETE && is_permanent(form.fields()) {
        form.fields().require_typed_name()?;
    }
    let (request, details) = request(action, form.fields(), &subject)?;
    let (registry, viewer) = (registry.clone(), form.viewer());
    let (node, caller) = (Arc::clone(viewer.node()?), viewer.caller().clone());
    let apply = async move {
        let outcome = registry.apply(&node, &caller, request).await;
        outcome.map_err(page_error)
    };
    Ok(Change {
        effect: Effect::Custom(Box::pin(apply)),
        details,
    })
}
