//! Generates the reference file under `config/` and the output of `dohle config` from the option tables.

use std::fmt::Write as _;

use super::broker_options;
use super::group_options::GROUP_OPTIONS;
use super::quorum_options::QUORUM_OPTIONS;
use super::scope::Scope;
use super::service_topic_options::SERVICES;
use super::topic_options::TOPIC_OPTIONS;
use super::value::ConfigType;
use super::{BrokerConfig, OptionSpec, Origin, kafka_only};
use crate::url_credentials::hide_in_option;

/// A usable config file that lists every option and its default in comments.
pub fn reference() -> String {
    let mut text = String::from(
        "# All dohle options and their defaults. Generated from the options table.\n\
         # Sizes accept the suffixes B, KiB, MiB and GiB; durations accept ms, s, m, h and d. A plain number uses the unit shown.\n",
    );
    for spec in broker_options() {
        let mut facts = vec![spec.config_type.name().to_ascii_lowercase()];
        if !spec.unit.name().is_empty() {
            facts.push(spec.unit.name().to_owned());
        }
        if !spec.valid.describe().is_empty() {
            facts.push(spec.valid.describe());
        }
        facts.push(spec.update.name().to_owned());
        facts.extend(match spec.scope {
            Scope::Node => None,
            Scope::Uniform(_) => Some("the same on all brokers".to_owned()),
            Scope::Controller(_) => Some("the same on all nodes".to_owned()),
            Scope::Cluster(_) => Some("stored by the cluster".to_owned()),
        });
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "\n# {}\n# {}\n#\"{}\" = \"{}\"\n",
            spec.doc,
            facts.join(", "),
            spec.name,
            spec.default
        );
    }
    let if_set = |title: &str| {
        format!("Topic options for {title}, which are described only where they are set")
    };
    text += &section(
        "Topic options, set at topic creation or with kafka-configs",
        TOPIC_OPTIONS,
    );
    text += &section(&if_set("quorum acknowledgments"), QUORUM_OPTIONS);
    for services in SERVICES.chunk_by(|a, b| a.handling.title == b.handling.title) {
        let title = services.first().map_or("", |first| first.handling.title);
        let rows = services.iter().flat_map(|service| service.rows);
        text += &section(&if_set(title), &Vec::from_iter(rows.map(|row| row.spec)));
    }
    text + &section(
        "Group options, set with dohle configs set group/NAME or with kafka-configs",
        GROUP_OPTIONS,
    )
}

fn section(heading: &str, specs: &[OptionSpec]) -> String {
    let mut text = format!("\n# {heading}:\n");
    for spec in specs {
        let default = match spec.synonyms {
            [] => format!("default {:?}", spec.default),
            names => format!("default from {}", names.join(", ")),
        };
        let _ = writeln!(text, "#   {}: {} ({default})", spec.name, spec.doc);
    }
    text
}

/// Formats a name as a TOML key. It is quoted if it is a prefix of other names, because TOML would otherwise treat it as a table.
fn key(name: &str) -> String {
    let begins = |other: &str| {
        let rest = other.strip_prefix(name);
        rest.is_some_and(|rest| rest.starts_with('.'))
    };
    match broker_options().iter().any(|spec| begins(spec.name)) {
        true => format!("{name:?}"),
        false => name.to_owned(),
    }
}

/// A single-line TOML string. JSON's escapes are valid in TOML, but Rust's, such as `\u{308}`, are not.
fn quoted(value: &str) -> String {
    let json = serde_json::Value::from(value).to_string();
    json.replace('\x7f', "\\u007f")
}

/// One line per option, with its name, value, default, unit and origin, followed by the options without effect. The output is a config file
/// with the same options, except that secrets are omitted.
pub fn listing(config: &BrokerConfig) -> String {
    let mut text = String::new();
    for spec in broker_options() {
        let value = config.get(spec.name).unwrap_or_default();
        let origin = config.origin(spec.name).map_or("default", Origin::name);
        let shown = hide_in_option(spec.name, &value);
        let is_password = spec.config_type == ConfigType::Password && !value.is_empty();
        let is_secret = is_password || shown != value;
        let _ = writeln!(
            text,
            "{}{} = {}  # default {:?}{}{}, from {origin}",
            if is_secret { "#" } else { "" },
            key(spec.name),
            quoted(&shown),
            spec.default,
            if spec.unit.name().is_empty() { "" } else { " " },
            spec.unit.name()
        );
    }
    for (name, origin, value) in config.of_listeners() {
        let origin = origin.name();
        let _ = match value {
            Some(value) => {
                let shown = hide_in_option(name, value);
                let comment = if shown == value { "" } else { "#" };
                let shown = quoted(&shown);
                writeln!(text, "{comment}{name} = {shown}  # from {origin}")
            }
            None => writeln!(text, "#{name} = \"[hidden]\"  # from {origin}"),
        };
    }
    for line in kafka_only::explain(config.without_effect()) {
        let _ = writeln!(text, "# without effect: {line}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_with_its_comments_taken_away_is_the_default() {
        let settings: String = reference()
            .lines()
            .filter_map(|line| line.strip_prefix("#\""))
            .map(|rest| format!("\"{rest}\n"))
            .collect();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("d.toml");
        std::fs::write(&path, settings).unwrap();
        let loaded = super::super::load::load(Some(&path), &[]).unwrap();
        assert_eq!(*loaded, *BrokerConfig::default());
    }

    #[test]
    fn the_listing_names_every_option_and_its_origin() {
        let mut config = BrokerConfig::default();
        config
            .set_static("num.partitions", "3", Origin::File)
            .unwrap();
        let listing = listing(&config);
        assert_eq!(listing.lines().count(), broker_options().len());
        assert!(listing.contains("num.partitions = \"3\"  # default \"1\", from file"));
        config
            .set_static("http.token", "hush", Origin::File)
            .unwrap();
        config
            .set_static("listener.name.a.ssl.client.auth", "none", Origin::File)
            .unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("d.toml");
        std::fs::write(&path, super::listing(&config)).unwrap();
        let loaded = super::super::load::load(Some(&path), &[]).unwrap();
        assert_eq!(
            (loaded.num_partitions, loaded.http_token.clone()),
            (3, None)
        );
        assert_eq!(loaded.of_listeners().count(), 1);
    }

    #[test]
    fn any_text_is_read_back_from_the_listing() {
        let rack = "Zu\u{308}rich \"a\" \\ \u{200b}\x1b\x7f\nb";
        let mut config = BrokerConfig::default();
        config
            .set_static("broker.rack", rack, Origin::File)
            .unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("d.toml");
        std::fs::write(&path, listing(&config)).unwrap();
        let loaded = super::super::load::load(Some(&path), &[]).unwrap();
        assert_eq!(loaded.broker_rack.as_deref(), Some(rack));
    }
}
