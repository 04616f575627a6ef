//! A listener's Kerberos identity: the keys that it accepts tickets for, and the rules that map clients to users.

use std::cmp::Reverse;

use super::crypto::{Usage, encryption_type_name};
use super::keytab::{self, Entry, KeytabError};
use super::messages::{Encrypted, Name, supported_type};
use super::{Cause, Failure, ShortNameRules};
use dohle_base::cold::ColdSort;

/// The principal that stands for all principals in the keytab.
const ANY_PRINCIPAL: &str = "*";
const DEFAULT_CLOCK_SKEW_SECONDS: i64 = 300;
/// Limits the work that one invalid ticket causes.
const MAX_KEYS_TRIED: usize = 4;
/// With `*`, an alias can belong to any principal in the keytab.
const MAX_KEYS_TRIED_FOR_ALIAS: usize = 32;
const MAX_LISTED: usize = 8;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceSettings {
    /// The broker's principal, with or without a realm, or `*`.
    pub principal: String,
    /// Restricts `*` to the principals that have this first component.
    pub service_name: Option<String>,
    /// If `None`, the realm of the broker's principal is the default realm.
    pub default_realm: Option<String>,
    pub clock_skew_seconds: Option<i64>,
}

impl ServiceSettings {
    /// Ignores case, as Java and Active Directory do.
    fn selects(&self, name: &Name) -> bool {
        if self.principal == ANY_PRINCIPAL {
            let first = name.components.first().map_or("", String::as_str);
            return self
                .service_name
                .as_ref()
                .is_none_or(|service| service.eq_ignore_ascii_case(first));
        }
        let (components, realm) = match self.principal.split_once('@') {
            Some((components, realm)) => (components, Some(realm)),
            None => (self.principal.as_str(), self.default_realm.as_deref()),
        };
        components.eq_ignore_ascii_case(&name.components.join("/"))
            && realm.is_none_or(|realm| realm.eq_ignore_ascii_case(&name.realm))
    }
}

pub struct Service {
    /// The entries of the selected principals. At least one has a supported key.
    entries: Vec<Entry>,
    rules: ShortNameRules,
    default_realm: String,
    clock_skew_seconds: i64,
}

impl Service {
    pub fn new(
        keytab: &[u8],
        settings: &ServiceSettings,
        rules: ShortNameRules,
    ) -> Result<Self, KeytabError> {
        let (entries, others): (Vec<Entry>, Vec<Entry>) = keytab::parse(keytab)?
            .into_iter()
            .partition(|entry| settings.selects(&entry.principal));
        let wanted = match (settings.principal.as_str(), &settings.service_name) {
            (ANY_PRINCIPAL, Some(service)) => format!("the service {service}"),
            (ANY_PRINCIPAL, None) => "any principal".to_owned(),
            (principal, _) => principal.to_owned(),
        };
        let Some(first) = entries.first() else {
            let found = principals(&others);
            return Err(KeytabError::NoKey { wanted, found });
        };
        if entries.iter().all(|entry| entry.key.is_none()) {
            let found = encryption_types(entries.iter());
            return Err(KeytabError::NoAesKey { wanted, found });
        }
        let realm = &first.principal.realm;
        let default_realm = match &settings.default_realm {
            Some(configured) => configured.clone(),
            None if entries.iter().all(|entry| entry.principal.realm == *realm) => realm.clone(),
            None => return Err(KeytabError::SeveralRealms),
        };
        Ok(Self {
            entries,
            rules,
            default_realm,
            clock_skew_seconds: settings
                .clock_skew_seconds
                .unwrap_or(DEFAULT_CLOCK_SKEW_SECONDS),
        })
    }

    pub(super) fn clock_skew(&self) -> i64 {
        self.clock_skew_seconds
    }

    /// Decrypts a ticket. Keys of other versions are tried too, because `ktpass` and `ktutil` often record a wrong version.
    pub(super) fn decrypt(
        &self,
        server: &Name,
        ticket: &Encrypted<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let server = server.to_string();
        let is_of_server =
            |entry: &&Entry| entry.principal.to_string().eq_ignore_ascii_case(&server);
        let entries: Vec<&Entry> = self.entries.iter().filter(is_of_server).collect();
        if entries.is_empty() {
            return self.decrypt_for_alias(&server, ticket);
        }
        supported_type(ticket.encryption_type, "ticket")?;
        if let Some(plaintext) = try_keys(entries.clone(), ticket, MAX_KEYS_TRIED) {
            return Ok(plaintext);
        }
        let has_version = |entry: &Entry| has_key_version(entry, ticket);
        let has_type = |entry: &Entry| entry.encryption_type == ticket.encryption_type;
        let version = ticket.key_version.unwrap_or(0);
        let encryption_type = encryption_type_name(ticket.encryption_type);
        Err(if !entries.iter().any(|entry| has_version(entry)) {
            let versions = list(entries.iter().map(|entry| entry.version));
            Cause::WrongKeyVersion.with(format!(
                "the ticket for {server} has key version {version}, but the keytab has {versions}; update the keytab, or run kinit on \
                 the client if its ticket is older"
            ))
        } else if entries
            .iter()
            .any(|entry| has_version(entry) && has_type(entry))
        {
            Cause::WrongKey.with(format!("the {encryption_type} key {version} of {server} differs from the KDC's; export the keytab again"))
        } else {
            let found = encryption_types(entries.into_iter().filter(|entry| has_version(entry)));
            Cause::MissingEncryptionType.with(format!(
                "the ticket for {server} uses {encryption_type}, but the keytab has {found}; export the keytab again"
            ))
        })
    }

    /// Decrypts a ticket for a name that this listener does not know. In Active Directory, all service principal names of an account share its keys.
    /// The name in a ticket is not authenticated, so only the key proves that the ticket is for this service.
    fn decrypt_for_alias(&self, server: &str, ticket: &Encrypted<'_>) -> Result<Vec<u8>, Failure> {
        try_keys(self.entries.iter().collect(), ticket, MAX_KEYS_TRIED_FOR_ALIAS).ok_or_else(|| {
            let server: String = server.chars().take(200).collect();
            let accepted = principals(&self.entries);
            Cause::WrongPrincipal.with(format!(
                "the ticket is for {server}, but this listener accepts {accepted}, and aliases with the same key; check \
                 advertised.listeners and the client's sasl.kerberos.service.name"
            ))
        })
    }

    pub(super) fn user_name(&self, client: &Name) -> Result<String, Failure> {
        // Anyone can get an anonymous ticket (RFC 8062), and the rule DEFAULT would map it to the user WELLKNOWN.
        if client.components == ["WELLKNOWN", "ANONYMOUS"] {
            return Err(Cause::NoUserName.with("anonymous tickets are not accepted"));
        }
        let name = self.rules.apply(&client.to_string(), &self.default_realm);
        name.map_err(|reason| Cause::NoUserName.with(reason.to_string()))
    }
}

fn has_key_version(entry: &Entry, ticket: &Encrypted<'_>) -> bool {
    ticket
        .key_version
        .is_none_or(|version| version == entry.version)
}

/// Tries the ticket's key version first, and then the newest keys.
fn try_keys(mut entries: Vec<&Entry>, ticket: &Encrypted<'_>, limit: usize) -> Option<Vec<u8>> {
    entries.retain(|entry| entry.encryption_type == ticket.encryption_type);
    entries.cold_sort_by_key(|entry| Reverse((has_key_version(entry, ticket), entry.version)));
    let keys = entries.iter().filter_map(|entry| entry.key.as_ref());
    keys.take(limit)
        .find_map(|key| key.decrypt(Usage::Ticket, ticket.ciphertext))
}

pub(super) fn principals(entries: &[Entry]) -> String {
    list(entries.iter().map(|entry| entry.principal.to_string()))
}

pub(super) fn encryption_types<'a>(entries: impl Iterator<Item = &'a Entry>) -> String {
    list(entries.map(|entry| encryption_type_name(entry.encryption_type)))
}

/// The last few distinct items, in ascending order.
fn list<T: Ord + ToString>(items: impl Iterator<Item = T>) -> String {
    let mut items: Vec<T> = items.collect();
    items.cold_sort();
    items.dedup();
    let skipped = items.len().saturating_sub(MAX_LISTED);
    let shown: Vec<String> = items.iter().skip(skipped).map(T::to_string).collect();
    match (shown.is_empty(), skipped) {
        (true, _) => "none".to_owned(),
        (false, 0) => shown.join(", "),
        (false, _) => format!("{} and {skipped} more", shown.join(", ")),
    }
}
