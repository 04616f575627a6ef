//! The server side of SASL GSSAPI (RFC 4752) with Kerberos 5 (RFC 4120 and RFC 4121). A broker needs only its keytab, and never
//! contacts the KDC. The module `client` is the other side.
//!
//! 1. The client sends its ticket and an authenticator (AP-REQ).
//! 2. If the client requests mutual authentication, the broker responds with an AP-REP, and the client sends an empty token.
//! 3. The broker offers its security layers in a wrap token. Like Kafka, it offers only "no security layer".
//! 4. The client confirms the layer in a wrap token, and is then authenticated.
//!
//! As in Kafka, the user name comes from the ticket alone. The authorization id in step 4
//! and the ticket's authorization data, such as Active Directory's PAC, are ignored.

pub mod client;
mod crypto;
mod failure;
mod keytab;
pub mod krb5_conf;
mod messages;
mod replay_cache;
mod service;
mod short_names;
mod wrap;

use self::crypto::{Key, Usage};
pub use self::failure::{Cause, Failure};
pub use self::keytab::KeytabError;
use self::messages::{ApRequest, Authenticator, Ticket};
pub use self::replay_cache::ReplayCache;
pub use self::service::{Service, ServiceSettings};
pub use self::short_names::{InvalidRule, NoUserName, ShortNameRules};
use self::wrap::Context;
use crate::sasl::{Identity, Step};
use crate::{Credential, Principal};

pub const MECHANISM: &str = "GSSAPI";

/// The first byte of a client's first token.
pub const INITIAL_TOKEN_TAG: u8 = 0x60;

const NO_SECURITY_LAYER: u8 = 1;

/// Fresh random bytes for one step.
#[derive(Default)]
pub struct Random {
    pub subkey: [u8; 32],
    pub confounder: [u8; 16],
}

/// The inputs of one step.
pub struct Inputs<'a> {
    pub service: &'a Service,
    /// Calls `ReplayCache::insert`. It is a function so that a shared cache stays unlocked during decryption.
    pub remember: &'a dyn Fn(&ReplayEntry) -> Result<(), Cause>,
    /// Seconds since 1970.
    pub now: i64,
    pub random: &'a Random,
}

/// One use of an authenticator, for the replay cache. Times are in seconds.
pub struct ReplayEntry {
    authenticator: [u8; 16],
    client: [u8; 16],
    created: i64,
    /// Authenticators that were created before this time fail the clock check.
    oldest_valid: i64,
}

#[derive(Default)]
enum State {
    #[default]
    AwaitingTicket,
    AwaitingEmptyToken(Context, Identity),
    AwaitingLayer(Context, Identity),
    Finished,
}

/// One client's exchange.
#[derive(Default)]
pub struct Acceptor {
    /// The client's Kerberos principal, once its ticket has been decrypted.
    pub client: Option<String>,
    state: State,
}

impl Acceptor {
    /// Handles the client's next token. Any failure ends the exchange.
    pub fn step(&mut self, token: &[u8], inputs: &Inputs<'_>) -> Result<Step, Failure> {
        let (answer, user) = match std::mem::replace(&mut self.state, State::Finished) {
            State::AwaitingTicket => (self.on_ticket(token, inputs)?, None),
            State::AwaitingEmptyToken(context, user) if token.is_empty() => {
                (self.offer_layers(context, user), None)
            }
            State::AwaitingLayer(context, user) => {
                match context.unwrap_token(token)?.as_slice() {
                    [layer, _, _, _, ..] if layer & NO_SECURITY_LAYER != 0 => {}
                    [_, _, _, _, ..] => return Err(Cause::SecurityLayer.into()),
                    _ => return Err(Cause::Malformed.into()),
                }
                (Vec::new(), Some(user))
            }
            State::AwaitingEmptyToken(..) | State::Finished => return Err(Cause::Malformed.into()),
        };
        Ok(Step {
            answer,
            is: user,
            doubled_nonce: false,
        })
    }

    fn on_ticket(&mut self, token: &[u8], inputs: &Inputs<'_>) -> Result<Vec<u8>, Failure> {
        let request = ApRequest::parse(token)?;
        let ticket = inputs.service.decrypt(&request.server, &request.ticket)?;
        let ticket = Ticket::parse(&ticket)?;
        let client = ticket.client.to_string();
        self.client = Some(client.clone());
        let session_key = ticket.session_key.supported("session key")?;
        let authenticator = session_key.decrypt(Usage::Authenticator, request.authenticator);
        let authenticator = authenticator.ok_or(Cause::WrongAuthenticator)?;
        let authenticator = Authenticator::parse(&authenticator)?;
        if authenticator.client != ticket.client {
            return Err(Cause::WrongAuthenticator.into());
        }
        let skew = inputs.service.clock_skew();
        check_times(&ticket, &authenticator, inputs.now, skew)?;
        let user = Principal::user(&inputs.service.user_name(&ticket.client)?);
        let user = user.with_credential(Credential::with_id("kerberos", &client));
        // The session ends when a new login with this ticket would fail.
        let user = Identity {
            ends_ms: Some(ticket.ends.saturating_add(skew).saturating_mul(1000)),
            ..user.into()
        };
        let key = match &authenticator.subkey {
            Some(subkey) => subkey.supported("subkey")?,
            None => session_key.clone(),
        };
        (inputs.remember)(&ReplayEntry {
            authenticator: crypto::fingerprint(request.authenticator),
            client: crypto::fingerprint(client.as_bytes()),
            created: authenticator.created,
            oldest_valid: inputs.now.saturating_sub(skew),
        })?;
        if !request.requires_mutual && !authenticator.requests_mutual {
            // Without an AP-REP, both sides start at the client's sequence number.
            let context = Context::with_initiator_key(key, authenticator.sequence);
            return Ok(self.offer_layers(context, user));
        }
        // A fresh key makes the client's last token useless in any other exchange.
        let subkey = Key::random_like(&key, &inputs.random.subkey);
        let reply = messages::ap_reply_part(&authenticator, &subkey);
        let reply = session_key.encrypt(Usage::ApReply, &inputs.random.confounder, &reply);
        let reply = reply.ok_or(Cause::Malformed)?;
        let context = Context::with_acceptor_key(subkey, messages::ACCEPTOR_SEQUENCE.into());
        self.state = State::AwaitingEmptyToken(context, user);
        Ok(messages::ap_reply(session_key.encryption_type(), &reply))
    }

    fn offer_layers(&mut self, context: Context, user: Identity) -> Vec<u8> {
        // The last three bytes are the maximum message size, which must be 0 without a security layer.
        let offer = context.wrap_token(&[NO_SECURITY_LAYER, 0, 0, 0]);
        self.state = State::AwaitingLayer(context, user);
        offer
    }
}

/// The clock is checked first, because a wrong clock also makes a good ticket look expired.
fn check_times(
    ticket: &Ticket<'_>,
    authenticator: &Authenticator<'_>,
    now: i64,
    skew: i64,
) -> Result<(), Failure> {
    let ahead = authenticator.created.saturating_sub(now);
    let seconds = ahead.saturating_abs();
    if seconds > skew {
        let direction = if ahead > 0 { "ahead of" } else { "behind" };
        return Err(Cause::ClockSkew.with(format!(
            "the client's clock is {seconds} s {direction} the broker's, and the limit is {skew} s; synchronize the clocks"
        )));
    }
    let early = ticket.starts.saturating_sub(now);
    if early > skew {
        return Err(Cause::NotYetValid.with(format!("it starts in {early} s")));
    }
    if ticket.needs_validation {
        return Err(Cause::NotYetValid.with("it is postdated, and the KDC has not validated it"));
    }
    let late = now.saturating_sub(ticket.ends);
    if late > skew {
        return Err(Cause::Expired.with(format!("it ended {late} s ago; run kinit on the client")));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
