//! The client side of SASL GSSAPI (RFC 4752). It always requires mutual authentication, and selects no security layer.

use super::encoding::Proof;
use super::{Error, Inputs, Ticket};
use crate::der::element;
use crate::kerberos::crypto::{Key, Usage};
use crate::kerberos::messages::{
    AP_REPLY, AP_REPLY_ID, AP_REPLY_PART, AP_REQUEST_ID, Fields, GSSAPI_CHECKSUM, KERBEROS_OID,
    content,
};
use crate::kerberos::wrap::Context;
use crate::kerberos::{INITIAL_TOKEN_TAG, NO_SECURITY_LAYER};

const MUTUAL_REQUIRED: u32 = 0x2000_0000;
/// The GSSAPI flags for mutual authentication, sequence numbers and integrity.
const CONTEXT_FLAGS: u32 = 0x02 | 0x08 | 0x20;

pub struct Initiator {
    session_key: Key,
    subkey: Key,
    sequence: u32,
    /// The authenticator's seconds and microseconds, which the broker must repeat.
    timestamp: (i64, i64),
}

impl Initiator {
    /// Also returns the first token. After the broker's reply, the client sends an empty token to get the offer of security layers.
    pub fn start(ticket: &Ticket, inputs: &Inputs) -> Result<(Self, Vec<u8>), Error> {
        let initiator = Self {
            session_key: ticket.session_key.clone(),
            subkey: Key::random_like(&ticket.session_key, &inputs.random.subkey),
            sequence: inputs.small_nonce(),
            timestamp: (inputs.now, inputs.microseconds.into()),
        };
        // Sixteen zero bytes stand for no channel bindings.
        let checksum = [16, 0, 0, 0, 0, CONTEXT_FLAGS].map(u32::to_le_bytes);
        let proof = Proof {
            options: MUTUAL_REQUIRED,
            usage: Usage::Authenticator,
            checksum_type: GSSAPI_CHECKSUM,
            checksum: checksum.as_flattened(),
            context: Some((&initiator.subkey, initiator.sequence)),
        };
        let request = proof.encode(ticket, inputs)?;
        let token = [KERBEROS_OID, AP_REQUEST_ID, &request].concat();
        Ok((initiator, element(INITIAL_TOKEN_TAG, &token)))
    }

    /// Verifies both of the broker's tokens, and returns the client's last token.
    pub fn finish(self, reply: &[u8], offer: &[u8]) -> Result<Vec<u8>, Error> {
        let reply = content(INITIAL_TOKEN_TAG, reply)?.strip_prefix(KERBEROS_OID);
        let reply = reply.and_then(|reply| reply.strip_prefix(AP_REPLY_ID));
        let reply = Fields::of_message(AP_REPLY, reply.ok_or(Error::UnprovenBroker)?)?;
        let part = self
            .session_key
            .decrypt(Usage::ApReply, reply.encrypted(2)?.ciphertext);
        let part = part.ok_or(Error::UnprovenBroker)?;
        let part = Fields::of_message(AP_REPLY_PART, &part)?;
        if (part.time(0)?, part.integer(1)?) != self.timestamp {
            return Err(Error::UnprovenBroker);
        }
        let context = if part.has(2) {
            let key = part
                .key(2)?
                .supported("subkey")
                .map_err(|failure| failure.cause)?;
            Context::with_acceptor_key(key, self.sequence.into())
        } else {
            Context::with_initiator_key(self.subkey, self.sequence.into())
        };
        let context = context.for_initiator();
        match context.unwrap_token(offer)?.as_slice() {
            [layers, _, _, _] if layers & NO_SECURITY_LAYER != 0 => {
                Ok(context.wrap_token(&[NO_SECURITY_LAYER, 0, 0, 0]))
            }
            [_, _, _, _] => Err(Error::SecurityLayer),
            _ => Err(Error::Malformed),
        }
    }
}
