//! Checks the names of loggers and the types of log fields.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use dohle_base::logging::{LogLevels, LoggerName};

use super::{report, sources};

const LEVELS: [&str; 5] = ["trace", "debug", "info", "warn", "error"];

/// `tracing`'s own macros would log under the name of the crate.
#[test]
fn log_lines_have_stable_logger_names() {
    let mut broken = Vec::new();
    for source in sources()
        .iter()
        .filter(|source| !source.is_test() && source.module() != "tidy")
    {
        let code = source.code();
        for level in LEVELS {
            let call = format!("tracing::{level}!(");
            let mut arguments = code.split(&call).skip(1);
            if arguments.any(|rest| !rest.trim_start().starts_with("target:")) {
                broken.push(format!("src/{}: {call}", source.path.display()));
            }
        }
    }
    report(
        "log with the macros of `dohle_base`, or name a target",
        broken,
    );
}

/// Only the level of a listed logger can be changed at runtime.
#[test]
fn every_top_level_logger_is_listed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (levels, mut broken) = (LogLevels::detached("").unwrap(), Vec::new());
    for source in sources() {
        let code = source.code();
        let logs = |level: &&str| code.contains(&format!("::{level}!("));
        let manifest = root.join(&source.crate_dir).join("Cargo.toml");
        if source.is_test() || !LEVELS.iter().any(logs) || !manifest.exists() {
            continue;
        }
        let manifest = fs::read_to_string(manifest).unwrap();
        let package = manifest.split('"').nth(1).unwrap().replace('-', "_");
        let file = source.path.strip_prefix(&source.crate_dir).unwrap();
        let module = file.with_extension("").to_string_lossy().replace('/', "::");
        let logger = LoggerName::of(&format!("{package}::{module}"));
        let top_level: Vec<&str> = logger.as_str().split("::").take(2).collect();
        if !levels.exists(&top_level.join("::")) {
            broken.push(logger.as_str().to_owned());
        }
    }
    report(
        "`MODULES` in `common/base/logging.rs` must cover these loggers",
        broken,
    );
}

/// Log fields whose values are strings even without `%` or `?`.
const TEXTS: &[&str] = &["listener", "path", "reason", "topic", "user"];

/// The fields of every logging call in the code, and whether each is formatted as a string.
fn log_fields(code: &str) -> Vec<(String, bool)> {
    let mut fields = Vec::new();
    for level in LEVELS {
        let call = format!("::{level}!(");
        for (at, _) in code.match_indices(&call) {
            let (mut depth, mut arguments) = (0, vec![String::new()]);
            for c in code[at + call.len()..].chars() {
                match c {
                    // The message follows the last field.
                    '"' if arguments.last().unwrap().trim().is_empty() => break,
                    ')' if depth == 0 => break,
                    ',' if depth == 0 => arguments.push(String::new()),
                    c => {
                        depth += i32::from("([{".contains(c)) - i32::from(")]}".contains(c));
                        arguments.last_mut().unwrap().push(c);
                    }
                }
            }
            for argument in arguments.iter().map(|argument| argument.trim()) {
                let (name, value) = argument.split_once(" = ").unwrap_or((argument, argument));
                let name = name.trim_start_matches(['%', '?']);
                if !name.is_empty() {
                    fields.push((name.to_owned(), value.starts_with(['%', '?'])));
                }
            }
        }
    }
    fields
}

/// Log processors keep one typed column per field (`log.format=json`).
#[test]
fn a_field_of_the_log_has_one_type() {
    let mut types: BTreeMap<String, BTreeSet<bool>> = BTreeMap::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for (field, is_text) in log_fields(&source.code()) {
            types.entry(field).or_default().insert(is_text);
        }
    }
    assert!(types.contains_key("partition") && types.contains_key("unlogged"));
    let broken = types.into_iter();
    let broken = broken.filter(|(name, types)| types.len() > 1 && !TEXTS.contains(&name.as_str()));
    let broken = broken.map(|(name, _)| name).collect();
    report(
        "a log field must be a string (%, ?) everywhere or nowhere",
        broken,
    );
}

#[test]
fn log_fields_are_recognized() {
    let line = "dohle_base::warn!(%a, b = c.d(1, 2), e = ?f, \"{} g\", h = %i);";
    let fields = [("a", true), ("b", false), ("e", true)];
    assert_eq!(
        log_fields(line),
        fields.map(|(name, is_text)| (name.to_owned(), is_text))
    );
}
