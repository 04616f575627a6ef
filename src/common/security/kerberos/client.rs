//! The client side of Kerberos: gets tickets from a KDC (`acquisition`), and presents them to a broker (`initiator`).
//!
//! The client starts from a keytab, or from the ticket-granting ticket (TGT) that `kinit` has stored. Passwords, FAST and PKINIT are left to `kinit`.
//! `common/client/kerberos.rs` reads the files and exchanges the messages.

mod acquisition;
mod encoding;
mod error;
mod initiator;
mod ticket_cache;

use std::cmp::Reverse;

pub use self::acquisition::{Acquisition, Next, is_kdc_unavailable};
pub use self::error::Error;
pub use self::initiator::Initiator;
use super::crypto::Key;
use super::messages::Name;
use super::service::{encryption_types, principals};
use super::{Random, keytab};
use dohle_base::cold::ColdSort;

/// The first component of the name of a ticket-granting service.
const TICKET_GRANTING_SERVICE: &str = "krbtgt";

/// The time and the fresh random values for one message.
#[derive(Default)]
pub struct Inputs {
    /// Seconds since 1970.
    pub now: i64,
    pub microseconds: u32,
    pub nonce: u32,
    pub random: Random,
}

impl Inputs {
    /// Implementations disagree about the sign of larger nonces and sequence numbers.
    fn small_nonce(&self) -> u32 {
        self.nonce >> 2
    }
}

/// A ticket with its session key.
#[derive(Clone)]
pub struct Ticket {
    pub(super) client: Name,
    pub(super) server: Name,
    pub(super) session_key: Key,
    /// Seconds since 1970.
    pub(super) ends: i64,
    pub(super) encoded: Vec<u8>,
}

impl Ticket {
    /// For a TGT, the realm whose KDC accepts it.
    fn granting_realm(&self) -> Option<&str> {
        match self.server.components.as_slice() {
            [service, realm] if service == TICKET_GRANTING_SERVICE => Some(realm),
            _ => None,
        }
    }
}

/// One principal's keys and tickets.
pub struct Credentials {
    client: Name,
    /// In order of preference. Empty if the credentials come from a ticket cache.
    keys: Vec<Key>,
    /// The TGT for the client's own realm.
    tgt: Option<Ticket>,
    /// At most one for each broker. Expired tickets are removed.
    service_tickets: Vec<Ticket>,
}

impl Credentials {
    /// Uses the newest keys of `principal`, or of the keytab's first principal.
    pub fn from_keytab(bytes: &[u8], principal: Option<&str>) -> Result<Self, Error> {
        let mut entries = keytab::parse(bytes)?;
        let mut names = entries.iter().map(|entry| &entry.principal);
        let Some(client) = names.find(|name| is_selected(name, principal)).cloned() else {
            return Err(Error::PrincipalNotFound {
                wanted: principal.unwrap_or("any principal").to_owned(),
                found: principals(&entries),
            });
        };
        entries.retain(|entry| entry.principal == client);
        let newest = entries.iter().map(|entry| entry.version).max();
        entries.retain(|entry| Some(entry.version) == newest);
        let mut keys: Vec<Key> = entries
            .iter()
            .filter_map(|entry| entry.key.clone())
            .collect();
        if keys.is_empty() {
            return Err(Error::NoAesKey(encryption_types(entries.iter())));
        }
        keys.cold_sort_by_key(|key| Reverse(key.bytes().len()));
        Ok(Self {
            client,
            keys,
            tgt: None,
            service_tickets: Vec::new(),
        })
    }

    /// Uses only the cache's TGT, because its service tickets may predate a broker's current key.
    pub fn from_ticket_cache(bytes: &[u8], principal: Option<&str>) -> Result<Self, Error> {
        let (client, mut tickets) = ticket_cache::parse(bytes)?;
        if !is_selected(&client, principal) {
            return Err(Error::PrincipalNotFound {
                wanted: principal.unwrap_or_default().to_owned(),
                found: client.to_string(),
            });
        }
        tickets.retain(|ticket| {
            ticket.client == client && ticket.granting_realm() == Some(&client.realm)
        });
        let tgt = tickets.into_iter().max_by_key(|ticket| ticket.ends);
        Ok(Self {
            client,
            keys: Vec::new(),
            tgt,
            service_tickets: Vec::new(),
        })
    }
}

/// `principal` may omit the realm.
fn is_selected(name: &Name, principal: Option<&str>) -> bool {
    principal.is_none_or(|principal| {
        principal.eq_ignore_ascii_case(&name.to_string())
            || principal.eq_ignore_ascii_case(&name.components.join("/"))
    })
}
