//! The options for reaching an object store. The bucket's URL is an option of the core.

use std::path::PathBuf;

use dohle_base::config::Password;
use dohle_base::config::Valid::{Any, AtLeast};

dohle_base::service_options! {
    /// The endpoint, the credentials and the encryption of the object store.
    pub struct OPTIONS as BucketOptions {
        after "remote.log.storage.url" {
            remote_log_storage_endpoint: Option<String> = "remote.log.storage.endpoint" "" Any, None, ReadOnly, "The http:// or https:// URL of the object store, if it is not the cloud provider's public one.";
            remote_log_storage_region: Option<String> = "remote.log.storage.region" "" Any, None, ReadOnly, "The region of the S3 bucket. If unset, AWS_REGION or AWS_DEFAULT_REGION applies, and otherwise us-east-1.";
            remote_log_storage_access_key_id: Option<Password> = "remote.log.storage.access.key.id" "" Any, None, ReadOnly, "The S3 access key id. If unset, the standard AWS_* environment variables apply.";
            remote_log_storage_secret_access_key: Option<Password> = "remote.log.storage.secret.access.key" "" Any, None, ReadOnly, "The S3 secret access key.";
            remote_log_storage_session_token: Option<Password> = "remote.log.storage.session.token" "" Any, None, ReadOnly, "The S3 session token, if the access key is temporary.";
            remote_log_storage_path_style_access: Option<bool> = "remote.log.storage.path.style.access" "" Any, None, ReadOnly, "Whether S3 requests have the bucket name in the path instead of the host name. If unset, they do when an endpoint is set or the bucket name contains a dot.";
            remote_log_storage_checksum_enable: bool = "remote.log.storage.checksum.enable" "false" Any, None, ReadOnly, "Whether S3 uploads carry a CRC64NVME checksum for the store to verify. Older S3-compatible stores do not support it. If false, TLS protects uploads, or a SHA-256 hash on an http:// endpoint.";
            remote_log_storage_server_side_encryption: Option<String> = "remote.log.storage.server.side.encryption" "" Any, None, ReadOnly, Uniform(Unordered), "The encryption that S3 applies to new objects: AES256, aws:kms or aws:kms:dsse. If unset, the bucket's default applies.";
            remote_log_storage_kms_key_id: Option<String> = "remote.log.storage.kms.key.id" "" Any, None, ReadOnly, Uniform(Unordered), "The KMS key for remote.log.storage.server.side.encryption.";
            remote_log_storage_azure_account_name: Option<String> = "remote.log.storage.azure.account.name" "" Any, None, ReadOnly, "The Azure storage account. If unset, AZURE_STORAGE_ACCOUNT_NAME applies.";
            remote_log_storage_azure_account_key: Option<Password> = "remote.log.storage.azure.account.key" "" Any, None, ReadOnly, "The access key of the Azure storage account.";
            remote_log_storage_azure_sas_token: Option<Password> = "remote.log.storage.azure.sas.token" "" Any, None, ReadOnly, "A shared access signature for the Azure container, as an alternative to the account key.";
            remote_log_storage_gcs_credentials_path: Option<String> = "remote.log.storage.gcs.credentials.path" "" Any, None, ReadOnly, "The JSON file with the Google Cloud credentials. If unset, GOOGLE_APPLICATION_CREDENTIALS applies.";
            remote_log_storage_gcs_credentials_json: Option<Password> = "remote.log.storage.gcs.credentials.json" "" Any, None, ReadOnly, "The JSON key of a Google Cloud service account, as an alternative to a file.";
            remote_log_storage_instance_credentials_enable: bool = "remote.log.storage.instance.credentials.enable" "false" Any, None, ReadOnly, "Whether the node may request credentials from the metadata service of its machine or container when it has no others.";
            remote_log_storage_instance_metadata_endpoint: Option<String> = "remote.log.storage.instance.metadata.endpoint" "" Any, None, ReadOnly, "The URL of the AWS or Azure instance metadata service, if it is not the standard one. For Google Cloud, set GCE_METADATA_HOST and GCE_METADATA_IP.";
            remote_log_storage_truststore_location: Option<PathBuf> = "remote.log.storage.truststore.location" "" Any, None, ReadOnly, "The PEM, PKCS12 or JKS file with the CAs of the object store. If unset, the system's CAs and the node's trust store apply.";
            remote_log_storage_truststore_password: Option<Password> = "remote.log.storage.truststore.password" "" Any, None, ReadOnly, "The password of remote.log.storage.truststore.location.";
            remote_log_storage_request_timeout_ms: i64 = "remote.log.storage.request.timeout.ms" "30000" AtLeast(100), Ms, ReadOnly, "How long a request to the object store may make no progress before it fails. A slow transfer continues while data flows.";
        }
    }
}
