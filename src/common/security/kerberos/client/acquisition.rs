//! Gets the ticket for one broker (RFC 4120 sections 3.1 and 3.3).
//!
//! 1. Without a valid TGT, the client requests one with its key (AS-REQ). If the KDC requires pre-authentication, the client repeats the request with an
//!    encrypted timestamp.
//! 2. The client presents the TGT to request the broker's ticket (TGS-REQ).
//! 3. If the broker is in another realm, the response is a TGT for the next realm on the path (RFC 6806), and step 2 repeats there.

use super::encoding::{Proof, encrypted, flags, integer, list, name, text, time};
use super::{Credentials, Error, Inputs, TICKET_GRANTING_SERVICE, Ticket};
use crate::der::element;
use crate::kerberos::Cause;
use crate::kerberos::crypto::{Key, Usage};
use crate::kerberos::messages::{APPLICATION, Fields, Name, OCTET_STRING, sequence, small_integer};

const AS_REQUEST: u8 = 10;
const AS_REPLY: u8 = APPLICATION | 11;
const TGS_REQUEST: u8 = 12;
const TGS_REPLY: u8 = APPLICATION | 13;
const AS_REPLY_PART: u8 = APPLICATION | 25;
const TGS_REPLY_PART: u8 = APPLICATION | 26;
const ERROR: u8 = APPLICATION | 30;

/// Types of pre-authentication data.
const PA_TGS_REQUEST: u8 = 1;
const PA_ENCRYPTED_TIMESTAMP: u8 = 2;
const PA_ENCRYPTION_TYPES: i64 = 19;

const PREAUTH_FAILED: i64 = 24;
const PREAUTH_REQUIRED: i64 = 25;
const SERVICE_UNAVAILABLE: i64 = 29;

/// The KDC option that permits referrals.
const CANONICALIZE: u32 = 0x0001_0000;
const SESSION_KEY_TYPES: [u8; 4] = [18, 20, 17, 19];

/// The KDC shortens this to its own limit.
const LIFETIME_SECONDS: i64 = 24 * 3600;
/// Tickets are replaced this long before they expire. It is the clock skew that Kerberos tolerates by default.
const RENEWAL_MARGIN_SECONDS: i64 = 300;
const MAX_REQUESTS: usize = 12;

pub enum Next {
    /// Send the message to a KDC of the realm, and pass the response to `on_reply`.
    Send {
        realm: String,
        message: Vec<u8>,
    },
    Done(Ticket),
}

pub struct Acquisition<'a> {
    credentials: &'a mut Credentials,
    /// The realm is the best guess so far.
    broker: Name,
    /// The TGT for the next request.
    tgt: Option<Ticket>,
    preauthentication_key: Option<Key>,
    /// Of the last request.
    nonce: u32,
    requests: usize,
}

impl<'a> Acquisition<'a> {
    /// Without `realm`, the search for `service/host` starts in the client's realm.
    pub fn new(
        credentials: &'a mut Credentials,
        service: &str,
        host: &str,
        realm: Option<&str>,
        now: i64,
    ) -> Self {
        let is_fresh = |ticket: &Ticket| ticket.ends.saturating_sub(now) > RENEWAL_MARGIN_SECONDS;
        credentials.service_tickets.retain(is_fresh);
        // Without a key, the TGT cannot be replaced, so it is used until it expires.
        let is_usable =
            |tgt: &Ticket| is_fresh(tgt) || (credentials.keys.is_empty() && tgt.ends > now);
        Self {
            broker: Name {
                components: vec![service.to_owned(), host.to_owned()],
                realm: realm.unwrap_or(&credentials.client.realm).to_owned(),
            },
            tgt: credentials.tgt.clone().filter(is_usable),
            credentials,
            preauthentication_key: None,
            nonce: 0,
            requests: 0,
        }
    }

    pub fn step(&mut self, inputs: &Inputs) -> Result<Next, Error> {
        let mut tickets = self.credentials.service_tickets.iter();
        if let Some(ticket) =
            tickets.find(|ticket| ticket.server.components == self.broker.components)
        {
            return Ok(Next::Done(ticket.clone()));
        }
        if self.requests == MAX_REQUESTS {
            return Err(Error::TooManyReferrals);
        }
        self.requests += 1;
        self.nonce = inputs.small_nonce();
        let message = match &self.tgt {
            Some(tgt) => self.tgs_request(tgt, inputs)?,
            None => self.as_request(inputs)?,
        };
        let realm = self.requested_server().realm;
        Ok(Next::Send { realm, message })
    }

    fn requested_server(&self) -> Name {
        let granting_service = |target: &str, issuer: &str| Name {
            components: vec![TICKET_GRANTING_SERVICE.to_owned(), target.to_owned()],
            realm: issuer.to_owned(),
        };
        let home = &self.credentials.client.realm;
        match self.tgt.as_ref().and_then(Ticket::granting_realm) {
            None => granting_service(home, home),
            Some(realm) if realm.eq_ignore_ascii_case(&self.broker.realm) => self.broker.clone(),
            Some(realm) => granting_service(&self.broker.realm, realm),
        }
    }

    /// Appends the fields that both kinds of request have.
    fn body(
        &self,
        mut fields: Vec<(u8, Vec<u8>)>,
        key_types: &[u8],
        now: i64,
    ) -> Result<Vec<u8>, Error> {
        let server = self.requested_server();
        fields.extend([
            (2, text(&server.realm)),
            (3, name(&server)),
            (5, time(now.saturating_add(LIFETIME_SECONDS))?),
            (7, integer(self.nonce)),
            (8, list(key_types.iter().copied().map(small_integer))),
        ]);
        Ok(sequence(&fields))
    }

    fn as_request(&self, inputs: &Inputs) -> Result<Vec<u8>, Error> {
        let Credentials { client, keys, .. } = &*self.credentials;
        if keys.is_empty() {
            return Err(Error::NoTicket(client.to_string()));
        }
        // The KDC encrypts its reply with the first type for which the client has a key. The session key may need one of the other types.
        let mut key_types: Vec<u8> = keys.iter().map(|key| key.encryption_type() as u8).collect();
        for other in SESSION_KEY_TYPES {
            if !key_types.contains(&other) {
                key_types.push(other);
            }
        }
        let body = self.body(
            vec![(0, flags(0)), (1, name(client))],
            &key_types,
            inputs.now,
        )?;
        let Some(key) = &self.preauthentication_key else {
            return Ok(request(AS_REQUEST, None, body));
        };
        let timestamp = sequence(&[(0, time(inputs.now)?), (1, integer(inputs.microseconds))]);
        let timestamp = encrypted(key, Usage::Timestamp, &timestamp, inputs)?;
        Ok(request(
            AS_REQUEST,
            Some((PA_ENCRYPTED_TIMESTAMP, timestamp)),
            body,
        ))
    }

    fn tgs_request(&self, tgt: &Ticket, inputs: &Inputs) -> Result<Vec<u8>, Error> {
        let body = self.body(
            vec![(0, flags(CANONICALIZE))],
            &SESSION_KEY_TYPES,
            inputs.now,
        )?;
        let proof = Proof {
            options: 0,
            usage: Usage::TgsAuthenticator,
            checksum_type: tgt.session_key.encryption_type().checksum_type(),
            checksum: &tgt.session_key.checksum(Usage::TgsChecksum, &[&body]),
            context: None,
        };
        Ok(request(
            TGS_REQUEST,
            Some((PA_TGS_REQUEST, proof.encode(tgt, inputs)?)),
            body,
        ))
    }

    pub fn on_reply(&mut self, reply: &[u8]) -> Result<(), Error> {
        if reply.first() == Some(&ERROR) {
            return self.on_error(&Fields::of_message(ERROR, reply)?);
        }
        let requested = self.requested_server();
        let ticket = self.decrypt(reply)?;
        match (ticket.granting_realm(), &self.tgt) {
            (Some(realm), None) if realm.eq_ignore_ascii_case(&requested.realm) => {
                self.credentials.tgt = Some(ticket.clone());
                self.tgt = Some(ticket);
            }
            (Some(realm), Some(_)) => {
                if requested == self.broker {
                    realm.clone_into(&mut self.broker.realm);
                }
                self.tgt = Some(ticket);
            }
            // The KDC may have replaced an alias with the canonical name, but later logins look for the requested name.
            (None, Some(_)) if requested == self.broker => {
                self.credentials.service_tickets.push(Ticket {
                    server: requested,
                    ..ticket
                });
            }
            _ => return Err(Error::MismatchedReply),
        }
        Ok(())
    }

    fn decrypt(&self, reply: &[u8]) -> Result<Ticket, Error> {
        let tag = if self.tgt.is_some() {
            TGS_REPLY
        } else {
            AS_REPLY
        };
        let reply = Fields::of_message(tag, reply)?;
        let ciphertext = reply.encrypted(6)?.ciphertext;
        let part = match &self.tgt {
            Some(tgt) => tgt
                .session_key
                .decrypt(Usage::TgsReply, ciphertext)
                .ok_or(Error::MismatchedReply)?,
            None => {
                let mut keys = self.credentials.keys.iter();
                let part = keys.find_map(|key| key.decrypt(Usage::AsReply, ciphertext));
                part.ok_or_else(|| Error::WrongKey(self.credentials.client.to_string()))?
            }
        };
        // Some KDCs use the tag of a TGS reply in both kinds of reply.
        let part = Fields::of_message(TGS_REPLY_PART, &part)
            .or_else(|_| Fields::of_message(AS_REPLY_PART, &part))?;
        if part.optional_u32(2)? != Some(self.nonce) {
            return Err(Error::MismatchedReply);
        }
        let session_key = part.key(0)?.supported("session key");
        Ok(Ticket {
            client: reply.name(3)?,
            server: part.name(9)?,
            session_key: session_key.map_err(|failure| failure.cause)?,
            ends: part.time(7)?,
            encoded: reply.get(5)?.to_vec(),
        })
    }

    fn on_error(&mut self, error: &Fields<'_>) -> Result<(), Error> {
        let code = error.integer(6)?;
        // Only one key is tried, because each failure counts towards the lockout of the account.
        if code == PREAUTH_REQUIRED && self.tgt.is_none() && self.preauthentication_key.is_none() {
            let accepted = accepted_key_types(error).unwrap_or_default();
            let is_accepted = |key: &&Key| {
                accepted.is_empty() || accepted.contains(&(key.encryption_type() as i64))
            };
            if let Some(key) = self.credentials.keys.iter().find(is_accepted) {
                self.preauthentication_key = Some(key.clone());
                return Ok(());
            }
        }
        let client = self.credentials.client.to_string();
        let server = self.requested_server().to_string();
        Err(match code {
            PREAUTH_FAILED => Error::WrongKey(client),
            _ => Error::Kdc {
                code,
                client,
                server,
            },
        })
    }
}

/// Whether the KDC cannot serve requests at present, so that the client must try another one.
pub fn is_kdc_unavailable(reply: &[u8]) -> bool {
    let code = Fields::of_message(ERROR, reply).and_then(|error| error.integer(6));
    matches!(code, Ok(SERVICE_UNAVAILABLE))
}

fn request(message_type: u8, preauthentication: Option<(u8, Vec<u8>)>, body: Vec<u8>) -> Vec<u8> {
    let mut fields = vec![(1, small_integer(5)), (2, small_integer(message_type))];
    if let Some((kind, value)) = preauthentication {
        let data = sequence(&[(1, small_integer(kind)), (2, element(OCTET_STRING, &value))]);
        fields.push((3, list([data])));
    }
    fields.push((4, body));
    element(APPLICATION | message_type, &sequence(&fields))
}

/// The encryption types that the KDC lists for pre-authentication.
fn accepted_key_types(error: &Fields<'_>) -> Result<Vec<i64>, Cause> {
    for method in Fields::list(error.octets(12)?)? {
        if method.integer(1)? == PA_ENCRYPTION_TYPES {
            let entries = Fields::list(method.octets(2)?)?;
            return entries.iter().map(|entry| entry.integer(0)).collect();
        }
    }
    Ok(Vec::new())
}

#[cfg(test)]
mod tests;
