//! Tests the audit log: each kind of event, secrets, floods and the protection of its topic.

mod changes;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::ensure;
use dohle::Embedded;
use dohle_base::error::ErrorCode;
use dohle_broker::Broker;
use dohle_client::{Client, ClientOptions, NewRecord, Producer, ProducerOptions, To};
use dohle_protocol::messages::{self as k, TopicName};
use dohle_security::http_login::basic;
use dohle_testkit::certificates::{Identity, trusting};
use dohle_testkit::messages::text;
use dohle_testkit::wait;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};

use crate::http_names::await_text;
use crate::http_rights::{AUTHORIZER, ask};

const AUDIT_TOPIC: &str = "__dohle_audit";
/// Part of every password and other secret in these tests.
const SECRET: &str = "hush";
const OPTIONS: [&str; 7] = [
    "listeners=SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms=PLAIN",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_admin=hush user_bob=hush;",
    AUTHORIZER,
    "super.users=User:admin",
    "http.listen=127.0.0.1:0",
    "connection.failed.authentication.delay.ms=0",
];

/// One broker with the super user `admin`, the user `bob`, and an audit file.
struct Site {
    cluster: Embedded,
    file: PathBuf,
    _dir: tempfile::TempDir,
}

impl Site {
    fn start(options: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        let builder = crate::builder(&OPTIONS, options).set("audit.log.file", file.display());
        Self {
            cluster: builder.start().unwrap(),
            file,
            _dir: dir,
        }
    }

    fn broker(&self) -> &Broker {
        self.cluster.broker(1).unwrap()
    }

    fn client(&self, user: &str) -> Client {
        let address = self.broker().listeners[0].address.to_string();
        let pairs = [
            ("bootstrap.servers", address.as_str()),
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "PLAIN"),
            ("sasl.username", user),
            ("sasl.password", SECRET),
        ];
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Client::new(ClientOptions::parse(&pairs).unwrap(), None)
    }

    async fn http(&self, user: &str, request: &str, body: &str) -> (u16, String) {
        let head = format!("Authorization: {}\r\n", basic(user, SECRET));
        ask(self.broker(), request, &head, body).await
    }

    /// Waits until the audit file contains `text` at least `count` times.
    fn wait_for(&self, text: &str, count: usize) {
        let log = || std::fs::read_to_string(&self.file).unwrap();
        wait::assert_within(text, wait::SOON, &|| log().matches(text).count() >= count);
    }

    /// Stops the broker, which flushes the log, and returns all events.
    fn stop(mut self) -> Vec<Value> {
        self.cluster.stop(1).unwrap();
        let log = std::fs::read_to_string(&self.file).unwrap();
        assert!(!log.contains(SECRET) && !log.contains("Server:"), "{log}");
        assert!(!log.contains(['\u{1b}', '\u{202e}']), "{log:?}");
        let parse = |line| serde_json::from_str::<Value>(line).unwrap();
        let events: Vec<Value> = log.lines().map(parse).collect();
        assert_eq!(events[0]["action"], "started");
        assert_eq!(events.last().unwrap()["action"], "stopped");
        events
    }
}

/// The number of events, including summarized ones, that have all fields of `pattern`.
fn count(events: &[Value], pattern: &Value) -> u64 {
    let fields = pattern.as_object().unwrap();
    let is_match = |event: &&Value| fields.iter().all(|(key, value)| event[key] == *value);
    let matches = events.iter().filter(is_match);
    matches.map(|event| event["count"].as_u64().unwrap()).sum()
}

fn assert_each_once(events: &[Value], patterns: &Value) {
    for pattern in patterns.as_array().unwrap() {
        assert_eq!(count(events, pattern), 1, "{pattern} in {events:#?}");
    }
}

fn topic(name: &str) -> Value {
    json!({"type": "TOPIC", "name": name})
}

async fn create(client: &Client, to: To, names: &[&str]) -> i16 {
    let topics = names.iter().map(|name| {
        k::create_topics_request::CreatableTopic::default()
            .with_name(TopicName(text(name)))
            .with_num_partitions(1)
            .with_replication_factor(1)
    });
    let request = k::CreateTopicsRequest::default().with_topics(topics.collect());
    client.call(to, &request).await.unwrap().topics[0].error_code
}

async fn set_config(client: &Client, resource: (i8, &str), name: &str, value: &str) -> i16 {
    let config = k::incremental_alter_configs_request::AlterableConfig::default();
    let resource = k::incremental_alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(resource.0)
        .with_resource_name(text(resource.1))
        .with_configs(vec![
            config.with_name(text(name)).with_value(Some(text(value))),
        ]);
    let request = k::IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    client.call(To::Any, &request).await.unwrap().responses[0].error_code
}

/// Writes one record, whose value is `SECRET`. Returns whether that succeeded.
async fn produce(client: &Client, topic: &str) -> bool {
    client.topic_soon(topic).await.unwrap();
    let producer = Producer::without_id(client, topic, ProducerOptions::default()).await;
    let mut producer = producer.unwrap();
    let record = NewRecord {
        value: Some(SECRET.as_bytes()),
        ..NewRecord::default()
    };
    producer.add(&record).unwrap();
    producer.flush(&mut Vec::new()).await.is_ok()
}

/// The error code, and the uncompressed batches as text.
async fn fetch(client: &Client, topic: &str) -> (i16, String) {
    let found = client.topic_soon(topic).await.unwrap();
    let partition = k::fetch_request::FetchPartition::default().with_partition_max_bytes(1 << 20);
    let wanted = k::fetch_request::FetchTopic::default()
        .with_topic(TopicName(text(topic)))
        .with_partitions(vec![partition]);
    let request = k::FetchRequest::default().with_topics(vec![wanted]);
    let leader = To::Broker(found.partitions[0].leader_id.0);
    let response = client.call(leader, &request).await.unwrap();
    let partition = &response.responses[0].partitions[0];
    let records = partition.records.as_deref().unwrap_or_default();
    let records = String::from_utf8_lossy(records).into_owned();
    (partition.error_code, records)
}

/// Waits until the audit topic contains `wanted`, and returns the topic's content.
async fn wait_in_topic(client: &Client, wanted: &str) -> String {
    wait::until_ok(wait::SOON, async || {
        ensure!(client.topic(AUDIT_TOPIC, false).await.is_ok(), "no topic");
        let (_, records) = fetch(client, AUDIT_TOPIC).await;
        ensure!(records.contains(wanted), "{wanted} is missing");
        Ok(records)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_requests_are_recorded_without_secrets() {
    let site = Site::start(&[]);
    let (admin, bob) = (site.client("admin"), site.client("bob"));
    assert_eq!(create(&admin, To::Any, &["t"]).await, 0);
    assert_ne!(create(&bob, To::Any, &["bobs"]).await, 0);
    assert_eq!(
        set_config(&admin, (2, "t"), "retention.ms", "123456").await,
        0
    );
    set_config(&admin, (4, "1"), "listener.name.x.ssl.key.password", SECRET).await;
    set_config(&admin, (2, "t"), "misspelled", SECRET).await;
    for _ in 0..3 {
        assert!(produce(&admin, "t").await);
        assert!(fetch(&admin, "t").await.1.contains(SECRET));
    }
    let intruder = "eve\u{1b}[2J\u{202e}\n{\"event\":\"forged\"}";
    let mut connection = crate::connect(site.broker().listeners[0].address);
    assert_eq!(connection.handshake(1, "PLAIN"), Some(0));
    let token = format!("\0{intruder}\0{SECRET}");
    assert_eq!(connection.authenticate(token.as_bytes()), Some(58));

    let events = site.stop();
    let login = json!({"event": "login", "outcome": "success", "principal": "User:bob", "mechanism": "PLAIN", "address": "127.0.0.1"});
    assert!(count(&events, &login) >= 1, "{events:#?}");
    let expected = json!([
        {"event": "login", "outcome": "failure", "user": intruder, "principal": null, "mechanism": "PLAIN"},
        {"action": "CreateTopics", "outcome": "success", "principal": "User:admin", "resource": topic("t"), "via": "kafka"},
        {"action": "CreateTopics", "outcome": "failure", "principal": "User:bob", "reason": "TOPIC_AUTHORIZATION_FAILED"},
        {"event": "denial", "principal": "User:bob", "operation": "CREATE", "resource": topic("bobs")},
        {"action": "IncrementalAlterConfigs", "outcome": "success", "resource": topic("t")},
        {"action": "IncrementalAlterConfigs", "outcome": "failure", "resource": topic("t")},
        {"action": "IncrementalAlterConfigs", "resource": {"type": "BROKER", "name": "1"}},
        {"event": "access", "principal": "User:admin", "operation": "WRITE", "resource": topic("t")},
        {"event": "access", "principal": "User:admin", "operation": "READ", "resource": topic("t")},
    ]);
    assert_each_once(&events, &expected);
    assert!(json!(events).to_string().contains("\"123456\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn http_console_and_registry_requests_are_recorded_under_the_users_name() {
    let site = Site::start(&[]);
    let admin = site.client("admin");
    assert_eq!(create(&admin, To::Any, &["t"]).await, 0);
    admin.topic_soon("t").await.unwrap();
    let schema = r#"{"schema":"\"string\""}"#;
    for (user, request, body, status) in [
        ("admin", "PUT /balance?paused=true", "", 200),
        ("admin", "PUT /balance?paused=true&key=hush", "", 400),
        ("bob", "PUT /loggers/dohle?level=info", "", 403),
        ("eve", "GET /console", "", 401),
        (
            "admin",
            "POST /topics/t/messages",
            r#"{"value":"hush"}"#,
            200,
        ),
        ("admin", "GET /console/topics/t", "", 200),
        ("bob", "GET /topics/t/messages", "", 404),
        ("admin", "POST /console/actions/create-topic", "name=c", 303),
        (
            "bob",
            "POST /console/actions/set-user",
            "name=u&password=hush",
            403,
        ),
        ("admin", "POST /subjects/s/versions", schema, 200),
        ("admin", "POST /subjects/s", schema, 200),
        ("bob", "DELETE /subjects/s", "", 403),
    ] {
        let (actual, response) = site.http(user, request, body).await;
        assert_eq!(actual, status, "{request}: {response}");
    }

    let events = site.stop();
    let expected = json!([
        {"action": "PUT", "outcome": "success", "principal": "User:admin", "resource": {"type": "PATH", "name": "/balance"}},
        {"event": "denial", "principal": "User:bob", "operation": "ALTER_CONFIGS", "via": "http"},
        {"event": "login", "outcome": "failure", "user": "eve", "mechanism": "basic", "via": "console"},
        {"event": "access", "principal": "User:admin", "operation": "WRITE", "resource": topic("t"), "via": "http"},
        {"event": "access", "principal": "User:admin", "operation": "READ", "resource": topic("t"), "via": "console"},
        {"event": "denial", "principal": "User:bob", "operation": "DESCRIBE", "resource": topic("t")},
        {"event": "change", "resource": topic("c")},
        {"action": "create-topic", "outcome": "success", "principal": "User:admin", "address": "127.0.0.1"},
        {"action": "set-user", "outcome": "failure", "principal": "User:bob"},
        {"event": "change", "outcome": "success", "via": "registry"},
        {"event": "denial", "operation": "DELETE", "resource": {"type": "SUBJECT", "name": "s"}},
    ]);
    assert_each_once(&events, &expected);
    let changes = json!({"event": "change", "outcome": "success"});
    assert_eq!(count(&events, &changes), 4, "{events:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_is_counted_exactly_and_hides_no_change() {
    let site = Site::start(&["audit.log.summary.interval.ms=3600000"]);
    let (admin, bob) = (site.client("admin"), site.client("bob"));
    let names: Vec<String> = (0..2_000).map(|number| format!("t{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for _ in 0..3 {
        assert_ne!(create(&bob, To::Any, &names).await, 0);
    }
    assert_eq!(create(&admin, To::Any, &["kept"]).await, 0);

    let events = site.stop();
    assert!(events.len() < 1_100, "{}", events.len());
    assert_eq!(count(&events, &json!({"event": "denial"})), 6_000);
    let failures = json!({"event": "change", "outcome": "failure", "principal": "User:bob"});
    assert_eq!(count(&events, &failures), 6_000);
    assert_each_once(
        &events,
        &json!([{"outcome": "success", "resource": topic("kept")}]),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn not_even_a_super_user_can_change_the_topic() {
    let options = [
        "audit.log.topic.enable=true",
        "allow.everyone.if.no.acl.found=true",
    ];
    let mut site = Site::start(&options);
    let (admin, bob) = (site.client("admin"), site.client("bob"));
    wait_in_topic(&admin, "\"started\"").await;
    let denied = ErrorCode::TopicAuthorizationFailed.code();
    assert_eq!(fetch(&bob, AUDIT_TOPIC).await.0, denied);
    assert!(!produce(&admin, AUDIT_TOPIC).await);
    assert_eq!(
        set_config(&admin, (2, AUDIT_TOPIC), "retention.ms", "1").await,
        denied
    );
    let name = TopicName(text(AUDIT_TOPIC));
    let partition = k::delete_records_request::DeleteRecordsPartition::default().with_offset(1);
    let records = k::delete_records_request::DeleteRecordsTopic::default()
        .with_name(name.clone())
        .with_partitions(vec![partition]);
    let request = k::DeleteRecordsRequest::default().with_topics(vec![records]);
    let response = admin.call(To::Any, &request).await.unwrap();
    assert_eq!(response.topics[0].partitions[0].error_code, denied);
    let request = k::DeleteTopicsRequest::default().with_topic_names(vec![name]);
    let response = admin.call(To::Any, &request.with_timeout_ms(30_000)).await;
    assert_eq!(response.unwrap().responses[0].error_code, denied);
    let marked = k::write_txn_markers_request::WritableTxnMarkerTopic {
        name: TopicName(text(AUDIT_TOPIC)),
        partition_indexes: vec![0],
        ..Default::default()
    };
    let marker = k::write_txn_markers_request::WritableTxnMarker {
        topics: vec![marked],
        ..Default::default()
    };
    let request = k::WriteTxnMarkersRequest {
        markers: vec![marker],
        ..Default::default()
    };
    let response = admin.call(To::Any, &request).await.unwrap();
    assert_eq!(
        response.markers[0].topics[0].partitions[0].error_code,
        ErrorCode::ClusterAuthorizationFailed.code()
    );
    let read = "GET /topics/__dohle_audit/messages";
    assert_eq!(site.http("bob", read, "").await.0, 403);
    for (request, body) in [
        ("POST /topics/__dohle_audit/messages", r#"{"value":"v"}"#),
        ("POST /console/actions/delete-topic", "name=__dohle_audit"),
        ("POST /console/actions/empty-topic", "name=__dohle_audit"),
    ] {
        assert_eq!(site.http("admin", request, body).await.0, 403, "{request}");
    }

    site.cluster.restart(1).unwrap();
    let records = wait_in_topic(&site.client("admin"), "\"stopped\"").await;
    assert!(records.contains("\"DeleteTopics\""), "{records}");
    assert!(!records.contains("Server:") && !records.contains(SECRET));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_topic_name_is_ordinary_while_the_option_is_off() {
    let site = Site::start(&["allow.everyone.if.no.acl.found=true"]);
    let bob = site.client("bob");
    assert_eq!(create(&bob, To::Any, &[AUDIT_TOPIC]).await, 0);
    assert!(produce(&bob, AUDIT_TOPIC).await);
    assert!(fetch(&bob, AUDIT_TOPIC).await.1.contains(SECRET));
    let read = "GET /topics/__dohle_audit/messages";
    assert_eq!(site.http("bob", read, "").await.0, 200);
    let resource = (2, AUDIT_TOPIC);
    assert_eq!(
        set_config(&bob, resource, "retention.ms", "123456").await,
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_broker_writes_its_own_changes_to_the_topic_once() {
    let (name, authorizer) = AUTHORIZER.split_once('=').unwrap();
    let builder = Embedded::builder().brokers(3).set(name, authorizer);
    let builder = builder.set("super.users", "User:ANONYMOUS");
    let cluster = builder.set("audit.log.topic.enable", true).start().unwrap();
    let pairs = [("bootstrap.servers".to_owned(), cluster.bootstrap_servers())];
    let client = Client::new(ClientOptions::parse(&pairs).unwrap(), None);
    // Two of these brokers forward the request to the controller.
    for broker in 1..=3 {
        let name = format!("t{broker}");
        assert_eq!(
            create(&client, To::Broker(broker), &[name.as_str()]).await,
            0
        );
    }
    for broker in 1..=3 {
        let resource = format!(r#""resource":{{"type":"TOPIC","name":"t{broker}"}}"#);
        let records = wait_in_topic(&client, &resource).await;
        // A retry may repeat an event, but only with the same node and sequence number.
        let events = records
            .split(r#""node":"#)
            .filter(|e| e.contains(&resource));
        let mut ids: Vec<_> = events
            .filter_map(|e| e.split(r#","event""#).next())
            .collect();
        ids.dedup();
        assert!(
            ids.len() == 1 && ids[0].starts_with(&format!("{broker},")),
            "{ids:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_certificate_is_a_login_but_the_brokers_own_is_not() {
    let [server, alice] = ["broker", "alice"].map(|name| Identity::self_signed(name, "127.0.0.1"));
    let dir = tempfile::tempdir().unwrap();
    let (store, trusted) = (dir.path().join("own.pem"), dir.path().join("trusted.pem"));
    server.write(&store);
    std::fs::write(
        &trusted,
        server.certificate.pem() + &alice.certificate.pem(),
    )
    .unwrap();
    let store = format!("ssl.keystore.location={}", store.display());
    let trusted = format!("ssl.truststore.location={}", trusted.display());
    let site = Site::start(&[
        "listeners=SSL://127.0.0.1:0",
        "ssl.client.auth=required",
        store.as_str(),
        trusted.as_str(),
    ]);
    crate::login::request_as_broker(site.broker()).await;

    let key = PrivateKeyDer::try_from(alice.key.serialize_der()).unwrap();
    let tls = trusting(server.certificate.der())
        .with_client_auth_cert(vec![alice.certificate.der().clone()], key)
        .unwrap();
    let address = site.broker().listeners[0].address.to_string();
    let pairs = [
        ("bootstrap.servers".to_owned(), address),
        ("security.protocol".to_owned(), "SSL".to_owned()),
    ];
    let client = Client::new(ClientOptions::parse(&pairs).unwrap(), Some(Arc::new(tls)));
    client.live_brokers().await.unwrap();

    let events = site.stop();
    let login = json!({"outcome": "success", "mechanism": "mTLS", "principal": "User:CN=alice"});
    let logins = count(&events, &json!({"event": "login"}));
    let id = dohle_security::Credential::with_fingerprint("", alice.certificate.der()).id;
    assert_eq!(
        count(
            &events,
            &json!({"event": "login", "credential": {"type": "certificate", "id": id}})
        ),
        logins
    );
    assert!(
        logins >= 1 && count(&events, &login) == logins,
        "{events:#?}"
    );
}

#[test]
fn an_unusable_destination_prevents_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing/audit.log").display().to_string();
    for (option, value, named) in [
        ("audit.log.file", missing.as_str(), "audit.log.file"),
        ("audit.log.topic.enable", "true", "authorizer.class.name"),
    ] {
        let error = Embedded::builder()
            .set(option, value)
            .start()
            .err()
            .unwrap();
        assert!(error.to_string().contains(named), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_reaches_the_topic_after_an_outage_of_its_replicas() {
    const TOKEN: &str = "Authorization: Bearer hush\r\n";
    let (name, authorizer) = AUTHORIZER.split_once('=').unwrap();
    let builder = Embedded::builder().brokers(3).set(name, authorizer);
    let builder = builder
        .set("http.listen", "127.0.0.1:0")
        .set("http.token", SECRET);
    let mut cluster = builder.set("audit.log.topic.enable", true).start().unwrap();
    let search = |text: &str| format!("/topics/{AUDIT_TOPIC}/messages?value={text}");
    await_text(
        cluster.broker(1).unwrap(),
        &search("started"),
        TOKEN,
        "sequence",
    )
    .await;
    cluster.kill(2).unwrap();
    cluster.kill(3).unwrap();
    let wrong = "Authorization: Bearer wrong\r\n";
    let (status, _) = ask(
        cluster.broker(1).unwrap(),
        "POST /topics/t/messages",
        wrong,
        "",
    )
    .await;
    assert_eq!(status, 401);
    cluster.restart(2).unwrap();
    cluster.restart(3).unwrap();
    await_text(
        cluster.broker(1).unwrap(),
        &search("failure"),
        TOKEN,
        "bearer",
    )
    .await;
}
