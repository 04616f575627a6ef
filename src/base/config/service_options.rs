//! The broker options that were added after `BrokerOptions` was released. A new broker option is one row in this table.
//!
//! Programs can construct and destructure `BrokerOptions`, so a new field there would break them. This struct is non-exhaustive.
//! Rows have the format of `broker_options`. Only the `sasl.kerberos.*` options can be set for a single listener.

use std::path::PathBuf;

use super::declared_topics::DeclaredTopics;
use super::ensemble::Password;
use super::options::Valid::{Any, AtLeast};
use super::options::option_table;
use super::topic_policy::{ConfigRules, Ranges};
use super::value::TopicPattern;

option_table! {
    /// The options of a node's services. `BrokerConfig::services` returns their current values.
    #[non_exhaustive]
    pub struct SERVICE_OPTIONS as ServiceOptions {
        console_read_only: bool = "console.read.only" "false" Any, None, ReadOnly, [] "Whether the console and its JSON API on this node reject all changes, including writing records. Kafka clients, the schema registry and the other routes of http.listen are not affected.";
        http_metrics_login_required: bool = "http.metrics.login.required" "false" Any, None, ReadOnly, [] "Whether /metrics requires http.token, or the login of a user who may describe the cluster. A user gets only the series of the topics and groups that the user may describe. If false, anyone who can reach http.listen can read all metrics, including the names of topics and groups.";
        http_oidc_client_id: Option<String> = "http.oidc.client.id" "" Any, None, ReadOnly, [] "The console's client id at the identity provider. Setting it enables single sign-on by OpenID Connect, with the issuer, keys and claims of the first listener that accepts OAUTHBEARER.";
        http_oidc_client_secret: Option<Password> = "http.oidc.client.secret" "" Any, None, ReadOnly, [] "The secret of http.oidc.client.id. Leave it unset for a public client.";
        http_oidc_external_url: Option<String> = "http.oidc.external.url" "" Any, None, ReadOnly, [] "The URL at which browsers reach the console, such as https://kafka.example. Required behind a proxy that terminates TLS. If unset, the request's host name is used.";
        http_oidc_scopes: String = "http.oidc.scopes" "openid profile email" Any, None, ReadOnly, [] "The scopes that the console requests from the identity provider, separated by spaces. openid is always included.";
        audit_log_file: Option<PathBuf> = "audit.log.file" "" Any, None, ReadOnly, [] "The file to which this node appends its audit log, one JSON object per line. Its directory must exist. If unset, no audit file is written.";
        audit_log_file_max_bytes: i64 = "audit.log.file.max.bytes" "104857600" AtLeast(-1), Bytes, ReadOnly, [] "The size at which audit.log.file is rotated; at least 1048576. Set it to -1 if another tool, such as logrotate, rotates the file.";
        audit_log_file_max_backups: i32 = "audit.log.file.max.backups" "10" AtLeast(1), None, ReadOnly, [] "The number of rotated audit files to keep.";
        audit_log_topic_enable: bool = "audit.log.topic.enable" "false" Any, None, ReadOnly, [] "Whether brokers write their audit log to the topic __dohle_audit, which clients cannot change. Requires authorizer.class.name. Set it on every node.";
        audit_log_topic_retention_ms: i64 = "audit.log.topic.retention.ms" "7776000000" AtLeast(-1), Ms, ReadOnly, [] "The retention of the audit topic; -1 is unlimited. A broker applies its value when it starts, so use the same value on every broker.";
        audit_log_summary_interval_ms: i64 = "audit.log.summary.interval.ms" "60000" AtLeast(1000), Ms, ReadOnly, [] "The window within which the audit log counts the repetitions of an event instead of writing each one.";
        remote_log_storage_system_enable: bool = "remote.log.storage.system.enable" "false" Any, None, ReadOnly, [] "Whether topics may move their older segments to an object store. Requires remote.log.storage.url. Set it on every node. A topic opts in with remote.storage.enable.";
        remote_log_storage_url: Option<String> = "remote.log.storage.url" "" Any, None, ReadOnly, [] "The location of the remote tier: s3://bucket/prefix, az://container/prefix, gs://bucket/prefix or file:///directory. Use the same location on every node.";
        remote_log_storage_endpoint: Option<String> = "remote.log.storage.endpoint" "" Any, None, ReadOnly, [] "The http:// or https:// URL of the object store, if it is not the cloud provider's public one.";
        remote_log_storage_region: Option<String> = "remote.log.storage.region" "" Any, None, ReadOnly, [] "The region of the S3 bucket. If unset, AWS_REGION or AWS_DEFAULT_REGION applies, and otherwise us-east-1.";
        remote_log_storage_access_key_id: Option<Password> = "remote.log.storage.access.key.id" "" Any, None, ReadOnly, [] "The S3 access key id. If unset, the standard AWS_* environment variables apply.";
        remote_log_storage_secret_access_key: Option<Password> = "remote.log.storage.secret.access.key" "" Any, None, ReadOnly, [] "The S3 secret access key.";
        remote_log_storage_session_token: Option<Password> = "remote.log.storage.session.token" "" Any, None, ReadOnly, [] "The S3 session token, if the access key is temporary.";
        remote_log_storage_path_style_access: Option<bool> = "remote.log.storage.path.style.access" "" Any, None, ReadOnly, [] "Whether S3 requests have the bucket name in the path instead of the host name. If unset, they do when an endpoint is set or the bucket name contains a dot.";
        remote_log_storage_checksum_enable: bool = "remote.log.storage.checksum.enable" "false" Any, None, ReadOnly, [] "Whether S3 uploads carry a CRC64NVME checksum for the store to verify. Older S3-compatible stores do not support it. If false, TLS protects uploads, or a SHA-256 hash on an http:// endpoint.";
        remote_log_storage_server_side_encryption: Option<String> = "remote.log.storage.server.side.encryption" "" Any, None, ReadOnly, [] "The encryption that S3 applies to new objects: AES256, aws:kms or aws:kms:dsse. If unset, the bucket's default applies.";
        remote_log_storage_kms_key_id: Option<String> = "remote.log.storage.kms.key.id" "" Any, None, ReadOnly, [] "The KMS key for remote.log.storage.server.side.encryption.";
        remote_log_storage_azure_account_name: Option<String> = "remote.log.storage.azure.account.name" "" Any, None, ReadOnly, [] "The Azure storage account. If unset, AZURE_STORAGE_ACCOUNT_NAME applies.";
        remote_log_storage_azure_account_key: Option<Password> = "remote.log.storage.azure.account.key" "" Any, None, ReadOnly, [] "The access key of the Azure storage account.";
        remote_log_storage_azure_sas_token: Option<Password> = "remote.log.storage.azure.sas.token" "" Any, None, ReadOnly, [] "A shared access signature for the Azure container, as an alternative to the account key.";
        remote_log_storage_gcs_credentials_path: Option<String> = "remote.log.storage.gcs.credentials.path" "" Any, None, ReadOnly, [] "The JSON file with the Google Cloud credentials. If unset, GOOGLE_APPLICATION_CREDENTIALS applies.";
        remote_log_storage_gcs_credentials_json: Option<Password> = "remote.log.storage.gcs.credentials.json" "" Any, None, ReadOnly, [] "The JSON key of a Google Cloud service account, as an alternative to a file.";
        remote_log_storage_instance_credentials_enable: bool = "remote.log.storage.instance.credentials.enable" "false" Any, None, ReadOnly, [] "Whether the node may request credentials from the metadata service of its machine or container when it has no others.";
        remote_log_storage_instance_metadata_endpoint: Option<String> = "remote.log.storage.instance.metadata.endpoint" "" Any, None, ReadOnly, [] "The URL of the AWS or Azure instance metadata service, if it is not the standard one. For Google Cloud, set GCE_METADATA_HOST and GCE_METADATA_IP.";
        remote_log_storage_truststore_location: Option<PathBuf> = "remote.log.storage.truststore.location" "" Any, None, ReadOnly, [] "The PEM, PKCS12 or JKS file with the CAs of the object store. If unset, the system's CAs and the node's trust store apply.";
        remote_log_storage_truststore_password: Option<Password> = "remote.log.storage.truststore.password" "" Any, None, ReadOnly, [] "The password of remote.log.storage.truststore.location.";
        remote_log_storage_request_timeout_ms: i64 = "remote.log.storage.request.timeout.ms" "30000" AtLeast(100), Ms, ReadOnly, [] "How long a request to the object store may make no progress before it fails. A slow transfer continues while data flows.";
        remote_log_cache_bytes: i64 = "remote.log.cache.bytes" "1073741824" AtLeast(64 << 20), Bytes, ReadOnly, [] "The disk space for data downloaded from the remote tier.";
        remote_log_storage_adopted_prefix: Option<String> = "remote.log.storage.adopted.prefix" "" Any, None, ReadOnly, [] "The prefix of the keys of Kafka's remote segments, relative to remote.log.storage.url. Only dohle import uses it.";
        remote_log_storage_adopted_delete_enable: bool = "remote.log.storage.adopted.delete.enable" "false" Any, None, ClusterWide, [] "Whether dohle deletes the objects of an imported Kafka cluster when their records are deleted, including records that were deleted earlier. Kafka cannot be started again afterward.";
        remote_log_cache_dir: Option<String> = "remote.log.cache.dir" "" Any, None, ReadOnly, [] "The directory for data downloaded from the remote tier. If unset, the data is kept in unnamed files in the log directory with the most free space.";
        remote_log_backup_interval_ms: i64 = "remote.log.backup.interval.ms" "300000" AtLeast(-1), Ms, ReadOnly, [] "How often changes to the metadata, group offsets, compacted topics and the newest records of tiered topics are backed up to the object store, for dohle restore. -1 disables the backup.";
        remote_log_manager_task_interval_ms: i64 = "remote.log.manager.task.interval.ms" "30000" AtLeast(1), Ms, ReadOnly, [] "How often a leader looks for segments to upload or expire. dohle does so at least once a second. A replaced segment list stays in the bucket for two intervals.";
        remote_log_owner_heartbeat_interval_ms: i64 = "remote.log.owner.heartbeat.interval.ms" "10000" AtLeast(100), Ms, ReadOnly, [] "How often the cluster proves in the object store that it is running and owns its objects. After a reboot of all brokers, uploads pause for four intervals.";
        remote_log_manager_copy_max_bytes_per_second: i64 = "remote.log.manager.copy.max.bytes.per.second" "9223372036854775807" AtLeast(1), Bytes, ClusterWide, [] "The maximum rate at which a broker uploads segments to the remote tier.";
        remote_log_manager_fetch_max_bytes_per_second: i64 = "remote.log.manager.fetch.max.bytes.per.second" "9223372036854775807" AtLeast(1), Bytes, ClusterWide, [] "The maximum rate at which a broker reads from the remote tier.";
        remote_log_manager_copier_thread_pool_size: i32 = "remote.log.manager.copier.thread.pool.size" "10" AtLeast(1), None, ClusterWide, [] "The maximum number of segments that a broker uploads concurrently.";
        remote_log_reader_threads: i32 = "remote.log.reader.threads" "10" AtLeast(1), None, ClusterWide, [] "The maximum number of concurrent downloads from the remote tier on a broker.";
        remote_fetch_max_wait_ms: i32 = "remote.fetch.max.wait.ms" "500" AtLeast(1), Ms, ClusterWide, [] "How long a fetch waits for data from the remote tier before it returns without it. The download continues for the next fetch.";
        remote_list_offsets_request_timeout_ms: i64 = "remote.list.offsets.request.timeout.ms" "30000" AtLeast(1), Ms, ClusterWide, [] "How long a ListOffsets request waits for the remote tier, unless the request has its own timeout.";
        follower_fetch_last_tiered_offset_enable: bool = "follower.fetch.last.tiered.offset.enable" "false" Any, None, ClusterWide, [] "Whether an empty replica of a tiered topic starts at the first offset that is not yet uploaded, instead of the leader's first local offset.";
        sasl_oauthbearer_groups_claim_name: Option<String> = "sasl.oauthbearer.groups.claim.name" "" Any, None, ReadOnly, [] "The claim of an OAuth token that lists the user's groups, which ACLs and super.users name as Group:NAME. Dots select a nested claim, as in realm_access.roles. Applies to all listeners. If unset, users have no groups.";
        sasl_oauthbearer_groups_claim_delimiter: String = "sasl.oauthbearer.groups.claim.delimiter" "," Any, None, ReadOnly, [] "The separator between groups, if the groups claim is a string instead of an array. The word space stands for a space.";
        sasl_kerberos_service_name: Option<String> = "sasl.kerberos.service.name" "" Any, None, PerBroker, [] "The first component of the broker's Kerberos principal, usually kafka. If the JAAS principal is *, the broker accepts only tickets for this service.";
        sasl_kerberos_principal_to_local_rules: Vec<String> = "sasl.kerberos.principal.to.local.rules" "DEFAULT" Any, None, PerBroker, [] "The rules that map Kerberos principals to user names. The first rule that applies decides. DEFAULT maps a principal of the default realm to its first component.";
        sasl_kerberos_jaas_config: Option<Password> = "sasl.kerberos.jaas.config" "" Any, None, ReadOnly, [] "The Krb5LoginModule entry for GSSAPI listeners that have none in sasl.jaas.config. The KafkaServer section of a JAAS file sets this option.";
        sasl_kerberos_default_realm: Option<String> = "sasl.kerberos.default.realm" "" Any, None, ReadOnly, [] "The realm that the mapping rule DEFAULT accepts. If unset, default_realm in krb5.conf applies, and otherwise the realm of the broker's principal.";
        sasl_kerberos_krb5_conf: Option<PathBuf> = "sasl.kerberos.krb5.conf" "" Any, None, ReadOnly, [] "The krb5.conf file from which the broker reads default_realm and clockskew. If unset, /etc/krb5.conf is read if it exists.";
        log_retention_hold_enable: bool = "log.retention.hold.enable" "false" Any, None, ClusterWide, [] "Whether retention, compaction and the expiry of group offsets are suspended in the whole cluster. Restores and imports set it, and dohle retention resume removes it. It can be set only at runtime, for all brokers.";
        schema_registry_listen: String = "schema.registry.listen" "" Any, None, ReadOnly, [] "An additional host:port for the schema registry's API, such as :8081. It has the TLS settings and logins of http.listen, which always serves that API.";
        schema_registry_max_bytes: i64 = "schema.registry.max.bytes" "268435456" AtLeast(0), Bytes, ClusterWide, [] "The approximate memory that the schema registry's subjects may use on each broker. Registrations beyond this limit are rejected.";
        create_topics: Option<DeclaredTopics> = "create.topics" "" Any, None, ReadOnly, [] "Comma-separated topics to create at startup if they are missing, as NAME:PARTITIONS:REPLICAS:CONFIG=VALUE. Only the name is required. Existing topics are never changed.";
        topic_policy_name_pattern: Option<TopicPattern> = "topic.policy.name.pattern" "" Any, None, ReadOnly, [] "A regular expression that the whole name of a new topic must match. The active controller enforces the topic.policy options, so set them on every node.";
        topic_policy_exempt_pattern: Option<TopicPattern> = "topic.policy.exempt.pattern" "" Any, None, ReadOnly, [] "A regular expression for the names of topics that are exempt from the topic policy. The broker's internal topics are always exempt.";
        topic_policy_partitions: Option<Ranges> = "topic.policy.partitions" "" Any, None, ReadOnly, [] "The allowed partition counts of a topic, such as 1..50 or 3|6|12.";
        topic_policy_replication_factor: Option<Ranges> = "topic.policy.replication.factor" "" Any, None, ReadOnly, [] "The allowed replication factors of a topic, such as 3 or 2..4.";
        topic_policy_configs: Option<ConfigRules> = "topic.policy.configs" "" Any, None, ReadOnly, [] "Comma-separated rules for the effective configs of a topic, such as retention.ms=1h..30d,cleanup.policy=delete|compact. Unlimited retention (-1) is above every maximum.";
    }
}
