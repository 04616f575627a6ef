//! Fetches schemas from a schema registry (`schema.registry.url`). Producers that use one prefix each key and value with the schema id.
//!
//! Schemas are immutable, so each is fetched once; a failed fetch is retried after a delay. `learn` fetches them before a page is rendered,
//! so rendering makes no requests.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::Mutex;
use serde_json::Value;

use super::{avro, protobuf};
use crate::messages::Message;
use dohle_base::config::BrokerConfig;
use dohle_net::http_client::{ClientTls, HttpClient, HttpError, HttpResponse};

/// The first byte of what has a schema; its number has four more.
const MAGIC: u8 = 0;
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(30);
/// Beyond that all are forgotten, and asked for as they come.
const KEPT: usize = 2_000;
/// Schemas that one refers to, with those that they refer to.
const MOST_REFERENCES: usize = 50;

#[derive(Debug)]
enum Schema {
    Avro(avro::Schema),
    Protobuf(protobuf::Schema),
    Json,
}

type Found = Result<Arc<Schema>, String>;

#[derive(Debug, Default)]
pub(crate) struct Registry(Mutex<BTreeMap<u32, (Found, Instant)>>);

/// What is known of the schemas that a page's messages name.
#[derive(Debug, Default)]
pub(crate) struct Decoded(BTreeMap<u32, Found>);

impl Decoded {
    /// `None`: there is no schema to it, for all that is known.
    pub(crate) fn of(&self, bytes: Option<&[u8]>) -> Option<Result<Value, String>> {
        let (id, rest) = split(bytes?)?;
        let found = self.0.get(&id)?;
        Some(match found {
            Err(why) => Err(format!("schema {id}: {why}")),
            Ok(schema) => {
                let decoded = match &**schema {
                    Schema::Avro(schema) => schema.decode(rest),
                    Schema::Protobuf(schema) => schema.decode(rest),
                    Schema::Json => serde_json::from_slice(rest).map_err(|error| error.to_string()),
                };
                decoded.map_err(|why| format!("cannot decode with schema {id}: {why}"))
            }
        })
    }
}

fn split(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (&MAGIC, rest) = bytes.split_first()? else {
        return None;
    };
    let (id, rest) = rest.split_first_chunk()?;
    Some((u32::from_be_bytes(*id), rest))
}

/// The registry's nodes, for the requests of one page.
struct Server {
    /// A client is created on first use, because that reads the trust store and most pages need only cached schemas.
    nodes: Vec<(String, OnceCell<HttpClient>)>,
    /// The node that responded last.
    current: Cell<usize>,
    tls: ClientTls,
    authorization: Option<String>,
}

impl Server {
    fn of(config: &BrokerConfig) -> Option<Self> {
        let urls = config.schema_registry_url.split(',');
        let urls = urls.map(|url| url.trim().trim_end_matches('/'));
        let urls = urls.filter(|url| !url.is_empty());
        let nodes: Vec<_> = urls.map(|url| (url.to_owned(), OnceCell::new())).collect();
        let login = config.schema_registry_basic_auth_user_info.as_ref();
        let authorization = login.map(|login| format!("Basic {}", BASE64.encode(login.text())));
        (!nodes.is_empty()).then(|| Self {
            nodes,
            current: Cell::new(0),
            tls: ClientTls::of_node(config),
            authorization,
        })
    }

    /// Tries each node once, until one responds without a server error.
    fn get(&self, path: &str) -> Result<Value, String> {
        let nodes = self.nodes.iter().enumerate().cycle();
        let mut cause = String::new();
        for (index, node) in nodes.skip(self.current.get()).take(self.nodes.len()) {
            let (status, body) = match self.get_from(node, path) {
                Ok(response) => (response.status, response.body),
                Err(error) => {
                    cause = error.to_string();
                    continue;
                }
            };
            self.current.set(index);
            cause = format!("HTTP status {status}");
            match status {
                200..300 => {
                    return serde_json::from_str(&body)
                        .map_err(|_| "the schema registry returned invalid JSON".to_owned());
                }
                404 => return Err("not found in the schema registry".to_owned()),
                500.. => {}
                _ => break,
            }
        }
        Err(format!("schema registry request failed: {cause}"))
    }

    fn get_from(
        &self,
        (url, client): &(String, OnceCell<HttpClient>),
        path: &str,
    ) -> Result<HttpResponse, HttpError> {
        let client = match client.get() {
            Some(client) => client,
            None => {
                let new = HttpClient::new(url, &self.tls, ANSWER_WITHIN)?;
                client.get_or_init(|| new)
            }
        };
        client.get(path, self.authorization.as_deref())
    }

    fn schema(&self, id: u32) -> Found {
        let answer = self.get(&format!("/schemas/ids/{id}"))?;
        let (mut others, mut seen) = (Vec::new(), BTreeSet::new());
        self.references(&answer, &mut others, &mut seen)?;
        let text = answer
            .get("schema")
            .and_then(Value::as_str)
            .unwrap_or_default();
        let schema = match answer
            .get("schemaType")
            .and_then(Value::as_str)
            .unwrap_or("AVRO")
        {
            "AVRO" => Schema::Avro(avro::Schema::parse(text, &others)?),
            "PROTOBUF" => Schema::Protobuf(protobuf::Schema::parse(text, &others)?),
            "JSON" => Schema::Json,
            other => return Err(format!("unsupported schema type {other}")),
        };
        Ok(Arc::new(schema))
    }

    /// The texts of what a schema refers to, what they refer to first.
    fn references(
        &self,
        answer: &Value,
        others: &mut Vec<String>,
        seen: &mut BTreeSet<(String, i64)>,
    ) -> Result<(), String> {
        for reference in answer["references"].as_array().into_iter().flatten() {
            let subject = reference["subject"].as_str().unwrap_or_default();
            let version = reference["version"].as_i64().unwrap_or(-1);
            if !seen.insert((subject.to_owned(), version)) {
                continue;
            }
            if seen.len() > MOST_REFERENCES {
                return Err("too many schema references".to_owned());
            }
            let subject = crate::layout::segment(subject);
            let found = self.get(&format!("/subjects/{subject}/versions/{version}"))?;
            self.references(&found, others, seen)?;
            others.extend(
                found
                    .get("schema")
                    .and_then(Value::as_str)
                    .map(str::to_owned),
            );
        }
        Ok(())
    }
}

impl Registry {
    /// What there is to know of these messages' schemas.
    pub(crate) async fn learn(
        self: &Arc<Self>,
        config: &BrokerConfig,
        messages: &[Message],
    ) -> Decoded {
        let Some(server) = Server::of(config) else {
            return Decoded::default();
        };
        let contents = messages.iter().flat_map(|one| [&one.key, &one.value]);
        let ids = contents.filter_map(|bytes| Some(split(bytes.as_deref()?)?.0));
        let ids: BTreeSet<u32> = ids.collect();
        let registry = Arc::clone(self);
        let learned = tokio::task::spawn_blocking(move || {
            let deadline = Instant::now() + 2 * ANSWER_WITHIN;
            let known = ids
                .into_iter()
                .map(|id| (id, registry.find(&server, id, deadline)));
            Decoded(known.collect())
        });
        learned.await.unwrap_or_default()
    }

    fn find(&self, server: &Server, id: u32, deadline: Instant) -> Found {
        if let Some((found, since)) = self.0.lock().get(&id)
            && (found.is_ok() || since.elapsed() < ASK_AGAIN_AFTER)
        {
            return found.clone();
        }
        if Instant::now() > deadline {
            return Err("timed out waiting for the schema registry".to_owned());
        }
        let found = server.schema(id);
        let mut known = self.0.lock();
        if known.len() >= KEPT {
            known.clear();
        }
        known.insert(id, (found.clone(), Instant::now()));
        found
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use serde_json::json;

    use super::*;

    /// Answers as a registry does, for as long as the test runs.
    fn serve(answers: BTreeMap<&'static str, Value>) -> String {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", socket.local_addr().unwrap());
        std::thread::spawn(move || {
            for stream in socket.incoming() {
                let mut stream = stream.unwrap();
                let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
                let first = lines.next().unwrap().unwrap();
                let head: Vec<String> = lines
                    .map(Result::unwrap)
                    .take_while(|line| !line.is_empty())
                    .collect();
                let is_known = head
                    .iter()
                    .any(|line| line.eq_ignore_ascii_case("authorization: Basic YTpi"));
                let answer = answers
                    .get(first.split(' ').nth(1).unwrap())
                    .filter(|_| is_known);
                let status = if answer.is_some() {
                    "200 OK"
                } else {
                    "404 Not Found"
                };
                let body = answer.unwrap_or(&Value::Null).to_string();
                let len = body.len();
                write!(
                    stream,
                    "HTTP/1.1 {status}\r\nContent-Length: {len}\r\nConnection: close\r\n\r\n{body}"
                )
                .unwrap();
            }
        });
        url
    }

    #[tokio::test]
    async fn messages_are_read_by_the_schemas_that_they_name() {
        let address = json!({"type": "record", "name": "Address", "fields": [{"name": "city", "type": "string"}]});
        let url = serve(BTreeMap::from([
            (
                "/schemas/ids/1",
                json!({"schema": "\"Address\"", "references": [{"name": "Address", "subject": "a/b", "version": 3}]}),
            ),
            (
                "/subjects/a%2Fb/versions/3",
                json!({"schema": address.to_string()}),
            ),
            (
                "/schemas/ids/2",
                json!({"schemaType": "PROTOBUF", "schema": "message M { string a = 1; }"}),
            ),
            (
                "/schemas/ids/3",
                json!({"schemaType": "JSON", "schema": "{}"}),
            ),
        ]));
        // The first node closes every connection.
        let broken = TcpListener::bind("127.0.0.1:0").unwrap();
        let broken_url = format!("https://{}", broken.local_addr().unwrap());
        std::thread::spawn(move || broken.incoming().for_each(drop));
        let set = [
            format!("schema.registry.url={broken_url}, {url}"),
            "schema.registry.basic.auth.user.info=a:b".to_owned(),
        ];
        let config = dohle_base::config::load(None, &set).unwrap();
        type Read = Option<Result<Value, &'static str>>;
        let table: [(&[u8], Read); 7] = [
            (&[0, 0, 0, 0, 1, 0x02, 0x58], Some(Ok(json!({"city": "X"})))),
            (
                &[0, 0, 0, 0, 1, 0x02],
                Some(Err("cannot decode with schema 1")),
            ),
            (
                &[0, 0, 0, 0, 2, 0, 0x0a, 0x01, 0x61],
                Some(Ok(json!({"a": "a"}))),
            ),
            (b"\0\0\0\0\x03{\"b\": 1}", Some(Ok(json!({"b": 1})))),
            (
                &[0, 0, 0, 0, 9],
                Some(Err("schema 9: not found in the schema registry")),
            ),
            (b"text", None),
            (&[0, 1], None),
        ];
        let message = |value: &[u8]| Message {
            partition: 0,
            offset: 0,
            timestamp: 0,
            key: None,
            value: Some(value.to_vec()),
            headers: Vec::new(),
        };
        let messages: Vec<Message> = table.iter().map(|(value, _)| message(value)).collect();
        let registry = Arc::new(Registry::default());
        let decoded = registry.learn(&config, &messages).await;
        for (value, expected) in table {
            match (decoded.of(Some(value)), expected) {
                (Some(Err(error)), Some(Err(told))) => assert!(error.starts_with(told), "{error}"),
                (found, expected) => assert_eq!(found, expected.map(|e| e.map_err(str::to_owned))),
            }
        }
        let without = dohle_base::config::load(None, &[]).unwrap();
        assert!(
            registry
                .learn(&without, &messages)
                .await
                .of(Some(&[0, 0, 0, 0, 1, 2, 88]))
                .is_none()
        );
    }
}
