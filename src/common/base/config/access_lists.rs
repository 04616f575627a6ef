//! The rules for loading `declared.users`, `declared.acls` and `declared.quotas`. An entry that is lost while loading would be deleted from the
//! cluster, so these options are checked more strictly than others. `server/broker/declared_access/` parses the entries.

use super::environment::option_of;
use super::load::ConfigError;
use super::stray_secrets::looks_like_an_option;

pub const USERS: &str = "declared.users";
pub const ACLS: &str = "declared.acls";
pub const QUOTAS: &str = "declared.quotas";
pub const ALL: [&str; 3] = [USERS, ACLS, QUOTAS];
/// The list without entries. An empty value means that the option is unset.
pub const EMPTY: &str = "none";

/// The items of a JSON or TOML array of strings.
pub fn parse_array(text: &str) -> Option<Vec<String>> {
    serde_json::from_str(text).ok().or_else(|| {
        let mut table: toml::Table = format!("items = {text}").parse().ok()?;
        let items = table.remove("items").filter(|_| table.is_empty())?;
        items.try_into().ok()
    })
}

/// Converts a TOML array to the option's value.
pub(super) fn join(option: &str, items: &[String]) -> String {
    let needs_boundary = |item: &String| {
        item.trim_start().starts_with('#') || (option == USERS && item.contains([',', ';']))
    };
    match items {
        [] => EMPTY.to_owned(),
        _ if items.iter().any(needs_boundary) => serde_json::Value::from(items).to_string(),
        _ => items.join(","),
    }
}

/// Finds entries that a properties file has turned into keys, because the line before them lacks a backslash.
pub(super) fn detached_entries(pairs: &[(String, String)]) -> Vec<ConfigError> {
    let neighbors = pairs.iter().zip(pairs.iter().skip(1));
    let faults = neighbors.filter_map(|((option, value), (next, _))| {
        let is_entry = match option.as_str() {
            USERS => !looks_like_an_option(next) || (value.trim_end().ends_with([',', ';']) && !super::load::has_known_prefix(next)),
            ACLS => ["allow", "deny"].contains(&next.as_str()),
            QUOTAS => ["user", "client", "ip"].contains(&next.as_str()),
            _ => false,
        };
        is_entry.then(|| ConfigError::Option {
            key: option.clone(),
            reason: "the next line looks like an entry, but is not part of the list; end every line but the last with a semicolon and a backslash, or move an unrelated line elsewhere".to_owned(),
        })
    });
    faults.collect()
}

/// The options that one source sets more than once.
pub(super) fn repeated(
    file_keys: Vec<String>,
    set: &[String],
    variables: &[(String, String)],
) -> Vec<&'static str> {
    let arguments = set
        .iter()
        .filter_map(|pair| Some(pair.split_once('=')?.0.trim().to_owned()));
    let variables = variables
        .iter()
        .filter(|(name, value)| name.starts_with("KAFKA_") && !value.is_empty());
    let variables = variables.map(|(name, _)| option_of(name.trim_end_matches("_FILE")));
    let sources = [file_keys, arguments.collect(), variables.collect()];
    let is_repeated = |option: &&str| {
        sources
            .iter()
            .any(|keys| keys.iter().filter(|key| key == option).count() > 1)
    };
    ALL.into_iter().filter(is_repeated).collect()
}
