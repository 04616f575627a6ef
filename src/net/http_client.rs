//! The client for all HTTP and HTTPS requests to other systems, such as identity providers and schema registries.
//!
//! It verifies servers by the same rules as dohle's Kafka clients (`tls`), and follows the proxy variables (`proxy`). `ureq` is built
//! without its own TLS support, so no request can use other rules. Requests block: call them outside the threads that serve clients.

mod json_requests;
mod proxy;
mod tls;
mod transfer;

use std::time::Duration;

use ureq::http::{Response, Uri, header};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _, TcpConnector};
use ureq::{Agent, Body, Error, RequestBuilder};

pub use json_requests::{check_urls, split_urls};
pub use tls::ClientTls;
use tls::TlsConnector;
pub use transfer::{TransferClient, TransferError};

const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// A failed request. The message never contains the URL, which may hold a password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct HttpError(String);

#[non_exhaustive]
pub struct HttpResponse {
    pub status: u16,
    pub body: String,
}

/// A client for one server. It reuses connections, and reads the key store and trust store once, when it is created.
pub struct HttpClient {
    agent: Agent,
    url: String,
    timeout: Duration,
}

pub(crate) fn has_scheme(url: &str, scheme: &str) -> bool {
    let found = url.split_once("://");
    found.is_some_and(|(found, _)| found.eq_ignore_ascii_case(scheme))
}

pub(crate) fn is_http_url(url: &str) -> bool {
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
        let uri = uri.ok_or_else(|| HttpError("not a valid http:// or https:// URL".to_owned()))?;
        let is_https = has_scheme(url, "https");
        let config = Agent::config_builder()
            .proxy(proxy::select(&uri, is_https, environment))
            .https_only(is_https)
            .http_status_as_error(false)
            .timeout_global(Some(timeout))
            .build();
        let connector =
            ().chain(ConnectProxyConnector::default())
                .chain(TcpConnector::default())
                .chain(TlsConnector::new(tls));
        Ok(Self {
            agent: Agent::with_parts(config, connector, DefaultResolver::default()),
            url: url.to_owned(),
            timeout,
        })
    }

    /// Appends `path` to the client's URL. `authorization` is not sent to the target of a redirect.
    pub fn get(&self, path: &str, authorization: Option<&str>) -> Result<HttpResponse, HttpError> {
        let request = self.agent.get(format!("{}{path}", self.url));
        self.read(
            authorized(request, authorization).call(),
            MAX_RESPONSE_BYTES,
        )
    }

    pub(crate) fn post_form(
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
        let cause = match error {
            Error::Io(error) => error.to_string(),
            Error::Timeout(_) => format!("no response within {:?}", self.timeout),
            Error::RequireHttpsOnly(_) => "refusing a redirect from HTTPS to HTTP".to_owned(),
            Error::BadUri(_) => "invalid URL".to_owned(),
            error => error.to_string(),
        };
        HttpError(match self.agent.config().proxy() {
            Some(proxy) => format!(
                "{cause} (through the proxy {}:{}; to bypass it, add the host to NO_PROXY)",
                proxy.host(),
                proxy.port()
            ),
            None => cause,
        })
    }
}

fn authorized<B>(request: RequestBuilder<B>, authorization: Option<&str>) -> RequestBuilder<B> {
    match authorization {
        Some(value) => request.header(header::AUTHORIZATION, value),
        None => request,
    }
}

#[cfg(test)]
pub(crate) mod tests;
