//! Rule sets: the conditions, transformations and migrations that clients run. The registry never runs a rule.
//!
//! Any JSON is read as a rule set and served with its unknown fields, because another registry may have stored it, and a client that misses a rule
//! can write plain text. Only `check` rejects anything.

use std::collections::BTreeSet;

use dohle_base::cold::{ColdSort, CollectMap};
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value, json};

use crate::Error;
use crate::decide::MAX_SETTINGS_BYTES;

const MIGRATION: &str = "migrationRules";
/// In the order in which the GUID hashes them, as are `RULE_FIELDS`.
const PHASES: [&str; 3] = [MIGRATION, "domainRules", "encodingRules"];
const RULE_FIELDS: [&str; 11] = [
    "name",
    "doc",
    "kind",
    "mode",
    "type",
    "tags",
    "params",
    "expr",
    "onSuccess",
    "onFailure",
    "disabled",
];
const ENABLE_AT: &str = "enableAt";
const MAX_NAME_CHARS: usize = 256;

/// Kept as text, which takes a fraction of the memory of a JSON tree.
#[derive(Debug, Clone, Deserialize)]
#[serde(from = "Box<RawValue>")]
pub(crate) struct RuleSet(Box<RawValue>);

impl From<Box<RawValue>> for RuleSet {
    /// Adds the default kind and mode of each rule, because not every client has these defaults.
    fn from(text: Box<RawValue>) -> Self {
        // An oversized text is not parsed, because its tree could fill the memory before `check` rejects it.
        let parsed = (text.get().len() <= MAX_SETTINGS_BYTES)
            .then(|| serde_json::from_str::<Value>(text.get()));
        let Some(Ok(mut tree)) = parsed else {
            return Self(text);
        };
        for phase in PHASES {
            let rules = tree.get_mut(phase).and_then(Value::as_array_mut);
            for rule in rules.into_iter().flatten().filter_map(Value::as_object_mut) {
                for (name, default) in [("kind", "TRANSFORM"), ("mode", "WRITEREAD")] {
                    if rule.get(name).is_none_or(Value::is_null) {
                        rule.insert(name.to_owned(), default.into());
                    }
                }
                let parameters = rule.get_mut("params").and_then(Value::as_object_mut);
                for value in parameters.into_iter().flat_map(Map::values_mut) {
                    if value.is_number() || value.is_boolean() {
                        *value = value.to_string().into();
                    }
                }
            }
        }
        Self(to_raw_value(&tree).unwrap_or(text))
    }
}

impl Serialize for RuleSet {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(output)
    }
}

/// Ignores the order of tags, and whether an unset field is written out. Clients differ in both.
impl PartialEq for RuleSet {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get() || self.reduced() == other.reduced()
    }
}

impl Eq for RuleSet {}

fn rules<'a>(tree: &'a Value, phase: &str) -> &'a [Value] {
    tree.get(phase)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object
        .get(field)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

fn reduce(value: &mut Value) {
    match value {
        Value::Array(items) if items.iter().all(Value::is_string) => {
            items.cold_sort_by(|a, b| a.as_str().cmp(&b.as_str()));
            items.dedup();
        }
        Value::Array(items) => items.iter_mut().for_each(reduce),
        Value::Object(fields) => fields.retain(|_, field| {
            reduce(field);
            is_set(field)
        }),
        _ => {}
    }
}

/// Whether a field differs from the values that clients send for an unset one.
fn is_set(value: &Value) -> bool {
    ![Value::Null, json!(false), json!([]), json!({})].contains(value)
}

/// Whether a rule set has an enabled encryption rule. A writer that runs no rules would store plain text.
pub fn has_encryption_rule(rule_set: &Value) -> bool {
    let mut all = PHASES.iter().flat_map(|phase| rules(rule_set, phase));
    all.any(|rule| {
        text(rule, "type").starts_with("ENCRYPT") && !rule.get("disabled").is_some_and(is_set)
    })
}

impl RuleSet {
    pub fn encrypts(&self) -> bool {
        has_encryption_rule(&self.tree())
    }

    fn tree(&self) -> Value {
        serde_json::from_str(self.0.get()).unwrap_or_default()
    }

    fn reduced(&self) -> Value {
        let mut tree = self.tree();
        reduce(&mut tree);
        tree
    }

    pub fn size_bytes(&self) -> usize {
        self.0.get().len()
    }

    pub fn is_empty(&self) -> bool {
        self.reduced() == json!({})
    }

    pub fn has_type(&self, wanted: &str) -> bool {
        let tree = self.tree();
        PHASES
            .iter()
            .flat_map(|phase| rules(&tree, phase))
            .any(|rule| text(rule, "type") == wanted)
    }

    /// Adds the rule set to a GUID as Confluent's registry does.
    pub fn add_to_guid(&self, hash: &mut Md5) {
        let tree = self.reduced();
        let all = PHASES.iter().flat_map(|phase| rules(&tree, phase));
        let fields = all.flat_map(|rule| RULE_FIELDS.iter().filter_map(|name| rule.get(name)));
        hash.update([1_u8]);
        for field in fields.chain(tree.get(ENABLE_AT)) {
            match field {
                Value::String(text) => hash.update(text),
                Value::Array(tags) => tags
                    .iter()
                    .filter_map(Value::as_str)
                    .for_each(|tag| hash.update(tag)),
                Value::Object(parameters) => {
                    let mut parameters = Vec::from_iter(parameters.iter());
                    parameters.cold_sort_by_key(|(name, _)| *name);
                    for (name, value) in parameters {
                        hash.update(name);
                        hash.update(value.as_str().unwrap_or_default());
                    }
                }
                _ => hash.update([1_u8]),
            }
        }
    }

    /// The rules of a later layer run after those of an earlier one, and replace those with the same name.
    pub fn merge(layers: [Option<&Self>; 3]) -> Option<Self> {
        layers
            .into_iter()
            .flatten()
            .cloned()
            .reduce(|earlier, later| {
                let (Value::Object(mut merged), Value::Object(added)) =
                    (earlier.tree(), later.tree())
                else {
                    return later;
                };
                for (name, value) in added {
                    match (merged.get_mut(&name), value) {
                        (_, Value::Null) => {}
                        (Some(Value::Array(kept)), Value::Array(rules)) => {
                            let names: BTreeSet<&str> =
                                rules.iter().map(|rule| text(rule, "name")).collect_set();
                            kept.retain(|rule| !names.contains(text(rule, "name")));
                            kept.extend(rules);
                        }
                        (_, value) => drop(merged.insert(name, value)),
                    }
                }
                to_raw_value(&merged).map_or(later, Self)
            })
    }

    /// Checks that clients can read the rule set. `is_strict` also rejects likely mistakes (`validateRules`). `field` names the rule set in the error.
    pub fn check(&self, field: &str, is_strict: bool) -> Result<(), Error> {
        self.check_size(field)?;
        check_set(&self.tree(), is_strict).map_err(|cause| invalid(field, cause))
    }

    pub fn check_size(&self, field: &str) -> Result<(), Error> {
        match self.size_bytes() {
            0..=MAX_SETTINGS_BYTES => Ok(()),
            _ => Err(invalid(field, RuleError::TooLarge)),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum RuleError {
    #[error("its size exceeds the limit of {MAX_SETTINGS_BYTES} bytes")]
    TooLarge,
    #[error("expected a JSON object")]
    NotObject,
    #[error("'{field:.60}' must be {expected}")]
    InvalidField { field: String, expected: String },
    #[error("unknown field '{0:.60}'; correct it, or set validateRules to false")]
    UnknownField(String),
    #[error("rule '{name:.60}' in {phase}: {cause}")]
    InRule {
        name: String,
        phase: &'static str,
        cause: Box<Self>,
    },
}

fn invalid(field: &str, cause: RuleError) -> Error {
    Error::new(42210, format!("Invalid {field}: {cause}."))
}

fn require(condition: bool, field: &str, expected: &str) -> Result<(), RuleError> {
    condition
        .then_some(())
        .ok_or_else(|| RuleError::InvalidField {
            field: field.to_owned(),
            expected: expected.to_owned(),
        })
}

fn require_one_of(field: &str, value: &Value, choices: &[&str]) -> Result<(), RuleError> {
    let is_known = value.as_str().is_some_and(|value| choices.contains(&value));
    require(is_known, field, &format!("one of {}", choices.join(", ")))
}

/// The fields that are not null.
fn fields(object: &Value) -> Result<impl Iterator<Item = (&str, &Value)>, RuleError> {
    let fields = object.as_object().ok_or(RuleError::NotObject)?.iter();
    Ok(fields
        .filter(|(_, value)| !value.is_null())
        .map(|(name, value)| (name.as_str(), value)))
}

fn check_set(tree: &Value, is_strict: bool) -> Result<(), RuleError> {
    for (name, value) in fields(tree)? {
        match name {
            ENABLE_AT => {
                require_one_of(name, value, &["ALL", "CLIENT", "GATEWAY", "SERVER", "NONE"])?
            }
            _ if PHASES.contains(&name) => require(value.is_array(), name, "a list of rules")?,
            _ if is_strict => return Err(RuleError::UnknownField(name.to_owned())),
            _ => {}
        }
    }
    let mut names = BTreeSet::new();
    for phase in PHASES {
        for rule in rules(tree, phase) {
            let name = text(rule, "name");
            check_rule(rule, phase, is_strict)
                .and_then(|()| require(names.insert(name) || !is_strict, "name", "unique"))
                .map_err(|cause| RuleError::InRule {
                    name: name.to_owned(),
                    phase,
                    cause: Box::new(cause),
                })?;
        }
    }
    Ok(())
}

fn check_rule(rule: &Value, phase: &str, is_strict: bool) -> Result<(), RuleError> {
    for (name, value) in fields(rule)? {
        match name {
            "kind" => require_one_of(name, value, &["TRANSFORM", "CONDITION"])?,
            "mode" if phase == MIGRATION => {
                require_one_of(name, value, &["UPGRADE", "DOWNGRADE", "UPDOWN"])?
            }
            "mode" => require_one_of(name, value, &["WRITE", "READ", "WRITEREAD"])?,
            "tags" => require(
                value
                    .as_array()
                    .is_some_and(|tags| tags.iter().all(Value::is_string)),
                name,
                "a list of strings",
            )?,
            "params" => require(
                value
                    .as_object()
                    .is_some_and(|all| all.values().all(Value::is_string)),
                name,
                "an object of strings",
            )?,
            "disabled" => require(value.is_boolean(), name, "true or false")?,
            _ if RULE_FIELDS.contains(&name) => require(value.is_string(), name, "a string")?,
            _ if is_strict => return Err(RuleError::UnknownField(name.to_owned())),
            _ => {}
        }
    }
    for name in ["name", "type"] {
        require(!text(rule, name).is_empty(), name, "set")?;
    }
    if !is_strict {
        return Ok(());
    }
    let name = text(rule, "name");
    let is_identifier = name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name
            .chars()
            .all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'))
        && name.chars().count() <= MAX_NAME_CHARS;
    require(
        is_identifier,
        "name",
        &format!(
            "at most {MAX_NAME_CHARS} letters, digits, '_' and '-', starting with a letter or '_'"
        ),
    )?;
    let has_two_directions = ["WRITEREAD", "UPDOWN"].contains(&text(rule, "mode"));
    for action in ["onSuccess", "onFailure"] {
        require(
            has_two_directions || !text(rule, action).contains(','),
            action,
            "a single action, unless the mode is WRITEREAD or UPDOWN",
        )?;
    }
    Ok(())
}
