//! Creates the client of a cloud store from the options and the environment.
//!
//! `object_store` contacts an instance metadata service whenever it has no credentials. Each function here therefore establishes that
//! there are credentials, or that the operator allows instance credentials, before it builds a client.

use std::sync::Arc;
use std::time::Duration;

use dohle_base::config::{BrokerConfig, Password};
use dohle_http_client::{ClientPool, ClientTls};
use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder};

use crate::BucketError;
use crate::cloud::{Clients, Store};
use crate::location::Provider;
use crate::options::BucketOptions;
use crate::transport::Transport;

/// Returns a variable that is set and not empty.
pub(crate) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// `object_store`'s configuration keys, with their values.
type Pairs = Vec<(&'static str, String)>;

pub(crate) fn process_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub(crate) struct Inputs<'a> {
    options: &'a BucketOptions,
    environment: Environment<'a>,
    transport: Transport,
    /// Replaces all other Google Cloud credentials.
    pub(crate) google_token: Option<&'a str>,
}

pub(crate) fn client_pool(
    options: &BucketOptions,
    config: &BrokerConfig,
) -> Result<Arc<ClientPool>, BucketError> {
    let tls = match &options.remote_log_storage_truststore_location {
        Some(file) => ClientTls::trusting(
            file,
            options.remote_log_storage_truststore_password.clone(),
            config,
        )
        .map_err(|cause| {
            BucketError::misconfigured(format!("remote.log.storage.truststore.location: {cause}"))
        })?,
        None => ClientTls::of_node(config),
    };
    let tls = tls.with_trust_flag("remote.log.storage.truststore.location");
    let timeout =
        Duration::from_millis(options.remote_log_storage_request_timeout_ms.unsigned_abs());
    Ok(Arc::new(ClientPool::new(tls, timeout)))
}

/// AWS reserves these suffixes for the buckets of S3 Express and their access points.
fn is_directory_bucket(bucket: &str) -> bool {
    bucket.ends_with("--x-s3") || bucket.ends_with("--xa-s3")
}

/// The clients share one cache of temporary credentials.
fn s3_clients(builder: AmazonS3Builder, has_checksums: bool) -> Result<Clients, BucketError> {
    let standard = builder.clone().build().map_err(invalid)?;
    let builder = builder.with_credentials(Arc::clone(standard.credentials()));
    let build = |builder: AmazonS3Builder| -> Result<Arc<dyn Store>, BucketError> {
        Ok(Arc::new(builder.build().map_err(invalid)?))
    };
    let mut clients = Clients::from_store(Arc::new(standard));
    if !has_checksums {
        // More stores support SHA-256 than CRC64NVME.
        clients.with_checksums = Some(build(
            builder.clone().with_checksum_algorithm(Checksum::SHA256),
        )?);
    }
    clients.without_bulk_deletion = Some(build(builder.with_disable_bulk_delete(true))?);
    Ok(clients)
}

/// Disables the library's retries, because `Cloud` retries by itself, between its calls on blocking threads.
fn no_retries() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    }
}

fn secret(option: Option<&Password>) -> Option<String> {
    option.map(|password| password.text().to_owned())
}

/// The configured secret keys. No request contains them, but the store knows them and might quote one in an error message.
fn secrets(options: &BucketOptions, environment: Environment<'_>) -> Arc<[String]> {
    let configured = [
        &options.remote_log_storage_secret_access_key,
        &options.remote_log_storage_azure_account_key,
    ];
    let configured = configured
        .into_iter()
        .filter_map(|option| secret(option.as_ref()));
    let variables = [
        "AWS_SECRET_ACCESS_KEY",
        "AZURE_STORAGE_ACCOUNT_KEY",
        "AZURE_CLIENT_SECRET",
    ];
    configured
        .chain(variables.into_iter().filter_map(environment))
        .collect()
}

pub(crate) fn azure_account(
    options: &BucketOptions,
    environment: Environment<'_>,
) -> Result<String, BucketError> {
    let variables = ["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT"];
    let account = options.remote_log_storage_azure_account_name.clone();
    let account = account.or_else(|| variables.into_iter().find_map(environment));
    account.filter(|name| crate::failure::is_word(name)).ok_or_else(|| {
        BucketError::misconfigured("remote.log.storage.azure.account.name: an az:// URL requires the name of the storage account")
    })
}

fn missing(options: &str) -> BucketError {
    BucketError::misconfigured(format!(
        "no credentials for the object store; set {options}, or set remote.log.storage.instance.credentials.enable=true to use the role of this machine"
    ))
}

pub(crate) fn invalid(error: impl std::fmt::Display) -> BucketError {
    BucketError::misconfigured(format!(
        "invalid object store settings: {error}; check the remote.log.storage.* options"
    ))
}

/// Fails unless `value` is printable ASCII without spaces. `object_store` panics on other characters in a header value or a URL.
fn check_printable(name: &str, value: &str) -> Result<(), BucketError> {
    match value.chars().all(|c| c.is_ascii_graphic()) {
        true => Ok(()),
        false => Err(invalid(format!(
            "{name} contains a space or a character that is not ASCII"
        ))),
    }
}

fn check_endpoint(option: &str, url: &str) -> Result<String, BucketError> {
    let uri = url.parse::<http::Uri>().ok();
    let is_http = uri.is_some_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
    });
    if !is_http || url.contains(['@', '?', '#']) {
        return Err(BucketError::misconfigured(format!(
            "{option}: expected an http:// or https:// URL without credentials or a query"
        )));
    }
    Ok(url.trim_end_matches('/').to_owned())
}

impl<'a> Inputs<'a> {
    pub(crate) fn new(
        options: &'a BucketOptions,
        environment: Environment<'a>,
        client: Arc<ClientPool>,
    ) -> Self {
        let secrets = secrets(options, environment);
        Self {
            options,
            environment,
            transport: Transport { client, secrets },
            google_token: None,
        }
    }

    pub(crate) fn connect(&self, provider: Provider, bucket: &str) -> Result<Clients, BucketError> {
        match provider {
            Provider::S3 => {
                let has_checksums = self.options.remote_log_storage_checksum_enable;
                let mut clients = s3_clients(self.s3(bucket)?, has_checksums)?;
                clients.is_unsorted = is_directory_bucket(bucket).into();
                Ok(clients)
            }
            Provider::Azure => self.azure(bucket).map(Clients::from_store),
            Provider::Google => Ok(Clients::from_store(Arc::new(self.google(bucket)?))),
        }
    }

    pub(crate) fn s3_region(&self) -> Option<String> {
        let region = self.options.remote_log_storage_region.clone();
        region.or_else(|| self.variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]))
    }

    pub(crate) fn s3_endpoint(&self) -> Result<Option<String>, BucketError> {
        self.endpoint(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])
    }

    fn variable(&self, names: &[&str]) -> Option<String> {
        names.iter().find_map(|name| (self.environment)(name))
    }

    /// The variables with these names in upper case, if all are set.
    fn variables(&self, keys: &[&'static str]) -> Option<Pairs> {
        let pair =
            |key: &&'static str| Some((*key, (self.environment)(&key.to_ascii_uppercase())?));
        keys.iter().map(pair).collect()
    }

    fn endpoint(&self, variables: &[&str]) -> Result<Option<String>, BucketError> {
        let url = self
            .options
            .remote_log_storage_endpoint
            .clone()
            .or_else(|| self.variable(variables));
        url.map(|url| check_endpoint("remote.log.storage.endpoint", &url))
            .transpose()
    }

    fn metadata_endpoint(&self) -> Result<Option<String>, BucketError> {
        let url = self
            .options
            .remote_log_storage_instance_metadata_endpoint
            .as_deref();
        url.map(|url| check_endpoint("remote.log.storage.instance.metadata.endpoint", url))
            .transpose()
    }

    fn s3_credentials(&self) -> Result<Pairs, BucketError> {
        const KEYS: &str =
            "remote.log.storage.access.key.id and remote.log.storage.secret.access.key";
        let options = self.options;
        let id = secret(options.remote_log_storage_access_key_id.as_ref());
        match (
            id,
            secret(options.remote_log_storage_secret_access_key.as_ref()),
        ) {
            (Some(id), Some(key)) => {
                check_printable("remote.log.storage.access.key.id", &id)?;
                let mut pairs = vec![("aws_access_key_id", id), ("aws_secret_access_key", key)];
                if let Some(token) = secret(options.remote_log_storage_session_token.as_ref()) {
                    check_printable("remote.log.storage.session.token", &token)?;
                    pairs.push(("aws_session_token", token));
                }
                return Ok(pairs);
            }
            (None, None) => {}
            _ => {
                return Err(BucketError::misconfigured(format!(
                    "{KEYS} must be set together"
                )));
            }
        }
        if let Some(mut pairs) = self.variables(&["aws_access_key_id", "aws_secret_access_key"]) {
            pairs.extend(self.variables(&["aws_session_token"]).unwrap_or_default());
            pairs
                .iter()
                .try_for_each(|(key, value)| check_printable(&key.to_ascii_uppercase(), value))?;
            return Ok(pairs);
        }
        if let Some(mut pairs) = self.variables(&["aws_web_identity_token_file", "aws_role_arn"]) {
            pairs.extend(
                self.variables(&["aws_role_session_name"])
                    .unwrap_or_default(),
            );
            pairs.extend(
                self.variables(&["aws_endpoint_url_sts"])
                    .unwrap_or_default(),
            );
            return Ok(pairs);
        }
        if !options.remote_log_storage_instance_credentials_enable {
            return Err(missing(KEYS));
        }
        if let Some(url) = self.metadata_endpoint()? {
            return Ok(vec![("aws_metadata_endpoint", url)]);
        }
        let task = self.variables(&["aws_container_credentials_relative_uri"]);
        let pod = self.variables(&[
            "aws_container_credentials_full_uri",
            "aws_container_authorization_token_file",
        ]);
        Ok(task.or(pod).unwrap_or_default())
    }

    pub(crate) fn s3(&self, bucket: &str) -> Result<AmazonS3Builder, BucketError> {
        let options = self.options;
        let mut pairs = self.s3_credentials()?;
        let encryption = options.remote_log_storage_server_side_encryption.clone();
        pairs.extend(encryption.map(|kind| ("aws_server_side_encryption", kind)));
        pairs.extend(
            options
                .remote_log_storage_kms_key_id
                .clone()
                .map(|id| ("aws_sse_kms_key_id", id)),
        );
        if options.remote_log_storage_kms_key_id.is_some()
            && options.remote_log_storage_server_side_encryption.is_none()
        {
            return Err(BucketError::misconfigured(
                "remote.log.storage.kms.key.id requires remote.log.storage.server.side.encryption=aws:kms",
            ));
        }
        let region = self.s3_region();
        if region
            .as_deref()
            .is_some_and(|region| !crate::failure::is_word(region))
        {
            return Err(BucketError::misconfigured(
                "remote.log.storage.region: expected a name such as eu-west-1",
            ));
        }
        pairs.extend(region.map(|region| ("aws_region", region)));
        let endpoint = self.s3_endpoint()?;
        let is_path_style = options
            .remote_log_storage_path_style_access
            .unwrap_or(endpoint.is_some() || bucket.contains('.'));
        let has_tls = endpoint
            .as_ref()
            .is_none_or(|url| url.starts_with("https://"));
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            // The library requests its sessions from AWS, even if another endpoint is set.
            .with_s3_express(endpoint.is_none() && is_directory_bucket(bucket))
            .with_virtual_hosted_style_request(!is_path_style)
            .with_unsigned_payload(has_tls || options.remote_log_storage_checksum_enable)
            .with_allow_http(true)
            .with_retry(no_retries())
            .with_http_connector(self.transport.clone());
        if let Some(url) = endpoint {
            builder = builder.with_endpoint(match is_path_style {
                true => url,
                false => url.replacen("://", &format!("://{bucket}."), 1),
            });
        }
        if options.remote_log_storage_checksum_enable {
            builder = builder.with_checksum_algorithm(Checksum::CRC64NVME);
        }
        for (key, value) in pairs {
            builder = builder.with_config(key.parse().map_err(invalid)?, value);
        }
        Ok(builder)
    }

    /// The credential type, and its settings.
    fn azure_credentials(&self) -> Result<(&'static str, Pairs), BucketError> {
        let options = self.options;
        let key = |key: Option<String>| {
            key.map(|key| ("access_key", vec![("azure_storage_account_key", key)]))
        };
        let sas = |token: Option<String>| {
            token.map(|token| ("sas_token", vec![("azure_storage_sas_token", token)]))
        };
        let identity = |kind: &'static str, proof: &'static str| {
            let mut pairs = self.variables(&["azure_client_id", "azure_tenant_id", proof])?;
            pairs.extend(
                self.variables(&["azure_authority_host"])
                    .unwrap_or_default(),
            );
            Some((kind, pairs))
        };
        let found = key(secret(
            options.remote_log_storage_azure_account_key.as_ref(),
        ))
        .or_else(|| sas(secret(options.remote_log_storage_azure_sas_token.as_ref())))
        .or_else(|| key(self.variable(&["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_KEY"])))
        .or_else(|| sas(self.variable(&["AZURE_STORAGE_SAS_TOKEN"])))
        .or_else(|| identity("workload_identity", "azure_federated_token_file"))
        .or_else(|| identity("client_secret", "azure_client_secret"));
        if let Some(found) = found {
            return Ok(found);
        }
        if !options.remote_log_storage_instance_credentials_enable {
            return Err(missing(
                "remote.log.storage.azure.account.key or remote.log.storage.azure.sas.token",
            ));
        }
        let mut pairs = self.variables(&["azure_client_id"]).unwrap_or_default();
        let endpoint = self
            .metadata_endpoint()?
            .or_else(|| self.variable(&["IDENTITY_ENDPOINT"]));
        pairs.extend(endpoint.map(|url| ("azure_msi_endpoint", url)));
        Ok(("managed_identity", pairs))
    }

    fn azure(&self, container: &str) -> Result<Arc<dyn Store>, BucketError> {
        let (kind, pairs) = self.azure_credentials()?;
        let account = azure_account(self.options, self.environment)?;
        let mut builder = MicrosoftAzureBuilder::new()
            .with_account(account)
            .with_container_name(container)
            .with_credential_type(kind)
            .with_allow_http(true)
            .with_retry(no_retries())
            .with_http_connector(self.transport.clone());
        if let Some(url) = self.endpoint(&["AZURE_STORAGE_ENDPOINT"])? {
            builder = builder.with_endpoint(url);
        }
        for (key, value) in pairs {
            builder = builder.with_config(key.parse().map_err(invalid)?, value);
        }
        // The library's message may quote the key.
        let store = builder.build().map_err(|_| {
            invalid("the Azure account key is not base64, or the SAS token is malformed")
        })?;
        Ok(Arc::new(store))
    }

    pub(crate) fn google(&self, bucket: &str) -> Result<GoogleCloudStorage, BucketError> {
        let options = self.options;
        let mut builder = GoogleCloudStorageBuilder::new()
            .with_bucket_name(bucket)
            .with_retry(no_retries())
            .with_http_connector(self.transport.clone());
        if let Some(url) = self.endpoint(&[])? {
            builder = builder.with_base_url(&url);
        }
        let of_gcloud = || {
            let file = format!(
                "{}/.config/gcloud/application_default_credentials.json",
                self.variable(&["HOME"])?
            );
            std::path::Path::new(&file).exists().then_some(file)
        };
        let file = options.remote_log_storage_gcs_credentials_path.clone();
        let file = file
            .or_else(|| self.variable(&["GOOGLE_APPLICATION_CREDENTIALS"]))
            .or_else(of_gcloud);
        if let Some(token) = self.google_token {
            check_printable("the Google Cloud token", token)?;
            builder = builder.with_bearer_token(token);
        } else if let Some(json) = secret(options.remote_log_storage_gcs_credentials_json.as_ref())
        {
            builder = builder.with_service_account_key(json);
        } else if let Some(file) = file {
            std::fs::File::open(&file)
                .map_err(|error| invalid(format!("cannot read {file}: {error}")))?;
            builder = builder.with_application_credentials(file);
        } else if !options.remote_log_storage_instance_credentials_enable {
            return Err(missing(
                "remote.log.storage.gcs.credentials.path or remote.log.storage.gcs.credentials.json",
            ));
        } else if options
            .remote_log_storage_instance_metadata_endpoint
            .is_some()
        {
            return Err(BucketError::misconfigured(
                "remote.log.storage.instance.metadata.endpoint does not apply to Google Cloud; set GCE_METADATA_HOST and GCE_METADATA_IP instead",
            ));
        }
        // The library's message may quote the key.
        builder.build().map_err(|_| invalid("the Google Cloud credentials are not the JSON key of a service account or an authorized user"))
    }
}
