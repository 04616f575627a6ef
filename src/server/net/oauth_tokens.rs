//! Fetches OAUTHBEARER tokens for dohle's own Kafka clients, with the client credentials grant (RFC 6749, section 4.4; KIP-768).
//!
//! The options are those of Kafka's Java client, and librdkafka's names for the client id and secret. Signed assertions are not supported.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;

use dohle_base::cold::CollectMap;
use dohle_base::config::{BrokerOptions, LoginModule};
use dohle_client::connection::{Connection, ConnectionError};
use dohle_client::{ClientOptions, Enter, Entering, InvalidOption, Login, LoginError};
use dohle_host::task::spawn_blocking;
use dohle_http_client::{ClientTls, HttpClient, HttpError, has_scheme, is_http_url};
use dohle_security::http_login;

const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const JAAS: &str = "sasl.jaas.config";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Applies if the response has no `expires_in`.
const DEFAULT_LIFETIME_SECONDS: u64 = 60;

/// Like `ClientOptions::parse`, but also accepts an HTTP or HTTPS token endpoint.
pub fn client_options(pairs: &[(String, String)]) -> Result<ClientOptions, InvalidOption> {
    let Some(url) = value(pairs, URL).filter(|url| is_http_url(url)) else {
        return ClientOptions::parse(pairs);
    };
    // The Kafka client has no HTTP support. Parse the options with a placeholder file URL, to find out whether they select OAUTHBEARER.
    let mut with_file = pairs.to_vec();
    for (_, value) in with_file.iter_mut().filter(|(name, _)| name == URL) {
        "file:/".clone_into(value);
    }
    let mut options = ClientOptions::parse(&with_file)?;
    if matches!(options.login, Some(Login::TokenFile(_))) {
        let endpoint = TokenEndpoint::new(url, pairs, &options.tls)?;
        options.login = Some(Login::By(Arc::new(TokenLogin(Arc::new(endpoint)))));
    }
    Ok(options)
}

fn value<'a>(pairs: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let (_, value) = pairs.iter().rfind(|(key, _)| key == name)?;
    Some(value.trim()).filter(|value| !value.is_empty())
}

fn invalid(option: &str, reason: impl ToString) -> InvalidOption {
    InvalidOption {
        option: option.to_owned(),
        why: reason.to_string(),
    }
}

fn form_encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

struct TokenEndpoint {
    url: String,
    tls: ClientTls,
    client_id: String,
    authorization: String,
    scope: Option<String>,
    /// SASL extensions (KIP-342), from the JAAS options that start with `extension_`.
    extensions: BTreeMap<String, String>,
    cached: Mutex<Option<CachedToken>>,
}

struct CachedToken {
    token: String,
    requested_at: Instant,
    refresh_after: Duration,
    lifetime: Duration,
}

/// Callers retry an I/O error, but not a refusal.
fn fetch_error(reason: impl fmt::Display, is_transient: bool) -> LoginError {
    let message = format!("cannot fetch a token from {URL}: {reason}");
    match is_transient {
        true => ConnectionError::Io(io::Error::other(message)).into(),
        false => LoginError::Refused(message),
    }
}

impl TokenEndpoint {
    fn new(
        url: &str,
        pairs: &[(String, String)],
        shared: &BrokerOptions,
    ) -> Result<Self, InvalidOption> {
        let jaas = value(pairs, JAAS);
        let module = jaas.map(LoginModule::parse).transpose();
        let module = module.map_err(|reason| invalid(JAAS, reason))?;
        let in_jaas = module.map(|module| module.options).unwrap_or_default();
        let option = |suffix: &str| value(pairs, &format!("sasl.oauthbearer.{suffix}"));
        let credential = |part: &str, jaas_name: &str| {
            let java_name = format!("client.credentials.client.{part}");
            let found = option(&java_name).or_else(|| option(&format!("client.{part}")));
            let found = found.or_else(|| Some(in_jaas.get(jaas_name)?.trim()));
            found.ok_or_else(|| {
                let reason =
                    format!("required for a token endpoint, unless {JAAS} sets {jaas_name}");
                invalid(&format!("sasl.oauthbearer.{java_name}"), reason)
            })
        };
        let client_id = credential("id", "clientId")?;
        let secret = credential("secret", "clientSecret")?;
        let authorization = match option("header.urlencode") {
            Some(encodes) if encodes.eq_ignore_ascii_case("true") => {
                http_login::basic(&form_encode(client_id), &form_encode(secret))
            }
            _ => http_login::basic(client_id, secret),
        };
        let tls = ClientTls::of_provider(jaas, shared).map_err(|reason| invalid(JAAS, reason))?;
        if has_scheme(url, "https") {
            tls.load()
                .map_err(|error| match tls.is_from_jaas(error.option) {
                    true => invalid(JAAS, error),
                    false => invalid(error.option, error.why),
                })?;
        }
        let scope = option("scope").or_else(|| Some(in_jaas.get("scope")?.trim()));
        let extensions = in_jaas.iter().filter_map(|(name, value)| {
            Some((name.strip_prefix("extension_")?.to_owned(), value.clone()))
        });
        Ok(Self {
            url: url.to_owned(),
            tls,
            client_id: client_id.to_owned(),
            authorization,
            scope: scope.filter(|scope| !scope.is_empty()).map(str::to_owned),
            extensions: extensions.collect_map(),
            cached: Mutex::default(),
        })
    }

    /// Blocks while it fetches a new token. If that fails, the previous token is used until it expires.
    fn token(&self, now: Instant) -> Result<String, LoginError> {
        if let Some(cached) = &*self.cached.lock()
            && now.saturating_duration_since(cached.requested_at) < cached.refresh_after
        {
            return Ok(cached.token.clone());
        }
        let started = Instant::now();
        let (token, lifetime) = match self.fetch() {
            Ok(fetched) => fetched,
            Err(error) => return self.unexpired_token(now + started.elapsed()).ok_or(error),
        };
        *self.cached.lock() = Some(CachedToken {
            token: token.clone(),
            requested_at: now,
            // Kafka's default for `sasl.login.refresh.window.factor`.
            refresh_after: lifetime / 5 * 4,
            lifetime,
        });
        Ok(token)
    }

    /// Postpones the next fetch by half of the remaining lifetime, so that an endpoint that hangs does not delay every login.
    fn unexpired_token(&self, now: Instant) -> Option<String> {
        let mut guard = self.cached.lock();
        let cached = guard.as_mut()?;
        let age = now.saturating_duration_since(cached.requested_at);
        cached.refresh_after = age + cached.lifetime.checked_sub(age)? / 2;
        Some(cached.token.clone())
    }

    fn fetch(&self) -> Result<(String, Duration), LoginError> {
        let mut form = vec![("grant_type", "client_credentials")];
        form.extend(self.scope.as_deref().map(|scope| ("scope", scope)));
        let response = HttpClient::new(&self.url, &self.tls, REQUEST_TIMEOUT)
            .and_then(|client| client.post_form(&form, Some(&self.authorization)))
            .map_err(|error| fetch_error(&error, matches!(error, HttpError::Unreachable(_))))?;
        let body: Value = serde_json::from_str(&response.body).unwrap_or_default();
        let text = |field: &str| {
            let text = body.get(field)?.as_str()?.trim();
            (!text.is_empty()).then_some(text)
        };
        if !matches!(response.status, 200 | 201) {
            let code = text("error").map_or(String::new(), |code| format!(", error {code:?}"));
            let reason = format!("HTTP status {}{code}", response.status);
            return Err(fetch_error(
                reason,
                matches!(response.status, 408 | 429 | 500..600),
            ));
        }
        let token = text("access_token").or_else(|| text("id_token"));
        let token = token.ok_or_else(|| fetch_error("the response has no access_token", false))?;
        let seconds = body.get("expires_in").and_then(Value::as_u64);
        let lifetime = Duration::from_secs(seconds.unwrap_or(DEFAULT_LIFETIME_SECONDS));
        Ok((token.to_owned(), lifetime))
    }
}

struct TokenLogin(Arc<TokenEndpoint>);

/// Names the login in error messages.
impl fmt::Debug for TokenLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (OAUTHBEARER)", self.0.client_id)
    }
}

impl Enter for TokenLogin {
    fn enter<'a>(&'a self, connection: &'a mut Connection, _: &'a (String, u16)) -> Entering<'a> {
        Box::pin(async move {
            let endpoint = Arc::clone(&self.0);
            let token = spawn_blocking(move || endpoint.token(Instant::now())).await;
            let token = token.unwrap_or_else(|error| Err(fetch_error(error, false)))?;
            let outcome = Login::with_token(connection, &token, &self.0.extensions).await;
            if matches!(outcome, Err(LoginError::Refused(_))) {
                // Discard the cached token, because the provider may have rotated its keys.
                *self.0.cached.lock() = None;
            }
            outcome
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_http_client::testing::serve;

    const MODULE: &str = "sasl.jaas.config=a.OAuthBearerLoginModule required";

    fn pairs(text: &str) -> Vec<(String, String)> {
        let pairs = text.split('|').map(|pair| pair.split_once('=').unwrap());
        pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    fn endpoint(port: u16, options: &str) -> TokenEndpoint {
        let url = format!("http://127.0.0.1:{port}/token");
        TokenEndpoint::new(&url, &pairs(options), &BrokerOptions::default()).unwrap()
    }

    #[test]
    fn a_token_is_reused_until_a_refresh_succeeds_or_it_expires() {
        let responses = [
            "200 OK\r\n\r\n{\"access_token\":\"first\",\"expires_in\":1000}",
            "503 Service Unavailable\r\n\r\n",
            "503 Service Unavailable\r\n\r\n",
            "401 Unauthorized\r\n\r\n{\"error\":\"invalid_client\"}",
            "200 OK\r\n\r\n{}",
            "200 OK\r\n\r\n{\"id_token\":\"second\"}",
        ];
        let (port, _) = serve(None, false, &responses);
        let endpoint = endpoint(port, &format!("{MODULE} clientId=a clientSecret=b;"));
        let start = Instant::now();
        for (seconds, expected) in [
            (0, "first"),
            (799, "first"),
            // The refresh fails, and is postponed.
            (800, "first"),
            (899, "first"),
            (1001, "HTTP status 503 (retriable)"),
            (1001, "HTTP status 401, error \"invalid_client\""),
            (1001, "the response has no access_token"),
            (1001, "second"),
        ] {
            let token = endpoint.token(start + Duration::from_secs(seconds));
            let outcome = token.unwrap_or_else(|error| match error {
                LoginError::Connection(error) => format!("{error} (retriable)"),
                LoginError::Refused(reason) => reason,
            });
            assert!(outcome.ends_with(expected), "{seconds}: {outcome}");
        }
    }

    #[test]
    fn credentials_come_from_the_jaas_options_or_the_client_properties() {
        let java = "sasl.oauthbearer.client.credentials.client";
        let in_jaas = format!("{MODULE} clientId=a clientSecret=\"b/\" scope=\"x&y\";");
        let librdkafka = "sasl.oauthbearer.client.id=c|sasl.oauthbearer.client.secret=d";
        let encoded = format!("{in_jaas}|sasl.oauthbearer.header.urlencode=true");
        let both = format!("{in_jaas}|{java}.id=c|{java}.secret=d|sasl.oauthbearer.scope=z");
        for (options, id, secret, scope) in [
            (in_jaas.as_str(), "a", "b/", "&scope=x%26y"),
            (&encoded, "a", "b%2F", "&scope=x%26y"),
            (&both, "c", "d", "&scope=z"),
            (librdkafka, "c", "d", ""),
        ] {
            let (port, requests) = serve(None, false, &["200 OK\r\n\r\n{\"access_token\":\"t\"}"]);
            endpoint(port, options).token(Instant::now()).unwrap();
            let request = requests.recv().unwrap();
            assert!(
                request.contains(&http_login::basic(id, secret)),
                "{request}"
            );
            let form = format!("\r\n\r\ngrant_type=client_credentials{scope}");
            assert!(request.ends_with(&form), "{request}");
        }
    }

    #[test]
    fn only_oauthbearer_uses_the_endpoint() {
        let login = |more: &str| {
            let text = format!("security.protocol=SASL_SSL|{URL}=https://localhost/token|{more}");
            let options = client_options(&pairs(&text));
            options.map_or_else(|e| e.option, |options| options.login.unwrap().to_string())
        };
        let credentials = format!("{MODULE} clientId=a clientSecret=b");
        assert_eq!(login(&format!("{credentials};")), "a (OAUTHBEARER)");
        assert_eq!(login("sasl.username=u|sasl.password=p"), "u (PLAIN)");
        assert_eq!(
            login(&format!("{MODULE} clientId=a;")),
            "sasl.oauthbearer.client.credentials.client.secret"
        );
        let broken = format!("{credentials} ssl.keystore.location=\"/missing\";");
        assert_eq!(login(&broken), JAAS);
    }
}
