//! An audit event, and its encoding as one line of JSON.

use core::net::{IpAddr, SocketAddr};

use crate::json::{Encoder, Value, limited};
use dohle_base::types::TimestampMs;
use dohle_security::{Credential, Operation, Principal};

/// Increases when a field is removed or changes its meaning. Adding a field or a value does not change it.
const SCHEMA_VERSION: i64 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Login,
    Denial,
    Change,
    /// The first read or write of a topic.
    Access,
    /// An event about the audit log itself.
    Audit,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::Denial => "denial",
            Self::Change => "change",
            Self::Access => "access",
            Self::Audit => "audit",
        }
    }

    /// The JSON field that holds `Event::action`.
    fn action_field(self) -> &'static str {
        match self {
            Self::Login => "mechanism",
            Self::Denial | Self::Access => "operation",
            Self::Change | Self::Audit => "action",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Success,
    /// The change succeeded for some partitions and failed for others.
    Partial,
    /// The change timed out, and may still take effect.
    Unknown,
    Failure,
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Partial => "partial",
            Self::Unknown => "unknown",
            Self::Failure => "failure",
        }
    }
}

/// The interface that received a request, or the origin of a change that no client requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Via {
    Kafka,
    Http,
    Console,
    Registry,
    Link,
    Config,
    Offline,
}

impl Via {
    fn name(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Http => "http",
            Self::Console => "console",
            Self::Registry => "registry",
            Self::Link => "link",
            Self::Config => "config",
            Self::Offline => "offline",
        }
    }
}

/// The client that caused an event. The default stands for the node itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Actor {
    /// `None` unless the client has authenticated, or needs no authentication.
    pub(crate) principal: Option<String>,
    pub(crate) credential: Option<Credential>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: Option<u16>,
    pub(crate) via: Option<Via>,
    pub(crate) listener: Option<String>,
    pub(crate) client_id: Option<String>,
}

impl Actor {
    pub fn new(via: Via, client: SocketAddr) -> Self {
        Self {
            address: Some(client.ip().to_canonical()),
            port: Some(client.port()),
            via: Some(via),
            ..Self::default()
        }
    }

    pub fn kafka(client: SocketAddr, listener: &str, client_id: Option<&str>) -> Self {
        Self {
            listener: Some(listener.to_owned()),
            client_id: client_id.map(limited),
            ..Self::new(Via::Kafka, client)
        }
    }

    pub fn link(name: &str) -> Self {
        Self::internal(Via::Link, &format!("Link:{name}"))
    }

    /// The option that declares a resource.
    pub fn config(option: &str) -> Self {
        Self::internal(Via::Config, &format!("Config:{option}"))
    }

    /// The operating system's user who ran a command on a stopped node.
    pub fn offline(uid: &str) -> Self {
        Self::internal(Via::Offline, &format!("Uid:{uid}"))
    }

    fn internal(via: Via, principal: &str) -> Self {
        Self {
            via: Some(via),
            principal: Some(limited(principal)),
            ..Self::default()
        }
    }

    /// Sets the principal and its credential.
    #[must_use]
    pub fn logged_in_as(mut self, principal: &Principal) -> Self {
        self.credential = principal.credential().cloned();
        self.with_principal(principal)
    }

    #[must_use]
    pub fn with_principal(mut self, principal: &dyn std::fmt::Display) -> Self {
        self.principal = Some(limited(&principal.to_string()));
        self
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Summary {
    /// Whether this summary merges different events, because the table of keys was full.
    pub is_overflow: bool,
    pub count: u64,
    pub since: TimestampMs,
}

/// The constructors truncate all text, so an event has a limited size.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[must_use]
pub struct Event {
    pub(crate) kind: Kind,
    pub(crate) outcome: Outcome,
    pub(crate) actor: Actor,
    pub(crate) action: String,
    /// The name that a failed login claimed, or the Kerberos principal of a successful one.
    pub(crate) user: Option<String>,
    /// The type and name.
    pub(crate) resource: Option<(String, Option<String>)>,
    pub(crate) reason: Option<String>,
    /// Encoded JSON.
    pub(crate) details: Option<String>,
    pub(crate) is_truncated: bool,
    /// A change that applications repeat in normal operation. It is summarized even if it succeeds.
    pub(crate) is_routine: bool,
    pub(crate) summary: Option<Summary>,
}

impl Event {
    pub fn new(kind: Kind, outcome: Outcome, actor: Actor, action: &str) -> Self {
        Self {
            kind,
            outcome,
            actor,
            action: limited(action),
            user: None,
            resource: None,
            reason: None,
            details: None,
            is_truncated: false,
            is_routine: false,
            summary: None,
        }
    }

    pub fn login(actor: Actor, mechanism: &str) -> Self {
        Self::new(Kind::Login, Outcome::Success, actor, mechanism)
    }

    pub fn failed_login(actor: Actor, mechanism: &str, user: Option<&str>, reason: &str) -> Self {
        let event = Self::new(Kind::Login, Outcome::Failure, actor, mechanism);
        event.with_user(user).with_reason(reason)
    }

    pub fn denial(actor: Actor, operation: &str, kind: &str, name: &str) -> Self {
        Self::new(Kind::Denial, Outcome::Failure, actor, operation).with_resource(kind, Some(name))
    }

    pub fn access(actor: Actor, operation: Operation, topic: &str) -> Self {
        let event = Self::new(Kind::Access, Outcome::Success, actor, operation.name());
        event.with_resource("TOPIC", Some(topic))
    }

    /// Creates an event about the audit log itself.
    pub fn lifecycle(action: &str) -> Self {
        Self::new(Kind::Audit, Outcome::Success, Actor::default(), action)
    }

    pub fn with_resource(mut self, kind: &str, name: Option<&str>) -> Self {
        self.resource = Some((limited(kind), name.map(limited)));
        self
    }

    pub fn with_user(mut self, user: Option<&str>) -> Self {
        self.user = user.map(limited);
        self
    }

    /// A routine change is summarized even if it succeeds.
    pub fn routine(mut self, is_routine: bool) -> Self {
        self.is_routine = is_routine;
        self
    }

    pub fn with_reason(mut self, reason: &str) -> Self {
        self.reason = Some(limited(reason));
        self
    }

    /// The caller must have removed all secrets; see `redaction`.
    pub fn with_details(mut self, details: &Value) -> Self {
        let mut encoder = Encoder::default();
        encoder.value(details);
        self.is_truncated = encoder.is_truncated;
        self.details = Some(encoder.output);
        self
    }

    /// The number of events that this event represents.
    pub(crate) fn count(&self) -> u64 {
        self.summary.map_or(1, |summary| summary.count)
    }

    /// One JSON object, without a line end.
    pub(crate) fn encode(&self, node: i32, sequence: u64, now: TimestampMs) -> String {
        let text = |text: &Option<String>| text.as_deref().map(Value::text);
        let (actor, summary) = (&self.actor, self.summary);
        let action = Some(self.action.as_str()).filter(|action| !action.is_empty());
        let resource = self.resource.as_ref().map(|(kind, name)| {
            let name = text(name).unwrap_or(Value::Null);
            Value::Object(vec![("type", Value::text(kind)), ("name", name)])
        });
        let credential = actor.credential.as_ref().map(|Credential { kind, id }| {
            let id = text(id).unwrap_or(Value::Null);
            Value::Object(vec![("type", Value::text(kind)), ("id", id)])
        });
        let summary_kind = summary.map(|summary| match summary.is_overflow {
            true => "overflow",
            false => "repeated",
        });
        let fields = [
            ("version", Some(Value::Integer(SCHEMA_VERSION))),
            ("time", Some(time(now))),
            ("node", Some(Value::Integer(node.into()))),
            ("sequence", Some(number(sequence))),
            ("event", Some(Value::text(self.kind.name()))),
            ("outcome", Some(Value::text(self.outcome.name()))),
            ("principal", text(&actor.principal)),
            ("user", text(&self.user)),
            (self.kind.action_field(), action.map(Value::text)),
            ("resource", resource),
            ("reason", text(&self.reason)),
            ("via", actor.via.map(|via| Value::text(via.name()))),
            (
                "address",
                actor.address.map(|ip| Value::Text(ip.to_string())),
            ),
            ("port", actor.port.map(|port| Value::Integer(port.into()))),
            ("listener", text(&actor.listener)),
            ("client_id", text(&actor.client_id)),
            ("credential", credential),
            ("count", Some(number(self.count()))),
            ("summary", summary_kind.map(Value::text)),
            ("since", summary.map(|summary| time(summary.since))),
            ("truncated", self.is_truncated.then_some(Value::Bool(true))),
        ];
        let present = fields.into_iter();
        let present = present.filter_map(|(name, value)| Some((name, value?)));
        let mut encoder = Encoder::default();
        encoder.output.push('{');
        encoder.fields(&present.collect::<Vec<_>>());
        if let Some(details) = &self.details {
            encoder.output.push_str(",\"details\":");
            encoder.output.push_str(details);
        }
        encoder.output.push('}');
        encoder.output
    }
}

pub(crate) fn number(value: u64) -> Value {
    Value::Integer(i64::try_from(value).unwrap_or(i64::MAX))
}

/// RFC 3339, in UTC.
fn time(at: TimestampMs) -> Value {
    let timestamp = jiff::Timestamp::from_millisecond(at.0);
    timestamp.map_or(Value::Null, |at| Value::Text(format!("{at:.3}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_follows_the_documented_schema() {
        let actor = Actor::kafka("[::ffff:10.0.0.1]:7".parse().unwrap(), "SSL", Some("app"));
        let event = Event::denial(actor.with_principal(&"User:a"), "READ", "TOPIC", "t");
        let event = event.with_details(&Value::Object(vec![("n", Value::Integer(1))]));
        assert_eq!(
            event.encode(2, 9, TimestampMs(86_400_050)),
            concat!(
                r#"{"version":1,"time":"1970-01-02T00:00:00.050Z","node":2,"sequence":9,"event":"denial","outcome":"failure","#,
                r#""principal":"User:a","operation":"READ","resource":{"type":"TOPIC","name":"t"},"via":"kafka","#,
                r#""address":"10.0.0.1","port":7,"listener":"SSL","client_id":"app","count":1,"details":{"n":1}}"#
            )
        );
    }
}
