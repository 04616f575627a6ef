//! Translates the options of Aiven's tiered storage plugin into dohle's own. The tests are in `services/tiered/service/options.rs`, where those options exist.

use super::settings::{Setting, Settings};
use super::{BrokerConfig, ConfigError, Origin, kafka_only};

const CLASS: &str = "remote.log.storage.manager.class.name";
const PREFIX: &str = "remote.log.storage.manager.impl.prefix";
const AIVEN: &str = "io.aiven.kafka.tieredstorage.RemoteStorageManager";
const OWN_PREFIX: &str = "remote.log.storage.";
const URL: &str = "remote.log.storage.url";
const USE_URL: &str = "set remote.log.storage.url to s3://bucket/prefix, az://container/prefix, gs://bucket/prefix or file:///directory instead";

/// The plugin's options and their equivalents, each without its prefix.
const EQUIVALENTS: [(&str, &str); 13] = [
    ("storage.s3.endpoint.url", "endpoint"),
    ("storage.s3.region", "region"),
    ("storage.s3.path.style.access.enabled", "path.style.access"),
    ("storage.aws.session.token", "session.token"),
    ("storage.aws.access.key.id", "access.key.id"),
    ("storage.aws.secret.access.key", "secret.access.key"),
    ("storage.azure.endpoint.url", "endpoint"),
    ("storage.azure.account.name", "azure.account.name"),
    ("storage.azure.account.key", "azure.account.key"),
    ("storage.azure.sas.token", "azure.sas.token"),
    ("storage.gcs.endpoint.url", "endpoint"),
    ("storage.gcs.credentials.path", "gcs.credentials.path"),
    ("storage.gcs.credentials.json", "gcs.credentials.json"),
];

/// Options that cannot be ignored safely. Each entry has the name, the only harmless value, and advice for the operator.
const UNSUPPORTED: [(&str, &str, &str); 5] = [
    (
        "segment.format",
        "kafka",
        "dohle stores segments only in Kafka's format; remove this option, and migrate Iceberg topics with dohle link",
    ),
    (
        "storage.aws.credentials.file",
        "",
        "dohle does not read credential files; set remote.log.storage.access.key.id and remote.log.storage.secret.access.key instead",
    ),
    (
        "encryption.enabled",
        "false",
        "client-side encryption is not supported; use the bucket's encryption or remote.log.storage.server.side.encryption, and remove this option",
    ),
    (
        "storage.aws.certificate.check.enabled",
        "true",
        "dohle always verifies certificates; set remote.log.storage.truststore.location instead",
    ),
    (
        "storage.proxy.host",
        "",
        "SOCKS proxies are not supported; set the environment variable HTTPS_PROXY to an HTTP proxy instead",
    ),
];

/// Removes the plugins' options from `settings`, and adds dohle's equivalents unless those are already set. Options without an equivalent are
/// recorded in `config` as having no effect.
pub(super) fn translate(settings: &mut Settings, config: &mut BrokerConfig) -> Option<ConfigError> {
    let prefix_of =
        |option: &str, default: &str| settings.text(option).unwrap_or(default).to_owned();
    let prefix = prefix_of(PREFIX, "rsm.config.");
    let metadata_prefix = prefix_of("remote.log.metadata.manager.impl.prefix", "rlmm.config.");
    let enable = settings.text("remote.log.storage.system.enable");
    let mut fault = None;
    if enable.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        let mut plugin = Plugin {
            settings: &mut *settings,
            prefix: &prefix,
        };
        fault = plugin.translate().err();
    }
    for (prefix, topic) in [(prefix, "tier-plugin"), (metadata_prefix, "tier-metadata")] {
        let is_of_plugin = |setting: &Setting| {
            setting.name.starts_with(&prefix) && super::broker::spec(&setting.name).is_none()
        };
        for setting in settings.iter().filter(|setting| is_of_plugin(setting)) {
            config.note_without_effect(kafka_only::ignored_option(&setting.name, topic));
        }
        settings.retain(|setting| !is_of_plugin(setting));
    }
    fault
}

struct Plugin<'a> {
    settings: &'a mut Settings,
    prefix: &'a str,
}

impl Plugin<'_> {
    fn translate(&mut self) -> Result<(), ConfigError> {
        match self.settings.text(CLASS) {
            // These options select the translation, so they must not be reported as having no effect.
            Some(AIVEN) => self
                .settings
                .retain(|setting| setting.name != CLASS && setting.name != PREFIX),
            Some(class) if self.settings.text(URL).is_none() => {
                let reason = format!("dohle does not load the Java plugin {class}; {USE_URL}");
                return Err(ConfigError::Option {
                    key: CLASS.to_owned(),
                    reason,
                });
            }
            _ => return Ok(()),
        }
        for (name, harmless, reason) in UNSUPPORTED {
            if self
                .take(name)
                .is_some_and(|(value, _)| !value.eq_ignore_ascii_case(harmless))
            {
                return Err(self.refusal(name, reason));
            }
        }
        for (name, own) in EQUIVALENTS {
            if let Some((value, origin)) = self.take(name) {
                self.set(own, &value, origin);
            }
        }
        self.connection_string();
        self.credential_providers()?;
        match self.settings.text(URL) {
            Some(_) => Ok(()),
            None => self.url(),
        }
    }

    fn url(&mut self) -> Result<(), ConfigError> {
        const BACKEND: &str = "storage.backend.class";
        let (class, origin) = self.take(BACKEND).unwrap_or((String::new(), Origin::File));
        let (scheme, name) = match class.rsplit('.').next() {
            Some("S3Storage") => ("s3", "storage.s3.bucket.name"),
            Some("GcsStorage") => ("gs", "storage.gcs.bucket.name"),
            Some("AzureBlobStorage") => ("az", "storage.azure.container.name"),
            Some("FileSystemStorage") => ("file", "storage.root"),
            _ => {
                return Err(
                    self.refusal(BACKEND, &format!("missing or unknown backend; {USE_URL}"))
                );
            }
        };
        let Some((mut root, _)) = self.take(name) else {
            return Err(self.refusal(name, &format!("missing; set it, or {USE_URL}")));
        };
        if scheme == "file" {
            root = super::broker::absolute(std::path::Path::new(&root))
                .display()
                .to_string();
        }
        let prefix = self
            .take("key.prefix")
            .map(|(prefix, _)| prefix)
            .unwrap_or_default();
        // The plugin adds no slash after its prefix. The part of the prefix after its last slash is therefore a prefix of the object names, not a directory.
        let prefix = prefix.trim_start_matches('/');
        let (directory, name) = prefix.split_at(prefix.rfind('/').map_or(0, |at| at + 1));
        if !name.is_empty() {
            self.set("adopted.prefix", name, origin);
        }
        let url = format!("{scheme}://{}/{directory}", root.trim_end_matches('/'));
        self.set("url", &url, origin);
        Ok(())
    }

    fn connection_string(&mut self) {
        let Some((text, origin)) = self.take("storage.azure.connection.string") else {
            return;
        };
        let parts = || {
            text.split(';')
                .filter_map(|part| part.trim().split_once('='))
        };
        let part = |name: &str| {
            parts()
                .find(|(key, _)| key.eq_ignore_ascii_case(name))
                .map(|(_, value)| value)
        };
        for (name, own) in [
            ("AccountName", "azure.account.name"),
            ("AccountKey", "azure.account.key"),
            ("SharedAccessSignature", "azure.sas.token"),
            ("BlobEndpoint", "endpoint"),
        ] {
            if let Some(value) = part(name) {
                self.set(own, value, origin);
            }
        }
        if let (Some(account), Some(suffix)) = (part("AccountName"), part("EndpointSuffix")) {
            self.set(
                "endpoint",
                &format!("https://{account}.blob.{suffix}"),
                origin,
            );
        }
    }

    fn credential_providers(&mut self) -> Result<(), ConfigError> {
        const PROVIDER: &str = "storage.aws.credentials.provider.class";
        const INSTANCE: &str = "instance.credentials.enable";
        if let Some((value, origin)) = self.take("storage.gcs.credentials.default") {
            self.set(INSTANCE, &value, origin);
        }
        let Some((class, origin)) = self.take(PROVIDER) else {
            return Ok(());
        };
        match class.rsplit('.').next().unwrap_or_default() {
            "InstanceProfileCredentialsProvider"
            | "ContainerCredentialsProvider"
            | "DefaultCredentialsProvider" => self.set(INSTANCE, "true", origin),
            "EnvironmentVariableCredentialsProvider"
            | "WebIdentityTokenFileCredentialsProvider" => {}
            _ => {
                let reason = "dohle does not load Java classes; set remote.log.storage.access.key.id and remote.log.storage.secret.access.key, or remote.log.storage.instance.credentials.enable, instead";
                return Err(self.refusal(PROVIDER, reason));
            }
        }
        Ok(())
    }

    fn take(&mut self, name: &str) -> Option<(String, Origin)> {
        let setting = self.settings.take(&format!("{}{name}", self.prefix))?;
        let value = setting.value.trim();
        (!value.is_empty()).then(|| (value.to_owned(), setting.origin))
    }

    fn set(&mut self, own: &str, value: &str, origin: Origin) {
        let name = format!("{OWN_PREFIX}{own}");
        if self.settings.text(&name).is_none() {
            self.settings.set(&name, value, origin);
        }
    }

    fn refusal(&self, name: &str, reason: &str) -> ConfigError {
        ConfigError::Option {
            key: format!("{}{name}", self.prefix),
            reason: reason.to_owned(),
        }
    }
}
