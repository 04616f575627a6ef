//! Requests with arbitrary methods and large binary bodies, for object stores.

use std::collections::HashMap;
use std::io::Read as _;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ureq::http::{Method, Request, Response, Uri, header};
use ureq::{Agent, Error};

use crate::{ClientTls, HttpClient, HttpError, Timeout, proxy};

const MAX_IDLE_CONNECTIONS: usize = 32;
const MAX_SERVERS: usize = 16;
const BUFFER_BYTES: usize = 128 << 10;
const MAX_CONNECT_TIME: Duration = Duration::from_secs(5);
/// Ends a transfer that makes progress, but too slowly to be useful.
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(30 * 60);

/// One client for each server that a request names, because the choice of a proxy depends on the server. The clients follow no redirects.
/// Many threads may use the pool.
#[derive(Debug)]
pub struct ClientPool {
    tls: ClientTls,
    idle_timeout: Duration,
    clients: Mutex<HashMap<String, HttpClient>>,
}

impl ClientPool {
    /// A request fails when it makes no progress for `idle_timeout`.
    pub fn new(tls: ClientTls, idle_timeout: Duration) -> Self {
        Self {
            tls,
            idle_timeout,
            clients: Mutex::default(),
        }
    }

    /// Returns the response for every status.
    pub fn send(
        &self,
        request: Request<Bytes>,
        max_response_bytes: u64,
    ) -> Result<Response<Bytes>, HttpError> {
        self.client(request.uri())
            .transfer(request, max_response_bytes)
    }

    fn client(&self, uri: &Uri) -> HttpClient {
        let is_https = uri.scheme_str() == Some("https");
        let host = uri.host().unwrap_or_default();
        let server = format!("{is_https} {host} {:?}", uri.port_u16());
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(&server) {
            return client.clone();
        }
        // Cloud metadata services bypass the proxy, which would return the credentials of its own machine.
        let is_metadata = host.starts_with("169.254.") || host == "metadata.google.internal";
        let proxy = proxy::select(uri, is_https, &|name| std::env::var(name).ok());
        let config = Agent::config_builder()
            .proxy(proxy.filter(|_| !is_metadata))
            .max_redirects(0)
            .max_idle_connections(MAX_IDLE_CONNECTIONS)
            .max_idle_connections_per_host(MAX_IDLE_CONNECTIONS)
            .input_buffer_size(BUFFER_BYTES)
            .output_buffer_size(BUFFER_BYTES)
            .timeout_connect(Some(self.idle_timeout.min(MAX_CONNECT_TIME)))
            .timeout_global(Some(MAX_TRANSFER_TIME));
        let client = HttpClient::with_config(config, &self.tls, Timeout::Idle(self.idle_timeout));
        if clients.len() >= MAX_SERVERS {
            clients.clear();
        }
        clients.insert(server, client.clone());
        client
    }
}

impl HttpClient {
    fn transfer(
        &self,
        request: Request<Bytes>,
        max_response_bytes: u64,
    ) -> Result<Response<Bytes>, HttpError> {
        let (mut head, body) = request.into_parts();
        let response = if head.method == Method::PUT || head.method == Method::POST {
            let body: &[u8] = &body;
            self.agent.run(Request::from_parts(head, body))
        } else {
            // `ureq` rejects this header on a method without a body, even if it is zero.
            head.headers.remove(header::CONTENT_LENGTH);
            self.agent.run(Request::from_parts(head, ()))
        };
        let (head, mut body) = response.map_err(|error| self.explain(error))?.into_parts();
        let expected = body.content_length().unwrap_or(0);
        if expected > max_response_bytes {
            return Err(HttpError::TooLarge(max_response_bytes));
        }
        let mut data = Vec::with_capacity(usize::try_from(expected).unwrap_or(0));
        let read = body
            .as_reader()
            .take(max_response_bytes.saturating_add(1))
            .read_to_end(&mut data);
        read.map_err(|error| self.explain(Error::from(error)))?;
        if data.len() as u64 > max_response_bytes {
            return Err(HttpError::TooLarge(max_response_bytes));
        }
        Ok(Response::from_parts(head, Bytes::from(data)))
    }
}
