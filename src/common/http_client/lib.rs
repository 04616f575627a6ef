//! The client for all HTTP and HTTPS requests to other systems, such as identity providers, schema registries and object stores.
//!
//! It verifies servers by the same rules as dohle's Kafka clients (`tls`), and follows the proxy variables (`proxy`). `ureq` is built
//! without its own TLS support, so no request can use other rules. Requests block: call them outside the threads that serve clients.

mod idle_timeout;
mod json_requests;
pub mod open_connection;
mod proxy;
#[cfg(any(test, feature = "test-hooks"))]
pub mod testing;
mod tls;
mod transfer;

use std::fmt;
use std::io::ErrorKind;
use std::time::Duration;

use ureq::config::ConfigBuilder;
use ureq::http::{Response, Uri, header};
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _, TcpConnector};
use ureq::{Agent, Body, Error, RequestBuilder};

use idle_timeout::IdleTimeout;
pub use json_requests::{check_urls, split_urls};
pub use tls::ClientTls;
use tls::TlsConnector;
pub use transfer::ClientPool;

const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// A request that got no complete response. The message never contains the URL, which may hold a password or a signature.
#[derive(Debug, Clone, thiserror::Error)]
pub enum HttpError {
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Tls(String),
    #[error("the response is larger than {0} bytes")]
    TooLarge(u64),
}

pub struct HttpResponse {
    pub status: u16,
    pub body: String,
}

/// A client for one server. It reuses connections, and reads the key store and trust store once, when it is created.
#[derive(Clone)]
pub struct HttpClient {
    agent: Agent,
    /// Empty in a `ClientPool`, whose requests have complete URLs.
    url: String,
    timeout: Timeout,
}

impl fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpClient").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy)]
enum Timeout {
    /// Limits a request as a whole.
    Total(Duration),
    /// Limits the time without progress.
    Idle(Duration),
}

pub fn has_scheme(url: &str, scheme: &str) -> bool {
    let found = url.split_once("://");
    found.is_some_and(|(found, _)| found.eq_ignore_ascii_case(scheme))
}

pub fn is_http_url(url: &str) -> bool {
    has_scheme(url, "https") || has_scheme(url, "http")
}

impl HttpClient {
    /// `timeout` limits each request as a whole, including name resolution and redirects.
    pub fn new(url: &str, tls: &ClientTls, timeout: Duration) -> Result<Self, HttpError> {
        Self::with_environment(url, tls, timeout, &|name| std::env::var(name).ok())
    }

    fn with_environment(
        url: &str,
        tls: &ClientTls,
        timeout: Duration,
        environment: proxy::Environment<'_>,
    ) -> Result<Self, HttpError> {
        let uri = url.parse::<Uri>().ok().filter(|_| is_http_url(url));
        let uri = uri.ok_or_else(|| {
            HttpError::Unreachable("not a valid http:// or https:// URL".to_owned())
        })?;
        let is_https = has_scheme(url, "https");
        let config = Agent::config_builder()
            .proxy(proxy::select(&uri, is_https, environment))
            .https_only(is_https)
            .timeout_global(Some(timeout));
        Ok(Self {
            url: url.to_owned(),
            ..Self::with_config(config, tls, Timeout::Total(timeout))
        })
    }

    fn with_config(config: ConfigBuilder<AgentScope>, tls: &ClientTls, timeout: Timeout) -> Self {
        let idle_timeout = match timeout {
            Timeout::Total(_) => Duration::MAX,
            Timeout::Idle(limit) => limit,
        };
        let config = config.http_status_as_error(false).build();
        let connector =
            ().chain(ConnectProxyConnector::default())
                .chain(TcpConnector::default())
                .chain(IdleTimeout(idle_timeout))
                .chain(TlsConnector::new(tls));
        Self {
            agent: Agent::with_parts(config, connector, DefaultResolver::default()),
            url: String::new(),
            timeout,
        }
    }

    /// Appends `path` to the client's URL. `authorization` is not sent to the target of a redirect.
    pub fn get(&self, path: &str, authorization: Option<&str>) -> Result<HttpResponse, HttpError> {
        let request = self.agent.get(format!("{}{path}", self.url));
        self.read(
            authorized(request, authorization).call(),
            MAX_RESPONSE_BYTES,
        )
    }

    pub fn post_form(
        &self,
        form: &[(&str, &str)],
        authorization: Option<&str>,
    ) -> Result<HttpResponse, HttpError> {
        let request = self.agent.post(&self.url);
        let request = request.header(header::ACCEPT, "application/json");
        let response = authorized(request, authorization).send_form(form.iter().copied());
        self.read(response, MAX_RESPONSE_BYTES)
    }

    fn read(
        &self,
        response: Result<Response<Body>, Error>,
        max_bytes: u64,
    ) -> Result<HttpResponse, HttpError> {
        let mut response = response.map_err(|error| self.explain(error))?;
        let status = response.status().as_u16();
        let body = response.body_mut().with_config().limit(max_bytes);
        let body = body.lossy_utf8(true).read_to_string();
        let body = body.map_err(|error| self.explain(error))?;
        Ok(HttpResponse { status, body })
    }

    fn explain(&self, error: Error) -> HttpError {
        // rustls reports all of its errors with this kind.
        let is_tls = matches!(&error, Error::Io(error) if error.kind() == ErrorKind::InvalidData);
        let mut cause = match (error, self.timeout) {
            (Error::Io(error), Timeout::Idle(_)) if is_tls => {
                return HttpError::Tls(error.to_string());
            }
            (Error::Io(error), _) => error.to_string(),
            (Error::Timeout(_), Timeout::Total(limit)) => format!("no response within {limit:?}"),
            (Error::Timeout(_), Timeout::Idle(limit)) => {
                format!("timed out (the limit without progress is {limit:?})")
            }
            (Error::RequireHttpsOnly(_), _) => "refusing a redirect from HTTPS to HTTP".to_owned(),
            (Error::BadUri(_), _) => "invalid URL".to_owned(),
            (error, _) => error.to_string(),
        };
        if let Some(proxy) = self.agent.config().proxy() {
            let (host, port) = (proxy.host(), proxy.port());
            cause = format!(
                "{cause} (through the proxy {host}:{port}; to bypass it, add the host to NO_PROXY)"
            );
        }
        match is_tls {
            true => HttpError::Tls(cause),
            false => HttpError::Unreachable(cause),
        }
    }
}

fn authorized<B>(request: RequestBuilder<B>, authorization: Option<&str>) -> RequestBuilder<B> {
    match authorization {
        Some(value) => request.header(header::AUTHORIZATION, value),
        None => request,
    }
}

#[cfg(test)]
mod tests;
