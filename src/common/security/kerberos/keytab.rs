//! Parses keytab files in format 0x0502, which MIT Kerberos, Heimdal, Java and Active Directory's `ktpass` write.

use super::crypto::{EncryptionType, Key};
use super::messages::Name;
use crate::der::Reader;

/// `wanted` describes the selected principals, and `found` lists the keytab's principals or encryption types.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeytabError {
    #[error("not a keytab file; create one with ktadd or ktpass")]
    NotKeytab,
    #[error("the keytab is truncated or damaged; export it again")]
    Damaged,
    #[error("the keytab has no key for {wanted}; its principals are: {found}")]
    NoKey { wanted: String, found: String },
    #[error("the keytab has no AES key for {wanted}, only {found}; export it again with AES keys")]
    NoAesKey { wanted: String, found: String },
    #[error("the keytab has principals of several realms; set sasl.kerberos.default.realm")]
    SeveralRealms,
}

pub(super) struct Entry {
    pub(super) principal: Name,
    pub(super) version: u32,
    pub(super) encryption_type: i64,
    /// `None` if the encryption type is not supported.
    pub(super) key: Option<Key>,
}

pub(super) fn parse(bytes: &[u8]) -> Result<Vec<Entry>, KeytabError> {
    let records = bytes.strip_prefix(&[5, 2]);
    let mut remaining = records.ok_or(KeytabError::NotKeytab)?;
    let mut entries = Vec::new();
    while !remaining.is_empty() {
        let (length, rest) = remaining.split_first_chunk().ok_or(KeytabError::Damaged)?;
        let length = i32::from_be_bytes(*length);
        if length == 0 {
            break;
        }
        let (record, rest) = rest
            .split_at_checked(length.unsigned_abs() as usize)
            .ok_or(KeytabError::Damaged)?;
        // A negative length marks the space of a deleted entry.
        if length > 0 {
            entries.push(entry(Reader(record)).ok_or(KeytabError::Damaged)?);
        }
        remaining = rest;
    }
    Ok(entries)
}

fn entry(mut record: Reader<'_>) -> Option<Entry> {
    let text =
        |record: &mut Reader<'_>| Some(String::from_utf8_lossy(record.field(2).ok()?).into_owned());
    let count = record.number(2).ok()?;
    let realm = text(&mut record)?;
    let components = (0..count)
        .map(|_| text(&mut record))
        .collect::<Option<_>>()?;
    // The name type and the timestamp.
    record.take(8).ok()?;
    let short_version = record.number(1).ok()?;
    let encryption_type = i64::try_from(record.number(2).ok()?).ok()?;
    let key = record.field(2).ok()?;
    let long_version = record.number(4).ok().filter(|version| *version != 0);
    Some(Entry {
        principal: Name { components, realm },
        version: u32::try_from(long_version.unwrap_or(short_version)).ok()?,
        encryption_type,
        key: match EncryptionType::from_number(encryption_type) {
            Some(supported) => Some(Key::new(supported, key)?),
            None => None,
        },
    })
}
