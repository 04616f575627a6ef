//! The messages that the console exchanges with an identity provider: discovery, the authorization request and the token request.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Attempt, LoginError, hash, nonce, quote, with_query};
use crate::http_login;

/// The console's registration at the provider.
pub struct Client<'a> {
    pub id: &'a str,
    pub secret: Option<&'a str>,
    /// Separated by spaces or commas. `openid` is always requested.
    pub scopes: &'a str,
    pub redirect_uri: &'a str,
}

/// The relevant parts of a discovery document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Provider {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    end_session_endpoint: Option<String>,
    /// The provider supports `client_secret_post`, but not `client_secret_basic`.
    needs_secret_in_form: bool,
}

pub struct TokenRequest {
    pub url: String,
    pub form: Vec<(&'static str, String)>,
    pub authorization: Option<String>,
}

pub struct Tokens {
    pub id_token: String,
    pub access_token: Option<String>,
}

impl Provider {
    pub fn discovery_url(issuer: &str) -> String {
        let issuer = issuer.trim_end_matches('/');
        format!("{issuer}/.well-known/openid-configuration")
    }

    pub fn parse(issuer: &str, status: u16, body: &str) -> Result<Self, LoginError> {
        if status != 200 {
            let url = Self::discovery_url(issuer);
            return Err(LoginError::Unavailable(format!(
                "{url}: HTTP status {status}"
            )));
        }
        let document: Value = serde_json::from_str(body).unwrap_or_default();
        let invalid = |field: &str| {
            LoginError::InvalidResponse(format!("the discovery document has no valid {field}"))
        };
        let named = text(&document, "issuer").ok_or_else(|| invalid("issuer"))?;
        if named != issuer {
            return Err(LoginError::WrongIssuer(quote(named)));
        }
        let endpoint = |field: &str| {
            let url = text(&document, field).filter(|url| is_endpoint(url, issuer));
            url.map(str::to_owned).ok_or_else(|| invalid(field))
        };
        let methods = document.get("token_endpoint_auth_methods_supported");
        let methods = methods.and_then(Value::as_array);
        let supports = |method: &str| {
            methods.is_some_and(|all| all.iter().any(|name| name.as_str() == Some(method)))
        };
        Ok(Self {
            issuer: issuer.to_owned(),
            authorization_endpoint: endpoint("authorization_endpoint")?,
            token_endpoint: endpoint("token_endpoint")?,
            end_session_endpoint: endpoint("end_session_endpoint").ok(),
            needs_secret_in_form: supports("client_secret_post")
                && !supports("client_secret_basic"),
        })
    }

    pub fn authorization_url(&self, client: &Client<'_>, attempt: &Attempt) -> String {
        let mut scopes = vec!["openid"];
        let configured = client.scopes.split([' ', ',']);
        scopes.extend(configured.filter(|scope| !matches!(*scope, "" | "openid")));
        let (scope, state, nonce) = (scopes.join(" "), attempt.state(), nonce(&attempt.secret));
        let challenge = hash(&attempt.code_verifier());
        let parameters = [
            ("response_type", "code"),
            ("client_id", client.id),
            ("redirect_uri", client.redirect_uri),
            ("scope", scope.as_str()),
            ("state", state.as_str()),
            ("nonce", nonce.as_str()),
            ("code_challenge", challenge.as_str()),
            ("code_challenge_method", "S256"),
        ];
        with_query(&self.authorization_endpoint, &parameters)
    }

    /// Okta requires `id_token_hint`. Amazon Cognito requires `logout_uri`, which is not a standard parameter.
    pub fn logout_url(
        &self,
        client_id: &str,
        id_token: Option<&str>,
        console_url: Option<&str>,
    ) -> Option<String> {
        let url = self.end_session_endpoint.as_deref()?;
        let mut parameters = vec![("client_id", client_id)];
        parameters.extend(id_token.map(|token| ("id_token_hint", token)));
        parameters.extend(console_url.map(|url| ("logout_uri", url)));
        Some(with_query(url, &parameters))
    }

    /// `callback` is the query with which the provider redirected the browser back. `attempt` must be the attempt that matches its `state` parameter.
    pub fn token_request(
        &self,
        client: &Client<'_>,
        attempt: &Attempt,
        callback: &BTreeMap<String, String>,
    ) -> Result<TokenRequest, LoginError> {
        // RFC 9207.
        if let Some(issuer) = callback.get("iss").filter(|issuer| **issuer != self.issuer) {
            return Err(LoginError::WrongIssuer(quote(issuer)));
        }
        if let Some(code) = callback.get("error") {
            let description = callback.get("error_description").map(String::as_str);
            return Err(rejection(client, code, description));
        }
        let missing = || LoginError::InvalidResponse("it has no authorization code".to_owned());
        let mut form = vec![
            ("grant_type", "authorization_code".to_owned()),
            ("code", callback.get("code").ok_or_else(missing)?.clone()),
            ("redirect_uri", client.redirect_uri.to_owned()),
            ("code_verifier", attempt.code_verifier()),
        ];
        let authorization = match client.secret {
            Some(secret) if !self.needs_secret_in_form => Some(http_login::basic(
                &dohle_base::percent::encode(client.id),
                &dohle_base::percent::encode(secret),
            )),
            secret => {
                form.push(("client_id", client.id.to_owned()));
                form.extend(secret.map(|secret| ("client_secret", secret.to_owned())));
                None
            }
        };
        Ok(TokenRequest {
            url: self.token_endpoint.clone(),
            form,
            authorization,
        })
    }
}

impl Tokens {
    pub fn parse(client: &Client<'_>, status: u16, body: &str) -> Result<Self, LoginError> {
        let response: Value = serde_json::from_str(body).unwrap_or_default();
        match (status, text(&response, "error")) {
            (..500, Some(code)) => {
                let description = text(&response, "error_description");
                return Err(rejection(client, code, description));
            }
            (401, None) => return Err(rejection(client, "invalid_client", None)),
            (200, None) => {}
            _ => {
                let cause = format!("the token endpoint returned HTTP status {status}");
                return Err(LoginError::Unavailable(cause));
            }
        }
        let missing = || LoginError::InvalidResponse("it has no ID token".to_owned());
        Ok(Self {
            id_token: text(&response, "id_token").ok_or_else(missing)?.to_owned(),
            access_token: text(&response, "access_token").map(str::to_owned),
        })
    }
}

fn text<'a>(object: &'a Value, field: &str) -> Option<&'a str> {
    object.get(field)?.as_str()
}

/// Whether `url` is an acceptable endpoint. An HTTPS issuer must not direct the client secret or the user's password to a plain HTTP endpoint.
fn is_endpoint(url: &str, issuer: &str) -> bool {
    let has_scheme = url.starts_with("https://")
        || (url.starts_with("http://") && issuer.starts_with("http://"));
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && byte != b'#';
    has_scheme && url.bytes().all(is_allowed)
}

/// The codes are those of RFC 6749, sections 4.1.2.1 and 5.2.
fn rejection(client: &Client<'_>, code: &str, description: Option<&str>) -> LoginError {
    let hint = match code {
        "invalid_client" | "unauthorized_client" => {
            "check http.oidc.client.id and http.oidc.client.secret".to_owned()
        }
        "invalid_scope" => "check http.oidc.scopes".to_owned(),
        "access_denied" => "ask the provider's administrator for access".to_owned(),
        "server_error" | "temporarily_unavailable" => "retry later".to_owned(),
        _ => format!(
            "log in again, and check that the redirect URI {} is registered for the client {}",
            client.redirect_uri, client.id
        ),
    };
    let mut error = match description {
        Some(description) => format!("{code}: {description}"),
        None => code.to_owned(),
    };
    // Hide the client secret, because some providers include the rejected credentials in their error.
    if let Some(secret) = client.secret.filter(|secret| !secret.is_empty()) {
        error = error.replace(secret, "[hidden]");
    }
    let error = quote(&error);
    LoginError::Rejected { error, hint }
}
