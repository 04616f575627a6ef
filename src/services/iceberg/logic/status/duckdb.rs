//! Writes the statements with which DuckDB reads a table. They contain placeholders instead of secrets.

use super::TableStatus;

#[derive(Debug, Default)]
pub enum Login {
    #[default]
    None,
    Token,
    /// A user of the built-in catalog.
    Password,
    OAuth {
        token_url: Option<String>,
        scope: Option<String>,
    },
    SigV4,
}

/// How a reader reaches the catalog and the files.
#[derive(Debug, Default)]
pub struct Connection {
    pub catalog_url: String,
    pub warehouse: String,
    pub is_built_in: bool,
    pub login: Login,
    pub s3_endpoint: Option<String>,
    pub s3_region: Option<String>,
    pub s3_path_style: Option<bool>,
    pub azure_account: Option<String>,
}

pub fn query(status: &TableStatus, connection: &Connection) -> String {
    let location = status
        .location
        .as_ref()
        .or(status.metadata_location.as_ref());
    let store = location.map(|location| store_access(location, connection));
    // DuckDB signs catalog requests with the keys of an S3 secret.
    let is_signed = matches!(connection.login, Login::SigV4);
    let mut lines = Vec::from_iter(store.or_else(|| is_signed.then(|| s3_secret(connection))));
    let mut options = "TYPE iceberg".to_owned();
    add(
        &mut options,
        "ENDPOINT",
        Some(&without_credentials(&connection.catalog_url)),
    );
    match &connection.login {
        Login::None => options.push_str(", AUTHORIZATION_TYPE 'none'"),
        Login::SigV4 => options.push_str(", AUTHORIZATION_TYPE 'sigv4'"),
        Login::Token => options.push_str(", TOKEN '<token>'"),
        Login::Password => options.push_str(", TOKEN 'basic:<user>:<password>'"),
        Login::OAuth { token_url, scope } => {
            options.push_str(", CLIENT_ID '<client id>', CLIENT_SECRET '<client secret>'");
            let token_url = token_url.as_deref().map(without_credentials);
            add(&mut options, "OAUTH2_SERVER_URI", token_url.as_deref());
            add(&mut options, "OAUTH2_SCOPE", scope.as_deref());
        }
    }
    if connection.is_built_in && !location.is_none_or(|location| is_folder(location)) {
        options.push_str(", ACCESS_DELEGATION_MODE 'none'");
    }
    lines.push(format!(
        "ATTACH IF NOT EXISTS {} AS lake ({options});",
        literal(&connection.warehouse)
    ));
    lines.push(format!(
        "SELECT * FROM lake.{}.{} LIMIT 10;",
        identifier(&status.namespace),
        identifier(&status.table)
    ));
    lines.join("\n")
}

fn is_folder(location: &str) -> bool {
    location.starts_with("file:") || !location.contains("://")
}

fn store_access(location: &str, connection: &Connection) -> String {
    match location.split(':').next() {
        _ if is_folder(location) => {
            "-- Run DuckDB on a machine that has the table's folder under the same path.".to_owned()
        }
        Some("s3" | "s3a" | "s3n") => s3_secret(connection),
        Some("gs" | "gcs") => secret("TYPE gcs, KEY_ID '<HMAC key>', SECRET '<HMAC secret>'"),
        _ => {
            let mut options = "TYPE azure, PROVIDER credential_chain".to_owned();
            add(
                &mut options,
                "ACCOUNT_NAME",
                connection.azure_account.as_deref(),
            );
            secret(&options)
        }
    }
}

fn s3_secret(connection: &Connection) -> String {
    let mut options = "TYPE s3, KEY_ID '<access key>', SECRET '<secret key>'".to_owned();
    add(&mut options, "REGION", connection.s3_region.as_deref());
    let endpoint = connection.s3_endpoint.as_deref().map(without_credentials);
    if let Some((scheme, address)) = endpoint.as_ref().and_then(|url| url.split_once("://")) {
        add(&mut options, "ENDPOINT", Some(address));
        if scheme == "http" {
            options.push_str(", USE_SSL false");
        }
    }
    if connection.s3_path_style.unwrap_or(endpoint.is_some()) {
        options.push_str(", URL_STYLE 'path'");
    }
    secret(&options)
}

fn secret(options: &str) -> String {
    format!("CREATE OR REPLACE SECRET lake_files ({options});")
}

fn add(options: &mut String, name: &str, value: Option<&str>) {
    options.extend(value.map(|value| format!(", {name} {}", literal(value))));
}

fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("https", url));
    let rest = rest.split_once('?').map_or(rest, |(rest, _)| rest);
    let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
    format!("{scheme}://{}", rest.trim_end_matches('/'))
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
