//! The effect of a request: for each resource that it touched, the fields whose values differ before and after it.
//!
//! An event is left out only if the request certainly changed nothing. If another change could have hidden the request's effect, the event is
//! written with an empty list.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::{Actor, Event, Kind, Outcome};
use crate::json::Value;
use crate::redaction::HIDDEN;
use dohle_base::cold::CollectMap;

/// A type and a name.
pub type Resource = (&'static str, String);

/// The fields of one resource at one time. A resource that does not exist has none.
#[derive(Default)]
pub struct State(BTreeMap<String, Field>);

#[derive(PartialEq)]
struct Field {
    shown: String,
    /// Compared, but never recorded.
    secret: Vec<u8>,
}

impl State {
    pub fn set(&mut self, field: impl ToString, value: impl ToString) {
        self.set_redacted(field, value.to_string(), &[]);
    }

    pub fn set_secret(&mut self, field: impl ToString, secret: &[u8]) {
        self.set_redacted(field, HIDDEN.to_owned(), secret);
    }

    pub fn set_redacted(&mut self, field: impl ToString, shown: String, secret: &[u8]) {
        let secret = secret.to_vec();
        self.0.insert(field.to_string(), Field { shown, secret });
    }
}

#[derive(Debug, Clone, Default)]
pub struct Changes {
    differences: BTreeMap<Resource, Vec<Value>>,
    /// The request may have had an effect that `differences` lacks.
    pub is_uncertain: bool,
}

impl Changes {
    pub fn compare(&mut self, resource: Resource, before: &State, after: &State) {
        let named = Value::Object(vec![
            ("type", Value::text(resource.0)),
            ("name", Value::text(&resource.1)),
        ]);
        let differences = self.differences.entry(resource).or_default();
        let fields: BTreeSet<&String> = before.0.keys().chain(after.0.keys()).collect_set();
        for field in fields {
            let (before, after) = (before.0.get(field), after.0.get(field));
            if before != after {
                let shown = |field: Option<&Field>| {
                    field.map_or(Value::Null, |field| Value::text(&field.shown))
                };
                differences.push(Value::Object(vec![
                    ("resource", named.clone()),
                    ("field", Value::text(field)),
                    ("before", shown(before)),
                    ("after", shown(after)),
                ]));
            }
        }
    }

    /// The part that concerns these resources.
    pub(crate) fn of(&self, resources: impl IntoIterator<Item = Resource>) -> Self {
        let found = resources
            .into_iter()
            .filter_map(|resource| self.differences.get_key_value(&resource));
        Self {
            differences: found
                .map(|(resource, found)| (resource.clone(), found.clone()))
                .collect_map(),
            is_uncertain: self.is_uncertain,
        }
    }

    /// Whether the request certainly changed nothing.
    pub(crate) fn is_no_op(&self) -> bool {
        !self.is_uncertain
            && !self.differences.is_empty()
            && self.differences.values().all(Vec::is_empty)
    }

    /// The field for an event's details. `None` if nothing was compared.
    pub(crate) fn detail(&self) -> Option<(&'static str, Value)> {
        let all = self.differences.values().flatten().cloned();
        (!self.differences.is_empty()).then(|| ("changes", Value::List(all.collect())))
    }

    /// One event per changed resource, for a change that no client requested. If the change was interrupted, the other resources may still change, so
    /// they get events with an unknown outcome.
    pub fn into_events(
        self,
        actor: &Actor,
        action: &str,
        is_interrupted: bool,
    ) -> impl Iterator<Item = Event> {
        self.differences
            .into_iter()
            .filter_map(move |((kind, name), differences)| {
                let outcome = match differences.is_empty() {
                    false => Outcome::Success,
                    true if is_interrupted => Outcome::Unknown,
                    true => return None,
                };
                let event = Event::new(Kind::Change, outcome, actor.clone(), action);
                let details = Value::Object(vec![("changes", Value::List(differences))]);
                Some(
                    event
                        .with_resource(kind, Some(&name))
                        .with_details(&details),
                )
            })
    }
}

/// Names a quota entity, such as `client-id=<default>,user=alice`.
pub fn quota_name<'a>(entity: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> String {
    let mut parts: Vec<String> = entity
        .map(|(kind, name)| format!("{kind}={}", name.unwrap_or("<default>")))
        .collect();
    parts.sort();
    parts.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn password_change(before: &[u8], after: &[u8]) -> Changes {
        let [before, after] = [before, after].map(|secret| {
            let mut state = State::default();
            state.set_secret("password", secret);
            state
        });
        let mut changes = Changes::default();
        changes.compare(("USER", "a".to_owned()), &before, &after);
        changes
    }

    #[test]
    fn only_a_certain_comparison_without_differences_is_a_no_op() {
        assert!(!Changes::default().is_no_op());
        assert!(!password_change(b"old", b"new").is_no_op());
        let mut same = password_change(b"old", b"old");
        assert!(same.is_no_op());
        assert!(!same.of([("USER", "b".to_owned())]).is_no_op());
        same.is_uncertain = true;
        assert!(!same.is_no_op());
    }

    #[test]
    fn an_interrupted_change_has_an_unknown_outcome() {
        let actor = Actor::default();
        let outcomes = [false, true].map(|is_interrupted| {
            let mut events =
                password_change(b"old", b"old").into_events(&actor, "", is_interrupted);
            events.next().map(|event| event.outcome)
        });
        assert_eq!(outcomes, [None, Some(Outcome::Unknown)]);
    }
}
