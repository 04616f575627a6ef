//! The client of one namespace in an external Iceberg REST catalog.
//!
//! A commit is sent once. A repetition of a successful commit would fail with a conflict, which must mean that the commit had no effect.

mod session;
mod settings;
#[cfg(test)]
pub(crate) mod tests;
mod vended;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use axum::http::Method;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::store::{Buckets, Owner, Root, RootSource, TableStore, address, rejected};
use crate::warehouse;
use dohle_http_client::has_scheme;
use dohle_iceberg_format::{Commit, NewTable, TableMetadata};
use dohle_iceberg_logic::{ErrorKind, Loaded, Result, Store, TableError};
use dohle_registry_client::encode;
use session::Session;
pub(crate) use settings::Settings;
use vended::Properties;

/// The result of `GET /v1/config`.
struct Layout {
    namespaces_url: String,
    namespace_url: String,
    properties: Properties,
}

impl Layout {
    fn new(settings: &Settings, config: &Value) -> Result<Self> {
        let overrides = vended::properties(config.get("overrides"));
        let base = overrides.get("uri").unwrap_or(&settings.url).clone();
        settings::check_url("the uri in the catalog's configuration", &base)?;
        if has_scheme(&settings.url, "https") && !has_scheme(&base, "https") {
            return Err(rejected(
                "the catalog redirects from HTTPS to HTTP; correct the uri in its configuration",
            ));
        }
        let mut properties = vended::properties(config.get("defaults"));
        properties.extend(overrides);
        // The catalog has already percent-encoded both values.
        let prefix = properties
            .get("prefix")
            .map_or("", |it| it.trim_matches('/'));
        let separator = properties
            .get("namespace-separator")
            .map_or("%1F", String::as_str);
        let root = format!("{}/v1/{prefix}", base.trim_end_matches('/'));
        let namespaces_url = format!("{}/namespaces", root.trim_end_matches('/'));
        let namespace_url = format!(
            "{namespaces_url}/{}",
            settings.namespace.replace('.', separator)
        );
        Ok(Self {
            namespaces_url,
            namespace_url,
            properties,
        })
    }

    fn table_url(&self, table: &str) -> String {
        format!("{}/tables/{}", self.namespace_url, encode(table))
    }
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
struct TableResponse<'a> {
    #[serde(borrow)]
    metadata: &'a RawValue,
    metadata_location: Option<String>,
    #[serde(default)]
    config: Value,
    #[serde(default)]
    storage_credentials: Value,
}

/// The parser's message is omitted, because it may quote credentials.
fn malformed(_: serde_json::Error) -> TableError {
    TableError::unavailable(
        "the response is not from an Iceberg REST catalog; check iceberg.catalog.url",
    )
}

/// Access to a table's files.
#[derive(Clone)]
struct Grant {
    location: String,
    root: Result<Root>,
    renewal: Instant,
}

pub(crate) struct RestClient {
    session: Session,
    buckets: Arc<Buckets>,
    owner: Arc<dyn Owner>,
    layout: Mutex<Option<Arc<Layout>>>,
    grants: Mutex<HashMap<String, Grant>>,
}

impl RestClient {
    pub(crate) fn new(
        settings: Settings,
        buckets: Arc<Buckets>,
        owner: Arc<dyn Owner>,
    ) -> Result<Arc<Self>> {
        let session = Session::new(settings, &buckets.connector)?;
        Ok(Arc::new(Self {
            session,
            buckets,
            owner,
            layout: Mutex::default(),
            grants: Mutex::default(),
        }))
    }

    pub(crate) fn identity(&self) -> String {
        self.session.settings.identity()
    }

    /// Logs in, and reads the catalog's configuration.
    pub(crate) async fn check(&self) -> Result<()> {
        self.layout().await.map(drop)
    }

    async fn layout(&self) -> Result<Arc<Layout>> {
        let known = self.layout.lock().clone();
        if let Some(layout) = known {
            return Ok(layout);
        }
        let settings = &self.session.settings;
        let mut url = format!("{}/v1/config", settings.url);
        if let Some(warehouse) = &settings.warehouse {
            url = format!("{url}?warehouse={}", encode(warehouse));
        }
        let body = self
            .session
            .call("read the catalog's configuration", Method::GET, &url, None)
            .await;
        let body = body.map_err(missing_as_rejected).map_err(|mut error| {
            if settings.url.ends_with("/v1") {
                error
                    .message
                    .push_str("; omit the trailing /v1 from iceberg.catalog.url");
            }
            error
        })?;
        let config: Value = serde_json::from_slice(&body).map_err(malformed)?;
        let layout = Arc::new(Layout::new(settings, &config)?);
        *self.layout.lock() = Some(Arc::clone(&layout));
        Ok(layout)
    }

    /// The store fails unless the catalog confirms `location`.
    pub(crate) fn store(self: &Arc<Self>, table: &str, location: &str) -> Arc<dyn Store> {
        let location = location.trim_end_matches('/').to_owned();
        let source = GrantSource {
            client: Arc::clone(self),
            table: table.to_owned(),
            location: location.clone(),
        };
        Arc::new(TableStore {
            location,
            source: Box::new(source),
            owner: Arc::clone(&self.owner),
        })
    }

    fn loaded(self: &Arc<Self>, table: &str, response: &TableResponse<'_>) -> Result<Loaded> {
        let metadata = TableMetadata::parse(response.metadata.get().as_bytes())?;
        Ok(Loaded {
            store: self.store(table, &metadata.location),
            metadata_location: response.metadata_location.clone().unwrap_or_default(),
            metadata,
        })
    }

    /// Decodes the response to a load or a creation, and keeps its credentials.
    fn accept(self: &Arc<Self>, table: &str, layout: &Layout, body: &[u8]) -> Result<Loaded> {
        let response: TableResponse<'_> = serde_json::from_slice(body).map_err(malformed)?;
        let loaded = self.loaded(table, &response)?;
        let location = loaded.metadata.location.trim_end_matches('/').to_owned();
        let mut properties = layout.properties.clone();
        properties.extend(vended::properties(Some(&response.config)));
        properties.extend(vended::best_match(&response.storage_credentials, &location));
        // A table with an unusable store can still be dropped.
        let root = address(&location).and_then(|address| {
            let mut overrides = vended::overrides(&properties, &address);
            if !self.session.settings.uses_vended_credentials {
                overrides.credentials = None;
            }
            self.buckets.open(&location, overrides)
        });
        let now = Instant::now();
        let renewal = now + vended::renewal_delay(&properties, dohle_host::clock::wall_clock().0);
        let mut grants = self.grants.lock();
        grants.retain(|_, grant| now < grant.renewal);
        grants.insert(
            table.to_owned(),
            Grant {
                location,
                root,
                renewal,
            },
        );
        Ok(loaded)
    }

    pub(crate) async fn load(self: &Arc<Self>, table: &str) -> Result<Option<Loaded>> {
        let layout = self.layout().await?;
        let (action, url) = (format!("load table {table}"), layout.table_url(table));
        match self.session.call(&action, Method::GET, &url, None).await {
            Ok(body) => self.accept(table, &layout, &body).map(Some),
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn levels(&self) -> Vec<&str> {
        self.session.settings.namespace.split('.').collect()
    }

    async fn create_namespace(&self, layout: &Layout) -> Result<()> {
        let action = format!("create namespace {}", self.session.settings.namespace);
        match self
            .session
            .call(&action, Method::GET, &layout.namespace_url, None)
            .await
        {
            Err(error) if error.kind == ErrorKind::NotFound => {}
            Err(error) if error.kind == ErrorKind::Unavailable => return Err(error),
            // The broker may be allowed to create tables in a namespace that it cannot describe.
            _ => return Ok(()),
        }
        let (mut path, mut outcome) = (Vec::new(), Ok(()));
        // Only the last level must succeed, because its parents may exist and be protected.
        for level in self.levels() {
            path.push(level);
            let body = Some(json!({"namespace": path, "properties": {}}));
            outcome = match self
                .session
                .call(&action, Method::POST, &layout.namespaces_url, body)
                .await
            {
                Err(error) if error.kind != ErrorKind::Conflict => Err(missing_as_rejected(error)),
                _ => Ok(()),
            };
        }
        outcome
    }

    pub(crate) async fn create(self: &Arc<Self>, name: &str, table: &NewTable) -> Result<Loaded> {
        let (layout, settings) = (self.layout().await?, &self.session.settings);
        self.create_namespace(&layout).await?;
        let mut properties = table.properties.clone();
        properties.insert("format-version".to_owned(), "2".to_owned());
        let mut body = json!({
            "name": name,
            "schema": table.schema,
            "partition-spec": {"spec-id": 0, "fields": []},
            "write-order": {"order-id": 0, "fields": []},
            "stage-create": false,
            "properties": properties,
        });
        if let (Some(parent), Some(fields)) = (&settings.location, body.as_object_mut()) {
            let location = warehouse::new_location(parent, &self.levels().join("/"), name);
            fields.insert("location".to_owned(), location.into());
        }
        let action = format!("create table {name}");
        let url = format!("{}/tables", layout.namespace_url);
        self.owner.confirm().await?;
        let body = self
            .session
            .call(&action, Method::POST, &url, Some(body))
            .await;
        self.accept(name, &layout, &body.map_err(missing_as_rejected)?)
    }

    pub(crate) async fn commit(self: &Arc<Self>, table: &str, commit: &Commit) -> Result<Loaded> {
        let url = self.layout().await?.table_url(table);
        let body = json!({
            "identifier": {"namespace": self.levels(), "name": table},
            "requirements": commit.requirements,
            "updates": commit.updates,
        });
        let action = format!("commit to table {table}");
        self.owner.confirm().await?;
        let body = self
            .session
            .call(&action, Method::POST, &url, Some(body))
            .await;
        let body = body.map_err(missing_as_rejected)?;
        // The commit has taken effect, so no error from here on may be `Rejected` or `Conflict`.
        let response: TableResponse<'_> = serde_json::from_slice(&body).map_err(malformed)?;
        self.loaded(table, &response)
    }

    /// Returns whether the catalog deletes the files. S3 Tables insists on that, while Glue and by default Polaris refuse.
    pub(crate) async fn drop_table(&self, table: &str) -> Result<bool> {
        let table_url = self.layout().await?.table_url(table);
        let (action, mut purges) = (format!("drop table {table}"), true);
        loop {
            let url = format!("{table_url}?purgeRequested={purges}");
            self.owner.confirm().await?;
            match self.session.call(&action, Method::DELETE, &url, None).await {
                Err(error) if purges && error.kind == ErrorKind::Rejected => purges = false,
                Err(error) if error.kind != ErrorKind::NotFound => return Err(error),
                _ => return Ok(purges),
            }
        }
    }
}

fn missing_as_rejected(error: TableError) -> TableError {
    match error.kind {
        ErrorKind::NotFound => rejected(error.message),
        _ => error,
    }
}

/// Renews a table's credentials by loading the table, which every catalog supports.
struct GrantSource {
    client: Arc<RestClient>,
    table: String,
    location: String,
}

impl GrantSource {
    fn grant(&self) -> Option<Grant> {
        let grant = self.client.grants.lock().get(&self.table).cloned();
        grant.filter(|grant| grant.location == self.location)
    }
}

impl RootSource for GrantSource {
    fn root(&self) -> BoxFuture<'_, Result<Root>> {
        Box::pin(async move {
            if let Some(grant) = self.grant()
                && Instant::now() < grant.renewal
            {
                return grant.root;
            }
            let exists = self.client.load(&self.table).await?.is_some();
            match self.grant() {
                Some(grant) if exists => grant.root,
                _ => Err(TableError::unavailable(format!(
                    "the catalog no longer has table {} at {}",
                    self.table, self.location
                ))),
            }
        })
    }

    fn invalidate(&self) {
        if let Some(grant) = self.client.grants.lock().get_mut(&self.table) {
            grant.renewal = Instant::now();
        }
    }
}
