//! Tests the events of administrative requests.

use kafka_protocol::messages as k;
use kafka_protocol::protocol::{Encodable, StrBytes};
use serde_json::{Value as Json, json};

use super::*;
use dohle_base::types::TimestampMs;
use dohle_protocol::schema::{self, Message};

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn body(message: &impl Encodable, version: i16) -> Vec<u8> {
    let mut body = Vec::new();
    message.encode(&mut body, version).unwrap();
    body
}

fn events((key, version): (i16, i16), request: &[u8], response: Option<&[u8]>) -> Vec<Json> {
    let api = schema::api(key).unwrap();
    let Some(Audited::Change(change)) = declaration(api.name) else {
        panic!("{} is not a change", api.name);
    };
    let messages = Messages {
        api,
        version,
        request,
        response,
        changes: &Changes::default(),
    };
    let mut lines = Vec::new();
    change.record(messages, &Actor::default(), &mut |event| {
        let line = event.encode(1, 1, TimestampMs(0));
        lines.push(serde_json::from_str::<Json>(&line).unwrap());
    });
    lines
}

#[test]
fn declarations_name_lists_that_exist() {
    let has_list = |message: &Message, name: &str| {
        let mut fields = message.body.fields.iter();
        fields.any(|field| field.name == name && matches!(field.kind, schema::Kind::Array(_)))
    };
    let mut checked = 0;
    for api in schema::apis() {
        if let Some(Audited::Change(change)) = declaration(api.name) {
            for list in change.entries {
                assert!(has_list(&api.request, list), "{} {list}", api.name);
                assert!(has_list(&api.response, change.results), "{}", api.name);
                checked += 1;
            }
        }
    }
    assert!(checked > 10);
}

#[test]
fn each_topic_has_its_own_event_in_every_version() {
    let topic = |name: &str| {
        let config = k::create_topics_request::CreatableTopicConfig::default();
        let config = config.with_name(text("retention.ms"));
        k::create_topics_request::CreatableTopic::default()
            .with_name(k::TopicName(text(name)))
            .with_configs(vec![config.with_value(Some(text(name)))])
    };
    let result = |(name, error): (&str, ErrorCode)| {
        k::create_topics_response::CreatableTopicResult::default()
            .with_name(k::TopicName(text(name)))
            .with_error_code(error.code())
            .with_error_message(Some(text("hush")))
    };
    let request = k::CreateTopicsRequest::default().with_topics(["a", "b", "c"].map(topic).into());
    let results = [
        ("c", ErrorCode::RequestTimedOut),
        ("a", ErrorCode::None),
        ("b", ErrorCode::TopicAlreadyExists),
    ];
    let response = k::CreateTopicsResponse::default().with_topics(results.map(result).into());
    for version in 2..=7 {
        let response = body(&response, version);
        let response = Some(response.as_slice());
        let lines = events((19, version), &body(&request, version), response);
        let row = |line: &Json| {
            let value = &line["details"]["request"]["topics"][0]["configs"][0]["value"];
            json!([
                line["resource"]["name"],
                value,
                line["outcome"],
                line["reason"]
            ])
        };
        let expected = json!([
            ["c", "c", "unknown", "REQUEST_TIMED_OUT"],
            ["a", "a", "success", null],
            ["b", "b", "failure", "TOPIC_ALREADY_EXISTS"],
        ]);
        assert_eq!(lines.iter().map(row).collect::<Json>(), expected);
        assert!(!json!(lines).to_string().contains("hush"));
        let dry_run = body(&request.clone().with_validate_only(true), version);
        assert!(events((19, version), &dry_run, response).is_empty());
    }
}

#[test]
fn an_unfinished_request_is_recorded_without_its_scram_material() {
    let upsertion = k::alter_user_scram_credentials_request::ScramCredentialUpsertion::default()
        .with_name(text("alice"))
        .with_mechanism(2)
        .with_iterations(4096)
        .with_salt(b"hush".to_vec().into())
        .with_salted_password(b"hush".to_vec().into());
    let request = k::AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    let lines = events((51, 0), &body(&request, 0), None);
    assert_eq!(lines[0]["outcome"], "unknown");
    assert_eq!(
        lines[0]["details"]["request"]["upsertions"],
        json!([{"name": "alice", "mechanism": "SCRAM-SHA-512", "iterations": 4096}])
    );
}

#[test]
fn nested_error_codes_decide_the_outcome() {
    let code = |name: &str| ("error_code", Value::text(name));
    for (outer, nested, expected) in [
        ("NONE", vec![], Outcome::Success),
        ("NONE", vec!["NONE", "NONE"], Outcome::Success),
        ("NONE", vec!["NONE", "X"], Outcome::Partial),
        ("NONE", vec!["X"], Outcome::Failure),
        ("X", vec!["NONE"], Outcome::Failure),
    ] {
        let results = nested.iter().map(|name| Value::Object(vec![code(name)]));
        let response = Value::Object(vec![code(outer), ("r", Value::List(results.collect()))]);
        assert_eq!(outcome_of(&response).unwrap().0, expected, "{response:?}");
    }
    assert_eq!(outcome_of(&Value::Object(Vec::new())), None);
}

#[test]
fn only_commits_from_outside_a_group_are_changes() {
    for (version, generation) in [(2, -1), (2, 3), (8, -1), (8, 0)] {
        let request = k::OffsetCommitRequest::default()
            .with_group_id(k::GroupId(text("g")))
            .with_generation_id_or_member_epoch(generation);
        let request = body(&request, version);
        let is_member = is_member_commit(schema::api(8).unwrap(), version, &request);
        assert_eq!(is_member, generation >= 0);
    }
}

#[test]
fn padding_does_not_hide_a_change() {
    let topic = |(name, partitions): (&str, i32)| {
        k::elect_leaders_request::TopicPartitions::default()
            .with_topic(k::TopicName(text(name)))
            .with_partitions((0..partitions).collect())
    };
    let topics = [("padding", 1_100_000), ("target", 1)].map(topic);
    let request = k::ElectLeadersRequest::default().with_topic_partitions(Some(topics.into()));
    let result = k::elect_leaders_response::ReplicaElectionResult::default()
        .with_topic(k::TopicName(text("target")))
        .with_partition_result(vec![k::elect_leaders_response::PartitionResult::default()]);
    let response = k::ElectLeadersResponse::default().with_replica_election_results(vec![result]);
    let response = body(&response, 1);
    let lines = events((43, 1), &body(&request, 1), Some(response.as_slice()));
    assert_eq!(
        lines[0]["details"]["request"]["topic_partitions"],
        json!([{"topic": "target", "partitions": [0]}])
    );
}

#[test]
fn only_a_removal_by_an_admin_client_is_a_change() {
    for (member_id, reason, is_own) in [
        ("m", "the consumer is being closed", true),
        ("m", "member was removed by an admin", false),
        ("", "maintenance", false),
    ] {
        let member = k::leave_group_request::MemberIdentity::default()
            .with_member_id(text(member_id))
            .with_group_instance_id(Some(text("i")))
            .with_reason(Some(text(reason)));
        let request = k::LeaveGroupRequest::default()
            .with_group_id(k::GroupId(text("g")))
            .with_members(vec![member]);
        let request = body(&request, 5);
        assert_eq!(
            is_member_leave(schema::api(13).unwrap(), 5, &request),
            is_own
        );
        assert_eq!(events((13, 5), &request, None)[0]["resource"]["name"], "g");
    }
    let old = body(&k::LeaveGroupRequest::default(), 2);
    assert!(is_member_leave(schema::api(13).unwrap(), 2, &old));
}
