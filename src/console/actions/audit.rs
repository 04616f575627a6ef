//! Describes an action for the audit log. `net/http_audit.rs` adds the user, the address and the outcome.

use super::action::Action;
use super::apply::{Change, Effect};
use super::bulk::MAX_SELECTED;
use super::forms::Form;
use dohle_audit_events::http::Description;
use dohle_audit_events::{Value, redaction};
use dohle_base::url_credentials;
use dohle_net::http_audit;
use dohle_runtime::clients::audit_trail::Watch;

/// `change` is `None` until the form has been validated. The raw form fields are never recorded, because they can contain a password.
pub(super) fn describe(form: Form<'_>, change: Option<&Change>) {
    http_audit::describe_change(|| {
        let names = form.object_names();
        let name = Some(names.as_str()).filter(|name| !name.is_empty());
        Description {
            action: form.action.slug().to_owned(),
            resource: (resource_type(form.action), name.map(str::to_owned)),
            request: change.map_or(Value::Null, |change| request(form.action, change)),
        }
    });
}

/// Notes the old and new configs of a topic. The console changes them as a Kafka client, so this request's trail does not see the command.
pub(super) fn watch(form: Form<'_>) -> Vec<Watch<'_>> {
    let topics = match form.action {
        Action::ConfigureTopic => vec![form.name()],
        Action::ConfigureTopics => form.fields.selected(),
        _ => Vec::new(),
    };
    topics
        .into_iter()
        .take(MAX_SELECTED)
        .filter_map(|topic| Watch::topic(form.viewer.state().ensemble().ok()?, topic))
        .collect()
}

fn resource_type(action: Action) -> &'static str {
    match action {
        Action::CreateTopic
        | Action::ConfigureTopic
        | Action::AddPartitions
        | Action::EmptyTopic
        | Action::DeleteTopic
        | Action::ChangeReplicas
        | Action::CopyRecords
        | Action::ConfigureTopics
        | Action::EmptyTopics
        | Action::DeleteTopics => "TOPIC",
        Action::ResetOffsets
        | Action::DeleteGroup
        | Action::DeleteOffsets
        | Action::ResetGroups
        | Action::DeleteGroups => "GROUP",
        Action::PauseBalancing | Action::ResumeBalancing => "CLUSTER",
        Action::GrantAccess | Action::AddAcl | Action::DeleteAcl => "ACL",
        Action::SetUser | Action::DeleteUser => "USER",
        Action::SetQuota | Action::DeleteQuota => "QUOTA",
        Action::DrainBroker | Action::CancelDrain => "NODE",
        Action::CreateLink | Action::PromoteLink | Action::CancelPromotion => "LINK",
    }
}

fn request(action: Action, change: &Change) -> Value {
    if let Effect::Each(changes) = &change.effect {
        let each = changes.iter().map(|(name, change)| {
            Value::Object(vec![
                ("name", Value::Text(name.clone())),
                ("request", request(action.single(), change)),
            ])
        });
        return Value::Object(vec![("changes", Value::List(each.collect()))]);
    }
    if let Effect::TopicOptions(options) = &change.effect {
        let configs = options.iter().map(|(name, value)| {
            let shown = |value: &str| Value::Text(redaction::config_value(name, value));
            Value::Object(vec![
                ("name", Value::Text(redaction::config_name(name))),
                ("value", value.as_deref().map_or(Value::Null, shown)),
            ])
        });
        return Value::Object(vec![("configs", Value::List(configs.collect()))]);
    }
    let summary = match action {
        Action::CreateLink => url_credentials::hide(&change.details),
        _ => change.details.clone(),
    };
    Value::Object(vec![("summary", Value::Text(summary))])
}
