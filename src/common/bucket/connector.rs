//! Opens many buckets on one pool of connections, each with the configured credentials or with temporary ones.

use std::sync::Arc;

use dohle_base::config::service_options::OptionValue as _;
use dohle_base::config::{BrokerConfig, Password};
use dohle_http_client::ClientPool;

use crate::credentials::{self, Inputs, invalid, process_variable};
use crate::options::BucketOptions;
use crate::{Bucket, BucketError, Signer};

/// `object_store` resolves credentials only for a bucket. No request is sent to this one.
const UNUSED_BUCKET: &str = "unused";

/// The address of an S3 service. It contains no secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Endpoint {
    pub url: Option<String>,
    pub region: Option<String>,
    pub is_path_style: Option<bool>,
}

pub enum TemporaryCredentials {
    S3 {
        key_id: String,
        secret_key: String,
        session_token: Option<String>,
    },
    AzureSas(String),
    GoogleToken(String),
}

/// The settings of one bucket that do not come from the options.
#[derive(Default)]
pub struct Overrides {
    /// Without `credentials`, the options take precedence, because the configured keys belong to the configured endpoint.
    pub endpoint: Endpoint,
    pub azure_account: Option<String>,
    pub credentials: Option<TemporaryCredentials>,
}

fn merge<T: Clone>(option: &mut Option<T>, other: Option<&T>, prefers_other: bool) {
    if other.is_some() && (prefers_other || option.is_none()) {
        *option = other.cloned();
    }
}

impl Overrides {
    fn apply(&self, options: &mut BucketOptions) {
        let (endpoint, has_keys) = (&self.endpoint, self.credentials.is_some());
        merge(
            &mut options.remote_log_storage_endpoint,
            endpoint.url.as_ref(),
            has_keys,
        );
        merge(
            &mut options.remote_log_storage_region,
            endpoint.region.as_ref(),
            has_keys,
        );
        merge(
            &mut options.remote_log_storage_path_style_access,
            endpoint.is_path_style.as_ref(),
            has_keys,
        );
        merge(
            &mut options.remote_log_storage_azure_account_name,
            self.azure_account.as_ref(),
            true,
        );
        let password = |text: &str| Password::parse(text).ok();
        match &self.credentials {
            Some(TemporaryCredentials::S3 {
                key_id,
                secret_key,
                session_token,
            }) => {
                options.remote_log_storage_access_key_id = password(key_id);
                options.remote_log_storage_secret_access_key = password(secret_key);
                options.remote_log_storage_session_token =
                    session_token.as_deref().and_then(password);
                // Temporary keys have no access to the KMS key of the broker's own bucket.
                options.remote_log_storage_server_side_encryption = None;
                options.remote_log_storage_kms_key_id = None;
            }
            Some(TemporaryCredentials::AzureSas(token)) => {
                options.remote_log_storage_azure_account_key = None;
                options.remote_log_storage_azure_sas_token = password(token);
            }
            Some(TemporaryCredentials::GoogleToken(_)) | None => {}
        }
    }
}

/// No method sends a request.
pub struct Connector {
    options: BucketOptions,
    pool: Arc<ClientPool>,
    url_option: &'static str,
}

impl Connector {
    /// Errors name `url_option` as the source of a bucket's URL.
    pub fn new(config: &BrokerConfig, url_option: &'static str) -> Result<Self, BucketError> {
        let options = BucketOptions::of(config);
        let pool = credentials::client_pool(&options, config)?;
        Ok(Self {
            options,
            pool,
            url_option,
        })
    }

    /// The storage account of `az://` URLs.
    pub fn azure_account(config: &BrokerConfig) -> Result<String, BucketError> {
        credentials::azure_account(&BucketOptions::of(config), &process_variable)
    }

    fn inputs<'a>(&self, options: &'a BucketOptions) -> Inputs<'a> {
        Inputs::new(options, &process_variable, Arc::clone(&self.pool))
    }

    pub fn open(&self, url: &str, overrides: &Overrides) -> Result<Bucket, BucketError> {
        let mut options = self.options.clone();
        overrides.apply(&mut options);
        let mut inputs = self.inputs(&options);
        if let Some(TemporaryCredentials::GoogleToken(token)) = &overrides.credentials {
            inputs.google_token = Some(token.as_str());
        }
        Bucket::connect(url, self.url_option, &|provider, bucket| {
            inputs.connect(provider, bucket)
        })
    }

    pub fn s3_endpoint(&self) -> Result<Endpoint, BucketError> {
        let inputs = self.inputs(&self.options);
        let url = inputs.s3_endpoint()?;
        let configured = self.options.remote_log_storage_path_style_access;
        Ok(Endpoint {
            is_path_style: configured.or(url.is_some().then_some(true)),
            region: inputs.s3_region(),
            url,
        })
    }

    /// `region` defaults to the region of the object store.
    pub fn aws_signer(&self, service: &str, region: Option<&str>) -> Result<Signer, BucketError> {
        let inputs = self.inputs(&self.options);
        let store = inputs.s3(UNUSED_BUCKET)?.build().map_err(invalid)?;
        let region = region.map(str::to_owned).or_else(|| inputs.s3_region());
        let region = region.as_deref().unwrap_or("us-east-1");
        Ok(Signer::aws(
            Arc::clone(store.credentials()),
            service,
            region,
        ))
    }

    pub fn google_signer(&self) -> Result<Signer, BucketError> {
        let store = self.inputs(&self.options).google(UNUSED_BUCKET)?;
        Ok(Signer::google(Arc::clone(store.credentials())))
    }
}
