//! A cluster link logs in to its source with tokens from an OAuth token endpoint.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dohle_base::types::{LeaderEpoch, PartitionId};
use dohle_broker::Broker;
use dohle_client::{NewRecord, Producer, ProducerOptions};
use dohle_security::http_login::basic;

use crate::TestNode;
use crate::http_names::{await_text, create};
use crate::http_rights::ask;
use crate::token_endpoint::UNSECURED;

const SECRET: &str = "hush";

/// Starts a provider of unsigned tokens, and returns its URL.
async fn start_provider(is_up: Arc<AtomicBool>) -> String {
    let respond = move |headers: HeaderMap, form: String| {
        if !is_up.load(Ordering::SeqCst) {
            return (StatusCode::SERVICE_UNAVAILABLE, String::new());
        }
        let is_known = headers[header::AUTHORIZATION] == basic("link", SECRET);
        if !is_known || form != "grant_type=client_credentials" {
            return (StatusCode::UNAUTHORIZED, String::new());
        }
        let parts = [r#"{"alg":"none"}"#, r#"{"sub":"link","exp":4000000000}"#];
        let [header, claims] = parts.map(|part| URL_SAFE_NO_PAD.encode(part));
        let body = format!(r#"{{"access_token":"{header}.{claims}.","expires_in":1}}"#);
        (StatusCode::OK, body)
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/token", listener.local_addr().unwrap());
    let handler =
        move |headers: HeaderMap, form: String| std::future::ready(respond(headers, form));
    let router = axum::Router::new().route("/token", axum::routing::post(handler));
    tokio::spawn(async move { axum::serve(listener, router).await });
    url
}

/// Writes one record to `from`, and waits until the log of `to` ends at `end`.
async fn copy(from: &Broker, to: &Broker, end: i64) {
    let client = from.node.client().unwrap();
    let producer = Producer::new(&client, "t", ProducerOptions::default());
    let mut producer = producer.await.unwrap();
    producer.add(&NewRecord::default()).unwrap();
    producer.flush(&mut Vec::new()).await.unwrap();
    let found = || {
        let partition = to.node.partition_by_name("t", PartitionId(0))?;
        partition.with_leader_log(LeaderEpoch::UNKNOWN, |view| view.high_watermark.0)
    };
    let copied = async {
        while found() != Ok(end) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let copied = tokio::time::timeout(Duration::from_secs(60), copied).await;
    assert!(copied.is_ok(), "{:?}", ask(to, "GET /links", "", "").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_outlasts_its_tokens_and_an_outage_of_the_provider() {
    let one_partition = ("offsets.topic.num.partitions", "1");
    let source = TestNode::start(&[
        ("listeners", "SASL_PLAINTEXT://127.0.0.1:0"),
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("sasl.server.callback.handler.class", UNSECURED),
        ("connections.max.reauth.ms", "1500"),
        one_partition,
    ]);
    create(&source, &["t"]).await;
    let is_up = Arc::new(AtomicBool::new(true));
    let url = start_provider(Arc::clone(&is_up)).await;
    let (from, dir) = (source.0.bootstrap_servers(), tempfile::tempdir().unwrap());
    let file = dir.path().join("source.properties");
    let properties = format!(
        "bootstrap.servers={from}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
         sasl.oauthbearer.token.endpoint.url={url}\n\
         sasl.jaas.config=a.OAuthBearerLoginModule required clientId=link clientSecret={SECRET};\n"
    );
    std::fs::write(&file, properties).unwrap();

    let broker = TestNode::start(&[("http.listen", "127.0.0.1:0"), one_partition]);
    let change = async |request: &str| {
        let (status, response) = ask(&broker, request, "", "").await;
        assert_eq!(status, 200, "{response}");
    };
    change(&format!(
        "PUT /links/l?from={from}&command_config={}",
        file.display()
    ))
    .await;
    copy(&source, &broker, 1).await;

    // The error appears once the cached token and a session have expired.
    is_up.store(false, Ordering::SeqCst);
    await_text(&broker, "/links", "", "HTTP status 503").await;
    let (_, status) = ask(&broker, "GET /links", "", "").await;
    assert!(!status.contains(SECRET), "{status}");
    is_up.store(true, Ordering::SeqCst);
    copy(&source, &broker, 2).await;

    // The reverse link opens its own connections.
    change("PUT /links/l/promotion").await;
    await_text(&broker, "/links", "", r#""state":"own""#).await;
    change("PUT /links/l/reverse?on=true").await;
    copy(&broker, &source, 3).await;
}
