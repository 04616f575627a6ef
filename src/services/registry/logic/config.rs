//! Compatibility levels, modes, and the other settings of a scope.

use dohle_registry_formats::Strictness;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::Error;
use crate::content::Metadata;
use crate::rules::RuleSet;

/// The fields of `Config` in JSON.
const SETTINGS: [&str; 12] = [
    "alias",
    "normalize",
    "validateFields",
    "validateNewSchemas",
    "validateRules",
    "compatibilityLevel",
    "compatibilityPolicy",
    "compatibilityGroup",
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
];
const STRICT: &str = "STRICT";

/// Fails if a field of a request to `/config` would have no effect.
pub fn check_setting(scope: &str, name: &str, value: &Value) -> Result<(), Error> {
    let cause = match name {
        _ if value.is_null() => return Ok(()),
        "compatibilityPolicy" if !is_strict(value) => "supports only the value STRICT",
        "alias" if crate::names::is_context(scope) && value != "" => "applies only to a subject",
        _ if name == "compatibility" || SETTINGS.contains(&name) => return Ok(()),
        _ => return Err(Error::unsupported("setting", name)),
    };
    Err(Error::not_permitted(format!(
        "The setting '{name}' {cause}. Remove it from the request."
    )))
}

/// Whether a field is meant as a setting, including a misspelled or unsupported one. Other fields, such as `subject`, are harmless.
pub(crate) fn resembles_setting(name: &str) -> bool {
    const MAX_NAME_BYTES: usize = 64;
    const MAX_TYPOS: usize = 2;
    let others = ["compatibility", "aliasForDeks", "ruleSet"];
    let is_near = |known: &&str| {
        strsim::osa_distance(&known.to_ascii_lowercase(), &name.to_ascii_lowercase()) <= MAX_TYPOS
    };
    name.len() <= MAX_NAME_BYTES
        && (name.ends_with("Rules")
            || name == "rules"
            || SETTINGS.iter().chain(&others).any(is_near))
}

fn is_strict(policy: &Value) -> bool {
    policy
        .as_str()
        .is_some_and(|name| name.eq_ignore_ascii_case(STRICT))
}

/// Drops any other policy that another registry has stored, so that the API reports only settings that are in effect.
fn strict_policy<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    Value::deserialize(input).map(|policy| is_strict(&policy).then(|| STRICT.to_owned()))
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "NONE",
            Self::Backward => "BACKWARD",
            Self::BackwardTransitive => "BACKWARD_TRANSITIVE",
            Self::Forward => "FORWARD",
            Self::ForwardTransitive => "FORWARD_TRANSITIVE",
            Self::Full => "FULL",
            Self::FullTransitive => "FULL_TRANSITIVE",
        }
    }

    pub(crate) fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    pub(crate) fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    pub(crate) fn is_transitive(self) -> bool {
        matches!(
            self,
            Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive
        )
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Mode {
    #[default]
    Readwrite,
    Readonly,
    /// Read-only, whatever the modes of the subjects are.
    ReadonlyOverride,
    Import,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) alias: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) normalize: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) validate_fields: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) validate_new_schemas: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) validate_rules: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) compatibility_level: Option<Level>,
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "strict_policy"
    )]
    pub(crate) compatibility_policy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) compatibility_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) override_metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_rule_set: Option<RuleSet>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) override_rule_set: Option<RuleSet>,
}

impl Config {
    /// Takes the missing fields from `base`.
    pub(crate) fn or(self, base: Self) -> Self {
        Self {
            alias: self.alias.or(base.alias),
            normalize: self.normalize.or(base.normalize),
            validate_fields: self.validate_fields.or(base.validate_fields),
            validate_rules: self.validate_rules.or(base.validate_rules),
            compatibility_level: self.compatibility_level.or(base.compatibility_level),
            compatibility_group: self.compatibility_group.or(base.compatibility_group),
            default_metadata: self.default_metadata.or(base.default_metadata),
            override_metadata: self.override_metadata.or(base.override_metadata),
            default_rule_set: self.default_rule_set.or(base.default_rule_set),
            override_rule_set: self.override_rule_set.or(base.override_rule_set),
            validate_new_schemas: self.validate_new_schemas.or(base.validate_new_schemas),
            compatibility_policy: self.compatibility_policy.or(base.compatibility_policy),
        }
    }

    /// Unsets settings by their names in JSON.
    pub(crate) fn without(&self, names: &[String]) -> Result<Self, Error> {
        let unset = || {
            let mut fields: Map<String, Value> =
                serde_json::from_str(&crate::response::json(self))?;
            fields.retain(|name, _| !names.contains(name));
            serde_json::from_value(Value::Object(fields))
        };
        unset().map_err(|cause| {
            Error::not_permitted(format!(
                "The stored config cannot be changed ({cause}). Delete it first."
            ))
        })
    }

    /// The default and the override rule set. An empty one only hides that of the enclosing scope, and must not change any id.
    pub(crate) fn rule_sets(&self) -> [Option<&RuleSet>; 2] {
        [
            self.default_rule_set.as_ref(),
            self.override_rule_set.as_ref(),
        ]
        .map(|rules| rules.filter(|rules| !rules.is_empty()))
    }

    pub(crate) fn has_rules(&self) -> bool {
        self.rule_sets().iter().any(Option::is_some)
    }

    pub(crate) fn strictness(&self) -> Strictness {
        match self.validate_new_schemas {
            Some(false) => Strictness::Relaxed,
            _ => Strictness::New,
        }
    }

    pub(crate) fn level(&self) -> Level {
        self.compatibility_level.unwrap_or_default()
    }
}
