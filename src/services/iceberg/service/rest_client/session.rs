//! Authenticated requests to an external catalog, and the meaning of their statuses. Only a GET request is ever sent twice.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::{HeaderValue, Method, Request, header};
use bytes::Bytes;
use serde_json::Value;
use tokio::sync::Mutex;

use super::settings::{Login, Settings};
use crate::store::{from_bucket, rejected};
use dohle_bucket::{Connector, Signer, redact};
use dohle_host::task::spawn_blocking;
use dohle_http_client::ClientPool;
use dohle_iceberg_logic::{ErrorKind, Result, TableError};

const MAX_RESPONSE_BYTES: u64 = 64 << 20;
const MAX_ERROR_BYTES: usize = 1 << 20;
const MAX_TOKEN_SECONDS: u64 = 3600;
/// Otherwise, every table would wait in turn for a token endpoint that does not respond.
const LOGIN_BACKOFF: Duration = Duration::from_secs(1);

/// The kind of an error, and the next step. `is_json` distinguishes the catalog's responses from a gateway's error pages.
fn classify(status: u16, is_json: bool) -> (ErrorKind, &'static str) {
    match status {
        409 if is_json => (ErrorKind::Conflict, "another change came first"),
        404 if is_json => (
            ErrorKind::NotFound,
            "check iceberg.catalog.warehouse and iceberg.namespace",
        ),
        301 | 307 | 308 | 404 | 405 => (ErrorKind::Rejected, "check iceberg.catalog.url"),
        401 | 419 => (
            ErrorKind::Rejected,
            "check the credentials in the iceberg.catalog.* options",
        ),
        403 => (
            ErrorKind::Rejected,
            "check the broker's permissions in the catalog",
        ),
        400 | 406 | 413 | 415 | 422 => (
            ErrorKind::Rejected,
            "check the iceberg.* options and the catalog's restrictions",
        ),
        _ => (ErrorKind::Unavailable, "check the health of the catalog"),
    }
}

struct Reply {
    status: u16,
    body: Bytes,
    /// The credentials that the request carried.
    secrets: Vec<String>,
}

pub(super) struct Session {
    pub(super) settings: Settings,
    pool: Arc<ClientPool>,
    signer: Option<Signer>,
    /// The result of the last OAuth login, and the time of the next.
    token: Mutex<Option<(Result<String>, Instant)>>,
}

impl Session {
    pub(super) fn new(settings: Settings, connector: &Connector) -> Result<Self> {
        let signer = match &settings.login {
            Login::SigV4 { service, region } => {
                Some(connector.aws_signer(service, region.as_deref()))
            }
            Login::Google => Some(connector.google_signer()),
            Login::Anonymous | Login::Token(_) | Login::OAuth { .. } => None,
        };
        Ok(Self {
            pool: Arc::new(ClientPool::new(settings.tls.clone(), settings.timeout)),
            signer: signer.transpose().map_err(from_bucket)?,
            token: Mutex::new(None),
            settings,
        })
    }

    /// Returns the body of a successful response. `action` follows "cannot" in an error.
    pub(super) async fn call(
        &self,
        action: &str,
        method: Method,
        url: &str,
        body: Option<Value>,
    ) -> Result<Bytes> {
        let body = Bytes::from(body.map(|json| json.to_string()).unwrap_or_default());
        let mut may_repeat = method == Method::GET;
        loop {
            let request = self.request(method.clone(), url, "application/json", body.clone())?;
            let (request, secrets) = self.authenticate(request).await?;
            let reply = self.send(action, request, secrets).await?;
            if matches!(reply.status, 401 | 419)
                && matches!(self.settings.login, Login::OAuth { .. })
            {
                self.forget_token(&reply.secrets).await;
                if std::mem::take(&mut may_repeat) {
                    continue;
                }
            }
            return self.body_of(action, reply);
        }
    }

    fn request(
        &self,
        method: Method,
        url: &str,
        media_type: &'static str,
        body: Bytes,
    ) -> Result<Request<Bytes>> {
        let request = Request::builder().method(method).uri(url).body(body);
        let mut request = request.map_err(|_| {
            rejected(format!(
                "invalid URL {url:?}; check the prefix in the catalog's configuration"
            ))
        })?;
        let headers = request.headers_mut();
        // A separate identity provider must not receive the catalog's headers.
        let is_token_url =
            matches!(&self.settings.login, Login::OAuth { url: token_url, .. } if token_url == url);
        if !is_token_url || url.starts_with(&format!("{}/", self.settings.url)) {
            headers.clone_from(&self.settings.headers);
        }
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        Ok(request)
    }

    async fn authenticate(
        &self,
        mut request: Request<Bytes>,
    ) -> Result<(Request<Bytes>, Vec<String>)> {
        let token = match (&self.signer, &self.settings.login) {
            (Some(signer), _) => return signer.sign(request).await.map_err(from_bucket),
            (None, Login::Token(token)) => token.clone(),
            (None, Login::OAuth { url, form }) => self.oauth_token(url, form).await?,
            (None, _) => return Ok((request, Vec::new())),
        };
        let value = HeaderValue::from_str(&format!("Bearer {token}"));
        let value = value.map_err(|_| rejected("the catalog's token contains a control character; check the iceberg.catalog.* options"))?;
        request.headers_mut().insert(header::AUTHORIZATION, value);
        Ok((request, vec![token]))
    }

    async fn oauth_token(&self, url: &str, form: &str) -> Result<String> {
        let mut cached = self.token.lock().await;
        if let Some((token, renewal)) = &*cached
            && Instant::now() < *renewal
        {
            return token.clone();
        }
        let (token, delay) = match self.log_in(url, form).await {
            Ok((token, lifetime)) => (Ok(token), lifetime / 2),
            // A status of the token endpoint must not pass for a missing table or a conflict.
            Err(error) => (Err(TableError::unavailable(error.message)), LOGIN_BACKOFF),
        };
        *cached = Some((token.clone(), Instant::now() + delay));
        token
    }

    async fn forget_token(&self, sent: &[String]) {
        let mut cached = self.token.lock().await;
        if matches!(&*cached, Some((Ok(token), _)) if sent.contains(token)) {
            *cached = None;
        }
    }

    async fn log_in(&self, url: &str, form: &str) -> Result<(String, Duration)> {
        let action = format!("get a token from {url} with the iceberg.catalog.oauth.* options");
        let body = Bytes::from(form.to_owned());
        let request = self.request(Method::POST, url, "application/x-www-form-urlencoded", body)?;
        let reply = self.send(&action, request, Vec::new()).await?;
        let json: Value =
            serde_json::from_slice(&self.body_of(&action, reply)?).unwrap_or_default();
        let token = json.get("access_token").and_then(Value::as_str);
        let token = token.ok_or_else(|| {
            rejected(format!("cannot {action}: the response has no access_token"))
        })?;
        let seconds = json
            .get("expires_in")
            .and_then(|it| it.as_u64().or_else(|| it.as_str()?.parse().ok()));
        let seconds = seconds.unwrap_or(MAX_TOKEN_SECONDS).min(MAX_TOKEN_SECONDS);
        Ok((token.to_owned(), Duration::from_secs(seconds)))
    }

    async fn send(
        &self,
        action: &str,
        request: Request<Bytes>,
        secrets: Vec<String>,
    ) -> Result<Reply> {
        let pool = Arc::clone(&self.pool);
        let sent = spawn_blocking(move || pool.send(request, MAX_RESPONSE_BYTES));
        let cause = match sent.await {
            Ok(Ok(response)) => {
                let (status, body) = (response.status().as_u16(), response.into_body());
                return Ok(Reply {
                    status,
                    body,
                    secrets,
                });
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Err(TableError::unavailable(format!(
            "cannot {action}: {cause}; check iceberg.catalog.url ({}) and the network",
            self.settings.url
        )))
    }

    fn body_of(&self, action: &str, reply: Reply) -> Result<Bytes> {
        let Reply {
            status,
            body,
            secrets,
        } = reply;
        if matches!(status, 200 | 201 | 204) {
            return Ok(body);
        }
        let start = body.get(..MAX_ERROR_BYTES).unwrap_or(&body);
        let json: Value = serde_json::from_slice(start).unwrap_or_default();
        let fields = [
            "/error/message",
            "/error_description",
            "/message",
            "/Message",
            "/error",
        ];
        let message = fields
            .iter()
            .find_map(|field| json.pointer(field)?.as_str());
        let message = message.unwrap_or("no message").to_owned();
        let message = redact(message, secrets.iter().chain(&self.settings.secrets));
        let (kind, advice) = classify(status, json.is_object());
        Err(TableError::new(
            kind,
            format!("cannot {action}: the catalog returned HTTP {status} ({message}); {advice}"),
        ))
    }
}
