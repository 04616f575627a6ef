//! Tests that events name the credential and the old and new values, and that requests without an effect yield no event.

use super::*;
use dohle_base::types::TopicPartition;

/// One line for each successful change whose field `key` has this value.
fn changes(events: &[Value], (key, value): (&str, &str)) -> Vec<String> {
    let describe = |event: &Value| {
        let changes = event["details"]["changes"].as_array().unwrap().iter();
        let changes = changes
            .filter(|change| change["field"] != "id" && change["resource"]["name"] != "_schemas");
        let lines = changes.map(|c| format!("{}: {} -> {}", c["field"], c["before"], c["after"]));
        lines.collect::<Vec<_>>().join("; ").replace('"', "")
    };
    let is_match =
        |e: &&Value| e["event"] == "change" && e["outcome"] == "success" && e[key] == value;
    events.iter().filter(is_match).map(describe).collect()
}

const ACL: &str = "User:new may READ TOPIC t from *";

async fn grant(client: &Client) {
    let acl = k::create_acls_request::AclCreation::default()
        .with_resource_type(2)
        .with_resource_name(text("t"))
        .with_resource_pattern_type(3)
        .with_principal(text("User:new"))
        .with_host(text("*"))
        .with_operation(3)
        .with_permission_type(3);
    let request = k::CreateAclsRequest::default().with_creations(vec![acl]);
    client.call(To::Any, &request).await.unwrap();
}

async fn revoke(client: &Client) {
    let filter = k::delete_acls_request::DeleteAclsFilter::default()
        .with_resource_type_filter(1)
        .with_resource_name_filter(None)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1);
    let request = k::DeleteAclsRequest::default().with_filters(vec![filter]);
    client.call(To::Any, &request).await.unwrap();
}

async fn set_quota(client: &Client, rate: f64) {
    use k::alter_client_quotas_request::{EntityData, EntryData, OpData};
    let user = EntityData::default()
        .with_entity_type(text("user"))
        .with_entity_name(Some(text("new")));
    let op = OpData::default()
        .with_key(text("producer_byte_rate"))
        .with_value(rate);
    let entry = EntryData::default()
        .with_entity(vec![user])
        .with_ops(vec![op]);
    let request = k::AlterClientQuotasRequest::default().with_entries(vec![entry]);
    client.call(To::Any, &request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_changes_show_old_and_new_values_and_repetitions_are_left_out() {
    let site = Site::start(&["offsets.topic.num.partitions=1"]);
    let admin = site.client("admin");
    create(&admin, To::Any, &["t"]).await;
    assert!(produce(&admin, "t").await);
    let partition = k::delete_records_request::DeleteRecordsPartition::default().with_offset(1);
    let records = k::delete_records_request::DeleteRecordsTopic::default()
        .with_name(TopicName(text("t")))
        .with_partitions(vec![partition]);
    let trim = k::DeleteRecordsRequest::default().with_topics(vec![records]);
    for value in [5, 5, 7] {
        set_config(&admin, (2, "t"), "flush.ms", &value.to_string()).await;
        set_quota(&admin, f64::from(value)).await;
        grant(&admin).await;
        admin.call(To::Any, &trim).await.unwrap();
    }
    for offset in [1, 0] {
        revoke(&admin).await;
        admin
            .commit("g", &[(TopicPartition::new("t", 0), offset)].into())
            .await
            .unwrap();
    }
    let events = site.stop();
    let of = |action| changes(&events, ("action", action));
    assert_eq!(
        of("IncrementalAlterConfigs"),
        ["flush.ms: null -> 5", "flush.ms: 5 -> 7"]
    );
    assert_eq!(
        of("AlterClientQuotas"),
        [
            "producer_byte_rate: null -> 5",
            "producer_byte_rate: 5 -> 7"
        ]
    );
    assert_eq!(of("CreateAcls"), [format!("acl: null -> {ACL}")]);
    assert_eq!(of("DeleteAcls"), [format!("acl: {ACL} -> null")]);
    assert_eq!(
        of("DeleteRecords"),
        ["partition 0 log start offset: 0 -> 1"]
    );
    assert_eq!(of("OffsetCommit"), ["t-0: null -> 1", "t-0: 1 -> 0"]);
    for event in events.iter().filter(|event| event["via"] == "kafka") {
        assert_eq!(event["credential"]["type"], "PLAIN", "{event}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_and_console_changes_show_old_and_new_values() {
    let site = Site::start(&["http.token=hush", "create.topics=declared"]);
    for (request, body) in [
        ("POST /subjects/s/versions", r#"{"schema":"\"string\""}"#),
        ("PUT /config/s", r#"{"compatibility":"FULL"}"#),
        ("PUT /config/s", r#"{"compatibility":"NONE"}"#),
        (
            "PUT /config/s",
            r#"{"defaultMetadata":{"properties":{"key":"hush"}}}"#,
        ),
        ("PUT /mode", r#"{"mode":"READWRITE"}"#),
    ] {
        for _ in 0..2 {
            assert_eq!(site.http("admin", request, body).await.0, 200, "{request}");
        }
    }
    ask(
        site.broker(),
        "DELETE /subjects/s/versions/1",
        "Authorization: Bearer hush\r\n",
        "",
    )
    .await;
    site.http("admin", "POST /console/actions/create-topic", "name=c")
        .await;
    let events = site.stop();
    let registry = changes(&events, ("via", "registry"));
    let expected = [
        "version 1: null -> id 1",
        "compatibilityLevel: null -> FULL",
        "compatibilityLevel: FULL -> NONE",
        "defaultMetadata: null -> [hidden]",
        "mode: null -> READWRITE",
    ];
    assert_eq!(registry[..5], expected);
    assert!(
        registry[5].ends_with("version 1: id 1 -> id 1, soft-deleted"),
        "{registry:?}"
    );
    assert_eq!(
        changes(&events, ("via", "console")),
        ["partitions: null -> 1"]
    );
    let expected = json!([
        {"principal": "Config:create.topics", "resource": topic("declared")},
        {"action": "DELETE", "credential": {"type": "http_token", "id": null}},
        {"action": "create-topic", "credential": {"type": "password", "id": null}},
    ]);
    assert_each_once(&events, &expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_link_is_named_in_its_changes() {
    let (name, authorizer) = AUTHORIZER.split_once('=').unwrap();
    let source = Embedded::builder()
        .set(name, authorizer)
        .set("offsets.topic.num.partitions", "1")
        .set("super.users", "User:ANONYMOUS");
    let source = source.start().unwrap();
    let pairs = [("bootstrap.servers".to_owned(), source.bootstrap_servers())];
    let client = Client::new(ClientOptions::parse(&pairs).unwrap(), None);
    create(&client, To::Any, &["t"]).await;
    grant(&client).await;
    set_quota(&client, 5.0).await;
    let site = Site::start(&["offsets.topic.num.partitions=1"]);
    let request = format!("PUT /links/old?from={}", source.bootstrap_servers());
    assert_eq!(site.http("admin", &request, "").await.0, 200);
    site.wait_for("Link:old", 3);
    revoke(&client).await;
    let offsets = [(TopicPartition::new("t", 0), 0)].into();
    client.commit("g", &offsets).await.unwrap();
    site.wait_for("Link:old", 5);
    client.delete_group("g").await.unwrap();
    site.wait_for("Link:old", 6);
    let events = site.stop();
    assert_eq!(
        changes(&events, ("action", "copy-offsets")),
        ["t-0: null -> 0", "t-0: 0 -> null"]
    );
    let expected = [
        format!("acl: null -> {ACL}"),
        "producer_byte_rate: null -> 5".to_owned(),
        format!("acl: {ACL} -> null"),
    ];
    assert_eq!(changes(&events, ("action", "copy-access")), expected);
    assert_each_once(
        &events,
        &json!([{"principal": "Link:old", "via": "link", "resource": topic("t")}]),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reverse_link_records_the_offsets_that_it_sets_on_the_source() {
    const ACTION: &str = "copy-offsets-to-source";
    let source = Embedded::builder().set("offsets.topic.num.partitions", "1");
    let source = source.start().unwrap();
    crate::http_names::create(source.broker(1).unwrap(), &["t"]).await;
    let site = Site::start(&["offsets.topic.num.partitions=1"]);
    let head = format!("Authorization: {}\r\n", basic("admin", SECRET));
    let link = format!(
        "PUT /links/old?access=false&from={}",
        source.bootstrap_servers()
    );
    for (request, state) in [
        (link.as_str(), r#""state":"mirrored""#),
        ("PUT /links/old/promotion", r#""state":"own""#),
    ] {
        let (status, response) = ask(site.broker(), request, &head, "").await;
        assert_eq!(status, 200, "{response}");
        await_text(site.broker(), "/links", &head, state).await;
    }
    let offsets = [(TopicPartition::new("t", 0), 0)].into();
    site.client("admin").commit("g", &offsets).await.unwrap();
    let failback = "PUT /links/old/reverse?on=finish";
    assert_eq!(site.http("admin", failback, "").await.0, 200);
    site.wait_for(ACTION, 1);
    let events = site.stop();
    assert_eq!(changes(&events, ("action", ACTION)), ["t-0: null -> 0"]);
    let group = json!({"type": "GROUP", "name": "g"});
    assert_each_once(
        &events,
        &json!([{"action": ACTION, "principal": "Link:old", "resource": group}]),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_start_after_an_offline_command_records_its_result() {
    let mut site = Site::start(&[]);
    grant(&site.client("admin")).await;
    let dirs = site.broker().node.config().log_dirs.clone();
    // An earlier command, in format 1.
    let note = "command=standalone\nuid=7\ntimestamp_ms=1\nsource=local metadata\n";
    std::fs::write(dirs[0].join("zab/offline-change.1"), note).unwrap();
    dohle_broker::offline_audit::leave_note(&dirs, "restore", "a backup").unwrap();
    for _ in 0..2 {
        site.cluster.stop(1).unwrap();
        site.cluster.restart(1).unwrap();
    }
    let events = site.stop();
    assert!(changes(&events, ("via", "offline"))[1].contains("source: null -> a backup"));
    assert_each_once(
        &events,
        &json!([
            {"action": "standalone", "principal": "Uid:7"},
            {"action": "restore", "resource": {"type": "ACL", "name": ACL}},
        ]),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn share_group_resets_and_deleted_groups_show_the_old_offsets() {
    let site = Site::start(&[
        "offsets.topic.num.partitions=1",
        "share.coordinator.state.topic.num.partitions=1",
    ]);
    let admin = site.client("admin");
    create(&admin, To::Any, &["t"]).await;
    assert!(produce(&admin, "t").await);
    for offset in [1, 0] {
        let offsets = [(TopicPartition::new("t", 0), offset)].into();
        admin.commit("g", &offsets).await.unwrap();
        admin.set_share_offsets("q", &offsets).await.unwrap();
    }
    for group in ["g", "q"] {
        admin.delete_group(group).await.unwrap();
    }
    let events = site.stop();
    let of = |action| changes(&events, ("action", action));
    assert_eq!(
        of("AlterShareGroupOffsets"),
        ["t-0: null -> 1", "t-0: 1 -> 0"]
    );
    assert_eq!(of("DeleteGroups"), ["t-0: 0 -> null"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn console_resets_and_deletions_show_the_old_offsets() {
    let site = Site::start(&["offsets.topic.num.partitions=1"]);
    let admin = site.client("admin");
    create(&admin, To::Any, &["t"]).await;
    assert!(produce(&admin, "t").await);
    let offsets = [(TopicPartition::new("t", 0), 0)].into();
    admin.commit("g", &offsets).await.unwrap();
    let head = format!("Authorization: {}\r\n", basic("admin", SECRET));
    for (action, typed) in [
        ("reset-offsets?name=g&preview=true&to=latest", ""),
        ("delete-group?name=g", ""),
        ("empty-topic?name=t", "confirm=t"),
    ] {
        let (line, body) = crate::console_actions::open(site.broker(), action, &head, typed).await;
        assert_eq!(site.http("admin", &line, &body).await.0, 303, "{action}");
    }
    assert_eq!(
        changes(&site.stop(), ("via", "console")),
        [
            "t-0: 0 -> 1",
            "t-0: 1 -> null",
            "partition 0 log start offset: 0 -> 1"
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_actions_and_denied_previews_name_each_topic() {
    let site = Site::start(&[]);
    create(&site.client("admin"), To::Any, &["a", "b"]).await;
    let action = "configure-topics?select.a=on&select.b=on&preview=true&option.flush.ms=5";
    site.http("bob", &format!("GET /console/actions/{action}"), "")
        .await;
    let head = format!("Authorization: {}\r\n", basic("admin", SECRET));
    let (post, body) = crate::console_actions::open(site.broker(), action, &head, "").await;
    assert_eq!(site.http("admin", &post, &body).await.0, 303);
    site.http("admin", "POST /console/actions/copy-records", "name=a")
        .await;
    let events = site.stop();
    assert_eq!(
        changes(&events, ("action", "configure-topics")),
        ["flush.ms: null -> 5"; 2]
    );
    for event in events
        .iter()
        .filter(|event| event["action"] == "configure-topics")
    {
        let configs = json!([{"name": "flush.ms", "value": "5"}]);
        let change = json!({"name": event["resource"]["name"], "request": {"configs": configs}});
        assert_eq!(
            event["details"]["request"],
            json!({"configs": configs, "changes": [change]})
        );
    }
    let expected = json!([
        {"event": "denial", "principal": "User:bob", "resource": topic("a")},
        {"action": "configure-topics", "resource": topic("a")},
        {"action": "configure-topics", "resource": topic("b")},
        {"action": "copy-records", "reason": "invalid request"},
    ]);
    assert_each_once(&events, &expected);
}
