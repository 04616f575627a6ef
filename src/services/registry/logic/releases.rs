//! Recognizes the changes that a release before metadata format 8 would accept, but apply only in part.

use crate::config::Config;
use crate::{Change, State};

impl Change {
    /// The name of a feature that this change needs and that those releases lack.
    pub fn feature_of_format_8(&self, state: &State) -> Option<&'static str> {
        match self {
            Self::Register(submission) => {
                let (subject, own) = (&submission.subject, submission.body.rule_set.as_ref());
                let latest = state.version(subject, None, false);
                let has_rules = own.is_some_and(|rules| !rules.is_empty())
                    || latest.is_ok_and(|latest| latest.content.rule_set.is_some())
                    || state.config(subject).has_rules();
                has_rules.then_some("ruleSet")
            }
            Self::SetConfig {
                scope,
                config,
                unset,
            } => new_setting(config).or_else(|| {
                // The leader rewrites the whole config, so an older one would also drop the stored settings.
                let stored: &Config = state.configs.get(scope)?;
                let unsets = stored.without(unset).as_ref() != Ok(stored);
                new_setting(stored).or(unsets.then_some("null settings"))
            }),
            Self::DeleteMode { recursive, .. } => recursive.then_some("recursive"),
            _ => None,
        }
    }
}

fn new_setting(config: &Config) -> Option<&'static str> {
    [
        ("defaultRuleSet", config.default_rule_set.is_some()),
        ("overrideRuleSet", config.override_rule_set.is_some()),
        (
            "validateNewSchemas",
            config.validate_new_schemas == Some(false),
        ),
        ("validateFields", config.validate_fields == Some(true)),
    ]
    .into_iter()
    .find_map(|(name, is_used)| is_used.then_some(name))
}
