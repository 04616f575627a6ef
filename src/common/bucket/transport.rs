//! Runs `object_store`'s requests on dohle's HTTP client.
//!
//! A whole operation runs on one blocking thread, so signing and hashing never delay the threads that serve clients. The thread also
//! keeps the last failed response, which `object_store`'s errors expose only as text.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

use bytes::Bytes;
use dohle_http_client::ClientPool;
use http::{Method, Request, Response};
use http_body::Body as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};

use crate::failure::{Failure, Operation, Rejection, classify, elements, is_word};
use crate::{ErrorKind, MAX_READ_BYTES, store_message};

const MAX_ERROR_BYTES: usize = 1 << 20;

thread_local! {
    static LAST_FAILURE: Cell<Option<Failure>> = const { Cell::new(None) };
}

/// The failure of this thread's last request, if it failed.
pub(crate) fn take_failure() -> Option<Failure> {
    LAST_FAILURE.take()
}

/// Whether this thread's last request succeeded, or failed only because its object is missing.
pub(crate) fn is_ok_or_not_found() -> bool {
    let failure = LAST_FAILURE.take();
    let kind = failure
        .as_ref()
        .map(|failure| classify(failure, Operation::Delete, "").0);
    LAST_FAILURE.set(failure);
    kind.is_none_or(|kind| kind == ErrorKind::NotFound)
}

#[derive(Clone)]
pub(crate) struct Transport {
    pub(crate) client: Arc<ClientPool>,
    /// The configured credentials, which are removed from the store's messages.
    pub(crate) secrets: Arc<[String]>,
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = request.map(contents);
        let server = request
            .uri()
            .authority()
            .map(ToString::to_string)
            .unwrap_or_default();
        let (is_post, is_for_store) = (request.method() == Method::POST, is_for_store(&request));
        let sent_secrets = store_message::secrets_of(&request);
        let rejection =
            |response| rejection(response, is_post, self.secrets.iter().chain(&sent_secrets));
        let outcome = self.client.send(request, MAX_READ_BYTES);
        LAST_FAILURE.set(match &outcome {
            Ok(response) if is_for_store => rejection(response).map(Failure::Rejected),
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(Failure::Credentials {
                server,
                cause: rejection(response).unwrap_or_default().to_string(),
            }),
            Err(error) if is_for_store => Some(Failure::Transfer {
                server,
                error: error.clone(),
            }),
            Err(error) => Some(Failure::Credentials {
                server,
                cause: error.to_string(),
            }),
        });
        match outcome {
            Ok(response) => Ok(response.map(HttpResponseBody::from)),
            Err(error) => Err(HttpError::new(HttpErrorKind::Unknown, error)),
        }
    }
}

/// Requests to the store carry a signature or a token. Requests for credentials have neither.
fn is_for_store(request: &Request<Bytes>) -> bool {
    let authorization = request.headers().get(http::header::AUTHORIZATION);
    let schemes = [
        b"AWS4".as_slice(),
        b"Bearer".as_slice(),
        b"SharedKey".as_slice(),
    ];
    request.headers().contains_key("x-ms-version")
        || authorization.is_some_and(|value| {
            schemes
                .iter()
                .any(|scheme| value.as_bytes().starts_with(scheme))
        })
}

/// A request body is in memory, and nearly always one buffer, which is not copied.
fn contents(mut body: HttpRequestBody) -> Bytes {
    let mut context = Context::from_waker(Waker::noop());
    let mut chunks: Vec<Bytes> = Vec::new();
    while let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut body).poll_frame(&mut context) {
        chunks.extend(frame.into_data().ok());
    }
    match chunks.as_slice() {
        [only] => only.clone(),
        several => Bytes::from(several.concat()),
    }
}

/// A bulk deletion or the completion of an upload may report errors in the body of a successful response.
fn rejection<'a>(
    response: &Response<Bytes>,
    is_post: bool,
    secrets: impl Iterator<Item = &'a String>,
) -> Option<Rejection> {
    let is_success = response.status().is_success();
    if is_success && !is_post {
        return None;
    }
    let body = response.body();
    let body = String::from_utf8_lossy(body.get(..MAX_ERROR_BYTES).unwrap_or(body));
    let header = |name: &str| {
        response
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    let word = |name: &str| header(name).filter(|text| is_word(text));
    let mut codes = elements(&body, "Code").into_iter();
    let code = codes.find(|code| !is_success || !matches!(*code, "NoSuchKey" | "BlobNotFound"));
    let code = code.or_else(|| word("x-ms-error-code"));
    if is_success && code.is_none() {
        return None;
    }
    let region = word("x-amz-bucket-region").or_else(|| elements(&body, "Region").first().copied());
    let date = header("date").and_then(|date| httpdate::parse_http_date(date).ok());
    let skew = date.map(|date| {
        SystemTime::now()
            .duration_since(date)
            .unwrap_or_else(|ahead| ahead.duration())
    });
    // The response to a bulk deletion has a message for each key.
    let start = code
        .filter(|_| is_success)
        .and_then(|code| body.find(&format!("<Code>{code}<")));
    let error = start.and_then(|start| body.get(start..)).unwrap_or(&body);
    Some(Rejection {
        message: store_message::extract(error, secrets),
        status: response.status().as_u16(),
        code: code.unwrap_or_default().to_owned(),
        region: region.map(str::to_owned),
        clock_skew_seconds: skew.unwrap_or_default().as_secs(),
    })
}
