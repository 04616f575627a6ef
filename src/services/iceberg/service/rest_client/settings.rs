//! The validated options of an external catalog.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::options::TablesOptions;
use crate::store::rejected;
use crate::warehouse;
use dohle_base::config::{BrokerConfig, Password};
use dohle_http_client::{ClientTls, check_urls, is_http_url};
use dohle_iceberg_logic::Result;
use dohle_registry_client::encode;

pub(super) enum Login {
    Anonymous,
    Token(String),
    OAuth {
        url: String,
        form: String,
    },
    SigV4 {
        service: String,
        region: Option<String>,
    },
    Google,
}

pub(crate) struct Settings {
    pub(super) url: String,
    pub(super) warehouse: Option<String>,
    pub(super) namespace: String,
    /// The parent of new tables' locations. If `None`, the catalog chooses.
    pub(super) location: Option<String>,
    pub(super) login: Login,
    pub(super) headers: HeaderMap,
    pub(super) uses_vended_credentials: bool,
    pub(super) tls: ClientTls,
    pub(super) timeout: Duration,
    /// Removed from the catalog's messages.
    pub(super) secrets: Vec<String>,
}

pub(super) fn check_url(name: &str, url: &str) -> Result<()> {
    if is_http_url(url) && check_urls(url).is_ok() && !url.contains(['@', ',']) {
        return Ok(());
    }
    Err(rejected(format!(
        "{name}: expected one http:// or https:// URL without credentials or a query"
    )))
}

fn text(secret: Option<&Password>) -> &str {
    secret.map_or("", Password::text)
}

fn parse_headers(list: &str) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for pair in list.split_terminator(',') {
        let (name, value) = pair.split_once('=').filter(|_| pair.is_ascii())?;
        let name: HeaderName = name.trim().parse().ok()?;
        headers.append(name, HeaderValue::from_str(value.trim()).ok()?);
    }
    Some(headers)
}

fn login(options: &TablesOptions, catalog_url: &str, headers: &HeaderMap) -> Result<Login> {
    let mut logins = Vec::new();
    if let Some(token) = &options.iceberg_catalog_token {
        logins.push(Login::Token(token.text().to_owned()));
    }
    if let Some(id) = &options.iceberg_catalog_oauth_client_id {
        let url = options.iceberg_catalog_oauth_token_url.clone();
        let url = url.unwrap_or_else(|| format!("{catalog_url}/v1/oauth/tokens"));
        check_url("iceberg.catalog.oauth.token.url", &url)?;
        let secret = text(options.iceberg_catalog_oauth_client_secret.as_ref());
        let scope = options.iceberg_catalog_oauth_scope.as_deref();
        let [id, secret, scope] = [id.as_str(), secret, scope.unwrap_or("catalog")].map(encode);
        let form = format!(
            "grant_type=client_credentials&client_id={id}&client_secret={secret}&scope={scope}"
        );
        logins.push(Login::OAuth { url, form });
    }
    if let Some(service) = options.iceberg_catalog_sigv4_service.clone() {
        let region = options.iceberg_catalog_sigv4_region.clone();
        let is_word = |word: &str| !word.is_empty() && encode(word) == word;
        if !(is_word(&service) && region.as_deref().is_none_or(is_word)) {
            return Err(rejected(
                "iceberg.catalog.sigv4.*: expected a service such as glue, and a region such as eu-west-1",
            ));
        }
        logins.push(Login::SigV4 { service, region });
    }
    if options.iceberg_catalog_google_auth_enable {
        logins.push(Login::Google);
    }
    if logins.len() + usize::from(headers.contains_key(header::AUTHORIZATION)) > 1 {
        return Err(rejected(
            "set only one of iceberg.catalog.token, iceberg.catalog.oauth.client.id, iceberg.catalog.sigv4.service, iceberg.catalog.google.auth.enable, and Authorization in iceberg.catalog.headers",
        ));
    }
    Ok(logins.pop().unwrap_or(Login::Anonymous))
}

fn check_aws_catalog(options: &TablesOptions) -> Result<()> {
    let warehouse = options.iceberg_catalog_warehouse.as_deref().unwrap_or("");
    let has_location = options.iceberg_warehouse_url.is_some();
    Err(rejected(
        match options.iceberg_catalog_sigv4_service.as_deref() {
            Some("s3tables") if warehouse.is_empty() => {
                "S3 Tables requires the ARN of the table bucket in iceberg.catalog.warehouse"
            }
            Some("s3tables") if has_location => {
                "S3 Tables assigns the location of each table; unset iceberg.warehouse.url"
            }
            Some("glue") if !has_location && !warehouse.contains("s3tablescatalog") => {
                "Glue requires a location for new tables; set iceberg.warehouse.url"
            }
            _ => return Ok(()),
        },
    ))
}

fn tls(options: &TablesOptions, config: &BrokerConfig) -> Result<ClientTls> {
    const OPTION: &str = "iceberg.catalog.truststore.location";
    let password = options.iceberg_catalog_truststore_password.clone();
    let tls = match &options.iceberg_catalog_truststore_location {
        Some(file) => ClientTls::trusting(file, password, config)
            .map_err(|cause| rejected(format!("{OPTION}: {cause}")))?,
        None => ClientTls::of_node(config),
    };
    Ok(tls.with_trust_flag(OPTION))
}

impl Settings {
    /// `None` with the built-in catalog.
    pub(crate) fn of(config: &BrokerConfig) -> Result<Option<Self>> {
        let options = TablesOptions::of(config);
        let Some(url) = &options.iceberg_catalog_url else {
            return Ok(None);
        };
        let url = url.trim_end_matches('/');
        check_url("iceberg.catalog.url", url)?;
        let headers = parse_headers(text(options.iceberg_catalog_headers.as_ref()));
        let mut headers = headers.ok_or_else(|| {
            rejected("iceberg.catalog.headers: expected a comma-separated list of NAME=VALUE")
        })?;
        let login = login(&options, url, &headers)?;
        check_aws_catalog(&options)?;
        let secret = text(options.iceberg_catalog_oauth_client_secret.as_ref());
        let mut secrets = vec![secret.to_owned(), encode(secret)];
        let values = headers.values().filter_map(|value| value.to_str().ok());
        secrets.extend(values.flat_map(str::split_whitespace).map(str::to_owned));
        let uses_vended_credentials = options.iceberg_catalog_vended_credentials_enable;
        if uses_vended_credentials {
            let value = HeaderValue::from_static("vended-credentials");
            headers.insert("x-iceberg-access-delegation", value);
        }
        Ok(Some(Self {
            url: url.to_owned(),
            warehouse: options.iceberg_catalog_warehouse.clone(),
            namespace: options.iceberg_namespace.clone(),
            location: warehouse::configured(config)?,
            login,
            headers,
            uses_vended_credentials,
            tls: tls(&options, config)?,
            timeout: Duration::from_millis(
                options.iceberg_catalog_request_timeout_ms.unsigned_abs(),
            ),
            secrets,
        }))
    }

    /// The value of `TableRecord::catalog`. It is stored and compared, so its form must not change.
    pub(crate) fn identity(&self) -> String {
        let warehouse = self.warehouse.as_deref().unwrap_or("unset");
        format!(
            "{} (warehouse {warehouse}, namespace {})",
            self.url, self.namespace
        )
    }
}
