//! Tells whether a configuration file belongs to the node that responds on an HTTP port. An address such as `localhost:9404` reaches a
//! different node on every machine, so a command compares the options that distinguish nodes before it acts.

use std::collections::BTreeMap;

use dohle_base::config::{BrokerConfig, Origin};

/// The request that returns a node's [`Identity`] in the field `identity`. Earlier releases omit the field.
pub const PATH: &str = "/health/ready?identity";

const OPTIONS: [&str; 5] = [
    "node.id",
    "advertised.listeners",
    "listeners",
    "ensemble.voters",
    "log.dirs",
];

/// Kafka's default, which a properties file gets without setting `listeners`. It identifies no node.
const IMPLIED_LISTENERS: &str = "PLAINTEXT://:9092";

/// Option names and their values.
pub type Identity = BTreeMap<String, String>;

/// Omits the options that override the node's file, because the node's own file has other values for them.
pub fn of(config: &BrokerConfig) -> Identity {
    let has_file = !config.set_by(Origin::File).is_empty();
    let is_override = |name: &str| {
        let origin = config.origin(name);
        has_file && origin.is_some_and(|origin| origin != Origin::File)
    };
    let names = OPTIONS.into_iter().filter(|name| !is_override(name));
    let value = |name: &str| config.get(name).unwrap_or_default();
    names.map(|name| (name.to_owned(), value(name))).collect()
}

/// An option that `config` sets and that contradicts the node: its name, its value in `config`, and its value on the node.
pub fn mismatch<'a>(
    config: &BrokerConfig,
    node: &'a Identity,
) -> Option<(&'static str, String, &'a str)> {
    OPTIONS.into_iter().find_map(|name| {
        config.origin(name)?;
        let (expected, found) = (config.get(name)?, node.get(name)?);
        let is_match = expected == IMPLIED_LISTENERS || overlaps(&expected, found);
        (!is_match).then_some((name, expected, found.as_str()))
    })
}

/// One common item is enough, because a file may have been edited since its node started. Items that are the same on every machine
/// count only if there are no others.
fn overlaps(expected: &str, found: &str) -> bool {
    const ANY_MACHINE: [&str; 5] = ["//:", "//0.0.0.0:", "//[::]:", "localhost:", "127.0.0.1:"];
    let is_generic = |item: &str| ANY_MACHINE.iter().any(|host| item.contains(host));
    let are_all_generic = expected.split(',').all(is_generic);
    let mut items = expected.split(',');
    expected.is_empty()
        || items.any(|item| {
            (are_all_generic || !is_generic(item)) && found.split(',').any(|other| other == item)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Options that start with `--` come from the command line, and the others from a file.
    fn config(options: &str) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        for option in options.split_whitespace() {
            let (option, origin) = match option.strip_prefix("--") {
                Some(option) => (option, Origin::CommandLine),
                None => (option, Origin::File),
            };
            let (name, value) = option.split_once('=').unwrap();
            config.set_static(name, value, origin).unwrap();
        }
        config
    }

    #[test]
    fn only_the_file_of_another_node_is_a_mismatch() {
        #[rustfmt::skip]
        let table = [
            ("node.id=2 log.dirs=/a", "node.id=2 log.dirs=/a", None),
            ("http.token=t", "node.id=2 log.dirs=/a", None),
            ("node.id=1 log.dirs=/a", "log.dirs=/a --node.id=2", None),
            ("listeners=PLAINTEXT://:9092", "listeners=A://:1", None),
            ("log.dirs=/a,/b", "log.dirs=/a", None),
            ("listeners=A://:1,B://:2", "listeners=A://:1", None),
            ("advertised.listeners=A://nat:1", "advertised.listeners=A://nat:1", None),
            ("node.id=3 log.dirs=/a", "node.id=2 log.dirs=/a", Some("node.id")),
            ("node.id=3", "--node.id=2", Some("node.id")),
            ("node.id=3", "", Some("node.id")),
            ("log.dirs=/b", "log.dirs=/a", Some("log.dirs")),
            ("listeners=A://:2", "listeners=A://:1", Some("listeners")),
            ("ensemble.voters=1@a:1", "ensemble.voters=1@b:1", Some("ensemble.voters")),
            ("advertised.listeners=A://a:1", "log.dirs=/a", Some("advertised.listeners")),
            ("listeners=A://localhost:1,B://a:2", "listeners=A://localhost:1,B://b:2", Some("listeners")),
        ];
        for (file, node, expected) in table {
            let identity = of(&config(node));
            let found = mismatch(&config(file), &identity).map(|(name, ..)| name);
            assert_eq!(found, expected, "{file} | {node}");
        }
    }
}
