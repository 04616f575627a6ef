//! Loads a listener's keytab and `krb5.conf`, reloads them when they change, and supplies the clock, randomness and replay cache for
//! `dohle_security::kerberos`.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::listener_security::ListenerSecurityError;
use dohle_base::config::{BrokerConfig, LoginModule};
use dohle_client::kerberos::files::{Krb5Conf, SYSTEM_KRB5_CONF, keytab_path, read_file};
use dohle_host::wall_clock;
use dohle_security::kerberos::{
    Acceptor, Failure, Inputs, MECHANISM, Random, ReplayCache, Service, ServiceSettings,
    ShortNameRules,
};
use dohle_security::sasl::Step;
use dohle_tls::reload::Reloaded;

const JAAS: &str = "sasl.jaas.config";
const SHARED_JAAS: &str = "sasl.kerberos.jaas.config";
const RULES: &str = "sasl.kerberos.principal.to.local.rules";
const SERVICE_NAME: &str = "sasl.kerberos.service.name";
const KRB5_CONF: &str = "sasl.kerberos.krb5.conf";

/// How often failed logins may cause the keytab to be read.
const MIN_RELOAD_INTERVAL: Duration = Duration::from_millis(250);

/// Shared by all listeners, so that a request captured on one cannot be replayed on another.
static REPLAY_CACHE: Mutex<ReplayCache> = Mutex::new(ReplayCache::new(1_000_000));

/// The GSSAPI mechanism of one listener.
pub(crate) struct Kerberos {
    service: ArcSwap<Service>,
    /// The lock serializes reloads.
    loaded: Mutex<Loaded>,
}

struct Loaded {
    /// By the options and the contents of the keytab.
    service: Reloaded<Arc<Service>, (Options, Vec<u8>)>,
    checked: Instant,
}

impl fmt::Debug for Kerberos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kerberos").finish_non_exhaustive()
    }
}

impl Kerberos {
    pub(crate) fn new(
        config: &BrokerConfig,
        listener: &str,
    ) -> Result<Self, ListenerSecurityError> {
        let options = Options::read(config, listener)?;
        let keytab = options.read_keytab()?;
        let service = Arc::new(options.service(&keytab)?);
        Ok(Self {
            service: ArcSwap::new(Arc::clone(&service)),
            loaded: Mutex::new(Loaded {
                service: Reloaded::new((options, keytab), service),
                checked: Instant::now(),
            }),
        })
    }

    /// Returns whether the keytab or the options have changed. After an error, the previous ones stay in use.
    pub(crate) fn refresh(
        &self,
        config: &BrokerConfig,
        listener: &str,
    ) -> Result<bool, ListenerSecurityError> {
        let options = Options::read(config, listener)?;
        self.reload(&mut self.loaded.lock(), options)
    }

    fn reload(&self, loaded: &mut Loaded, options: Options) -> Result<bool, ListenerSecurityError> {
        let keytab = options.read_keytab()?;
        let load = |_: &Arc<Service>, (options, keytab): &(Options, Vec<u8>)| {
            options.service(keytab).map(Arc::new)
        };
        let is_new = loaded.service.refresh((options, keytab), load)?;
        if is_new {
            self.service.store(Arc::clone(loaded.service.get()));
            dohle_base::info!(keytab = %loaded.service.inputs().0.keytab.display(), "reloaded Kerberos keytab");
        }
        Ok(is_new)
    }

    /// Reloads the keytab after a failed login. The KDC uses a new key immediately, and Java clients do not retry a failed login, so waiting for the
    /// periodic refresh is too slow.
    fn reload_after_failure(&self) {
        let loaded = self.loaded.try_lock();
        if let Some(mut loaded) =
            loaded.filter(|loaded| loaded.checked.elapsed() >= MIN_RELOAD_INTERVAL)
        {
            let options = loaded.service.inputs().0.clone();
            if let Err(error) = self.reload(&mut loaded, options) {
                dohle_base::warn!(%error, "cannot reload Kerberos keytab after a failed login; keeping the previous keys");
            }
            loaded.checked = Instant::now();
        }
    }

    pub(crate) fn step(
        &self,
        acceptor: &mut Acceptor,
        token: &[u8],
        random: &Random,
    ) -> Result<Step, Failure> {
        let step = |acceptor: &mut Acceptor| {
            let service = self.service.load_full();
            let inputs = Inputs {
                service: &service,
                remember: &|used| REPLAY_CACHE.lock().insert(used),
                now: wall_clock().0 / 1000,
                random,
            };
            acceptor.step(token, &inputs)
        };
        match step(acceptor) {
            // Restart the exchange with the reloaded keytab. That is safe, because only the first token can fail in this way.
            Err(failure) if failure.cause.suggests_stale_keytab() => {
                self.reload_after_failure();
                *acceptor = Acceptor::default();
                step(acceptor)
            }
            outcome => outcome,
        }
    }
}

/// `None` if the system's random number generator fails.
pub(crate) fn random() -> Option<Random> {
    let mut random = Random::default();
    getrandom::fill(&mut random.subkey).ok()?;
    getrandom::fill(&mut random.confounder).ok()?;
    Some(random)
}

#[derive(Clone, PartialEq)]
struct Options {
    keytab: PathBuf,
    settings: ServiceSettings,
    rules: Vec<String>,
    /// The full names under which the login module and the rules are set, for errors.
    jaas_option: String,
    rules_option: String,
}

fn fault(option: &str, reason: impl fmt::Display) -> ListenerSecurityError {
    ListenerSecurityError::Option {
        option: option.to_owned(),
        why: reason.to_string(),
    }
}

impl Options {
    fn read(config: &BrokerConfig, listener: &str) -> Result<Self, ListenerSecurityError> {
        let full_name = |option| config.name_where_set(listener, None, option);
        let options = config.for_listener(listener, None);
        let (jaas_option, module) = login_module(config, listener)?;
        let required = |name: &str, example: &str| {
            let value = module.options.get(name).filter(|value| !value.is_empty());
            value.ok_or_else(|| {
                fault(
                    &jaas_option,
                    format!("GSSAPI requires {name}=\"{example}\""),
                )
            })
        };
        let keytab = required("keyTab", "/path/to/kafka.keytab")?;
        let keytab = keytab_path(keytab);
        let principal = required("principal", "kafka/HOST@REALM")?.clone();
        let service_name = match (
            module.options.get("serviceName"),
            options.sasl_kerberos_service_name,
        ) {
            (Some(in_jaas), Some(name)) if *in_jaas != name => {
                let reason = format!(
                    "{name} conflicts with serviceName=\"{in_jaas}\" in {jaas_option}; remove one of them"
                );
                return Err(fault(&full_name(SERVICE_NAME), reason));
            }
            (in_jaas, name) => name.or_else(|| in_jaas.cloned()),
        };
        let system_file = || Some(PathBuf::from(SYSTEM_KRB5_CONF)).filter(|path| path.exists());
        let path = options.sasl_kerberos_krb5_conf.or_else(system_file);
        let conf = Krb5Conf::read(path.as_slice())
            .map_err(|reason| fault(&full_name(KRB5_CONF), reason))?;
        let settings = ServiceSettings {
            principal,
            service_name,
            default_realm: options.sasl_kerberos_default_realm.or(conf.default_realm),
            clock_skew_seconds: conf.clock_skew_seconds,
        };
        Ok(Self {
            keytab,
            settings,
            rules: options.sasl_kerberos_principal_to_local_rules,
            jaas_option,
            rules_option: full_name(RULES),
        })
    }

    fn keytab_fault(&self, reason: impl fmt::Display) -> ListenerSecurityError {
        fault(
            &self.jaas_option,
            format!("{}: {reason}", self.keytab.display()),
        )
    }

    fn read_keytab(&self) -> Result<Vec<u8>, ListenerSecurityError> {
        read_file(&self.keytab)
            .map_err(|error| self.keytab_fault(format!("cannot read the keytab: {error}")))
    }

    fn service(&self, keytab: &[u8]) -> Result<Service, ListenerSecurityError> {
        let rules = ShortNameRules::parse(&self.rules)
            .map_err(|reason| fault(&self.rules_option, reason))?;
        Service::new(keytab, &self.settings, rules).map_err(|reason| self.keytab_fault(reason))
    }

    /// Clients request a ticket for `SERVICE/HOST`. Returns a warning if the listener would reject that ticket.
    fn principal_warning(&self, keytab: &[u8], host: &str) -> Option<String> {
        let (option, principal) = (&self.jaas_option, self.settings.principal.as_str());
        let service_name = self.settings.service_name.as_deref();
        // For an IP address, clients use the host name from reverse DNS instead.
        let is_address = host.parse::<IpAddr>().is_ok();
        let has_host = if principal == "*" {
            match service_name {
                Some(service) => self.has_key(keytab, &format!("{service}/{host}")),
                None => mentions(keytab, host),
            }
        } else {
            let name = principal
                .split_once('@')
                .map_or(principal, |(name, _)| name);
            let (service, instance) = name.split_once('/').unwrap_or((name, ""));
            if let Some(wanted) =
                service_name.filter(|wanted| !wanted.eq_ignore_ascii_case(service))
            {
                return Some(format!(
                    "{option}: the principal {principal} is not for the service {wanted} ({SERVICE_NAME}), so clients of that \
                     service cannot log in unless both names share a key: use a principal {wanted}/HOST, or change the service name"
                ));
            }
            instance.eq_ignore_ascii_case(host)
        };
        (!has_host && !is_address).then(|| {
            format!(
                "{option}: principal=\"{principal}\" selects no key in {} for the advertised host {host}, so Kerberos logins at that \
                 host will fail unless it is an alias with the same key: use a principal {}/{host}, or advertise the principal's host",
                self.keytab.display(),
                service_name.unwrap_or("SERVICE")
            )
        })
    }

    /// Whether the keytab has a usable key for `name`, which has no realm.
    fn has_key(&self, keytab: &[u8], name: &str) -> bool {
        // Without a realm, the lookup fails if the name exists in several realms.
        [None, self.settings.default_realm.clone()]
            .into_iter()
            .any(|default_realm| {
                let mut probe = self.clone();
                name.clone_into(&mut probe.settings.principal);
                probe.settings.default_realm = default_realm;
                probe.service(keytab).is_ok()
            })
    }

    /// Returns a warning if `user` is a full principal, which the rules replace before it is compared with `super.users`.
    fn super_user_warning(&self, keytab: &[u8], user: &str) -> Option<String> {
        let name = user.trim().strip_prefix("User:")?;
        let (_, realm) = name.split_once('@')?;
        let own_realm = self.settings.principal.split_once('@').map(|(_, own)| own);
        let default_realm = match self.settings.default_realm.as_deref().or(own_realm) {
            Some(known) => known,
            None if mentions(keytab, realm) => realm,
            None => "",
        };
        let rules = ShortNameRules::parse(&self.rules).ok()?;
        let short = rules.apply(name, default_realm).ok()?;
        Some(format!(
            "super.users: User:{name} matches no Kerberos client, because {} maps this principal to {short}: use User:{short}",
            self.rules_option
        ))
    }
}

/// Whether a principal in the keytab has this component or realm. A keytab stores each of them after its 16-bit length.
fn mentions(keytab: &[u8], text: &str) -> bool {
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX).to_be_bytes();
    let field = [length.as_slice(), text.as_bytes()].concat();
    keytab
        .windows(field.len())
        .any(|bytes| bytes.eq_ignore_ascii_case(&field))
}

/// The warnings of `dohle check` for a SASL listener that advertises `host`. Invalid options are reported as errors elsewhere.
pub fn warnings(config: &BrokerConfig, listener: &str, host: &str) -> Vec<String> {
    let mechanisms = config.for_listener(listener, None).sasl_enabled_mechanisms;
    if !mechanisms
        .iter()
        .any(|name| name.eq_ignore_ascii_case(MECHANISM))
    {
        return Vec::new();
    }
    let Ok(options) = Options::read(config, listener) else {
        return Vec::new();
    };
    let keytab = options.read_keytab().ok();
    let Some(keytab) = keytab.filter(|keytab| options.service(keytab).is_ok()) else {
        return Vec::new();
    };
    let users = config.super_users.split(';');
    users
        .filter_map(|user| options.super_user_warning(&keytab, user))
        .chain(options.principal_warning(&keytab, host))
        .collect()
}

/// Returns the listener's Kerberos login module, with the name of the option that holds it.
fn login_module(
    config: &BrokerConfig,
    listener: &str,
) -> Result<(String, LoginModule), ListenerSecurityError> {
    let own_option = format!("listener.name.{}.gssapi.{JAAS}", listener.to_lowercase());
    let candidates = [
        (
            config.name_where_set(listener, Some(MECHANISM), JAAS),
            config
                .for_listener(listener, Some(MECHANISM))
                .sasl_jaas_config,
        ),
        (
            config.name_where_set(listener, None, SHARED_JAAS),
            config
                .for_listener(listener, None)
                .sasl_kerberos_jaas_config,
        ),
    ];
    for (option, text) in candidates {
        let Some(text) = text else {
            continue;
        };
        // Any other `sasl.jaas.config` may be meant for another mechanism.
        let is_for_kerberos = option == own_option || option.ends_with(SHARED_JAAS);
        match LoginModule::parse(text.text()) {
            Ok(module) if module.class.ends_with(".Krb5LoginModule") => {
                return Ok((option, module));
            }
            Ok(_) if is_for_kerberos => {
                return Err(fault(
                    &option,
                    "the value must begin with com.sun.security.auth.module.Krb5LoginModule",
                ));
            }
            Err(reason) if is_for_kerberos || text.text().contains("Krb5LoginModule") => {
                return Err(fault(&option, reason));
            }
            _ => {}
        }
    }
    Err(fault(
        &config.name_where_set(listener, None, "sasl.enabled.mechanisms"),
        format!(
            "GSSAPI requires a keytab; set {own_option}, or set KAFKA_OPTS=-Djava.security.auth.login.config=FILE to a JAAS file \
             with a KafkaServer section, or use PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER instead"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use dohle_base::config::Origin;

    const OWN_JAAS: &str = "listener.name.in.gssapi.sasl.jaas.config";
    const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true";

    /// A keytab with one AES-128 key for `k@R`.
    fn keytab(version: u8) -> Vec<u8> {
        let head = b"\x05\x02\0\0\0\x25\0\x01\0\x01R\0\x01k\0\0\0\x01\0\0\0\0";
        [&head[..], &[version, 0, 17, 0, 16], &[version; 16]].concat()
    }

    fn config(options: &[(&str, &str)]) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        for (name, value) in [(KRB5_CONF, "/dev/null")].iter().chain(options) {
            config.set_static(name, value, Origin::File).unwrap();
        }
        config
    }

    #[test]
    fn errors_name_the_option_and_the_cause() {
        let missing = format!("{MODULE} keyTab=\"/missing\" principal=\"k@R\" serviceName=k;");
        let incomplete = format!("{MODULE};");
        let plain = "a.PlainLoginModule required;";
        let table = [
            (
                vec![(JAAS, plain)],
                "sasl.enabled.mechanisms: GSSAPI requires a keytab",
            ),
            (
                vec![(OWN_JAAS, plain)],
                "gssapi.sasl.jaas.config: the value must begin",
            ),
            (
                vec![(JAAS, incomplete.as_str())],
                "sasl.jaas.config: GSSAPI requires keyTab",
            ),
            (
                vec![(JAAS, plain), (SHARED_JAAS, missing.as_str())],
                "sasl.kerberos.jaas.config: /missing: cannot read",
            ),
            (
                vec![(OWN_JAAS, missing.as_str()), (SERVICE_NAME, "x")],
                "service.name: x conflicts",
            ),
        ];
        for (options, expected) in table {
            let error = Kerberos::new(&config(&options), "IN")
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn principals_that_clients_cannot_use_cause_warnings() {
        // One AES-128 key for `k/h@R`.
        let head = b"\x05\x02\0\0\0\x28\0\x02\0\x01R\0\x01k\0\x01h\0\0\0\x01\0\0\0\0";
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(
            file.path(),
            [&head[..], &[1, 0, 17, 0, 16], &[1; 16]].concat(),
        )
        .unwrap();
        let (service, no_users) = ((SERVICE_NAME, "k"), ("super.users", ""));
        for (principal, option, host, expected) in [
            ("k/h@R", service, "H", None),
            ("k/h@R", service, "127.0.0.1", None),
            ("k/h@R", service, "other", Some("advertised host other")),
            ("k/h@R", (SERVICE_NAME, "x"), "h", Some("the service x")),
            ("*", service, "h", None),
            ("*", service, "other", Some("a principal k/other")),
            ("*", no_users, "h", None),
            ("*", no_users, "other", Some("advertised host other")),
            ("k/h@R", ("super.users", "User:a;User:b@S"), "h", None),
            (
                "k/h@R",
                ("super.users", "User:a@R"),
                "h",
                Some("use User:a"),
            ),
            ("*", ("super.users", "User:a/b@R"), "h", Some("use User:a")),
        ] {
            let path = file.path().display();
            let jaas = format!("{MODULE} keyTab=\"{path}\" principal=\"{principal}\";");
            let found = warnings(&config(&[(OWN_JAAS, jaas.as_str()), option]), "IN", host);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            let is_expected = |line: &String| line.contains(expected.unwrap());
            assert!(found.iter().all(is_expected), "{found:?}");
        }
    }

    #[test]
    fn a_damaged_keytab_leaves_the_previous_keys_in_use() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let jaas = format!("{MODULE} keyTab=\"{}\" principal=k;", file.path().display());
        let config = config(&[(OWN_JAAS, &jaas)]);
        fs::write(file.path(), keytab(1)).unwrap();
        let kerberos = Kerberos::new(&config, "IN").unwrap();
        assert!(!kerberos.refresh(&config, "IN").unwrap());
        fs::write(file.path(), &keytab(2)[..20]).unwrap();
        assert!(kerberos.refresh(&config, "IN").is_err());
        assert_eq!(kerberos.loaded.lock().service.inputs().1, keytab(1));
        fs::write(file.path(), keytab(2)).unwrap();
        assert!(kerberos.refresh(&config, "IN").unwrap());
    }

    #[test]
    fn listener_options_and_included_files_apply() {
        let dir = tempfile::tempdir().unwrap();
        let (main, included) = (dir.path().join("krb5.main"), dir.path().join("realm.conf"));
        fs::write(
            &main,
            format!(
                "includedir {}\n[libdefaults]\ndefault_realm = B\nclockskew = 9",
                dir.path().display()
            ),
        )
        .unwrap();
        fs::write(&included, "[libdefaults]\ndefault_realm = A").unwrap();
        let jaas = format!("{MODULE} keyTab=k principal=k;");
        let own_rules = format!("listener.name.in.{RULES}");
        let config = config(&[
            (JAAS, &jaas),
            (KRB5_CONF, main.to_str().unwrap()),
            (&own_rules, "RULE:[1:$1]"),
        ]);
        let options = Options::read(&config, "IN").unwrap();
        assert_eq!(options.settings.default_realm.as_deref(), Some("A"));
        assert_eq!(options.settings.clock_skew_seconds, Some(9));
        assert_eq!(options.rules, ["RULE:[1:$1]"]);
        assert_eq!(Options::read(&config, "OUT").unwrap().rules, ["DEFAULT"]);
        fs::write(&included, format!("include {}", main.display())).unwrap();
        assert!(Options::read(&config, "IN").is_err());
    }
}
