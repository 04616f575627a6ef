//! dohle validates topic, group and dynamic broker configs like Apache Kafka 4.4.0. It accepts the same values, rejects the others with
//! the same messages, and reports accepted values in the same format.

#![expect(clippy::unwrap_used, reason = "a test says what is wrong by failing")]

use std::collections::BTreeMap;
use std::io::Read as _;

// Links the services, which declare some of the options.
use dohle as _;
use dohle_base::config::{self, BrokerConfig, ConfigOverrides, OptionSpec, describe};

/// Sorts the words of a message, because Kafka prints these lists from an unordered set.
fn sorted(message: &str) -> String {
    let mut words: Vec<&str> = message.split([' ', ',', '[', ']']).collect();
    words.sort_unstable();
    words.join(" ")
}

/// Options for which dohle intentionally responds differently, with the reason.
const OTHERWISE: &[(&str, &str)] = &[
    ("listeners", "says in its own words what is malformed"),
    (
        "listener.security.protocol.map",
        "says in its own words what is malformed",
    ),
    (
        "num.recovery.threads.per.data.dir",
        "not changed while running",
    ),
    (
        "log.cleaner.threads",
        "was asked of Kafka's options alone: its running cleaner bounds how far the number may change, and so does ours",
    ),
    (
        "max.connections.per.ip.overrides",
        "says in its own words what is malformed",
    ),
];

/// Defaults that intentionally differ from Kafka's.
const OTHER_DEFAULTS: &[(&str, &str)] = &[
    (
        "broker.session.timeout.ms",
        "a broker whose process has ended is fenced at once, and silence is noticed over a link, not a poll",
    ),
    (
        "default.replication.factor",
        "a topic survives the loss of a disk",
    ),
    (
        "listeners",
        "this machine only, until somebody says otherwise",
    ),
    ("log.dirs", "./data"),
    ("node.id", "needed by nobody who runs one node"),
    (
        "socket.listen.backlog.size",
        "a thousand clients that connect at once",
    ),
    ("socket.receive.buffer.bytes", "left to the system"),
    ("socket.send.buffer.bytes", "left to the system"),
];

/// An option as Kafka defines it.
struct Definition {
    kind: String,
    name: String,
    config_type: String,
    default: String,
    is_internal: bool,
}

/// Kafka's result of validating a value.
struct Verdict {
    kind: String,
    name: String,
    value: String,
    kafka: Result<String, String>,
}

fn recorded() -> (Vec<Definition>, Vec<Verdict>) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/configs-4.4.0.tsv.gz");
    let mut text = String::new();
    flate2::read::GzDecoder::new(std::fs::File::open(path).unwrap())
        .read_to_string(&mut text)
        .unwrap();
    let (mut definitions, mut verdicts) = (Vec::new(), Vec::new());
    for line in text.lines() {
        let fields: Vec<String> = line.split('\t').map(str::to_owned).collect();
        match <[String; 5]>::try_from(fields) {
            Ok([kind, name, value, verdict, told]) => verdicts.push(Verdict {
                kafka: if verdict == "ok" { Ok(told) } else { Err(told) },
                kind,
                name,
                value,
            }),
            Err(fields) => {
                let [kind, name, _, config_type, default, internal] =
                    <[String; 6]>::try_from(fields).unwrap();
                definitions.push(Definition {
                    is_internal: internal == "internal",
                    kind,
                    name,
                    config_type,
                    default,
                });
            }
        }
    }
    (definitions, verdicts)
}

fn spec(kind: &str, name: &str) -> Option<&'static OptionSpec> {
    match kind {
        "topic" => config::topic::spec(name),
        "group" => config::group::spec(name),
        _ => config::broker::spec(name),
    }
}

fn validate(base: &BrokerConfig, verdict: &Verdict) -> Result<(), String> {
    let set = ConfigOverrides::from([(&verdict.name, verdict.value.as_str())]);
    let checked = match verdict.kind.as_str() {
        "topic" => {
            config::topic::validate(&set).and_then(|()| config::topic::validate_beside(base, &set))
        }
        "group" => config::group::validate(base, &set),
        kind => config::broker::validate_overrides(base, &set, kind == "broker"),
    };
    checked.map_err(|error| error.to_string())
}

/// An accepted value, as DescribeConfigs returns it.
fn described(base: &BrokerConfig, kind: &str, verdict: &Verdict) -> String {
    let name = &verdict.name;
    let set = ConfigOverrides::from([(name, verdict.value.as_str())]);
    let entries = match kind {
        "topic" => describe::topic(base, &set),
        "group" => config::group::describe(base, &set),
        _ => {
            let changed = base.with_dynamic(&ConfigOverrides::new(), &set);
            let mut entries = describe::broker(&changed);
            // Clients never receive a sensitive value. Substitute the stored one, to compare it with the recording.
            for entry in entries.iter_mut().filter(|entry| entry.is_sensitive) {
                assert_eq!(entry.value, None, "{name} is revealed");
                entry.value = changed.get(&entry.name);
            }
            entries
        }
    };
    let shown = entries.into_iter().find(|entry| entry.name == *name);
    shown.and_then(|entry| entry.value).unwrap_or_default()
}

#[test]
fn options_take_and_refuse_what_kafkas_do_in_its_words() {
    let (_, verdicts) = recorded();
    assert!(verdicts.len() > 20_000);
    let mut wrong = Vec::new();
    let base = BrokerConfig::default();
    // Describing all options is slow, and per-broker and cluster-wide values share the result.
    let mut shown = BTreeMap::<_, String>::new();
    for verdict in &verdicts {
        if OTHERWISE.iter().any(|(name, _)| *name == verdict.name) {
            continue;
        }
        let kind = match verdict.kind.as_str() {
            kind @ ("topic" | "group") => kind,
            _ => "broker",
        };
        let told = validate(&base, verdict).map(|()| {
            let entry = shown.entry((kind, &verdict.name, &verdict.value));
            entry
                .or_insert_with(|| described(&base, kind, verdict))
                .clone()
        });
        let is_here = spec(&verdict.kind, &verdict.name).is_some();
        let agrees = match (&verdict.kafka, &told) {
            (Ok(kafka), Ok(told)) => kafka == told || !is_here,
            // Options that only Kafka implements accept any value, because dohle never reads them.
            (Err(kafka), Err(told)) => kafka == told || sorted(kafka) == sorted(told) || !is_here,
            (Err(kafka), Ok(_)) => !is_here && !kafka.starts_with("Cannot update"),
            (Ok(_), Err(_)) => false,
        };
        if !agrees {
            wrong.push(format!(
                "{} {}={:?}\n  kafka {:?}\n  dohle {told:?}",
                verdict.kind, verdict.name, verdict.value, verdict.kafka
            ));
        }
    }
    let count = wrong.len();
    assert!(wrong.is_empty(), "{count} differ:\n{}", wrong.join("\n"));
}

#[test]
fn options_have_kafkas_types_and_defaults() {
    let (definitions, _) = recorded();
    let mut wrong = Vec::new();
    for kafka in &definitions {
        let name = kafka.name.as_str();
        let Some(spec) = spec(&kafka.kind, name) else {
            let is_known = kafka.kind.starts_with("broker")
                && (config::kafka_only::kafka_only(name).is_some() || name == "log.dir");
            if !is_known {
                wrong.push(format!("{} {name} is not known", kafka.kind));
            }
            continue;
        };
        let default = if kafka.default == "null" {
            ""
        } else {
            &kafka.default
        };
        let is_other = OTHER_DEFAULTS.iter().any(|(other, _)| *other == name);
        let facts = (spec.config_type.name(), spec.is_internal());
        if facts != (kafka.config_type.as_str(), kafka.is_internal) {
            let kafkas = (&kafka.config_type, kafka.is_internal);
            wrong.push(format!(
                "{} {name}: {facts:?}, Kafka's {kafkas:?}",
                kafka.kind
            ));
        }
        if (spec.default != default) != is_other {
            let ours = spec.default;
            wrong.push(format!(
                "{} {name}: {ours:?}, Kafka's {default:?}",
                kafka.kind
            ));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}
