//! Collects the API versions that each client uses, from the logs of the brokers under test.
//!
//! With `DOHLE_COMPAT_SEEN=file`, the brokers log every request, and new combinations of API, version and client software name
//! (KIP-511) are added to the file. `conformance/MATRIX.md` presents them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context as _, Result};
use serde_json::Value;

/// Several brokers may stop at the same time.
static WRITING: Mutex<()> = Mutex::new(());

pub fn file() -> Option<PathBuf> {
    std::env::var_os("DOHLE_COMPAT_SEEN").map(PathBuf::from)
}

/// The broker options that enable the log entries which this module reads.
pub fn options() -> Vec<String> {
    match file() {
        Some(_) => vec![
            "log.format=json".to_owned(),
            "log.level=info,dohle::net::connection=debug,dohle::api::api_versions=debug".to_owned(),
        ],
        None => Vec::new(),
    }
}

type Row = (String, i64, String);

fn rows(log: &str) -> BTreeSet<Row> {
    let mut software = BTreeMap::new();
    let mut rows = BTreeSet::new();
    let lines = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    for line in lines {
        let fields = &line["fields"];
        let text = |name: &str| fields[name].as_str().unwrap_or_default().to_owned();
        match text("message").as_str() {
            "client reported its software name and version" => {
                software.insert(text("client"), text("name"));
            }
            "answered" => {
                // Another client may reuse the address later.
                if let Some(name) = software.get(&text("client")).cloned() {
                    rows.insert((text("api"), fields["version"].as_i64().unwrap_or(-1), name));
                }
            }
            _ => {}
        }
    }
    rows
}

/// Records the API versions that appear in a broker's log.
pub fn add(log: &Path) -> Result<()> {
    let Some(file) = file() else {
        return Ok(());
    };
    let found = rows(&fs::read_to_string(log)?);
    let _writing = WRITING.lock();
    let known = fs::read_to_string(&file).unwrap_or_default();
    let mut all: BTreeSet<String> = known.lines().map(str::to_owned).collect();
    all.extend(
        found
            .into_iter()
            .map(|(api, version, software)| format!("{api}\t{version}\t{software}")),
    );
    let text: String = all.into_iter().map(|line| line + "\n").collect();
    fs::write(&file, text).with_context(|| file.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_belongs_to_the_software_of_its_connection() {
        let log = r#"
{"level":"DEBUG","fields":{"message":"answered","client":"[::1]:7","api":"Metadata","version":1}}
{"level":"DEBUG","fields":{"message":"client reported its software name and version","client":"127.0.0.1:5","name":"librdkafka","version":"2.1"}}
{"level":"DEBUG","fields":{"message":"answered","client":"127.0.0.1:5","api":"ApiVersions","version":3,"micros":9}}
not JSON
{"level":"INFO","fields":{"message":"another"}}
"#;
        let expected = [("ApiVersions", 3, "librdkafka")];
        let expected =
            expected.map(|(api, version, name)| (api.to_owned(), version, name.to_owned()));
        assert_eq!(rows(log), BTreeSet::from(expected));
    }
}
