//! Identifies the application that holds some state. Pure.
//!
//! No single field identifies an application: client ids can be generated or shared, and so can group ids and hosts. A holder therefore belongs to
//! eight accounts, one for each combination of its user with its client id, name and host.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

use crate::cold::ColdSort;

const MAX_FIELD_BYTES: usize = 96;
const ANY: &str = "*";

/// The bits of an account's index.
pub(super) const CLIENT_ID: usize = 1;
const NAME: usize = 2;
const HOST: usize = 4;

/// The sender of a request.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    pub user: &'a str,
    pub client_id: &'a str,
    pub host: IpAddr,
}

/// A user, a client id pattern, a name (a topic, or the pattern of a group or transactional id) and a host.
#[derive(Debug, Clone)]
pub struct Holder(Arc<Identity>);

#[derive(Debug)]
struct Identity {
    /// One line for each of the four fields, and one for the original client id.
    text: Box<str>,
    accounts: [u64; 8],
}

/// A hash that is the same in every run. It is never stored.
pub fn fingerprint(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Truncates a field, and replaces the characters that could control a terminal.
fn printable(text: &str, max_bytes: usize) -> String {
    text.char_indices()
        .take_while(|(at, _)| *at < max_bytes)
        .map(|(_, c)| match c {
            ' '..='~' => c,
            _ if c.is_alphanumeric() => c,
            _ => '?',
        })
        .collect()
}

/// Replaces counters, timestamps and UUIDs with `*`, so that the ids that one application generates are equal.
pub fn pattern(id: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric();
    let is_hex = |text: &str| text.chars().all(|c| c.is_ascii_hexdigit());
    let mut result = String::new();
    // The position after the last `*`, while only a separator has followed it.
    let mut wildcard_end = None;
    // Read beyond the length of a field, so that a longer counter does not change where the pattern is cut.
    for part in printable(id, 2 * MAX_FIELD_BYTES).split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        let stem = word.trim_end_matches(char::is_numeric);
        let is_generated = stem.contains(char::is_numeric)
            || is_hex(word) && (word.len() >= 4 || stem != word || wildcard_end.is_some());
        match (is_generated, wildcard_end) {
            (true, Some(end)) => result.truncate(end),
            (true, None) => result.push_str(ANY),
            (false, _) if stem != word => result.extend([stem, ANY]),
            (false, _) => result.push_str(word),
        }
        wildcard_end = (is_generated || stem != word).then_some(result.len());
        result.extend(part.strip_prefix(word));
    }
    result.truncate(result.ceil_char_boundary(MAX_FIELD_BYTES));
    result
}

/// Replaces the name in a client id that is derived from it, such as Java's `consumer-GROUP-1`.
pub(super) fn replace_name(client_id: &str, name: &str, replacement: &str) -> String {
    let mut parts = client_id
        .match_indices(name)
        .filter_map(|(at, _)| Some((client_id.get(..at)?, client_id.get(at + name.len()..)?)));
    let whole_words = parts.find(|(before, after)| {
        !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric)
    });
    match whole_words {
        Some((before, after)) if !name.is_empty() => [before, replacement, after].concat(),
        _ => client_id.to_owned(),
    }
}

impl Holder {
    /// `client` is `None` for state that was replicated or loaded, or that the broker creates itself.
    pub fn new(client: Option<Client<'_>>, name: &str) -> Self {
        let Some(client) = client else {
            return Self::from_fields(["", "", name, "", ""]);
        };
        let (id, host) = (client.client_id, client.host.to_canonical().to_string());
        Self::from_fields([client.user, &pattern(id), name, &host, id])
    }

    pub(super) fn from_fields(fields: [&str; 5]) -> Self {
        let fields = fields.map(|field| printable(field, MAX_FIELD_BYTES));
        let [user, client_id, name, host, _] = &fields;
        let client_id = replace_name(client_id, name, ANY);
        let [user, client_id, name, host] = [user, &client_id, name, host].map(fingerprint);
        let accounts = std::array::from_fn(|index| {
            let part = |bit: usize, field: u64| if index & bit == 0 { 0 } else { field };
            fingerprint([
                user,
                part(CLIENT_ID, client_id),
                part(NAME, name),
                part(HOST, host),
            ])
        });
        let text = fields.join("\n").into();
        Self(Arc::new(Identity { text, accounts }))
    }

    /// Lines of UTF-8: user, client id pattern, name, host and client id.
    pub fn encode(&self) -> &[u8] {
        self.0.text.as_bytes()
    }

    /// Ignores additional lines, and treats missing ones as empty.
    pub fn decode(bytes: &[u8]) -> Self {
        Self::from_fields(fields(&String::from_utf8_lossy(bytes)))
    }

    pub fn has_client(&self) -> bool {
        !self.0.text.starts_with("\n\n")
    }

    /// The topic, or the pattern of the id.
    pub fn name(&self) -> &str {
        let [_, _, name, ..] = self.fields();
        name
    }

    /// In the order of `encode`.
    pub(super) fn fields(&self) -> [&str; 5] {
        fields(&self.0.text)
    }

    pub(super) fn accounts(&self) -> [u64; 8] {
        self.0.accounts
    }

    /// The account of all four fields.
    pub(super) fn key(&self) -> u64 {
        let [.., key] = self.0.accounts;
        key
    }

    /// Replaces the fields that are not part of the account with `*`.
    pub(super) fn widened(&self, account: usize) -> Self {
        let [user, client_id, name, host, example] = self.fields();
        let without_name = replace_name(client_id, name, ANY);
        let client_id = match account & NAME {
            0 => without_name.as_str(),
            _ => client_id,
        };
        let part = |bit: usize, field| match account & bit {
            0 if bit == NAME || self.has_client() => ANY,
            _ => field,
        };
        Self::from_fields([
            user,
            part(CLIENT_ID, client_id),
            part(NAME, name),
            part(HOST, host),
            example,
        ])
    }
}

fn fields(text: &str) -> [&str; 5] {
    let mut lines = text.split('\n');
    std::array::from_fn(|_| lines.next().unwrap_or_default())
}

/// One or more similar holders, for reports. A field in which they differ is `*`. Without a known client, only `name` is set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LargeHolder {
    pub user: String,
    pub client_id: String,
    pub name: String,
    pub host: String,
    pub example_client_id: String,
    pub amount: usize,
}

/// The narrowest accounts that have more than an eighth of `total`, largest first. They do not overlap, so there are at most seven.
pub(super) fn largest(mut holders: Vec<(Holder, usize)>, total: usize) -> Vec<LargeHolder> {
    let threshold = total / 8;
    let mut indexes: Vec<usize> = (0..8).collect();
    indexes.cold_sort_by_key(|index| index.count_zeros());
    let mut found = BTreeMap::new();
    for index in indexes {
        let account = |holder: &Holder| holder.accounts().get(index).copied().unwrap_or_default();
        let mut sums = BTreeMap::new();
        for (holder, amount) in &holders {
            sums.entry(account(holder)).or_insert((holder.clone(), 0)).1 += amount;
        }
        sums.retain(|_, (_, amount)| *amount > threshold);
        holders.retain(|(holder, _)| !sums.contains_key(&account(holder)));
        for (holder, amount) in sums.into_values() {
            let holder = holder.widened(index);
            found.entry(holder.key()).or_insert((holder, 0)).1 += amount;
        }
    }
    let describe = |(holder, amount): (Holder, usize)| {
        let [user, client_id, name, host, example_client_id] =
            fields(&holder.0.text).map(str::to_owned);
        LargeHolder {
            user,
            client_id,
            name,
            host,
            example_client_id,
            amount,
        }
    };
    let mut found: Vec<_> = found.into_values().map(describe).collect();
    found.cold_sort_by_key(|holder| Reverse(holder.amount));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_parts_of_ids_become_wildcards() {
        for (id, expected) in [
            ("", ""),
            ("rdkafka", "rdkafka"),
            ("producer-17", "producer-*"),
            ("job17", "job*"),
            ("consumer-job-17-4", "consumer-job-*"),
            ("ab3e4567-e89b-abcd-a456-426614174000", "*"),
            (
                "app-7f9c-StreamThread-1-producer",
                "app-*-StreamThread-*-producer",
            ),
            ("x\n\u{1b}\u{202e}ü", "x???ü"),
        ] {
            assert_eq!(pattern(id), expected);
        }
        let [short, long] =
            [9, 10_000].map(|count| pattern(&format!("job-{count}-{}", "x".repeat(500))));
        assert_eq!(short, long);
        assert_eq!(pattern(&"x".repeat(30_000)).len(), MAX_FIELD_BYTES);
    }

    #[test]
    fn an_application_on_many_hosts_is_reported_once() {
        let holders = (0..50).map(|n| {
            let client = Client {
                user: "u",
                client_id: &format!("job-{n}"),
                host: [10, 0, 0, n].into(),
            };
            (Holder::decode(Holder::new(Some(client), "t").encode()), 1)
        });
        let [found] = largest(holders.collect(), 50).try_into().unwrap();
        assert_eq!(
            (&*found.client_id, &*found.name, &*found.host, found.amount),
            ("job-*", "t", "*", 50)
        );
    }
}
