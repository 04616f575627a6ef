//! The console logs in to an external schema registry as the node. Its user must still see only the schemas of the user's own subjects.

use std::io::{BufRead as _, BufReader, Read as _, Write as _, read_to_string};
use std::net::TcpListener;
use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use dohle_broker::Broker;
use dohle_controller::command::Command;
use dohle_controller::security_changes::SecurityCommand;
use dohle_security::acl::{Acl, Permission};
use dohle_security::http_login::basic;
use dohle_security::{Operation, ResourceType};
use serde_json::{Value, json};

use crate::TestNode;
use crate::http_names::{allow_bob, create};
use crate::http_rights::{AUTHORIZER, LOGINS, ask, bob};

const MESSAGES: &str = "GET /topics/t/messages";
/// Avro records with the schema ids 1 and 2, and the number 7.
const RECORDS: &str = "{\"value_base64\":\"AAAAAAEO\"}\n{\"value_base64\":\"AAAAAAIO\"}";

fn admin() -> String {
    format!("Authorization: {}\r\n", basic("admin", "p"))
}

fn schema(field: &str) -> String {
    let fields = json!([{"name": field, "type": "int"}]);
    json!({"type": "record", "name": "R", "fields": fields}).to_string()
}

async fn expect_ok(broker: &Broker, request: &str, login: &str, body: &str) -> String {
    let (status, response) = ask(broker, request, login, body).await;
    assert_eq!(status, 200, "{request}: {response}");
    response
}

/// Returns the body of the response.
async fn call(registry: &Broker, request: &str, body: Value) -> Value {
    let response = expect_ok(registry, request, "", &body.to_string()).await;
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Schema 1 is in `t-value` and has the field `quantity`. Schema 2 is in `payroll` and has the field `salary`.
async fn start_registry() -> (TestNode, String) {
    let registry = TestNode::start(&[("http.listen", "127.0.0.1:0")]);
    for (subject, field) in [("t-value", "quantity"), ("payroll", "salary")] {
        let request = format!("POST /subjects/{subject}/versions");
        call(&registry, &request, json!({"schema": schema(field)})).await;
    }
    let url = format!("http://{}", registry.http.unwrap());
    (registry, url)
}

/// Starts a broker whose topic `t` has `RECORDS`. Bob may read and write that topic.
async fn start(url: &str, more: &[&str]) -> TestNode {
    let url = format!("schema.registry.url={url}");
    let options = [
        url.as_str(),
        "http.listen=127.0.0.1:0",
        "num.partitions=1",
        "super.users=User:admin",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_bob=p user_admin=p;",
    ];
    let builder = crate::builder(&LOGINS, &[&options, more].concat());
    let broker = TestNode(builder.start().unwrap());
    create(&broker, &["t"]).await;
    for operation in [Operation::Read, Operation::Write] {
        allow_bob(&broker, operation, ResourceType::Topic, "t").await;
    }
    expect_ok(&broker, "POST /topics/t/messages", &admin(), RECORDS).await;
    broker
}

/// Whether the response has the fields `quantity` and `salary`.
async fn shown_fields(broker: &Broker, request: &str, login: &str) -> (bool, bool) {
    let response = expect_ok(broker, request, login, "").await;
    (response.contains("quantity"), response.contains("salary"))
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_decoded_only_with_the_schemas_of_readable_subjects() {
    let (registry, url) = start_registry().await;
    let broker = start(&url, &[AUTHORIZER]).await;
    let found = call(&registry, "GET /subjects/payroll/versions/1", json!({})).await;
    let guid = found["guid"].as_str().unwrap().replace('-', "");
    let guid = u128::from_str_radix(&guid, 16).unwrap().to_be_bytes();
    let header = BASE64.encode([&[1], &guid[..]].concat());
    let headers = json!([{"name": "__value_schema_id", "value_base64": header}]);
    let by_guid = json!({"value_base64": "Dg==", "headers": headers}).to_string();
    expect_ok(&broker, "POST /topics/t/messages", &bob(), &by_guid).await;
    let requests = [
        MESSAGES,
        "GET /console/topics/t",
        "GET /topics/t/messages.csv",
        "GET /topics/t/search?value=7",
    ];
    // The administrator comes first, so that the schemas are in the cache.
    for (login, expected) in [(admin(), (true, true)), (bob(), (true, false))] {
        for request in requests {
            let shown = shown_fields(&broker, request, &login).await;
            assert_eq!(shown, expected, "{request}");
        }
    }
    let edit = "copy=0-1&as=schema&value=%7B%7D";
    let (_, response) = ask(&broker, "POST /console/topics/t/produce", &bob(), edit).await;
    assert!(response.contains("not authorized") && !response.contains("salary"));

    allow_bob(
        &broker,
        Operation::Describe,
        ResourceType::Topic,
        "subject:payroll",
    )
    .await;
    for offset in [1, 2] {
        let request = format!("GET /console/topics/t/records/0-{offset}");
        let shown = shown_fields(&broker, &request, &bob()).await;
        assert_eq!(shown, (false, true), "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_write_form_encodes_only_with_readable_subjects() {
    let (registry, url) = start_registry().await;
    call(&registry, "PUT /config/t-key", json!({"alias": "payroll"})).await;
    let broker = start(&url, &[AUTHORIZER]).await;
    let write = async |body: &str| {
        let (_, response) = ask(&broker, "POST /console/topics/t/produce", &bob(), body).await;
        response
    };
    let (empty_key, empty_value) = ("key=%7B%7D&as=text&value=v", "value=%7B%7D");
    let response = write(empty_key).await;
    assert!(response.contains("not authorized") && !response.contains("salary"));
    assert!(write(empty_value).await.contains("quantity"));

    let (operation, kind) = (Operation::Describe, ResourceType::Topic);
    let denial = Acl {
        permission: Permission::Deny,
        ..Acl::allow("User:bob", operation, kind, "subject:t-value")
    };
    let command = Command::Security(SecurityCommand::CreateAcls(vec![denial]));
    broker.node.submit(command).await.unwrap();
    let response = write(empty_value).await;
    assert!(response.contains("not authorized") && !response.contains("quantity"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_write_form_does_not_ignore_a_hidden_subject_of_the_built_in_registry() {
    let broker = start("", &[AUTHORIZER]).await;
    let schema = json!({"schema": schema("quantity")}).to_string();
    expect_ok(
        &broker,
        "POST /subjects/payroll/versions",
        &admin(),
        &schema,
    )
    .await;
    expect_ok(
        &broker,
        "PUT /config/t-value",
        &admin(),
        r#"{"alias":"payroll"}"#,
    )
    .await;
    let request = "POST /console/topics/t/produce";
    let (_, response) = ask(&broker, request, &bob(), "value=%7B%7D").await;
    assert!(response.contains("not authorized") && !response.contains("quantity"));
}

/// Serves the schemas of `start_registry`, but cannot list the subjects of an id.
fn start_minimal_registry() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        // Every second connection is closed without a response.
        for mut stream in listener.incoming().map_while(Result::ok).skip(1).step_by(2) {
            let mut reader = BufReader::new(&stream);
            let lines = reader.by_ref().lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let length = head.iter().find_map(|line| {
                let line = line.to_lowercase();
                line.strip_prefix("content-length: ")?.parse().ok()
            });
            let sent = read_to_string(reader.take(length.unwrap_or(0))).unwrap();
            let path = head.first().and_then(|line| line.split([' ', '?']).nth(1));
            let own = json!({"subject": "t-value", "schema": schema("quantity")});
            let (status, body) = match path.unwrap_or_default() {
                "/schemas/ids/1" => (200, json!({"schema": schema("quantity")})),
                "/schemas/ids/2" => (200, json!({"schema": schema("salary")})),
                "/schemas/ids/1/versions" => (501, json!({"message": "not implemented"})),
                "/subjects/t-value" if sent.contains("quantity") => (200, own),
                _ => (404, json!({"message": "not found"})),
            };
            let body = body.to_string();
            let length = body.len();
            let head = format!("Content-Length: {length}\r\nConnection: close");
            write!(stream, "HTTP/1.1 {status} -\r\n{head}\r\n\r\n{body}").unwrap();
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_list_of_subjects_only_the_subject_of_the_topic_counts() {
    let broker = start(&start_minimal_registry(), &[AUTHORIZER]).await;
    assert_eq!(
        shown_fields(&broker, MESSAGES, &admin()).await,
        (true, true)
    );
    assert_eq!(shown_fields(&broker, MESSAGES, &bob()).await, (true, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_authorizer_every_schema_is_decoded() {
    let broker = start(&start_minimal_registry(), &["authorizer.class.name="]).await;
    assert_eq!(shown_fields(&broker, MESSAGES, &bob()).await, (true, true));
}
