//! Runs acquisitions against a simulated KDC. compat-tests runs them against MIT's.

use super::*;
use crate::kerberos::messages::encode_key;
use crate::kerberos::tests::{NOON, key, keytab, name_fields};

const HOUR: i64 = 3600;
const HOME: &str = "krbtgt/A@A";
const BROKER: &str = "kafka/broker@A";

#[derive(Clone, Copy)]
enum Reply {
    Issue(&'static str),
    Replayed,
    Reject(u8),
}
use Reply::{Issue, Reject, Replayed};

fn alice() -> Credentials {
    let file = keytab(&[("bob@A", 3, 18), ("alice@A", 1, 18), ("alice@A", 2, 18)]);
    Credentials::from_keytab(&file, Some("alice")).unwrap()
}

fn encode(reply: Reply, is_initial: bool, inputs: &Inputs) -> Vec<u8> {
    let (server, nonce) = match reply {
        Issue(server) => (server, inputs.small_nonce()),
        Replayed => (HOME, 1),
        Reject(code) => return element(ERROR, &sequence(&[(6, small_integer(code))])),
    };
    let mut part = vec![
        (0, encode_key(&key(18, 100))),
        (2, integer(nonce)),
        (7, time(inputs.now + HOUR).unwrap()),
    ];
    part.extend(name_fields(9, server));
    let (tag, seed, usage) = match is_initial {
        true => (AS_REPLY, 2, Usage::AsReply),
        false => (TGS_REPLY, 100, Usage::TgsReply),
    };
    let part = encrypted(
        &key(18, seed),
        usage,
        &element(TGS_REPLY_PART, &sequence(&part)),
        inputs,
    );
    let mut fields = name_fields(3, "alice@A").to_vec();
    fields.extend([(5, text("ticket")), (6, part.unwrap())]);
    element(tag, &sequence(&fields))
}

/// Returns the servers for which the client requested tickets.
fn acquire(
    credentials: &mut Credentials,
    realm: Option<&str>,
    now: i64,
    replies: &[Reply],
) -> Result<Vec<String>, Error> {
    let inputs = Inputs {
        now,
        nonce: 0x200,
        ..Inputs::default()
    };
    let mut acquisition = Acquisition::new(credentials, "kafka", "broker", realm, now);
    let mut requested = Vec::new();
    while let Next::Send { realm, message } = acquisition.step(&inputs)? {
        let server = Fields::of_message(message[0], &message)?
            .nested(4)?
            .name(2)?;
        assert_eq!(server.realm, realm);
        let reply = encode(
            replies[requested.len()],
            message[0] == APPLICATION | AS_REQUEST,
            &inputs,
        );
        for length in 0..reply.len() {
            assert_eq!(
                acquisition.on_reply(&reply[..length]),
                Err(Error::Malformed)
            );
        }
        acquisition.on_reply(&reply)?;
        requested.push(server.to_string());
    }
    Ok(requested)
}

#[test]
fn tickets_are_reused_until_shortly_before_they_expire() {
    let (mut alice, replies) = (alice(), [Reject(25), Issue(HOME), Issue(BROKER)]);
    for (elapsed, requests) in [(0, 3), (HOUR - 301, 0), (HOUR - 300, 3)] {
        let requested = acquire(&mut alice, None, NOON + elapsed, &replies).unwrap();
        assert_eq!(requested, [HOME, HOME, BROKER][..requests]);
    }
}

#[test]
fn without_a_key_the_tgt_is_used_until_it_expires() {
    let mut alice = alice();
    acquire(&mut alice, None, NOON, &[Issue(HOME), Issue(BROKER)]).unwrap();
    alice.keys.clear();
    assert_eq!(
        acquire(&mut alice, None, NOON + HOUR - 1, &[Issue(BROKER)]).unwrap(),
        [BROKER]
    );
    assert_eq!(
        acquire(&mut alice, None, NOON + 2 * HOUR, &[]),
        Err(Error::NoTicket("alice@A".to_owned()))
    );
}

#[test]
fn other_realms_are_reached_by_referral_or_by_configuration() {
    let replies = [HOME, "krbtgt/B@A", "krbtgt/C@B", "kafka/broker@C"].map(Issue);
    let path = |realm| acquire(&mut alice(), realm, NOON, &replies).unwrap();
    assert_eq!(
        path(None),
        [HOME, BROKER, "kafka/broker@B", "kafka/broker@C"]
    );
    assert_eq!(
        path(Some("C")),
        [HOME, "krbtgt/C@A", "krbtgt/C@B", "kafka/broker@C"]
    );
}

#[test]
fn each_failure_is_explained() {
    let table: [(&[Reply], &str); 6] = [
        (&[Reject(25), Reject(24)], "differs from the KDC's"),
        (&[Reject(25), Reject(25)], "KDC_ERR_PREAUTH_REQUIRED"),
        (
            &[Issue(HOME), Reject(7)],
            "for kafka/broker@A to alice@A: KDC_ERR_S_PRINCIPAL_UNKNOWN",
        ),
        (&[Replayed], "does not match"),
        (&[Issue("krbtgt/B@A")], "does not match"),
        (&[Issue(HOME); MAX_REQUESTS], "too many referrals"),
    ];
    for (replies, expected) in table {
        let error = acquire(&mut alice(), None, NOON, replies).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
