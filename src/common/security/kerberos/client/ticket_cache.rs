//! Parses credential caches of type `FILE`, in the formats 0x0503 and 0x0504 that `kinit` writes.

use super::{Error, Ticket};
use crate::der::Reader;
use crate::kerberos::crypto::{EncryptionType, Key};
use crate::kerberos::messages::Name;

/// Returns the cache's principal, and the tickets that have AES session keys.
pub(super) fn parse(bytes: &[u8]) -> Result<(Name, Vec<Ticket>), Error> {
    let [5, version @ (3 | 4), content @ ..] = bytes else {
        return Err(Error::NotTicketCache);
    };
    read(Reader(content), *version).ok_or(Error::DamagedTicketCache)
}

fn read(mut file: Reader<'_>, version: u8) -> Option<(Name, Vec<Ticket>)> {
    if version == 4 {
        // The header.
        file.field(2).ok()?;
    }
    let principal = name(&mut file)?;
    let mut tickets = Vec::new();
    while !file.0.is_empty() {
        let (client, server) = (name(&mut file)?, name(&mut file)?);
        let encryption_type = i64::try_from(file.number(2).ok()?).ok()?;
        if version == 3 {
            // A copy of the encryption type.
            file.take(2).ok()?;
        }
        let key = file.field(4).ok()?;
        // The authentication time and the start time.
        file.take(8).ok()?;
        let ends = i64::try_from(file.number(4).ok()?).ok()?;
        // The renewal time and the flags.
        file.take(9).ok()?;
        // The addresses and the authorization data.
        skip_list(&mut file)?;
        skip_list(&mut file)?;
        let encoded = file.field(4).ok()?.to_vec();
        // The second ticket of user-to-user authentication.
        file.field(4).ok()?;
        if let Some(supported) = EncryptionType::from_number(encryption_type) {
            let session_key = Key::new(supported, key)?;
            tickets.push(Ticket {
                client,
                server,
                session_key,
                ends,
                encoded,
            });
        }
    }
    Some((principal, tickets))
}

fn name(file: &mut Reader<'_>) -> Option<Name> {
    // The name type.
    file.take(4).ok()?;
    let count = file.number(4).ok()?;
    let mut text = || Some(String::from_utf8_lossy(file.field(4).ok()?).into_owned());
    let realm = text()?;
    let components = (0..count).map(|_| text()).collect::<Option<_>>()?;
    Some(Name { components, realm })
}

fn skip_list(file: &mut Reader<'_>) -> Option<()> {
    for _ in 0..file.number(4).ok()? {
        file.take(2).ok()?;
        file.field(4).ok()?;
    }
    Some(())
}
