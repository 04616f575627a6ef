use std::sync::mpsc::Receiver;

use super::*;
use crate::options::tests::config;
use crate::store::tests::{owner, s3_options};
use dohle_http_client::testing::serve;

pub(crate) const OK: &str = "200 OK\r\nETag: x\r\n\r\n{}";
const MISSING: &str = "404 X\r\n\r\n{}";

pub(crate) fn new_table() -> NewTable {
    NewTable {
        schema: dohle_iceberg_logic::rows::base_schema(),
        properties: Properties::new(),
    }
}

fn ok(body: Value) -> String {
    format!("200 OK\r\n\r\n{body}")
}

pub(crate) fn table_response(table: &NewTable, key: &str) -> String {
    let metadata = TableMetadata::create(table, "u".to_owned(), "s3://b/t".to_owned(), 0);
    let keys = |id: &str| json!({"s3.access-key-id": id, "s3.secret-access-key": "dummy"});
    ok(json!({
        "metadata": serde_json::from_slice::<Value>(&metadata.to_json()).unwrap(),
        "config": keys("GENERAL"),
        "storage-credentials": [{"prefix": "s3://b/t", "config": keys(key)}, {"prefix": "s3", "config": keys("SHORT")}],
    }))
}

/// One scripted server plays the catalog, the token endpoint and the store.
fn client(options: &str, responses: &[&str]) -> (Arc<RestClient>, Receiver<String>) {
    let (port, requests) = serve(None, false, responses);
    let options = format!(
        "*url=http://127.0.0.1:{port} {options} {}",
        s3_options(port)
    );
    let config = config(&options.replace('*', "iceberg.catalog."));
    let buckets = Arc::new(Buckets::new(&config).unwrap());
    let client = RestClient::new(Settings::of(&config).unwrap().unwrap(), buckets, owner());
    (client.unwrap(), requests)
}

/// Each entry lists the parts of one request, separated by `|`.
pub(crate) fn assert_requests(requests: &Receiver<String>, expected: &[&str]) {
    let requests: Vec<String> = requests.try_iter().collect();
    assert_eq!(requests.len(), expected.len(), "{requests:?}");
    for (request, parts) in requests.iter().zip(expected) {
        assert!(
            parts.split('|').all(|part| request.contains(part)),
            "{parts}: {request}"
        );
    }
}

#[tokio::test]
async fn a_commit_is_sent_once_and_only_a_refusal_is_final() {
    for (response, kind) in [
        ("409 X\r\n\r\n{}", ErrorKind::Conflict),
        (
            "401 X\r\n\r\n{\"error\":{\"message\":\"bad hush-hush\"}}",
            ErrorKind::Rejected,
        ),
        (MISSING, ErrorKind::Rejected),
        ("503 X\r\n\r\n{}", ErrorKind::Unavailable),
        ("200 OK\r\n\r\n\"hush-hush\"", ErrorKind::Unavailable),
        (
            "200 OK\r\nContent-Length: 99999999999\r\n\r\n",
            ErrorKind::Unavailable,
        ),
        ("", ErrorKind::Unavailable),
    ] {
        let (client, requests) = client("*token=hush-hush", &[OK, response, OK]);
        let error = client.commit("t", &Commit::default()).await.err().unwrap();
        assert!(
            error.kind == kind && !error.message.contains("hush"),
            "{response}: {error:?}"
        );
        assert_requests(
            &requests,
            &[
                "GET /v1/config ",
                "POST /v1/namespaces/kafka/tables/t |Bearer hush-hush",
            ],
        );
    }
}

#[tokio::test]
async fn tokens_are_renewed_when_they_expire_or_are_rejected() {
    let token = |name: &str, seconds: u32| ok(json!({"access_token": name, "expires_in": seconds}));
    let (a, b, c) = (token("a", 0), token("b", 3600), token("c", 3600));
    let (client, requests) = client(
        "*oauth.client.id=me *oauth.client.secret=a&b",
        &[
            &a,
            OK,
            &b,
            "401 X\r\n\r\n",
            &c,
            MISSING,
            "404 X\r\n\r\n<html>",
        ],
    );
    assert!(client.load("t").await.unwrap().is_none());
    assert!(client.load("t").await.is_err());
    let login = "POST /v1/oauth/tokens|client_id=me&client_secret=a%26b&scope=catalog";
    assert_requests(
        &requests,
        &[
            login, "Bearer a", login, "Bearer b", login, "Bearer c", "Bearer c",
        ],
    );
}

#[tokio::test]
async fn glue_gets_signed_requests_and_a_location() {
    let layout = ok(json!({"defaults": {"prefix": "x"}, "overrides": {"prefix": "catalogs/1"}}));
    let options = "*sigv4.service=glue *sigv4.region=r *warehouse=1:c *headers=x-a=b iceberg.warehouse.url=s3a://b";
    let (client, requests) = client(
        options,
        &[&layout, MISSING, OK, &table_response(&new_table(), "KEY")],
    );
    client.create("t", &new_table()).await.unwrap();
    assert_requests(
        &requests,
        &[
            "GET /v1/config?warehouse=1%3Ac |Credential=BROKERKEY/|/r/glue/aws4_request|x-a: b",
            "GET /v1/catalogs/1/namespaces/kafka ",
            r#"POST /v1/catalogs/1/namespaces |["kafka"]"#,
            r#"/kafka/tables |"format-version":"2"|"location":"s3://b/kafka/t-"#,
        ],
    );
}

#[tokio::test]
async fn vended_credentials_are_reused_until_the_store_rejects_them() {
    let [first, second] = ["FIRST", "SECOND"].map(|key| table_response(&new_table(), key));
    let (client, requests) = client("", &[OK, &first, OK, "403 X\r\n\r\n", &second, OK]);
    let store = client.store("t", "s3://b/t");
    for succeeds in [true, false, true] {
        assert_eq!(store.put("s3://b/t/f", "x".into()).await.is_ok(), succeeds);
    }
    let load = "GET|vended-credentials";
    assert_requests(
        &requests,
        &[
            "config",
            load,
            "PUT /b/t/f|=FIRST/",
            "=FIRST/",
            load,
            "=SECOND/",
        ],
    );
}

#[test]
fn an_azure_token_matches_its_account_and_is_renewed_at_half_time() {
    let config =
        json!({"adls.sas-token.me.dfs": "s", "adls.sas-token-expires-at-ms.me.dfs": "70000"});
    let properties = vended::properties(Some(&config));
    assert_eq!(vended::renewal_delay(&properties, 10_000).as_secs(), 30);
    for (location, matches) in [("abfss://c@me.dfs/t", true), ("abfss://c@m.dfs/t", false)] {
        let overrides = vended::overrides(&properties, &address(location).unwrap());
        assert_eq!(overrides.credentials.is_some(), matches);
    }
}
