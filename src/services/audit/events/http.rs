//! Turns the facts about one HTTP request into events.
//!
//! A request with an unsafe HTTP method, such as POST, counts as a change unless its handler declares otherwise, so a new route is audited without
//! any code of its own. Request and response bodies are never recorded.

use crate::changes::Changes;
use crate::event::{Actor, Event, Kind, Outcome, Via};
use crate::json::{Value, limited};
use crate::redaction;
use dohle_security::{Credential, Operation, Principal};

/// A handler's own description of its change. It replaces the method and path as the event's action.
#[derive(Debug, Clone)]
pub struct Description {
    pub action: String,
    /// The type and name.
    pub resource: (&'static str, Option<String>),
    /// Must contain no secrets.
    pub request: Value,
}

#[derive(Debug, Clone)]
struct Refusal {
    operation: Operation,
    kind: &'static str,
    name: String,
}

/// One request and its response.
#[derive(Debug, Clone, Default)]
pub struct Exchange {
    actor: Actor,
    method: String,
    path: String,
    pub parameters: Vec<(String, String)>,
    pub is_change: bool,
    pub changes: Changes,
    pub description: Option<Description>,
    /// `None` if the request has no credentials.
    pub mechanism: Option<&'static str>,
    /// The name that the credentials claim.
    pub user: Option<String>,
    /// The error is the reason for the failure.
    pub login: Option<Result<(), String>>,
    /// Whether the handler has reported a denial. If not, the response status determines whether the request was denied.
    pub is_denied: bool,
    refusal: Option<Refusal>,
    access: Option<(Operation, String)>,
    /// `None` if the request was cancelled.
    pub status: Option<u16>,
}

impl Exchange {
    pub fn new(actor: Actor, method: &str, path: &str) -> Self {
        Self {
            actor,
            method: limited(method),
            path: limited(path),
            ..Self::default()
        }
    }

    pub fn set_via(&mut self, via: Via) {
        self.actor.via = Some(via);
    }

    pub fn set_principal(&mut self, principal: &dyn std::fmt::Display) {
        self.actor = std::mem::take(&mut self.actor).with_principal(principal);
    }

    /// Sets the principal and its credential.
    pub fn set_user(&mut self, user: &Principal) {
        self.actor = std::mem::take(&mut self.actor).logged_in_as(user);
    }

    pub fn set_credential(&mut self, credential: Credential) {
        self.actor.credential = Some(credential);
    }

    /// Records that the authorizer refused an operation. Most refusals only hide a name or a button, so the response status determines whether a
    /// denial event is logged.
    pub fn note_refusal(&mut self, operation: Operation, kind: &'static str, name: &str) {
        if !self.is_denied && !self.is_target_refused() {
            self.refusal = Some(Refusal {
                operation,
                kind,
                name: limited(name),
            });
        }
    }

    pub fn note_access(&mut self, operation: Operation, topic: &str) {
        self.access = Some((operation, topic.to_owned()));
    }

    /// Whether the refusal concerns the resource that the path names.
    fn is_target_refused(&self) -> bool {
        let is_in_path = |refusal: &Refusal| self.path.split('/').any(|part| part == refusal.name);
        self.refusal.as_ref().is_some_and(is_in_path)
    }

    pub fn events(&self) -> Vec<Event> {
        let actor = || self.actor.clone();
        let mut events = Vec::new();
        match (&self.login, self.mechanism) {
            // A login without an `Authorization` header used a session cookie.
            (Some(Ok(())), mechanism) => {
                events.push(Event::login(actor(), mechanism.unwrap_or("session")));
            }
            (Some(Err(reason)), Some(mechanism)) => {
                let user = self.user.as_deref();
                events.push(Event::failed_login(actor(), mechanism, user, reason));
                // The request may succeed anyway: status routes ignore invalid credentials, and so do all routes of a cluster that requires no login.
                if self.status.is_none_or(|status| status >= 400) {
                    return events;
                }
            }
            (Some(Err(_)) | None, _) => {}
        }
        events.extend(self.denial());
        if let Some((operation, topic)) = &self.access {
            events.push(Event::access(actor(), *operation, topic));
        }
        events.extend(self.change());
        events
    }

    fn denial(&self) -> Option<Event> {
        let is_denied = match self.status.unwrap_or_default() {
            // A 401 counts as a denial only for a change, because browsers send their first GET request without credentials.
            401 => self.is_change,
            403 => true,
            // A resource that the user may not describe appears not to exist.
            404 => self.is_target_refused(),
            _ => false,
        };
        if !is_denied && !self.is_denied {
            return None;
        }
        let actor = self.actor.clone();
        let event = match &self.refusal {
            Some(refusal) => {
                Event::denial(actor, refusal.operation.name(), refusal.kind, &refusal.name)
            }
            None => Event::denial(actor, &self.method, "PATH", self.path.as_str()),
        };
        Some(event.with_details(&Value::Object(self.details())))
    }

    fn change(&self) -> Option<Event> {
        let outcome = match self.status {
            _ if !self.is_change => return None,
            Some(401 | 405) => return None,
            Some(..=399) if self.changes.is_no_op() => return None,
            Some(..=399) => Outcome::Success,
            None | Some(502..=504) if self.actor.principal.is_some() => Outcome::Unknown,
            _ => Outcome::Failure,
        };
        let event = |action: &str| Event::new(Kind::Change, outcome, self.actor.clone(), action);
        let mut details = self.details();
        details.extend(self.changes.detail());
        let parameters = self.parameters.iter();
        let parameters = parameters.map(|(name, value)| redaction::parameter(name, value));
        details.push(("parameters", Value::List(parameters.collect())));
        let event = match &self.description {
            Some(description) => {
                let (kind, name) = &description.resource;
                details.push(("request", description.request.clone()));
                event(&description.action).with_resource(kind, name.as_deref())
            }
            None => event(&self.method).with_resource("PATH", Some(self.path.as_str())),
        };
        Some(event.with_details(&Value::Object(details)))
    }

    fn details(&self) -> Vec<(&'static str, Value)> {
        let status = self.status.map(|status| Value::Integer(status.into()));
        vec![
            ("method", Value::text(&self.method)),
            ("path", Value::text(&self.path)),
            ("status", status.unwrap_or(Value::Null)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_in(exchange: &mut Exchange) {
        exchange.mechanism = Some("basic");
        exchange.login = Some(Ok(()));
        exchange.set_principal(&"User:a");
    }

    fn wrong_password(exchange: &mut Exchange) {
        exchange.mechanism = Some("basic");
        exchange.login = Some(Err("invalid user name or password".to_owned()));
    }

    fn refuse_target(exchange: &mut Exchange) {
        exchange.note_refusal(Operation::Read, "TOPIC", "t");
        exchange.note_refusal(Operation::Describe, "CLUSTER", "kafka-cluster");
    }

    fn refuse_other(exchange: &mut Exchange) {
        exchange.note_refusal(Operation::Describe, "TOPIC", "other");
    }

    #[test]
    fn the_status_and_the_notes_decide_the_events() {
        type Prepare = fn(&mut Exchange);
        let table: [(&str, Prepare, Option<u16>, &str); 14] = [
            ("GET", |_| {}, Some(200), ""),
            ("GET", |_| {}, Some(401), ""),
            ("GET", log_in, Some(200), "Login Success basic"),
            ("GET", wrong_password, None, "Login Failure basic"),
            ("GET", refuse_other, Some(200), ""),
            ("GET", refuse_other, Some(404), ""),
            ("GET", refuse_target, Some(404), "Denial Failure READ"),
            ("GET", refuse_target, Some(403), "Denial Failure READ"),
            ("PUT", |_| {}, Some(200), "Change Success PUT"),
            ("PUT", |_| {}, Some(401), "Denial Failure PUT"),
            ("PUT", |_| {}, Some(405), ""),
            ("PUT", |_| {}, Some(503), "Change Failure PUT"),
            ("PUT", wrong_password, Some(401), "Login Failure basic"),
            (
                "PUT",
                log_in,
                Some(503),
                "Login Success basic, Change Unknown PUT",
            ),
        ];
        for (row, (method, prepare, status, expected)) in table.into_iter().enumerate() {
            let mut exchange = Exchange::new(Actor::default(), method, "/topics/t/messages");
            exchange.is_change = method != "GET";
            exchange.status = status;
            prepare(&mut exchange);
            let describe = |e: &Event| format!("{:?} {:?} {}", e.kind, e.outcome, e.action);
            let events: Vec<_> = exchange.events().iter().map(describe).collect();
            assert_eq!(events.join(", "), expected, "row {row}");
        }
    }

    #[test]
    fn parameters_reveal_no_credentials() {
        let mut exchange = Exchange::new(Actor::default(), "PUT", "/links/l");
        let parameters = [
            ("from", "u:hush@h:1"),
            ("command_config", "hush"),
            ("topics", "a.*"),
        ];
        let parameters = parameters.map(|(name, value)| (name.to_owned(), value.to_owned()));
        exchange.parameters = parameters.into();
        exchange.is_change = true;
        let details = exchange.change().unwrap().details.unwrap();
        assert!(
            details.contains("@h:1") && details.contains("a.*"),
            "{details}"
        );
        assert!(!details.contains("hush"), "{details}");
    }
}
