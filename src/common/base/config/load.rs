//! Loads the options from a TOML or Java properties file, then environment variables, then `key=value` arguments. Every error is one
//! line that names the option.

use std::path::{Path, PathBuf};

use super::broker::spec;
use super::broker_options;
use super::environment::FromEnvironment;
use super::kafka_only::{self, WithoutEffect};
use super::options::InvalidConfig;
use super::settings::{Setting, Settings};
use super::stray_secrets;
use super::toml_file::{self, TomlError};
use super::value::items;
use super::{
    BrokerConfig, Origin, access_lists, environment, kafka_roles, listener_rules, mistakes,
    properties, providers, security,
};

/// Kafka's default for `listeners`. A file that is migrated from Kafka keeps the same address.
pub(super) const KAFKAS_LISTENERS: &str = "PLAINTEXT://:9092";

/// The container image sets this variable to its own file, if the configuration file only adds to that one.
pub const DEFAULTS_VARIABLE: &str = "DOHLE_IMAGE_DEFAULTS";

/// An unknown option with one of these prefixes is always rejected, because it may be meant to restrict access.
const GUARDED: [&str; 10] = [
    "allow.",
    "authorizer.",
    "ensemble.",
    "http.",
    "listener.",
    "sasl.",
    "security.",
    "ssl.",
    "super.",
    "topic.policy.",
];

#[derive(Debug, thiserror::Error)]
enum UnknownOption {
    #[error("this is a topic option, not a broker option")]
    OfTopics,
    #[error("unknown option (did you mean {name}?)")]
    Misspelled { name: String },
    #[error("unknown option (run dohle config to list all options)")]
    Other,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: {error}", .path.display())]
    Read {
        path: PathBuf,
        error: std::io::Error,
    },
    #[error("{}: {error}", .path.display())]
    Syntax { path: PathBuf, error: String },
    #[error("{key}: {reason}")]
    Option { key: String, reason: String },
    #[error("--set {}: expected key=value", stray_secrets::leading_name(.0))]
    NotAPair(String),
}

impl ConfigError {
    /// The offending option.
    pub(super) fn key(&self) -> &str {
        match self {
            Self::Option { key, .. } => key,
            _ => "",
        }
    }
}

/// Loads the options from an optional file and the command line.
pub fn load(file: Option<&Path>, set: &[String]) -> Result<BrokerConfig, ConfigError> {
    let (config, faults) = examine(file, set, &[]);
    faults.into_iter().next().map_or(Ok(config), Err)
}

/// Like `load`, but also reads environment variables, which override the file and are overridden by the command line. Returns the valid options
/// and all errors.
pub fn examine(
    file: Option<&Path>,
    set: &[String],
    variables: &[(String, String)],
) -> (BrokerConfig, Vec<ConfigError>) {
    let mut settings = Settings::default();
    let mut faults = Vec::new();
    let (format, mut pairs) = match file.map(read) {
        None => (Format::Toml, Vec::new()),
        Some(Ok(found)) => found,
        Some(Err(error)) => return (BrokerConfig::default(), vec![error]),
    };
    if format == Format::Properties {
        faults.extend(access_lists::detached_entries(&pairs));
        stray_secrets::rename_fragments(&mut pairs);
    }
    let defaults = variables.iter().find(|(name, _)| name == DEFAULTS_VARIABLE);
    let defaults = match defaults.map(|(_, file)| read(Path::new(file))).transpose() {
        Ok(found) => found.map_or(Vec::new(), |(_, defaults)| defaults),
        Err(error) => return (BrokerConfig::default(), vec![error]),
    };
    let defaults = defaults
        .iter()
        .filter(|default| !is_superseded(default, &pairs));
    for (key, value) in defaults.chain(&pairs) {
        settings.set(key, value, Origin::File);
    }
    let file_keys: Vec<String> = pairs.into_iter().map(|(key, _)| key).collect();
    let surroundings = environment::options(variables, &providers::read);
    let surroundings = surroundings.unwrap_or_else(|(key, reason)| {
        faults.push(ConfigError::Option { key, reason });
        FromEnvironment::default()
    });
    for (key, value) in &surroundings.settings {
        settings.set(key, value, Origin::Environment);
    }
    for pair in set {
        match pair.split_once('=') {
            Some((key, value)) => settings.set(key.trim(), value, Origin::CommandLine),
            None => faults.push(ConfigError::NotAPair(pair.clone())),
        }
    }
    let defaulted = surroundings.apply_defaults(&mut settings);
    let mut config = BrokerConfig::default();
    config.value_files.clone_from(&surroundings.value_files);
    config.load_warnings = surroundings.warnings_in_effect(&settings);
    faults.extend(stray_secrets::take_joined(&mut settings));
    let written = Vec::from_iter(settings.iter().map(|setting| setting.value.clone()));
    faults.extend(providers::fetch(&mut settings));
    let fetched = settings.iter().map(|setting| setting.value.clone());
    let provided = Vec::from_iter(fetched.filter(|value| !written.contains(value)));
    let controllers = settings.text("controller.listener.names");
    let controllers = controllers.unwrap_or_default().to_ascii_lowercase();
    if let Some(password) = &surroundings.controller_password {
        kafka_roles::log_in_controllers(&mut settings, password);
    }
    let has_own_secret = settings.text("ensemble.secret").is_some();
    match kafka_roles::translate(&mut settings) {
        Ok(warning) => config.load_warnings.extend(warning),
        Err((key, reason)) => {
            let key = key.to_owned();
            faults.push(ConfigError::Option { key, reason });
        }
    }
    config.has_derived_secret = !has_own_secret && settings.text("ensemble.secret").is_some();
    if format == Format::Properties && settings.get("listeners").is_none() {
        settings.set("listeners", KAFKAS_LISTENERS, Origin::File);
    }
    environment::apply_host_name(&mut settings);
    environment::forget_advertised(&mut settings);
    config.repeated_lists = access_lists::repeated(file_keys, set, variables);
    faults.extend(super::remote_storage_plugin::translate(
        &mut settings,
        &mut config,
    ));
    for variable in &surroundings.unknown {
        let near =
            nearest(&environment::option_of(variable)).filter(|(distance, _)| *distance <= 2);
        let suggestion = near.map(|(_, name)| name);
        config.note_without_effect(kafka_only::for_variable(variable, suggestion));
    }
    for setting in settings.iter() {
        let known = faults.iter().any(|fault| fault.key() == setting.name);
        faults.extend(apply(&mut config, setting, format).err().filter(|_| !known));
    }
    note_mistakes(&mut config, &settings, &provided);
    note_topic_variables(&mut config, &surroundings.unknown, variables);
    environment::drop_unverifiable_requests(&mut config, &defaulted);
    faults.extend(super::guarded_variables::faults(
        &surroundings.unknown,
        variables,
        &config,
        &controllers,
    ));
    for option in listener_rules::ignored_options(&config, &items(&controllers)) {
        config.note_without_effect(option);
    }
    let others = check_combinations(&config)
        .into_iter()
        .chain(guards(&config));
    let others = others.filter(|fault| !follows(&fault.to_string(), &faults));
    let others: Vec<ConfigError> = others.collect();
    faults.extend(others);
    config.forget_without_effect(|name| faults.iter().any(|fault| fault.key() == name));
    (config, faults)
}

/// `provided` are the values that config providers have returned. Other options can be derived from parts of them.
fn note_mistakes(config: &mut BrokerConfig, settings: &Settings, provided: &[String]) {
    for setting in settings.iter() {
        let is_provided = provided.iter().any(|text| text.contains(&setting.value));
        let mistake = mistakes::of_setting(setting, is_provided, config);
        config.load_mistakes.extend(mistake);
    }
}

/// `unknown` are the names of the variables that match no broker option.
fn note_topic_variables(
    config: &mut BrokerConfig,
    unknown: &[String],
    variables: &[(String, String)],
) {
    for (name, value) in variables.iter().filter(|(name, _)| unknown.contains(name)) {
        let option = environment::option_of(name);
        let mistake = mistakes::topic_option(name, &option, value, Origin::Environment, config);
        config.load_mistakes.extend(mistake);
    }
}

/// Whether a default would override one of `pairs` that has another name.
fn is_superseded((key, value): &(String, String), pairs: &Pairs) -> bool {
    let others: &[&str] = match key.as_str() {
        "listeners" => return value == KAFKAS_LISTENERS,
        // Kafka advertises the `listeners` of a file that has no `advertised.listeners`.
        "advertised.published.host" => &["advertised.listeners", "listeners"],
        "log.dirs" => &["log.dir"],
        "node.id" => &["broker.id"],
        _ => return false,
    };
    pairs
        .iter()
        .any(|(name, _)| others.contains(&name.as_str()))
}

/// Whether a message mentions an option that was rejected. Such a message may be spurious, because the option's default was checked in place of the
/// rejected value.
pub fn follows(line: &str, refused: &[ConfigError]) -> bool {
    let mut keys = refused.iter().map(ConfigError::key);
    keys.any(|key| !key.is_empty() && line.contains(key))
}

/// Reads a client properties file, as Kafka's tools do for `--command-config`. Returns names and values, with references to secrets resolved.
pub fn client_options(file: &Path) -> Result<Vec<(String, String)>, ConfigError> {
    let mut settings = Settings::default();
    for (key, value) in read(file)?.1 {
        settings.set(&key, &value, Origin::File);
    }
    let mut faults = stray_secrets::take_joined(&mut settings);
    faults.extend(providers::fetch(&mut settings));
    match faults.into_iter().next() {
        Some(fault) => Err(fault),
        None => Ok(settings
            .iter()
            .map(|setting| (setting.name.clone(), setting.value.clone()))
            .collect()),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Toml,
    Properties,
}

impl Format {
    /// Detects the format by the file extension, or else by the contents: `log.dirs=/data` is not TOML, and properties keys are never quoted.
    fn of(path: &Path, text: &str) -> Self {
        match path.extension().and_then(std::ffi::OsStr::to_str) {
            Some("toml") => return Format::Toml,
            Some("properties") => return Format::Properties,
            _ => {}
        }
        let is_toml = text.parse::<toml::Table>().is_ok()
            || text
                .split(['\n', '\r'])
                .any(|line| line.trim_start().starts_with(['"', '[']));
        if is_toml {
            Format::Toml
        } else {
            Format::Properties
        }
    }
}

type Pairs = Vec<(String, String)>;

fn read(path: &Path) -> Result<(Format, Pairs), ConfigError> {
    let syntax = |error: String| ConfigError::Syntax {
        path: path.to_owned(),
        error,
    };
    let bytes = std::fs::read(path).map_err(|error| ConfigError::Read {
        path: path.to_owned(),
        error,
    })?;
    let text = crate::text::decode_lossy(&bytes);
    let format = Format::of(path, &text);
    let pairs = match format {
        Format::Toml => toml_file::parse(&text).map_err(|error| match error {
            TomlError::Syntax(error) => syntax(error),
            TomlError::Option(error) => error,
        }),
        Format::Properties => properties::parse(&text).map_err(|error| syntax(error.to_string())),
    };
    Ok((format, pairs?))
}

fn apply(config: &mut BrokerConfig, setting: &Setting, format: Format) -> Result<(), ConfigError> {
    let Setting {
        name,
        value,
        origin,
    } = setting;
    let from = match origin {
        Origin::Environment => " (the value comes from a KAFKA_* variable)",
        _ => "",
    };
    let refused = |reason: String| ConfigError::Option {
        key: name.clone(),
        reason: reason + from,
    };
    if spec(name).is_none() && security::own_option(name).is_none() {
        let is_kafkas = format == Format::Properties && *origin == Origin::File;
        let option = without_effect(name, is_kafkas).map_err(|error| refused(error.to_string()))?;
        // An empty value would not enable anything in Kafka either, so it needs no report.
        if !value.trim().is_empty() && !kafka_only::matches_built_in(name, value) {
            config.note_without_effect(option);
        }
        return Ok(());
    }
    let is_kafkas = format == Format::Properties && *origin == Origin::File;
    if !is_kafkas && listener_rules::has_capitals(name) {
        let small = "listener and mechanism names must be lowercase in option names";
        return Err(refused(small.to_owned()));
    }
    config
        .set_static(name, value, *origin)
        .map_err(|error| match error {
            InvalidConfig::Value { reason, .. } => {
                let unit = spec(name).map(|spec| spec.unit).filter(|unit| {
                    let plain = super::value::without_unit(name, value, *unit);
                    !unit.written().is_empty()
                        && plain.is_ok_and(|plain| plain.trim().parse::<i64>().is_err())
                });
                let units =
                    unit.map_or(String::new(), |unit| format!(" (write {})", unit.written()));
                let advice = match value.trim_start() {
                    text if text.contains(" #") => " (a comment needs its own line)",
                    text if text.starts_with(['"', '\'']) => " (remove the quotation marks)",
                    _ => units.as_str(),
                };
                refused(format!("invalid value {value:?}: {reason}{advice}"))
            }
            other => refused(other.to_string()),
        })
}

/// Classifies an unknown option as Kafka-only, or returns why it is considered a mistake.
fn without_effect(key: &str, is_kafkas: bool) -> Result<WithoutEffect, UnknownOption> {
    let of_topics = || kafka_only::of_topics(key).filter(|_| is_kafkas);
    if let Some(option) = kafka_only::without_effect(key).or_else(of_topics) {
        return Ok(option);
    }
    let protects = is_guarded(key);
    let typo = if has_known_prefix(key) { 4 } else { 2 };
    match nearest(key) {
        // Kafka ignores unknown names, so its files accumulate options of plugins and of its own past versions.
        Some((distance, _)) if is_kafkas && distance > typo && !protects => {
            Ok(kafka_only::for_plugin(key))
        }
        _ if super::table_options::is_table_option(key) => Err(UnknownOption::OfTopics),
        _ => Err(match similar_option(key) {
            Some(name) => UnknownOption::Misspelled {
                name: name.to_owned(),
            },
            None => UnknownOption::Other,
        }),
    }
}

/// The broker option that the author of an unknown name probably meant.
pub fn similar_option(key: &str) -> Option<&'static str> {
    let of_topics = super::topic::spec(key).and_then(|spec| spec.synonyms.first().copied());
    let near = nearest(key).filter(|(distance, _)| *distance <= key.len().div_ceil(2));
    of_topics.or(near.map(|(_, name)| name))
}

fn is_guarded(key: &str) -> bool {
    GUARDED.iter().any(|prefix| key.starts_with(prefix))
}

/// The most similar option name, and its edit distance.
pub(super) fn nearest(key: &str) -> Option<(usize, &'static str)> {
    let ours = broker_options().iter().map(|spec| spec.name);
    let names = ours.chain(kafka_only::names());
    names
        .map(|name| (strsim::levenshtein(name, key), name))
        .min()
}

/// Whether the key's first component is also that of a known option.
pub(super) fn has_known_prefix(key: &str) -> bool {
    let first = |name: &str| name.split('.').next().map(str::to_owned);
    let mut ours = broker_options().iter().map(|spec| spec.name);
    ours.any(|name| first(name) == first(key))
        || kafka_only::names().any(|name| first(name) == first(key))
}

/// Checks the constraints that involve several options.
fn check_combinations(config: &BrokerConfig) -> Vec<ConfigError> {
    let fault = |key: &str, reason: String| ConfigError::Option {
        key: key.to_owned(),
        reason,
    };
    let mut faults: Vec<ConfigError> = listener_rules::faults(config)
        .into_iter()
        .map(|(key, message)| fault(key, message))
        .collect();
    if config.group_min_session_timeout_ms > config.group_max_session_timeout_ms {
        let max = config.group_max_session_timeout_ms;
        let message = format!("must not exceed group.max.session.timeout.ms ({max})");
        faults.push(fault("group.min.session.timeout.ms", message));
    }
    faults.extend(super::group::unusable(config).map(|(key, message)| fault(key, message)));
    let conflict = super::declared_topics::conflict(config);
    faults.extend(conflict.map(|reason| fault(super::declared_topics::OPTION, reason)));
    if let Err(error) = crate::logging::LogLevels::detached(&config.log_level) {
        faults.push(fault("log.level", error.to_string()));
    }
    if let Err(violation) = super::requirements::check(config) {
        faults.push(fault(&violation.key, violation.reason));
    }
    faults
}

/// Unsupported security options must not be ignored silently.
fn guards(config: &BrokerConfig) -> Vec<ConfigError> {
    let refused = config.without_effect().iter().filter_map(|option| {
        let reason = kafka_only::guard(option, config)?;
        let key = option.name.clone();
        Some(ConfigError::Option { key, reason })
    });
    refused.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_text(text: &str, set: &[&str]) -> Result<BrokerConfig, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("d.toml");
        std::fs::write(&path, text).unwrap();
        let set: Vec<String> = set.iter().map(|s| (*s).to_owned()).collect();
        load(Some(&path), &set).map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_with_its_own_listeners_does_not_get_the_images_published_host() {
        let pair = |key: &str| (key.to_owned(), "value".to_owned());
        for (key, expected) in [
            ("listeners", true),
            ("advertised.listeners", true),
            ("num.partitions", false),
        ] {
            let default = pair("advertised.published.host");
            assert_eq!(is_superseded(&default, &vec![pair(key)]), expected, "{key}");
        }
    }

    #[test]
    fn keys_may_be_quoted_nested_or_dotted() {
        for text in [
            "\"log.segment.bytes\" = \"2MiB\"",
            "log.segment.bytes = 2097152",
            "[log]\nsegment.bytes = \"2MiB\"",
            "[log.segment]\nbytes = \"2 MiB\"",
            "# two\rlog.segment.bytes = 2097152\r",
        ] {
            assert_eq!(
                load_text(text, &[]).unwrap().log_segment_bytes,
                2 << 20,
                "{text}"
            );
        }
        let dirs = load_text("log.dirs = [\"/a\", \"/b\"]", &[])
            .unwrap()
            .log_dirs
            .clone();
        assert_eq!(dirs, [PathBuf::from("/a"), PathBuf::from("/b")]);
        let config = load_text("num.partitions = 3", &["num.partitions=4"]).unwrap();
        assert_eq!(config.num_partitions, 4);
        assert_eq!(config.origin("num.partitions"), Some(Origin::CommandLine));
    }

    #[test]
    fn an_array_is_joined_with_its_options_separator() {
        for (option, joined) in [
            ("super.users", "User:a;User:b"),
            ("http.oidc.scopes", "User:a User:b"),
        ] {
            let config = load_text(&format!(r#""{option}" = ["User:a", "User:b"]"#), &[]);
            assert_eq!(config.unwrap().get(option).unwrap(), joined);
        }
    }

    #[test]
    fn every_error_is_one_line_that_names_the_key() {
        let table = [
            (
                "num.partition = 3",
                "num.partition: unknown option (did you mean num.partitions?)",
            ),
            (
                "something.else.and.long = \"x\"",
                "something.else.and.long: unknown option (run dohle config to list all options)",
            ),
            (
                "num.network.thread = 3",
                "num.network.thread: unknown option (did you mean num.network.threads?)",
            ),
            (
                "ssl.engine.factory.class = \"x\"\nlisteners = \"SSL://:1\"",
                "ssl.engine.factory.class: not supported, and ignoring it would make a TLS listener less strict",
            ),
            (
                "create.topic.policy.class.name = \"acme.Policy\"",
                "create.topic.policy.class.name: not supported, and ignoring it would make the cluster less strict; express its rules with the topic.policy.* options instead",
            ),
            (
                "num.partitions = 0",
                "num.partitions: invalid value \"0\": Value must be at least 1",
            ),
            (
                "log.segment.bytes = \"1KiB\"",
                "log.segment.bytes: invalid value \"1KiB\": Value must be at least 1048576",
            ),
            (
                "num.partitions = \"x\"",
                "num.partitions: invalid value \"x\": Not a number of type INT",
            ),
            (
                "log.retention.ms = \"7years\"",
                "log.retention.ms: invalid value \"7years\": Not a number of type LONG (write 7d, 12h, 30m, 10s, 500ms or a number of ms)",
            ),
            (
                "http.listen = \"localhost:99999\"",
                "http.listen: invalid value \"localhost:99999\": \"99999\" is not a valid port: use a number up to 65535",
            ),
            (
                "listeners = \"INSIDE://a:1\"",
                "listeners: INSIDE has no entry in listener.security.protocol.map",
            ),
            (
                "listeners = \"A://h:1,B://h:1\"\nlistener.security.protocol.map = \"A:PLAINTEXT,B:PLAINTEXT\"",
                "listeners: h:1 is used by two listeners",
            ),
            (
                "advertised.listeners = \"PLAINTEXT://0.0.0.0:1\"",
                "advertised.listeners: 0.0.0.0 is not an address that clients can connect to",
            ),
            (
                "group.min.session.timeout.ms = \"2h\"",
                "group.min.session.timeout.ms: must not exceed group.max.session.timeout.ms (1800000)",
            ),
            (
                "log.level = \"loud\"",
                "log.level: 'loud' is neither a level (trace, debug, info, warn, error) nor target=level",
            ),
            (
                "log.retention.hours = 0",
                "log.retention.ms: must be unlimited (-1) or, greater than or equal to 1",
            ),
            (
                "cordoned.log.dirs = \"/other\"",
                "cordoned.log.dirs: these directories are not in log.dirs: /other",
            ),
            (
                "log.roll.hours = \"90m\"",
                "log.roll.hours: invalid value \"90m\": Not a whole number of hours",
            ),
            (
                "listeners = \"\"",
                "listeners: a broker needs at least one listener",
            ),
            (
                "advertised.listeners = \"B://a:1\"",
                "advertised.listeners: B is not defined in listeners",
            ),
            (
                "num.partitions = 1979-05-27",
                "num.partitions: a TOML datetime is not a valid option value",
            ),
        ];
        for (text, expected) in table {
            assert_eq!(load_text(text, &[]).unwrap_err(), expected);
        }
        let both = "num.partitions = 1\nmax.connections = 5\nmax.connections.per.ip = 3";
        let error = load_text(both, &[]).unwrap_err();
        let error_text = "line 3: cannot extend value of type integer with a dotted key (max.connections is a prefix of other options, so quote it: write \"max.connections\")";
        assert!(error.ends_with(error_text), "{error}");
        let turned = "max.connections.per.ip = 3\nmax.connections = 5";
        let error = load_text(turned, &[]).unwrap_err();
        assert!(
            error.contains("line 2: ") && error.contains("write \"max.conn"),
            "{error}"
        );
        let quoted = "\"max.connections\" = 5\nmax.connections.per.ip = 3";
        assert_eq!(load_text(quoted, &[]).unwrap().max_connections, 5);
        let error = load_text("a = ", &[]).unwrap_err();
        assert!(error.contains("line 1") && !error.contains('\n'), "{error}");
        assert_eq!(
            load_text("", &["x"]).unwrap_err(),
            "--set x: expected key=value"
        );
    }

    fn load_properties(text: &[u8]) -> Result<BrokerConfig, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server.properties");
        std::fs::write(&path, text).unwrap();
        load(Some(&path), &[]).map_err(|error| error.to_string())
    }

    #[test]
    fn all_errors_are_reported_together_without_duplicates() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("d.toml");
        let text = "num.partition = 3\nlog.segment.bytes = 1\n\
            listener.security.protocol.map = \"A:LOUD\"\nlisteners = \"A://a:1,B://0.0.0.0:1\"\n\
            log.level = \"loud\"\nadvertised.listeners = \"C://a:1,A://0.0.0.0:1\"\nlog.retention.hours = 0";
        std::fs::write(&path, text).unwrap();
        let (_, faults) = examine(Some(&path), &["x".to_owned()], &[]);
        let mut messages: Vec<&str> = faults.iter().map(ConfigError::key).collect();
        messages.sort_unstable();
        let expected = [
            "",
            "advertised.listeners",
            "advertised.listeners",
            "listener.security.protocol.map",
            "log.level",
            "log.retention.ms",
            "log.segment.bytes",
            "num.partition",
        ];
        assert_eq!(messages, expected, "{faults:?}");
    }

    #[test]
    fn a_kafka_config_file_preserves_its_meaning_and_unused_options_are_reported() {
        let file = "# as it is\r\nbroker.id=7\r\nlog.dir=/data/\\u00f6\r\nlog.retention.hours : 1\r\n\
            num.network.threads 3\r\nzookeeper.connect=a:2181,\\\r\n  b:2181\r\nssl.engine.factory.class=x\r\n\
            authorizer.class.name=\r\nacme.reporter.url=x\r\nlistener.name.a.connections.max.idle.ms=1";
        let config = load_properties(file.as_bytes()).unwrap();
        assert_eq!((config.node_id, config.log_retention_hours), (7, 1));
        assert_eq!(config.log_dirs, [PathBuf::from("/data/ö")]);
        let messages: Vec<&str> = config
            .without_effect()
            .iter()
            .map(|o| o.name.as_str())
            .collect();
        let expected = [
            "num.network.threads",
            "zookeeper.connect",
            "ssl.engine.factory.class",
            "acme.reporter.url",
            "listener.name.a.connections.max.idle.ms",
        ];
        assert_eq!(messages, expected);
        let changed = config.with_dynamic(&config.cluster, &config.node);
        assert_eq!(changed.without_effect().len(), expected.len());
    }

    #[test]
    fn controllers_share_the_password_of_bitnamis_variable_or_of_a_jaas_file() {
        let dir = tempfile::tempdir().unwrap();
        let jaas = dir.path().join("jaas.conf");
        let text =
            "KafkaServer { x.PlainLoginModule required username=a password=filed user_a=filed; };";
        std::fs::write(&jaas, text).unwrap();
        let jaas = format!("OPTS=-Djava.security.auth.login.config={}", jaas.display());
        let secret = |protocol: &str, listeners: &str, more: &[&str]| {
            let map = format!("LISTENER_SECURITY_PROTOCOL_MAP=C:{protocol},A:PLAINTEXT");
            let listeners = format!("LISTENERS={listeners}");
            let all = ["CONTROLLER_LISTENER_NAMES=C", &map, &listeners];
            let all = all
                .iter()
                .chain(more)
                .map(|pair| pair.split_once('=').unwrap());
            let all: Vec<_> = all
                .map(|(k, v)| (format!("KAFKA_{k}"), v.to_owned()))
                .collect();
            let (config, faults) = examine(None, &[], &all);
            assert!(faults.is_empty(), "{faults:?}");
            let secret = config.static_value("ensemble.secret");
            secret.map_or(String::new(), |(_, value)| value.to_owned())
        };
        let (both, bitnami) = ("A://:1,C://:2", "CONTROLLER_PASSWORD=hush");
        assert_eq!(secret("SASL_PLAINTEXT", both, &[bitnami]), "hush");
        assert_eq!(secret("SASL_PLAINTEXT", "A://:1", &[bitnami]), "hush");
        assert_eq!(secret("SASL_PLAINTEXT", both, &[&jaas]), "filed");
        assert_eq!(secret("PLAINTEXT", both, &[bitnami, &jaas]), "");
        let own =
            "LISTENER_NAME_C_PLAIN_SASL_JAAS_CONFIG=x.PlainLoginModule required password=own;";
        assert_eq!(
            secret("SASL_PLAINTEXT", both, &[bitnami, &jaas, own]),
            "own"
        );
    }

    #[test]
    fn a_file_of_kafkas_that_names_no_listener_means_kafkas() {
        let listens = |text: &[u8]| {
            let config = load_properties(text).unwrap();
            config.get("listeners").unwrap_or_default()
        };
        assert_eq!(listens(b"broker.id=1"), "PLAINTEXT://:9092");
        assert_eq!(listens(b"listeners=PLAINTEXT://a:1"), "PLAINTEXT://a:1");
        assert_eq!(listens(b"process.roles=controller"), "");
        let of_dohle = load_text("node.id = 1", &[]).unwrap();
        assert_eq!(
            of_dohle.get("listeners"),
            BrokerConfig::default().get("listeners")
        );
    }

    #[test]
    fn a_class_of_kafkas_that_does_what_is_done_here_may_be_named() {
        let load = |class: &str| {
            let file = format!(
                "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                principal.builder.class={class}\nlistener.name.a.principal.builder.class={class}"
            );
            load_properties(file.as_bytes())
        };
        let kafkas = "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder";
        assert_eq!(load(kafkas).unwrap().without_effect(), []);
        let refused = load("acme.Builder").unwrap_err();
        assert!(
            refused.contains("would make the authorizer less strict"),
            "{refused}"
        );
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server.properties");
        std::fs::write(&path, "listeners=SSL://:1\nssl.engine.factory.class=x").unwrap();
        let (config, refused) = examine(Some(&path), &[], &[]);
        assert_eq!((refused.len(), config.without_effect()), (1, &[][..]));
        let others = ["ssl.engine.factory.class: no", "ssl.keystore.type: no"];
        assert_eq!(others.map(|line| follows(line, &refused)), [true, false]);
        let judge = |class: &str| {
            let file = format!(
                "listeners=SASL_PLAINTEXT://:1\nlistener.name.sasl_plaintext.oauthbearer.sasl.oauthbearer.jwt.validator.class={class}"
            );
            load_properties(file.as_bytes())
        };
        let kafkas = "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator";
        assert_eq!(judge(kafkas).unwrap().without_effect(), []);
        assert!(judge("acme.Judge").is_err());
    }

    #[test]
    fn a_misspelt_name_is_one_in_a_file_of_kafkas_too() {
        for (line, near) in [
            ("controler.quorum.voters=1@a:1", "controller.quorum.voters"),
            ("log.retension.hours=1", "log.retention.hours"),
            ("num.network.tread=1", "num.network.threads"),
            ("listener.name.a.max.conections=1", ""),
        ] {
            let error_text = load_properties(line.as_bytes()).unwrap_err();
            assert!(error_text.contains("unknown option"), "{error_text}");
            assert!(error_text.contains(near), "{error_text}");
        }
        let error_text = load_properties(b"a=1\nb=\\users").unwrap_err();
        assert!(
            error_text.contains("line 2: \\u needs four"),
            "{error_text}"
        );
    }

    #[test]
    fn stale_names_in_a_file_of_kafkas_are_listed_and_slips_are_explained() {
        let stale =
            b"log.cleanup.interval.mins=1\nauto.commit.enable=true\nkafka.csv.metrics.dir=/a";
        assert_eq!(load_properties(stale).unwrap().without_effect().len(), 3);
        for (line, expected) in [
            ("log.retention.days=7", "did you mean log.retention."),
            ("ssl.require.client.certificates=true", "unknown option"),
            (
                "log.retention.hours=168 # a week",
                "a comment needs its own line",
            ),
            ("num.partitions=\"3\"", "remove the quotation marks"),
        ] {
            let refused = load_properties(line.as_bytes()).unwrap_err();
            assert!(refused.contains(expected), "{refused}");
        }
    }

    #[test]
    fn slips_in_variables_are_explained() {
        let names = [
            "COMPRESSION_TYPE",
            "CFG_ADVERTISED_LISTENER",
            "LISTENER_NAME_A_B_PLAIN_SASL_JAAS_CONFIG",
        ];
        let variables = names.map(|name| (format!("KAFKA_{name}"), "none".to_owned()));
        let (config, faults) = examine(None, &[], &variables);
        let error_text = faults[0].to_string();
        assert!(
            error_text.ends_with("comes from a KAFKA_* variable)"),
            "{error_text}"
        );
        let error_text = kafka_only::explain(config.without_effect()).concat();
        assert!(
            error_text.contains("(did you mean advertised.listeners?)")
                && error_text.contains("write __"),
            "{error_text}"
        );
    }

    #[test]
    fn a_file_is_known_by_its_name_or_by_what_is_in_it() {
        let dir = tempfile::tempdir().unwrap();
        let format = |name: &str, text: &str| Format::of(&dir.path().join(name), text);
        let toml = "\"log.dirs\" = \"/a\"";
        for (name, text, expected) in [
            ("a.toml", "log.dirs=/a", Format::Toml),
            ("a.properties", toml, Format::Properties),
            ("a.conf", toml, Format::Toml),
            ("a.conf", "log.dirs=/a", Format::Properties),
            ("a", "[log]\ndirs = x y", Format::Toml),
            ("a", "# c\r\"node.id\" = 1\r", Format::Toml),
            ("a", "num.partitions = 3", Format::Toml),
        ] {
            assert_eq!(format(name, text), expected, "{name}");
        }
    }

    #[test]
    fn invalid_bytes_are_an_error_only_outside_comments() {
        let dir = tempfile::tempdir().unwrap();
        for (name, line) in [
            ("d.toml", "broker.rack = \"RACK\" # ö"),
            ("d.toml", "log.dirs = ['RACK']\r\nbroker.rack = 'RACK'"),
            ("d.properties", "broker.rack=RACK"),
            ("d.conf", "broker.rack=RACK"),
        ] {
            let path = dir.path().join(name);
            let rack = |bytes: Vec<u8>| {
                std::fs::write(&path, bytes).unwrap();
                let config = load(Some(&path), &[]).map_err(|error| error.to_string());
                config.map(|config| config.broker_rack.clone().unwrap())
            };
            let text = |rack| format!("# Köln\r\n{}\r\n", line.replace("RACK", rack));
            let latin1 = |text: String| text.chars().map(|c| c as u8).collect();
            let utf16 = |text: String| text.encode_utf16().flat_map(u16::to_le_bytes).collect();

            assert_eq!(rack(latin1(text("a"))).unwrap(), "a");
            assert_eq!(rack(utf16(format!("\u{feff}{}", text("ö")))).unwrap(), "ö");
            let error = rack(latin1(text("ö"))).unwrap_err();
            assert!(error.contains("line 2 is not valid UTF-8"), "{error}");
            let error = rack(utf16(text("a"))).unwrap_err();
            assert!(error.contains("is not valid UTF-8"), "{error}");
        }
    }
}
