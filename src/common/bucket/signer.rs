//! Authenticates requests to a cloud's other services, such as a table catalog, with the credentials of the object store.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Request, header};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpRequestBody;
use object_store::gcp::GcpCredentialProvider;
use tokio::runtime::Handle;

use crate::cloud::explain;
use crate::credentials::invalid;
use crate::failure::Operation;
use crate::transport::take_failure;
use crate::{BucketError, blocking, store_message};

enum Scheme {
    Aws {
        provider: AwsCredentialProvider,
        service: String,
        region: String,
    },
    Google(GcpCredentialProvider),
}

/// Caches and renews temporary credentials.
pub struct Signer(Arc<Scheme>);

impl Signer {
    pub(crate) fn aws(provider: AwsCredentialProvider, service: &str, region: &str) -> Self {
        let (service, region) = (service.to_owned(), region.to_owned());
        Self(Arc::new(Scheme::Aws {
            provider,
            service,
            region,
        }))
    }

    pub(crate) fn google(provider: GcpCredentialProvider) -> Self {
        Self(Arc::new(Scheme::Google(provider)))
    }

    /// Also returns the secrets in the signed request, for `redact`.
    pub async fn sign(
        &self,
        request: Request<Bytes>,
    ) -> Result<(Request<Bytes>, Vec<String>), BucketError> {
        let (scheme, runtime) = (Arc::clone(&self.0), Handle::current());
        let request = blocking(move || scheme.sign(request, &runtime)).await?;
        let secrets = store_message::secrets_of(&request);
        Ok((request, secrets))
    }
}

impl Scheme {
    fn sign(
        &self,
        mut request: Request<Bytes>,
        runtime: &Handle,
    ) -> Result<Request<Bytes>, BucketError> {
        take_failure();
        let failed = |error: object_store::Error| {
            explain(&error, take_failure(), Operation::Read, "the URL")
        };
        match self {
            Self::Aws {
                provider,
                service,
                region,
            } => {
                let credential = runtime
                    .block_on(provider.get_credential())
                    .map_err(failed)?;
                let body = request.body().clone();
                let mut request = request.map(HttpRequestBody::from);
                let authorizer = AwsAuthorizer::new(&credential, service, region);
                authorizer
                    .try_authorize(&mut request, None)
                    .map_err(invalid)?;
                Ok(request.map(|_| body))
            }
            Self::Google(provider) => {
                let credential = runtime
                    .block_on(provider.get_credential())
                    .map_err(failed)?;
                let value = HeaderValue::from_str(&format!("Bearer {}", credential.bearer));
                request
                    .headers_mut()
                    .insert(header::AUTHORIZATION, value.map_err(invalid)?);
                Ok(request)
            }
        }
    }
}
