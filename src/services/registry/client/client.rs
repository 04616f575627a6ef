//! A client for Confluent's schema registry API.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dohle_base::url_credentials;
use dohle_http_client::{ClientTls, HttpClient, HttpError, HttpResponse, split_urls};
use dohle_registry_formats::wire::SchemaId;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{IdSource, RegistryError, Source, StoredSchema, subjects};

struct RegistryNode {
    url: String,
    /// Created on first use, because that reads the trust store.
    client: OnceLock<HttpClient>,
}

pub struct RegistryClient {
    nodes: Vec<RegistryNode>,
    /// The node that responded last.
    current: AtomicUsize,
    tls: ClientTls,
    authorization: Option<String>,
    login_hint: Option<&'static str>,
    timeout: Duration,
}

#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

/// Percent-encodes a path segment or a query value.
pub fn encode(text: &str) -> String {
    dohle_base::percent::encode_segment(text)
}

impl RegistryClient {
    /// `urls` is a comma-separated list of the nodes of one registry. `timeout` applies to each node.
    pub fn new(
        urls: &str,
        tls: ClientTls,
        authorization: Option<String>,
        timeout: Duration,
    ) -> Self {
        let nodes = split_urls(urls).map(|url| RegistryNode {
            url: url.to_owned(),
            client: OnceLock::new(),
        });
        Self {
            nodes: nodes.collect(),
            current: AtomicUsize::new(0),
            tls,
            authorization,
            login_hint: None,
            timeout,
        }
    }

    /// `hint` tells the user how to supply credentials. It is added to the error if the registry requires them and none were sent.
    #[must_use]
    pub fn with_login_hint(mut self, hint: &'static str) -> Self {
        self.login_hint = self.authorization.is_none().then_some(hint);
        self
    }

    /// The URLs, without credentials.
    pub fn address(&self) -> String {
        let urls = self
            .nodes
            .iter()
            .map(|node| url_credentials::hide(&node.url));
        urls.collect::<Vec<_>>().join(",")
    }

    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, RegistryError> {
        self.request("GET", path, None)
    }

    /// `body` is JSON.
    pub fn request<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Option<&str>,
    ) -> Result<T, RegistryError> {
        let body = self.send(method, path, body)?;
        let body = if body.is_empty() { "null" } else { &body };
        serde_json::from_str(body).map_err(|error| {
            RegistryError::Invalid(format!(
                "unexpected response from the schema registry: {error}"
            ))
        })
    }

    /// Tries each node once, until one responds without a server error.
    fn send(&self, method: &str, path: &str, body: Option<&str>) -> Result<String, RegistryError> {
        let nodes = self.nodes.iter().enumerate().cycle();
        let nodes = nodes.skip(self.current.load(Ordering::Relaxed));
        let mut cause = "no URL is configured".to_owned();
        for (index, node) in nodes.take(self.nodes.len()) {
            match self.send_to(node, method, path, body) {
                Ok(response) if response.status >= 500 => cause = error_message(&response),
                Ok(response) => {
                    self.current.store(index, Ordering::Relaxed);
                    return match response.status {
                        200..300 => Ok(response.body),
                        404 if error_body(&response).is_none() => Err(RegistryError::WrongUrl),
                        404 => Err(RegistryError::NotFound(error_message(&response))),
                        status => {
                            let mut message = error_message(&response);
                            if let (401, Some(hint)) = (status, self.login_hint) {
                                message = format!("{message}; {hint}");
                            }
                            Err(RegistryError::Rejected { status, message })
                        }
                    };
                }
                Err(error) => cause = error.to_string(),
            }
        }
        Err(RegistryError::Unavailable(format!(
            "schema registry request failed: {cause}"
        )))
    }

    fn send_to(
        &self,
        RegistryNode { url, client }: &RegistryNode,
        method: &str,
        path: &str,
        body: Option<&str>,
    ) -> Result<HttpResponse, HttpError> {
        let client = match client.get() {
            Some(client) => client,
            None => {
                let new = HttpClient::new(url, &self.tls, self.timeout)?;
                client.get_or_init(|| new)
            }
        };
        let send = || client.request_json(method, path, body, self.authorization.as_deref());
        let started = Instant::now();
        // A server may close a connection just as it is reused. Only a deletion has another result when it is repeated.
        send().or_else(
            |error| match method != "DELETE" && started.elapsed() < self.timeout / 10 {
                true => send(),
                false => Err(error),
            },
        )
    }
}

fn error_body(response: &HttpResponse) -> Option<ErrorBody> {
    serde_json::from_str(&response.body).ok()
}

fn error_message(response: &HttpResponse) -> String {
    let status = response.status;
    match error_body(response) {
        Some(body) => format!("{} (HTTP status {status})", body.message),
        None => format!("HTTP status {status}"),
    }
}

impl IdSource for RegistryClient {
    fn by_id(&self, id: SchemaId, subject: &str) -> Result<StoredSchema, RegistryError> {
        match id {
            SchemaId::Id(id) => {
                match self.get(&format!("/schemas/ids/{id}?subject={}", encode(subject))) {
                    // Retry without the subject, because the producer may have used another subject name strategy.
                    Err(
                        RegistryError::NotFound(_)
                        | RegistryError::WrongUrl
                        | RegistryError::Rejected { .. },
                    ) => self.get(&format!("/schemas/ids/{id}")),
                    found => found,
                }
            }
            SchemaId::Guid(guid) => self.get(&format!("/schemas/guids/{}", guid_text(guid))),
        }
    }

    fn with_subjects(
        &self,
        id: SchemaId,
        subject: &str,
    ) -> Result<(StoredSchema, Vec<String>), RegistryError> {
        subjects::with_subjects(self, id, subject)
    }
}

impl Source for RegistryClient {
    fn version(&self, subject: &str, version: i32) -> Result<StoredSchema, RegistryError> {
        let path = format!("/subjects/{}/versions/{version}", encode(subject));
        match self.get(&path) {
            Err(RegistryError::NotFound(_) | RegistryError::WrongUrl) => {
                self.get(&format!("{path}?deleted=true"))
            }
            found => found,
        }
    }
}

pub(crate) fn guid_text(guid: [u8; 16]) -> String {
    let mut text = format!("{:032x}", u128::from_be_bytes(guid));
    for position in [20, 16, 12, 8] {
        text.insert(position, '-');
    }
    text
}

#[cfg(test)]
mod tests {
    use dohle_base::config::BrokerConfig;
    use dohle_http_client::testing::serve;

    use super::*;

    fn error_for(status: u16, authorization: Option<&str>) -> String {
        let response = format!("{status} Error\r\nContent-Length: 0\r\n\r\n");
        let url = format!("http://127.0.0.1:{}", serve(None, false, &[&response]).0);
        let tls = ClientTls::of_node(&BrokerConfig::default());
        let authorization = authorization.map(str::to_owned);
        let client = RegistryClient::new(&url, tls, authorization, Duration::from_secs(60));
        let client = client.with_login_hint("log in");
        let error = client.get::<Vec<String>>("/subjects").unwrap_err();
        error.to_string()
    }

    #[test]
    fn errors_name_the_next_step() {
        assert_eq!(error_for(401, None), "HTTP status 401; log in");
        assert_eq!(error_for(401, Some("Bearer a")), "HTTP status 401");
        assert_eq!(error_for(403, None), "HTTP status 403");
        assert!(error_for(404, None).contains("URL"));
    }
}
