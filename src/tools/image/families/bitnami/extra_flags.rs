//! Translates the `--override` flags in `KAFKA_EXTRA_FLAGS`. They become variables, which keeps passwords off the command line.

use super::{EXTRA_FLAGS, is_invalid};
use crate::families::{sets_option, variable_of};
use crate::plan::Outcome::{Translated, Warning};
use crate::plan::{Plan, Rejection};

/// Ignoring an option that starts with one of these words could leave the cluster open.
const GUARDED: [&str; 7] = [
    "allow.",
    "authorizer.",
    "listener",
    "sasl.",
    "security.",
    "ssl.",
    "super.",
];
/// Nor may an invalid value of these options be ignored. They are not in `GUARDED`, which also applies to Java's flags, such as `-Dhttp.proxyHost`.
const ESSENTIAL: [&str; 7] = [
    "audit.",
    "console.",
    "declared.",
    "ensemble.",
    "http.",
    "log.dir",
    "topic.policy.",
];
const RETENTION: [&str; 3] = ["retention", "cleanup.policy", "compaction.lag"];
const QUOTES: [char; 2] = ['"', '\''];

/// Splits before each flag, and not at each space, because a value such as a login module has spaces.
fn flags(text: &str) -> Vec<String> {
    let mut flags: Vec<String> = Vec::new();
    for word in text.split_inclusive(char::is_whitespace) {
        let name = word.trim_start_matches(QUOTES).strip_prefix('-');
        let is_flag =
            name.is_some_and(|name| name.starts_with(|c: char| c == '-' || c.is_alphabetic()));
        match flags.last_mut() {
            Some(flag) if !is_flag => flag.push_str(word),
            _ => flags.push(word.to_owned()),
        }
    }
    flags
}

fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    QUOTES.into_iter().find_map(inside).unwrap_or(text)
}

fn override_of(flag: &str) -> Option<(String, &str)> {
    let rest = unquoted(flag)
        .trim_start_matches('-')
        .strip_prefix("override")?;
    let pair = rest.strip_prefix(|c: char| c == '=' || c.is_whitespace())?;
    let (key, value) = unquoted(pair).split_once('=')?;
    let is_name = key
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    (is_name && !key.is_empty()).then(|| (key.to_ascii_lowercase(), unquoted(value)))
}

/// Whether a value is invalid, and ignoring it neither opens the cluster nor loses records.
fn is_ignored(key: &str, value: &str) -> bool {
    // Placeholders and escapes are resolved later.
    !value.contains(['{', '\\'])
        && !GUARDED
            .iter()
            .chain(&ESSENTIAL)
            .any(|start| key.starts_with(start))
        && !RETENTION.iter().any(|word| key.contains(word))
        && is_invalid(key, value)
}

pub(crate) fn apply(plan: &mut Plan) -> Result<(), Rejection> {
    let text = plan.variable(EXTRA_FLAGS).unwrap_or_default();
    for flag in flags(unquoted_list(text)) {
        let mut words = flag.split(|c: char| c.is_whitespace() || c == '=' || QUOTES.contains(&c));
        let is_guarded = |word: &str| {
            let name = word.trim_start_matches('-').trim_start_matches('D');
            GUARDED.iter().any(|start| name.starts_with(start))
        };
        if let Some((key, value)) = override_of(&flag) {
            if is_ignored(&key, value) {
                let text = format!("the value of {key} is invalid, and is ignored");
                plan.note(EXTRA_FLAGS, Warning, text);
                continue;
            }
            plan.variables.retain(|name, _| !sets_option(name, &key));
            plan.export(&variable_of(&key), value);
            plan.note(EXTRA_FLAGS, Translated, format!("overrides {key}"));
        } else if words.any(is_guarded) {
            let reason = "a security option is not in the form --override KEY=VALUE, and ignoring it could leave the cluster open; correct it, or remove it";
            return Err(Rejection::new(EXTRA_FLAGS, reason));
        } else {
            let text = "only flags in the form --override KEY=VALUE apply; the rest is ignored";
            plan.note(EXTRA_FLAGS, Warning, text);
        }
    }
    Ok(())
}

/// In a Compose file's list of variables, quotes around the whole value remain part of it.
fn unquoted_list(text: &str) -> &str {
    let (text, inside) = (text.trim(), unquoted(text));
    let quote = text.chars().next().unwrap_or_default();
    if inside.contains(quote) { text } else { inside }
}
