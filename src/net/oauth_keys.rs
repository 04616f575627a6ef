//! The keys that a listener uses to verify OAUTHBEARER tokens. They are loaded from a file or URL published by the identity
//! provider, on the schedule in `security/key_schedule.rs`.
//!
//! As in Kafka, changes to the file take effect: a removed key is no longer trusted, and deleting the file revokes all keys. If the
//! file is unreadable or partially written, or the JWKS endpoint does not respond, the previous keys stay in use.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use dohle_base::config::{BrokerOptions, TokenJudge};
use dohle_runtime::{monotonic_clock, wall_clock};
use dohle_security::jwt::{Bearer, KeySet, Refused, Rules, Token};
use dohle_security::key_schedule::KeySchedule;
use dohle_security::oauth::Bearers;

/// How long a server of keys may take, and how much it may send.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const MOST_BYTES: u64 = 1024 * 1024;
/// How often it is looked whether a file has changed.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Of a file: which one it is, how long, and when it was last changed. `None`: it is not there.
type Stamp = Option<(u64, u64, i64, i64)>;

fn stamp(path: &Path) -> Stamp {
    let found = std::fs::metadata(path).ok()?;
    Some((found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
}

#[derive(Debug)]
enum Source {
    /// Unsecured tokens are taken: there are no keys.
    Nobody,
    /// With what it was when it was last read.
    File(PathBuf, Mutex<Stamp>),
    Url(String),
}

/// Whom the server of the keys is believed by.
#[derive(Debug)]
pub struct Roots {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    /// Authorities that everybody knows are not believed beside them.
    pub(crate) are_all: bool,
}

impl Source {
    fn has_changed(&self) -> bool {
        match self {
            Self::File(path, read) => *read.lock() != stamp(path),
            Self::Nobody | Self::Url(_) => false,
        }
    }
}

#[derive(Debug)]
pub struct Authority {
    source: Source,
    rules: Rules,
    /// For the server of the keys, where it is not one that everybody knows.
    trusted: Option<Roots>,
    keys: ArcSwapOption<KeySet>,
    /// A token named a key that is not here.
    lacks_key: AtomicBool,
    schedule: Mutex<KeySchedule>,
}

impl Authority {
    /// The option that is wrong, and why.
    pub fn new(
        options: &BrokerOptions,
        trusted: Option<Roots>,
    ) -> Result<Self, (&'static str, String)> {
        let is_unsecured = options.sasl_server_callback_handler_class == TokenJudge::Unsecured;
        let ms = |option: i64| u64::try_from(option).unwrap_or(0);
        let source = match &options.sasl_oauthbearer_jwks_endpoint_url {
            _ if is_unsecured => Source::Nobody,
            None => {
                let why = "required for OAUTHBEARER, to fetch the token issuer's keys; to accept unsecured tokens instead, set \
                    sasl.server.callback.handler.class";
                return Err(("sasl.oauthbearer.jwks.endpoint.url", why.to_owned()));
            }
            Some(url) => source(url)?,
        };
        let (audience, issuer) = (
            &options.sasl_oauthbearer_expected_audience,
            &options.sasl_oauthbearer_expected_issuer,
        );
        let needed = [
            (
                "sasl.oauthbearer.expected.audience",
                audience.is_empty() && !options.sasl_oauthbearer_allow_unverified_audience,
                "required for OAUTHBEARER unless sasl.oauthbearer.allow.unverified.audience=true",
            ),
            (
                "sasl.oauthbearer.expected.issuer",
                issuer.is_none() && !options.sasl_oauthbearer_allow_unverified_issuer,
                "required for OAUTHBEARER unless sasl.oauthbearer.allow.unverified.issuer=true",
            ),
        ];
        if let Some((option, _, why)) = needed.iter().find(|(_, is_missing, _)| *is_missing)
            && !is_unsecured
        {
            return Err((option, (*why).to_owned()));
        }
        let authority = Self {
            source,
            rules: Rules {
                audience: audience.clone(),
                issuer: issuer.clone(),
                subject: options.sasl_oauthbearer_sub_claim_name.clone(),
                skew_ms: i64::from(options.sasl_oauthbearer_clock_skew_seconds) * 1000,
                scope: options.sasl_oauthbearer_scope_claim_name.clone(),
                is_signed: !is_unsecured,
            },
            trusted,
            keys: ArcSwapOption::empty(),
            lacks_key: AtomicBool::new(false),
            schedule: Mutex::new(KeySchedule::new(
                ms(options.sasl_oauthbearer_jwks_endpoint_refresh_ms),
                ms(options.sasl_oauthbearer_jwks_endpoint_retry_backoff_ms),
                ms(options.sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms),
            )),
        };
        // A file is there or is not; a server may come later.
        if matches!(authority.source, Source::File(..)) {
            let read = authority.refresh();
            read.map_err(|why| ("sasl.oauthbearer.jwks.endpoint.url", why))?;
        }
        Ok(authority)
    }

    pub fn is_nobody(&self) -> bool {
        matches!(self.source, Source::Nobody)
    }

    /// How long until the keys are to be asked for.
    pub fn wait(&self) -> Duration {
        if self.is_nobody() {
            return Duration::MAX;
        }
        let lacks_key = self.lacks_key.load(Ordering::Relaxed);
        let schedule = self.schedule.lock();
        let wait = Duration::from_millis(schedule.wait_ms(monotonic_clock(), lacks_key));
        match self.source {
            Source::File(..) => wait.min(LOOK_EVERY),
            Source::Nobody | Source::Url(_) => wait,
        }
    }

    /// Whether there are keys, and one of them could verify something.
    pub fn has_key(&self) -> bool {
        self.keys.load().as_ref().is_some_and(|keys| keys.has(None))
    }

    /// Asks for the keys where it is time to; whether they are new. What cannot be had leaves what there is. Blocks.
    pub fn refresh(&self) -> Result<bool, String> {
        if !self.wait().is_zero() && !self.source.has_changed() {
            return Ok(false);
        }
        self.lacks_key.store(false, Ordering::Relaxed);
        let asked = self.ask_now();
        self.schedule
            .lock()
            .on_answer(monotonic_clock(), asked.is_ok());
        asked
    }

    fn ask_now(&self) -> Result<bool, String> {
        let (from, found) = match &self.source {
            Source::Nobody => return Ok(false),
            Source::File(path, read) => {
                // What is written from here on is a change.
                *read.lock() = stamp(path);
                let text = std::fs::read_to_string(path);
                if text
                    .as_ref()
                    .is_err_and(|error| error.kind() == ErrorKind::NotFound)
                {
                    self.keys.store(None);
                }
                (
                    path.display().to_string(),
                    text.map_err(|error| error.to_string()),
                )
            }
            Source::Url(url) => (
                url.clone(),
                self.ask(url).map_err(|error| error.to_string()),
            ),
        };
        let keys = found.and_then(|json| KeySet::parse(&json).map_err(str::to_owned));
        let keys = keys.map_err(|why| format!("{from}: {why}"))?;
        let is_new = self.keys.load().as_deref() != Some(&keys);
        self.keys.store(Some(Arc::new(keys)));
        Ok(is_new)
    }

    fn ask(&self, url: &str) -> Result<String, ureq::Error> {
        let Some(trusted) = &self.trusted else {
            return ask(url, RootCerts::WebPki);
        };
        let certificates = trusted.certificates.iter();
        let certificates = certificates.map(|one| Certificate::from_der(one).to_owned());
        let own = RootCerts::new_with_certs(&certificates.collect::<Vec<_>>());
        match ask(url, own) {
            Err(ureq::Error::Timeout(why)) => Err(ureq::Error::Timeout(why)),
            // It may be a store for clients, which says nothing of this server.
            Err(_) if !trusted.are_all => ask(url, RootCerts::WebPki),
            asked => asked,
        }
    }
}

fn ask(url: &str, roots: RootCerts) -> Result<String, ureq::Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(provider)
        .root_certs(roots);
    let agent = ureq::Agent::config_builder()
        .tls_config(tls.build())
        .timeout_global(Some(ANSWER_WITHIN))
        .build();
    let mut answer = ureq::Agent::new_with_config(agent).get(url).call()?;
    let body = answer.body_mut().with_config().limit(MOST_BYTES);
    body.read_to_string()
}

fn source(url: &str) -> Result<Source, (&'static str, String)> {
    if let Some(path) = url.strip_prefix("file:") {
        // `file:///path` and `file:/path` are the same.
        let path = path.strip_prefix("//").unwrap_or(path).into();
        return Ok(Source::File(path, Mutex::default()));
    }
    if ["http://", "https://"]
        .iter()
        .any(|scheme| url.starts_with(scheme))
    {
        return Ok(Source::Url(url.to_owned()));
    }
    let why = format!("{url} must start with file:, https:// or http://");
    Err(("sasl.oauthbearer.jwks.endpoint.url", why))
}

impl Bearers for Authority {
    fn check(&self, token: &str) -> Result<Bearer, Refused> {
        let token = Token::parse(token)?;
        let keys = self.keys.load();
        if !self.is_nobody() {
            let keys = keys
                .as_deref()
                .ok_or("the token verification keys have not been loaded yet")?;
            if !keys.has(token.key_id()) {
                self.lacks_key.store(true, Ordering::Relaxed);
            }
        }
        token.check(keys.as_deref(), &self.rules, wall_clock().0)
    }

    fn claimed(&self, token: &str) -> Option<String> {
        let token = Token::parse(token).ok()?;
        token.claimed(&self.rules).map(str::to_owned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::{BrokerConfig, Origin};

    #[test]
    fn a_file_of_keys_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("jwks.json");
        let publish = |keys: &[(&str, &str)]| {
            let keys = keys
                .iter()
                .map(|(id, n)| serde_json::json!({"kty": "RSA", "kid": id, "n": n, "e": "AQAB"}));
            let keys: Vec<serde_json::Value> = keys.collect();
            std::fs::write(&path, serde_json::json!({ "keys": keys }).to_string()).unwrap();
        };
        publish(&[("stolen", "AAAA"), ("good", "AAAA")]);
        let mut config = BrokerConfig::default();
        for (option, value) in [
            (
                "sasl.oauthbearer.jwks.endpoint.url",
                format!("file:{}", path.display()),
            ),
            ("sasl.oauthbearer.expected.audience", "kafka".to_owned()),
            ("sasl.oauthbearer.expected.issuer", "me".to_owned()),
        ] {
            config.set_static(option, &value, Origin::File).unwrap();
        }
        let authority = Authority::new(&config, None).unwrap();
        let believed = |id| {
            authority
                .keys
                .load()
                .as_ref()
                .is_some_and(|keys| keys.has(Some(id)))
        };
        assert!(believed("stolen") && believed("good"));
        assert!(!authority.refresh().unwrap(), "nothing has changed");
        assert!(authority.wait() <= LOOK_EVERY);
        publish(&[("good", "AAAA")]);
        assert!(authority.refresh().unwrap());
        assert!(!believed("stolen") && believed("good"));
        // Another key by the same name.
        publish(&[("good", "BBBB")]);
        assert!(authority.refresh().unwrap());
        publish(&[]);
        assert!(authority.refresh().unwrap());
        assert!(!believed("good") && !authority.has_key());
        publish(&[("good", "AAAA")]);
        assert!(authority.refresh().unwrap() && believed("good"));
        for half in ["", "{\"keys\": [", "{}"] {
            std::fs::write(&path, half).unwrap();
            assert!(authority.refresh().is_err() && believed("good"), "{half}");
        }
        publish(&[("other", "AAAA")]);
        assert!(authority.refresh().unwrap() && !believed("good"));
        publish(&[("good", "AAAA")]);
        assert!(authority.refresh().unwrap() && believed("good"));
        std::fs::remove_file(&path).unwrap();
        assert!(authority.refresh().is_err() && !believed("good"));
        publish(&[("good", "AAAA")]);
        assert!(authority.refresh().unwrap() && believed("good"));
    }
}
