//! The part of the state that a change can affect, for comparison in the audit log.

use serde_json::{Map, Value, json};

use crate::{Change, State};

impl Change {
    /// The subject or scope. `None` if `State::audited_fields` does not show the effect of this change.
    pub fn audited_scope(&self) -> Option<&str> {
        match self {
            Self::Register(submission) => Some(&submission.subject),
            Self::DeleteVersion { subject, .. } | Self::DeleteSubject { subject, .. } => {
                Some(subject)
            }
            Self::SetConfig { scope, .. }
            | Self::DeleteConfig { scope, .. }
            | Self::SetMode { scope, .. }
            | Self::DeleteMode { scope, .. } => Some(scope),
            _ => None,
        }
    }
}

impl State {
    /// The scope's own settings and versions, without schema texts.
    pub fn audited_fields(&self, scope: &str) -> Map<String, Value> {
        let mut fields = match self.configs.get(scope).map(|config| json!(**config)) {
            Some(Value::Object(settings)) => settings,
            _ => Map::new(),
        };
        fields.extend(
            self.modes
                .get(scope)
                .map(|mode| ("mode".to_owned(), json!(mode))),
        );
        for version in self.versions_of(scope) {
            let deleted = if version.deleted {
                ", soft-deleted"
            } else {
                ""
            };
            fields.insert(
                format!("version {}", version.version),
                format!("id {}{deleted}", version.id).into(),
            );
        }
        fields
    }
}
