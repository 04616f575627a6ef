//! Confluent's REST Proxy API: metadata, producing and schemas.

mod access;
mod consumers;

use std::net::SocketAddr;

use dohle_testkit::{http, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::TestNode;
use crate::console_records::{create_topic, list};
use crate::http_rights::ask;

const OPTIONS: [&str; 5] = [
    "http.listen=127.0.0.1:0",
    "rest.proxy.listen=127.0.0.1:0",
    "offsets.topic.num.partitions=1",
    "group.initial.rebalance.delay.ms=0",
    "connection.failed.authentication.delay.ms=0",
];

/// Starts a broker with the topic `t`, which has three partitions.
async fn start(options: &[&str], configs: &[(&str, &str)]) -> (TestNode, Proxy) {
    let broker = TestNode(crate::builder(&OPTIONS, options).start().unwrap());
    create_topic(&broker, configs).await;
    let proxy = Proxy::at(broker.rest_proxy.unwrap());
    (broker, proxy)
}

#[derive(Clone)]
struct Proxy {
    address: SocketAddr,
    /// More request headers.
    head: String,
    format: &'static str,
}

impl Proxy {
    fn at(address: SocketAddr) -> Self {
        Self {
            address,
            head: String::new(),
            format: "json",
        }
    }

    fn with_format(&self, format: &'static str) -> Self {
        Self {
            format,
            ..self.clone()
        }
    }

    async fn send(&self, request: &str, body: &str) -> (u16, Value) {
        let media_type = format!("application/vnd.kafka.{}.v2+json", self.format);
        let head = format!(
            "Host: {}\r\nAccept: {media_type}\r\nContent-Type: {media_type}\r\n{}",
            self.address, self.head
        );
        self.exchange(&http::encode(request, &head, body)).await
    }

    async fn exchange(&self, request: &str) -> (u16, Value) {
        let (mut stream, mut response) = (
            TcpStream::connect(self.address).await.unwrap(),
            String::new(),
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        // The broker may reset the connection after it has rejected a body that it did not read.
        let _ = stream.read_to_string(&mut response).await;
        let body = match response.split_once("\r\n\r\n").unwrap().1 {
            "" => Value::Null,
            body => serde_json::from_str(body).unwrap_or_else(|_| panic!("{response}")),
        };
        (http::status(&response).unwrap(), body)
    }

    /// A body of `null` is not sent.
    async fn ok(&self, request: &str, body: Value) -> Value {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let (status, response) = self.send(request, &body).await;
        assert_eq!(
            status,
            if response.is_null() { 204 } else { 200 },
            "{request}: {response}"
        );
        response
    }

    async fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), Value::Null).await
    }

    async fn fails(&self, request: &str, body: Value, code: u32) -> Value {
        let (status, response) = self.send(request, &body.to_string()).await;
        let expected = if code < 1000 { code } else { code / 100 };
        assert_eq!(
            (u32::from(status), &response["error_code"]),
            (expected, &json!(code)),
            "{request} {body:.200}: {response}"
        );
        response
    }

    async fn write(&self, path: &str, values: impl IntoIterator<Item = i32>) {
        let records = Value::from_iter(values.into_iter().map(|value| json!({"value": value})));
        self.ok(&format!("POST /topics/{path}"), json!({"records": records}))
            .await;
    }

    /// Creates an instance that starts at the beginning, and returns its path.
    async fn instance(&self, group: &str, mut settings: Value) -> String {
        let fields = settings.as_object_mut().unwrap();
        fields
            .entry("auto.offset.reset")
            .or_insert(json!("earliest"));
        fields.insert("format".to_owned(), json!(self.format));
        let created = self.ok(&format!("POST /consumers/{group}"), settings).await;
        let uri = created["base_uri"].as_str().unwrap();
        uri.strip_prefix(&format!("http://{}", self.address))
            .unwrap()
            .to_owned()
    }

    async fn subscriber(&self, group: &str, settings: Value, subscription: Value) -> String {
        let instance = self.instance(group, settings).await;
        self.ok(&format!("POST {instance}/subscription"), subscription)
            .await;
        instance
    }

    async fn poll(&self, instance: &str) -> Vec<Value> {
        let records = self.get(&format!("{instance}/records?timeout=200")).await;
        records.as_array().unwrap().clone()
    }

    /// Polls until there are at least `count` records.
    async fn read(&self, instance: &str, count: usize) -> Vec<Value> {
        let mut records = Vec::new();
        wait::until_some("records", async || {
            records.extend(self.poll(instance).await);
            (records.len() >= count).then_some(())
        })
        .await;
        records
    }
}

fn sorted_values(records: &[Value]) -> Vec<i64> {
    let mut values = Vec::from_iter(
        records
            .iter()
            .map(|record| record["value"].as_i64().unwrap()),
    );
    values.sort_unstable();
    values
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_is_served_on_both_ports() {
    let (broker, proxy) = start(&[], &[("retention.ms", "77000")]).await;
    proxy.write("t/partitions/1", [1, 2]).await;
    let partition = json!({"partition": 1, "leader": 1, "replicas": [{"broker": 1, "leader": true, "in_sync": true}]});
    for proxy in [&proxy, &Proxy::at(broker.http.unwrap())] {
        assert_eq!(proxy.get("/topics").await, json!(["t"]));
        assert_eq!(proxy.get("/brokers").await, json!({"brokers": [1]}));
        let topic = proxy.get("/topics/t").await;
        assert_eq!(topic["configs"]["retention.ms"], "77000");
        assert_eq!(topic["partitions"], proxy.get("/topics/t/partitions").await);
        assert_eq!(topic["partitions"][1], partition);
        assert_eq!(proxy.get("/topics/t/partitions/1").await, partition);
        let offsets = proxy.get("/topics/t/partitions/1/offsets").await;
        assert_eq!(offsets, json!({"beginning_offset": 0, "end_offset": 2}));
        proxy.fails("GET /topics/u", Value::Null, 40401).await;
        proxy
            .fails("GET /topics/t/partitions/3", Value::Null, 40402)
            .await;
    }
    // Without the proxy's media type, the port decides.
    let plain = http::encode("GET /topics", "", "");
    assert_eq!(proxy.exchange(&plain).await.1, json!(["t"]));
    assert!(
        ask(&broker, "GET /topics", "", "")
            .await
            .1
            .contains(r#""topics":["#)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_record_gets_its_partition_and_offset() {
    let (broker, proxy) = start(&[], &[]).await;
    let body = r#"{"records": [{"key": {"b": 1, "a": 2}, "value": 1.50, "partition": 2}, {"value": "x", "partition": 0}, {"key": "k", "partition": 2}]}"#;
    let at = |partition, offset| json!({"partition": partition, "offset": offset, "error_code": null, "error": null});
    let expected = json!({"offsets": [at(2, 0), at(0, 0), at(2, 1)], "key_schema_id": null, "value_schema_id": null});
    assert_eq!(proxy.send("POST /topics/t", body).await, (200, expected));
    let binary = json!({"records": [{"value": "/wA="}]});
    proxy
        .with_format("binary")
        .ok("POST /topics/t/partitions/2", binary)
        .await;
    let records = list(&broker, "from=start&partition=2").await;
    assert_eq!(
        (&records[0]["key"], &records[0]["value"]),
        (&json!(r#"{"b":1,"a":2}"#), &json!("1.50"))
    );
    assert_eq!(
        (&records[1]["key"], &records[1]["value"]),
        (&json!("\"k\""), &Value::Null)
    );
    assert_eq!(records[2]["value_base64"], "/wA=");
    proxy.write("created", [1]).await;
    assert_eq!(proxy.get("/topics").await, json!(["created", "t"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_may_be_larger_than_a_batch() {
    let (_broker, proxy) = start(&[], &[("max.message.bytes", "20000")]).await;
    let records = vec![json!({"value": "x".repeat(1000)}); 400];
    let response = proxy
        .ok("POST /topics/t/partitions/0", json!({"records": records}))
        .await;
    let offsets = response["offsets"].as_array().unwrap().iter();
    assert!(
        offsets
            .map(|written| written["offset"].as_i64().unwrap())
            .eq(0..400)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_request_writes_nothing() {
    let configs = [("max.message.bytes", "1000"), ("cleanup.policy", "compact")];
    let (broker, proxy) = start(&["auto.create.topics.enable=false"], &configs).await;
    let after_valid =
        |record: Value| json!({"records": [{"key": "aw==", "value": "dg=="}, record]});
    let avro = |schema: &str| json!({"value_schema": schema, "records": [{"value": "text"}]});
    for (format, path, body, code) in [
        ("json", "u", after_valid(json!({})), 40401),
        ("json", "t/partitions/3", after_valid(json!({})), 40402),
        ("json", "t", after_valid(json!({"partition": -1})), 40402),
        ("json", "t", after_valid(json!({"vaule": 1})), 422),
        (
            "json",
            "t",
            after_valid(json!({"value": "x".repeat(1000)})),
            413,
        ),
        (
            "json",
            "t/partitions/0",
            after_valid(json!({"value": "no key"})),
            42206,
        ),
        ("json", "t", json!({"records": []}), 422),
        ("xml", "t", after_valid(json!({})), 415),
        (
            "binary",
            "t",
            after_valid(json!({"value": "not Base64"})),
            42206,
        ),
        ("avro", "t", after_valid(json!({})), 42201),
        ("avro", "t", json!({"records": [{"value": 1}]}), 42202),
        (
            "avro",
            "t",
            json!({"value_schema_id": 9, "records": [{"value": 1}]}),
            42205,
        ),
        ("avro", "t", avro("{"), 42205),
        ("avro", "t", avro("\"int\""), 42203),
        ("avro", "t", avro("\"string\""), 42205),
        (
            "protobuf",
            "t",
            json!({"value_schema_id": 1, "records": [{"value": 1}]}),
            42205,
        ),
    ] {
        proxy
            .with_format(format)
            .fails(&format!("POST /topics/{path}"), body, code)
            .await;
    }
    assert_eq!(
        proxy.send("POST /topics/t", r#"{"records": [{"#).await.0,
        400
    );
    // The response does not wait for the body.
    let huge = "POST /topics/t HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/vnd.kafka.v2+json\r\nContent-Length: 99000000\r\n\r\n";
    assert_eq!(proxy.exchange(huge).await.0, 413);
    assert_eq!(list(&broker, "from=start").await.len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_with_schemas_are_read_as_they_were_written() {
    let (_broker, proxy) = start(&[], &[]).await;
    let avro = json!({"type": "record", "name": "R", "fields": [
        {"name": "text", "type": ["null", "string"]},
        {"name": "day", "type": {"type": "int", "logicalType": "date"}},
        {"name": "price", "type": {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}},
    ]});
    let cases = [
        (
            "avro",
            avro.to_string(),
            json!({"text": {"string": "a"}, "day": 7, "price": "9"}),
        ),
        (
            "protobuf",
            "syntax = \"proto3\"; message R { string text = 1; }".to_owned(),
            json!({"text": "a"}),
        ),
        (
            "jsonschema",
            json!({"type": "object"}).to_string(),
            json!({"text": "a"}),
        ),
    ];
    for (format, schema, value) in cases {
        let (proxy, request) = (proxy.with_format(format), format!("POST /topics/{format}"));
        let records = json!([{"key": value, "value": value}]);
        let body = json!({"key_schema": schema, "value_schema": schema, "records": records});
        let id = proxy.ok(&request, body.clone()).await["value_schema_id"].clone();
        assert_eq!(proxy.ok(&request, body).await["key_schema_id"], id);
        proxy
            .ok(
                &request,
                json!({"key_schema_id": id, "value_schema_id": id, "records": records}),
            )
            .await;
        let instance = proxy
            .subscriber(format, json!({}), json!({"topics": [format]}))
            .await;
        let expected = [0, 1, 2].map(|offset| json!({"topic": format, "key": value, "value": value, "partition": 0, "offset": offset}));
        assert_eq!(proxy.read(&instance, 3).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fluent_bit_gets_a_response_that_fits_its_buffer() {
    let (_broker, mut proxy) = start(&[], &[]).await;
    proxy.head = "User-Agent: Fluent-Bit\r\n".to_owned();
    let records = json!({"records": vec![json!({"value": "line", "partition": 0}); 500]});
    let response = proxy.ok("POST /topics/t", records).await;
    assert_eq!(response["offsets"], json!([]));
    let offsets = proxy.get("/topics/t/partitions/0/offsets").await;
    assert_eq!(offsets["end_offset"], 500);
}
