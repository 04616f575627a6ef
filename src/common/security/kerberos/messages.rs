//! The DER encoding of the Kerberos messages that a service reads and writes (RFC 4120 section 5), and their GSSAPI framing.

use std::fmt;

use x509_parser::asn1_rs::{FromDer as _, Integer};
use x509_parser::time::ASN1Time;

use super::crypto::{EncryptionType, Key, encryption_type_name};
use super::{Cause, Failure, INITIAL_TOKEN_TAG};
use crate::der::{self, element};

pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const GENERALIZED_TIME: u8 = 0x18;
pub(super) const GENERAL_STRING: u8 = 0x1B;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const APPLICATION: u8 = 0x60;
const CONTEXT: u8 = 0xA0;

pub(super) const TICKET: u8 = APPLICATION | 1;
pub(super) const AUTHENTICATOR: u8 = APPLICATION | 2;
pub(super) const TICKET_PART: u8 = APPLICATION | 3;
pub(super) const AP_REQUEST: u8 = APPLICATION | 14;
pub(super) const AP_REPLY: u8 = APPLICATION | 15;
pub(super) const AP_REPLY_PART: u8 = APPLICATION | 27;

/// The encoded object identifier 1.2.840.113554.1.2.2.
pub(super) const KERBEROS_OID: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
pub(super) const AP_REQUEST_ID: &[u8] = &[1, 0];
pub(super) const AP_REPLY_ID: &[u8] = &[2, 0];

/// The checksum type whose value holds the GSSAPI flags (RFC 4121 section 4.1.1).
pub(super) const GSSAPI_CHECKSUM: u32 = 0x8003;

/// The broker's first sequence number. It can be constant because the key that it is used with is fresh.
pub(super) const ACCEPTOR_SEQUENCE: u8 = 1;

const MAX_FIELDS: usize = 16;
const MAX_NAME_COMPONENTS: usize = 8;
const MAX_NAME_COMPONENT_BYTES: usize = 1024;

fn split(bytes: &[u8]) -> Result<(u8, &[u8], &[u8]), Cause> {
    der::split(bytes).ok_or(Cause::Malformed)
}

/// The content of the first element, which must have this tag.
pub(super) fn content(tag: u8, bytes: &[u8]) -> Result<&[u8], Cause> {
    match split(bytes)? {
        (found, content, _) if found == tag => Ok(content),
        _ => Err(Cause::Malformed),
    }
}

fn text(bytes: &[u8]) -> Result<String, Cause> {
    let text = str::from_utf8(bytes).ok();
    let text = text.filter(|text| text.len() <= MAX_NAME_COMPONENT_BYTES);
    text.map(str::to_owned).ok_or(Cause::Malformed)
}

/// A sequence whose fields are tagged with their numbers.
pub(super) struct Fields<'a>(Vec<(u8, &'a [u8])>);

impl<'a> Fields<'a> {
    fn parse(bytes: &'a [u8]) -> Result<Self, Cause> {
        let mut remaining = content(SEQUENCE, bytes)?;
        let mut fields = Vec::new();
        while !remaining.is_empty() && fields.len() < MAX_FIELDS {
            let (tag, content, rest) = split(remaining)?;
            fields.push((tag, content));
            remaining = rest;
        }
        Ok(Self(fields))
    }

    pub(super) fn of_message(tag: u8, bytes: &'a [u8]) -> Result<Self, Cause> {
        Self::parse(content(tag, bytes)?)
    }

    /// Parses a sequence of sequences.
    pub(super) fn list(bytes: &'a [u8]) -> Result<Vec<Self>, Cause> {
        let mut remaining = content(SEQUENCE, bytes)?;
        let mut items = Vec::new();
        while !remaining.is_empty() {
            items.push(Self::parse(remaining)?);
            (_, _, remaining) = split(remaining)?;
        }
        Ok(items)
    }

    pub(super) fn has(&self, number: u8) -> bool {
        self.get(number).is_ok()
    }

    pub(super) fn get(&self, number: u8) -> Result<&'a [u8], Cause> {
        let field = self.0.iter().find(|(tag, _)| *tag == CONTEXT | number);
        field.map(|(_, content)| *content).ok_or(Cause::Malformed)
    }

    pub(super) fn nested(&self, number: u8) -> Result<Self, Cause> {
        Self::parse(self.get(number)?)
    }

    pub(super) fn octets(&self, number: u8) -> Result<&'a [u8], Cause> {
        content(OCTET_STRING, self.get(number)?)
    }

    pub(super) fn integer(&self, number: u8) -> Result<i64, Cause> {
        let bytes = content(INTEGER, self.get(number)?)?;
        match bytes.len() {
            1..=5 => Integer::new(bytes).as_i64().map_err(|_| Cause::Malformed),
            _ => Err(Cause::Malformed),
        }
    }

    /// Some implementations encode large values as negative numbers.
    pub(super) fn optional_u32(&self, number: u8) -> Result<Option<u32>, Cause> {
        let value = self.has(number).then(|| self.integer(number)).transpose()?;
        Ok(value.and_then(|value| u32::try_from(value & 0xFFFF_FFFF).ok()))
    }

    /// Flags 0 to 7. Flag 0 is the most significant bit.
    fn first_flags(&self, number: u8) -> Result<u8, Cause> {
        let bits = content(BIT_STRING, self.get(number)?)?;
        Ok(bits.get(1).copied().unwrap_or(0))
    }

    /// Seconds since 1970.
    pub(super) fn time(&self, number: u8) -> Result<i64, Cause> {
        let bytes = self.get(number)?;
        let digits = content(GENERALIZED_TIME, bytes)?.strip_suffix(b"Z");
        if !digits.is_some_and(|digits| digits.len() == 14 && digits.iter().all(u8::is_ascii_digit))
        {
            return Err(Cause::Malformed);
        }
        let (_, time) = ASN1Time::from_der(bytes).map_err(|_| Cause::Malformed)?;
        Ok(time.timestamp())
    }

    /// In every message, the name follows the field with its realm.
    pub(super) fn name(&self, realm_number: u8) -> Result<Name, Cause> {
        let realm = text(content(GENERAL_STRING, self.get(realm_number)?)?)?;
        let mut remaining = content(SEQUENCE, self.nested(realm_number + 1)?.get(1)?)?;
        let mut components = Vec::new();
        while !remaining.is_empty() {
            let (tag, component, rest) = split(remaining)?;
            if tag != GENERAL_STRING || components.len() == MAX_NAME_COMPONENTS {
                return Err(Cause::Malformed);
            }
            components.push(text(component)?);
            remaining = rest;
        }
        Ok(Name { components, realm })
    }

    pub(super) fn key(&self, number: u8) -> Result<EncodedKey<'a>, Cause> {
        let key = self.nested(number)?;
        Ok(EncodedKey {
            encryption_type: key.integer(0)?,
            bytes: key.octets(1)?,
        })
    }

    pub(super) fn encrypted(&self, number: u8) -> Result<Encrypted<'a>, Cause> {
        let data = self.nested(number)?;
        Ok(Encrypted {
            encryption_type: data.integer(0)?,
            key_version: data.optional_u32(1)?,
            ciphertext: data.octets(2)?,
        })
    }
}

/// A Kerberos principal, such as `kafka/broker1.example.com@EXAMPLE.COM`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) components: Vec<String>,
    pub(super) realm: String,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escape = |part: &String| part.replace('/', "\\/").replace('@', "\\@");
        let components: Vec<String> = self.components.iter().map(escape).collect();
        write!(f, "{}@{}", components.join("/"), self.realm)
    }
}

pub(super) struct EncodedKey<'a> {
    encryption_type: i64,
    bytes: &'a [u8],
}

impl EncodedKey<'_> {
    /// `role` names the key in the error.
    pub(super) fn supported(&self, role: &str) -> Result<Key, Failure> {
        let encryption_type = supported_type(self.encryption_type, role)?;
        Ok(Key::new(encryption_type, self.bytes).ok_or(Cause::Malformed)?)
    }
}

pub(super) fn supported_type(number: i64, role: &str) -> Result<EncryptionType, Failure> {
    EncryptionType::from_number(number).ok_or_else(|| {
        let name = encryption_type_name(number);
        Cause::UnsupportedEncryption.with(format!(
            "the {role} uses {name}; enable AES for the broker's principal in the KDC, and on the client"
        ))
    })
}

pub(super) struct Encrypted<'a> {
    pub(super) encryption_type: i64,
    pub(super) key_version: Option<u32>,
    pub(super) ciphertext: &'a [u8],
}

/// The client's first token. Nothing in it is authenticated until it has been decrypted.
pub(super) struct ApRequest<'a> {
    pub(super) requires_mutual: bool,
    pub(super) server: Name,
    pub(super) ticket: Encrypted<'a>,
    pub(super) authenticator: &'a [u8],
}

impl<'a> ApRequest<'a> {
    pub(super) fn parse(token: &'a [u8]) -> Result<Self, Cause> {
        const MUTUAL_REQUIRED: u8 = 0x20;
        let token = content(INITIAL_TOKEN_TAG, token)?.strip_prefix(KERBEROS_OID);
        let message = token.ok_or(Cause::NotKerberos)?.strip_prefix(AP_REQUEST_ID);
        let request = Fields::of_message(AP_REQUEST, message.ok_or(Cause::Malformed)?)?;
        if (request.integer(0)?, request.integer(1)?) != (5, 14) {
            return Err(Cause::Malformed);
        }
        let ticket = Fields::of_message(TICKET, request.get(3)?)?;
        Ok(Self {
            requires_mutual: request.first_flags(2)? & MUTUAL_REQUIRED != 0,
            server: ticket.name(1)?,
            ticket: ticket.encrypted(3)?,
            authenticator: request.encrypted(4)?.ciphertext,
        })
    }
}

/// The decrypted part of a ticket.
pub(super) struct Ticket<'a> {
    pub(super) needs_validation: bool,
    pub(super) session_key: EncodedKey<'a>,
    pub(super) client: Name,
    pub(super) starts: i64,
    pub(super) ends: i64,
}

impl<'a> Ticket<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Cause> {
        const INVALID: u8 = 0x01;
        let ticket = Fields::of_message(TICKET_PART, bytes)?;
        Ok(Self {
            needs_validation: ticket.first_flags(0)? & INVALID != 0,
            session_key: ticket.key(1)?,
            client: ticket.name(2)?,
            // Without a start time, the ticket is valid from the time of authentication.
            starts: ticket.time(if ticket.has(6) { 6 } else { 5 })?,
            ends: ticket.time(7)?,
        })
    }
}

pub(super) struct Authenticator<'a> {
    pub(super) client: Name,
    pub(super) requests_mutual: bool,
    pub(super) created: i64,
    pub(super) subkey: Option<EncodedKey<'a>>,
    pub(super) sequence: u64,
    /// The encoded time and microseconds, which the AP-REP repeats.
    timestamp: (&'a [u8], &'a [u8]),
}

impl<'a> Authenticator<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Cause> {
        const FLAGS_OFFSET: usize = 20;
        const MUTUAL: u8 = 0x02;
        let authenticator = Fields::of_message(AUTHENTICATOR, bytes)?;
        let checksum = authenticator.nested(3)?;
        if checksum.integer(0)? != i64::from(GSSAPI_CHECKSUM) {
            return Err(Cause::Malformed);
        }
        let flags = checksum.octets(1)?.get(FLAGS_OFFSET);
        Ok(Self {
            client: authenticator.name(1)?,
            requests_mutual: flags.ok_or(Cause::Malformed)? & MUTUAL != 0,
            created: authenticator.time(5)?,
            subkey: authenticator
                .has(6)
                .then(|| authenticator.key(6))
                .transpose()?,
            sequence: authenticator.optional_u32(7)?.map_or(0, u64::from),
            timestamp: (authenticator.get(5)?, authenticator.get(4)?),
        })
    }
}

pub(super) fn sequence(fields: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let fields = fields
        .iter()
        .flat_map(|(number, value)| element(CONTEXT | number, value));
    element(SEQUENCE, &fields.collect::<Vec<u8>>())
}

/// `value` must be less than 128.
pub(super) fn small_integer(value: u8) -> Vec<u8> {
    element(INTEGER, &[value])
}

pub(super) fn encode_key(key: &Key) -> Vec<u8> {
    sequence(&[
        (0, small_integer(key.encryption_type() as u8)),
        (1, element(OCTET_STRING, key.bytes())),
    ])
}

/// The part of an AP-REP that is encrypted with the session key.
pub(super) fn ap_reply_part(authenticator: &Authenticator<'_>, subkey: &Key) -> Vec<u8> {
    let (time, microseconds) = authenticator.timestamp;
    let fields = [
        (0, time.to_vec()),
        (1, microseconds.to_vec()),
        (2, encode_key(subkey)),
        (3, small_integer(ACCEPTOR_SEQUENCE)),
    ];
    element(AP_REPLY_PART, &sequence(&fields))
}

pub(super) fn ap_reply(encryption_type: EncryptionType, ciphertext: &[u8]) -> Vec<u8> {
    let encrypted = sequence(&[
        (0, small_integer(encryption_type as u8)),
        (2, element(OCTET_STRING, ciphertext)),
    ]);
    let fields = [
        (0, small_integer(5)),
        (1, small_integer(15)),
        (2, encrypted),
    ];
    let reply = element(AP_REPLY, &sequence(&fields));
    element(
        INITIAL_TOKEN_TAG,
        &[KERBEROS_OID, AP_REPLY_ID, &reply].concat(),
    )
}
