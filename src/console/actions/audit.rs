//! Describes an action for the audit log. `net/http_audit.rs` adds the user, the address and the outcome.

use super::action::Action;
use super::apply::{Change, Effect};
use super::forms::Form;
use dohle_audit_events::http::Description;
use dohle_audit_events::{Value, redaction};
use dohle_base::url_credentials;
use dohle_net::http_audit;

/// `change` is `None` until the form has been validated. The raw form fields are never recorded, because they can contain a password.
pub(super) fn describe(form: Form<'_>, change: Option<&Change>) {
    http_audit::describe_change(|| {
        let name = Some(form.name()).filter(|name| !name.is_empty());
        Description {
            action: form.action.slug().to_owned(),
            resource: (resource_type(form.action), name.map(str::to_owned)),
            request: change.map_or(Value::Null, |change| request(form.action, change)),
        }
    });
}

fn resource_type(action: Action) -> &'static str {
    match action {
        Action::CreateTopic
        | Action::ConfigureTopic
        | Action::AddPartitions
        | Action::EmptyTopic
        | Action::DeleteTopic => "TOPIC",
        Action::ResetOffsets | Action::DeleteGroup => "GROUP",
        Action::GrantAccess | Action::AddAcl | Action::DeleteAcl => "ACL",
        Action::SetUser | Action::DeleteUser => "USER",
        Action::SetQuota | Action::DeleteQuota => "QUOTA",
        Action::DrainBroker | Action::CancelDrain => "NODE",
        Action::CreateLink | Action::PromoteLink | Action::CancelPromotion => "LINK",
    }
}

fn request(action: Action, change: &Change) -> Value {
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
