//! Declares how each Kafka API is audited, and turns an administrative request and its response into one event per resource.
//!
//! A test in `server/api/audit.rs` fails if an API has no declaration. Denials need no declaration, because the authorizer's callers record them for every
//! API.

mod effect;
mod message;

use std::collections::BTreeMap;

use crate::changes::Changes;
use crate::event::{Actor, Event, Kind, Outcome};
use crate::json::Value;
use dohle_base::error::ErrorCode;
use dohle_protocol::guard;
use dohle_protocol::schema::Api;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audited {
    /// The dispatcher records the request and its response.
    Change(Change),
    /// The handler records the first read or write of each topic.
    TopicAccess,
    /// The handler records the topics that it creates as a side effect.
    TopicCreation,
    /// The connection records the outcome of the login.
    Login,
    /// Only denials are recorded. Used for queries, and for the steps of the group and transaction protocols.
    DenialsOnly,
}

/// Locates the resources in the messages of an administrative API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change {
    /// The resource type of entries that do not specify their own.
    resource_type: &'static str,
    /// The lists in the request. Empty if the whole request yields one event.
    entries: &'static [&'static str],
    /// The list in the response.
    results: &'static str,
    /// Whether entries and results correspond by name. Otherwise they correspond by position.
    is_by_name: bool,
}

type Lists = &'static [&'static str];

fn by_name(resource_type: &'static str, entries: Lists, results: &'static str) -> Audited {
    Audited::Change(Change {
        resource_type,
        entries,
        results,
        is_by_name: true,
    })
}

fn by_position(resource_type: &'static str, entries: Lists, results: &'static str) -> Audited {
    Audited::Change(Change {
        resource_type,
        entries,
        results,
        is_by_name: false,
    })
}

fn whole_resource(resource_type: &'static str) -> Audited {
    by_position(resource_type, &[], "")
}

const DENIALS_ONLY: &[&str] = &[
    "AddOffsetsToTxn",
    "AddPartitionsToTxn",
    "ApiVersions",
    "ConsumerGroupDescribe",
    "ConsumerGroupHeartbeat",
    "DescribeAcls",
    "DescribeClientQuotas",
    "DescribeCluster",
    "DescribeConfigs",
    "DescribeDelegationToken",
    "DescribeGroups",
    "DescribeLogDirs",
    "DescribeProducers",
    "DescribeQuorum",
    "DescribeShareGroupOffsets",
    "DescribeTopicPartitions",
    "DescribeTransactions",
    "DescribeUserScramCredentials",
    "EndTxn",
    "FindCoordinator",
    "GetTelemetrySubscriptions",
    "Heartbeat",
    "InitProducerId",
    "JoinGroup",
    "ListConfigResources",
    "ListGroups",
    "ListOffsets",
    "ListPartitionReassignments",
    "ListTransactions",
    "OffsetFetch",
    "OffsetForLeaderEpoch",
    "PushTelemetry",
    "ReadShareGroupState",
    "ReadShareGroupStateSummary",
    "ShareGroupDescribe",
    "ShareGroupHeartbeat",
    "StreamsGroupDescribe",
    "StreamsGroupTopologyDescriptionUpdate",
    "SyncGroup",
    "TxnOffsetCommit",
];

pub fn declaration(api: &str) -> Option<Audited> {
    Some(match api {
        "Produce" | "Fetch" | "ShareFetch" | "ShareAcknowledge" => Audited::TopicAccess,
        "Metadata" | "StreamsGroupHeartbeat" => Audited::TopicCreation,
        "SaslHandshake" | "SaslAuthenticate" => Audited::Login,
        "CreateTopics" | "DeleteRecords" => by_name("TOPIC", &["topics"], "topics"),
        "DeleteTopics" => by_name("TOPIC", &["topics", "topic_names"], "responses"),
        "CreatePartitions" => by_name("TOPIC", &["topics"], "results"),
        "AlterPartitionReassignments" => by_name("TOPIC", &["topics"], "responses"),
        "ElectLeaders" => by_name("TOPIC", &["topic_partitions"], "replica_election_results"),
        "AlterConfigs" | "IncrementalAlterConfigs" => {
            by_position("CONFIG", &["resources"], "responses")
        }
        "CreateAcls" => by_position("ACL", &["creations"], "results"),
        "DeleteAcls" => by_position("ACL", &["filters"], "filter_results"),
        "AlterClientQuotas" => by_position("QUOTA", &["entries"], "entries"),
        "AlterUserScramCredentials" => by_name("USER", &["deletions", "upsertions"], "results"),
        "CreateDelegationToken" | "RenewDelegationToken" | "ExpireDelegationToken" => {
            whole_resource("DELEGATION_TOKEN")
        }
        "DeleteGroups" => by_name("GROUP", &["groups_names"], "results"),
        "OffsetCommit"
        | "OffsetDelete"
        | "LeaveGroup"
        | "AlterShareGroupOffsets"
        | "DeleteShareGroupOffsets"
        | "InitializeShareGroupState"
        | "WriteShareGroupState"
        | "DeleteShareGroupState" => whole_resource("GROUP"),
        "WriteTxnMarkers" => by_name("PRODUCER", &["markers"], "markers"),
        "UpdateFeatures" | "AlterReplicaLogDirs" => whole_resource("CLUSTER"),
        "UnregisterBroker" | "UnregisterController" | "AddRaftVoter" | "RemoveRaftVoter" => {
            whole_resource("NODE")
        }
        _ if DENIALS_ONLY.contains(&api) => Audited::DenialsOnly,
        _ => return None,
    })
}

/// Whether a request is a group member's own offset commit, which is not an administrative change. A commit from outside the group may be an offset
/// reset.
pub fn is_member_commit(api: &Api, version: i16, request: &[u8]) -> bool {
    const GENERATION: &str = "generation_id_or_member_epoch";
    if api.name != "OffsetCommit" {
        return false;
    }
    let position = guard::place_of(&api.request, version, request, GENERATION);
    let generation = position.and_then(|position| request.get(position..)?.first_chunk::<4>());
    generation.is_some_and(|generation| i32::from_be_bytes(*generation) >= 0)
}

/// Whether a LeaveGroup request comes from the member itself. A removal by an admin client is recognized in two cases: it names a static member
/// without its member id, or it carries the Java admin client's default reason. Other removals cannot be distinguished from a member's own request.
pub fn is_member_leave(api: &Api, version: i16, request: &[u8]) -> bool {
    const ADMIN_REASON: &str = "member was removed by an admin";
    if api.name != "LeaveGroup" {
        return false;
    }
    let members = message::read(&api.request, version, request).take_list("members");
    !members.iter().any(|member| {
        member.get_text("member_id") == Some("") || member.get_text("reason") == Some(ADMIN_REASON)
    })
}

/// The bodies of a request and its response.
#[derive(Debug, Clone, Copy)]
pub struct Messages<'a> {
    pub api: &'a Api,
    pub version: i16,
    pub request: &'a [u8],
    /// `None` if the request did not finish.
    pub response: Option<&'a [u8]>,
    pub changes: &'a Changes,
}

impl Change {
    pub fn record(self, messages: Messages<'_>, actor: &Actor, record: &mut dyn FnMut(Event)) {
        let Messages { api, version, .. } = messages;
        let mut request = message::read(&api.request, version, messages.request);
        if request.get("validate_only") == Some(&Value::Bool(true)) {
            return;
        }
        let response = messages.response;
        let response = response.map(|body| message::read(&api.response, version, body));
        let mut response = response.unwrap_or(Value::Null);
        let mut emit = |subject: (&str, Option<String>),
                        request: Value,
                        response: Value,
                        changes: &Changes| {
            let Some((outcome, error)) = outcome_of(&response) else {
                return;
            };
            if outcome == Outcome::Success && changes.is_no_op() {
                return;
            }
            let mut event = Event::new(Kind::Change, outcome, actor.clone(), api.name);
            event.reason = error.map(str::to_owned);
            event.is_routine = api.name == "OffsetCommit";
            let mut details = vec![("request", request), ("response", response)];
            details.extend(changes.detail().filter(|_| outcome != Outcome::Failure));
            let event = event.with_resource(subject.0, subject.1.as_deref());
            record(event.with_details(&Value::Object(details)));
        };
        let results = response.take_list(self.results);
        if results.is_empty() {
            let name = name_of(&request).or_else(|| name_of(&response));
            emit(
                (self.resource_type, name),
                request,
                response,
                messages.changes,
            );
            return;
        }
        let mut entries = self.take_entries(&mut request);
        for (position, result) in results.into_iter().enumerate() {
            if effect::is_nothing(&result) {
                continue;
            }
            let own = entries.remove(&self.key(position, &result));
            let own = own.unwrap_or_default();
            let first = own.first().map(|(_, entry)| entry);
            let name = name_of(&result)
                .or_else(|| name_of(first?))
                .or_else(|| effect::quota(first?));
            let kind = first.and_then(|entry| {
                let kind = entry.get_text("resource_type");
                kind.or_else(|| entry.get_text("resource_type_filter"))
            });
            let kind = kind.unwrap_or(self.resource_type).to_owned();
            let changes = effect::of_entry(
                messages.changes,
                &kind,
                name.as_deref(),
                first.unwrap_or(&Value::Null),
                &result,
            );
            let response = narrowed(&response, vec![(self.results, result)]);
            emit(
                (kind.as_str(), name),
                narrowed(&request, own),
                response,
                &changes,
            );
        }
    }

    fn key(self, position: usize, element: &Value) -> (usize, Option<String>) {
        match self.is_by_name {
            true => (0, name_of(element)),
            false => (position, None),
        }
    }

    fn take_entries(self, request: &mut Value) -> BTreeMap<(usize, Option<String>), Elements> {
        let mut entries: BTreeMap<_, Elements> = BTreeMap::new();
        for list in self.entries {
            for (position, entry) in request.take_list(list).into_iter().enumerate() {
                let key = self.key(position, &entry);
                entries.entry(key).or_default().push((*list, entry));
            }
        }
        entries
    }
}

/// List elements, each with the name of its list. Elements of the same list are adjacent.
type Elements = Vec<(&'static str, Value)>;

/// Rebuilds a message from `common`, which has the fields other than lists, and the given list elements.
fn narrowed(common: &Value, elements: Elements) -> Value {
    let mut fields = common.fields().to_vec();
    for (list, element) in elements {
        if let Some((name, Value::List(others))) = fields.last_mut()
            && *name == list
        {
            others.push(element);
            continue;
        }
        fields.push((list, Value::List(vec![element])));
    }
    Value::Object(fields)
}

fn name_of(value: &Value) -> Option<String> {
    const NAME_FIELDS: [&str; 11] = [
        "name",
        "topic",
        "user",
        "group_id",
        "resource_name",
        "resource_name_filter",
        "token_id",
        "producer_id",
        "broker_id",
        "controller_id",
        "voter_id",
    ];
    let field = NAME_FIELDS.iter().find_map(|field| value.get(field));
    match field.unwrap_or(value) {
        Value::Text(name) => Some(name.clone()),
        Value::Integer(id) => Some(id.to_string()),
        _ => None,
    }
}

/// The outcome and the first error. `None` if the response is empty because the request was empty.
fn outcome_of(response: &Value) -> Option<(Outcome, Option<&str>)> {
    if *response == Value::Null {
        return Some((Outcome::Unknown, None));
    }
    let mut codes = Vec::new();
    collect_error_codes(response, &mut codes);
    let success = ErrorCode::None.name();
    let error = codes.iter().copied().find(|code| *code != success);
    let outcome = match error {
        None if codes.is_empty() => return None,
        None => Outcome::Success,
        Some(_) if codes.contains(&success) => Outcome::Partial,
        Some(_) if codes.contains(&ErrorCode::RequestTimedOut.name()) => Outcome::Unknown,
        Some(_) => Outcome::Failure,
    };
    Some((outcome, error))
}

/// Collects the error codes of a response. An outer `NONE` is included only if there are no nested error codes, because it does not imply that they are `NONE`
/// too.
fn collect_error_codes<'a>(value: &'a Value, codes: &mut Vec<&'a str>) {
    if let Value::List(elements) = value {
        for element in elements {
            collect_error_codes(element, codes);
        }
    }
    let (own, before) = (value.get_text("error_code"), codes.len());
    if own.is_none_or(|code| code == ErrorCode::None.name()) {
        for (_, field) in value.fields() {
            collect_error_codes(field, codes);
        }
    }
    if codes.len() == before {
        codes.extend(own);
    }
}

#[cfg(test)]
mod tests;
