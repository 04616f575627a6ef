//! Runs the acceptor against a simulated KDC and client. compat-tests runs it against MIT's KDC and real clients.

use std::cell::RefCell;

use proptest::prelude::*;

use super::crypto::EncryptionType;
use super::messages::*;
use super::wrap::{ACCEPTOR_SUBKEY, SEALED, header};
use super::*;
use crate::der::element;

/// 2030-01-01 12:00:00 UTC.
pub(super) const NOON: i64 = 1_893_499_200;
const BROKER: &str = "kafka/broker@A";

pub(super) fn hex(text: &str) -> Vec<u8> {
    hex::decode(text).unwrap()
}

fn key_bytes(encryption_type: u8, seed: u8) -> Vec<u8> {
    vec![
        seed;
        if matches!(encryption_type, 18 | 20) {
            32
        } else {
            16
        }
    ]
}

/// An unsupported type gets an AES key, which the acceptor never uses.
pub(super) fn key(encryption_type: u8, seed: u8) -> Key {
    let supported = EncryptionType::from_number(encryption_type.into());
    let supported = supported.unwrap_or(EncryptionType::Aes128Sha1);
    Key::new(supported, &key_bytes(encryption_type, seed)).unwrap()
}

/// Each entry is a principal, a key version and an encryption type. The version is also the key's seed.
pub(super) fn keytab(entries: &[(&str, u8, u8)]) -> Vec<u8> {
    let field = |bytes: &[u8]| [&[0, u8::try_from(bytes.len()).unwrap()], bytes].concat();
    // Starts with a deleted entry.
    let mut file = vec![5, 2, 0xFF, 0xFF, 0xFF, 0xFE, 0, 0];
    for &(principal, version, encryption_type) in entries {
        let (name, realm) = principal.split_once('@').unwrap();
        let mut record = vec![0, u8::try_from(name.split('/').count()).unwrap()];
        record.extend(field(realm.as_bytes()));
        record.extend(name.split('/').flat_map(|part| field(part.as_bytes())));
        record.extend([0; 8]);
        record.extend([version, 0, encryption_type]);
        record.extend(field(&key_bytes(encryption_type, version)));
        file.extend(u32::try_from(record.len()).unwrap().to_be_bytes());
        file.extend(record);
    }
    file
}

fn service(keytab: &[u8], principal: &str) -> Result<Service, KeytabError> {
    let settings = ServiceSettings {
        principal: principal.to_owned(),
        service_name: Some("kafka".to_owned()),
        ..ServiceSettings::default()
    };
    Service::new(
        keytab,
        &settings,
        ShortNameRules::parse(&["DEFAULT".to_owned()]).unwrap(),
    )
}

#[derive(Clone, Copy)]
struct Client {
    name: &'static str,
    authenticator_name: Option<&'static str>,
    server: &'static str,
    encryption_type: u8,
    key_version: u8,
    key_seed: u8,
    ticket_flags: u8,
    /// Times of day, as `HHMMSS`.
    starts: &'static str,
    ends: &'static str,
    clock: &'static str,
    mutual: bool,
    authorization_data_bytes: usize,
}

const ALICE: Client = Client {
    name: "alice@A",
    authenticator_name: None,
    server: BROKER,
    encryption_type: 18,
    key_version: 2,
    key_seed: 2,
    ticket_flags: 0,
    starts: "080000",
    ends: "180000",
    clock: "120000",
    mutual: false,
    authorization_data_bytes: 0,
};

pub(super) fn name_fields(number: u8, principal: &str) -> [(u8, Vec<u8>); 2] {
    let (name, realm) = principal.split_once('@').unwrap();
    let parts = name
        .split('/')
        .flat_map(|part| element(GENERAL_STRING, part.as_bytes()));
    let name = sequence(&[
        (0, small_integer(1)),
        (1, element(0x30, &parts.collect::<Vec<_>>())),
    ]);
    [
        (number, element(GENERAL_STRING, realm.as_bytes())),
        (number + 1, name),
    ]
}

fn time(of_day: &str) -> Vec<u8> {
    element(GENERALIZED_TIME, format!("20300101{of_day}Z").as_bytes())
}

impl Client {
    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn session_key(&self) -> Key {
        key(self.encryption_type, 100)
    }

    fn subkey(&self) -> Key {
        key(self.encryption_type, 101)
    }

    fn ticket(&self) -> Vec<u8> {
        let mut fields = vec![
            (0, element(BIT_STRING, &[0, self.ticket_flags, 0, 0, 0])),
            (1, encode_key(&self.session_key())),
        ];
        fields.extend(name_fields(2, self.name));
        fields.extend([(5, time(self.starts)), (7, time(self.ends))]);
        fields.push((
            10,
            element(OCTET_STRING, &vec![0; self.authorization_data_bytes]),
        ));
        element(TICKET_PART, &sequence(&fields))
    }

    fn authenticator(&self) -> Vec<u8> {
        let mut flags = [0; 24];
        (flags[0], flags[20]) = (16, if self.mutual { 2 } else { 0 });
        let checksum = sequence(&[
            (0, element(INTEGER, &[0, 0x80, 3])),
            (1, element(OCTET_STRING, &flags)),
        ]);
        let mut fields = vec![(0, small_integer(5))];
        fields.extend(name_fields(1, self.authenticator_name.unwrap_or(self.name)));
        fields.extend([(3, checksum), (4, small_integer(7)), (5, time(self.clock))]);
        fields.extend([(6, encode_key(&self.subkey())), (7, small_integer(42))]);
        element(AUTHENTICATOR, &sequence(&fields))
    }

    fn token(&self) -> Vec<u8> {
        self.token_with(&self.ticket(), &self.authenticator())
    }

    fn token_with(&self, ticket: &[u8], authenticator: &[u8]) -> Vec<u8> {
        let encrypted = |key: Key, usage, plaintext| {
            let ciphertext = key.encrypt(usage, &[9; 16], plaintext).unwrap();
            sequence(&[
                (0, small_integer(self.encryption_type)),
                (1, small_integer(self.key_version)),
                (2, element(OCTET_STRING, &ciphertext)),
            ])
        };
        let mut fields = vec![(0, small_integer(5))];
        fields.extend(name_fields(1, self.server));
        fields.push((
            3,
            encrypted(
                key(self.encryption_type, self.key_seed),
                Usage::Ticket,
                ticket,
            ),
        ));
        let request = sequence(&[
            (0, small_integer(5)),
            (1, small_integer(14)),
            (2, element(BIT_STRING, &[0; 5])),
            (3, element(TICKET, &sequence(&fields))),
            (
                4,
                encrypted(self.session_key(), Usage::Authenticator, authenticator),
            ),
        ]);
        let message = [KERBEROS_OID, AP_REQUEST_ID, &element(AP_REQUEST, &request)].concat();
        element(INITIAL_TOKEN_TAG, &message)
    }
}

fn wrap(key: &Key, flags: u8, rotation: u16, message: &[u8]) -> Vec<u8> {
    let (extra_count, mut body) = if flags & SEALED == 0 {
        let checksum = key.checksum(Usage::InitiatorSeal, &[message, &header(flags, 0, 0, 42)]);
        (checksum.len(), [message, &checksum].concat())
    } else {
        let plaintext = [message, &[0; 3], &header(flags, 3, 0, 42)].concat();
        (
            3,
            key.encrypt(Usage::InitiatorSeal, &[8; 16], &plaintext)
                .unwrap(),
        )
    };
    let steps = usize::from(rotation) % body.len();
    body.rotate_right(steps);
    [
        header(flags, extra_count.try_into().unwrap(), rotation, 42),
        body,
    ]
    .concat()
}

struct Broker {
    service: Service,
    cache: RefCell<ReplayCache>,
}

impl Broker {
    fn new(principal: &str) -> Self {
        let mut entries = vec![
            (BROKER, 1, 18),
            ("kafka/second@A", 6, 18),
            ("host/broker@A", 7, 18),
        ];
        entries.extend([17, 18, 19, 20, 23].map(|encryption_type| (BROKER, 2, encryption_type)));
        Self {
            service: service(&keytab(&entries), principal).unwrap(),
            cache: RefCell::new(ReplayCache::new(100)),
        }
    }

    fn step(&self, acceptor: &mut Acceptor, token: &[u8]) -> Result<Step, Cause> {
        let inputs = Inputs {
            service: &self.service,
            remember: &|used| self.cache.borrow_mut().insert(used),
            now: NOON,
            random: &Random::default(),
        };
        acceptor
            .step(token, &inputs)
            .map_err(|failure| failure.cause)
    }

    /// Runs the exchange up to the client's last token, which `last` creates from the context's key and key flag.
    fn finish(
        &self,
        client: Client,
        last: impl FnOnce(&Key, u8) -> Vec<u8>,
    ) -> Result<String, Cause> {
        let mut acceptor = Acceptor::default();
        let mut step = self.step(&mut acceptor, &client.token())?;
        let (mut key, mut flag, mut sequence) = (client.subkey(), 0, 42);
        if client.mutual {
            assert_eq!(step.is, None);
            let start = step.answer.iter().position(|byte| *byte == 0x6F).unwrap();
            let reply = Fields::of_message(0x6F, &step.answer[start..]).unwrap();
            let part = client
                .session_key()
                .decrypt(Usage::ApReply, reply.encrypted(2).unwrap().ciphertext)
                .unwrap();
            let subkey = Fields::of_message(0x7B, &part).unwrap().key(2).unwrap();
            (key, flag, sequence) = (subkey.supported("subkey").unwrap(), ACCEPTOR_SUBKEY, 1);
            step = self.step(&mut acceptor, &[])?;
        }
        let checksum = key.checksum(
            Usage::AcceptorSeal,
            &[&[1, 0, 0, 0], &header(flag | 1, 0, 0, sequence)],
        );
        assert_eq!((&step.answer[20..], step.is), (checksum.as_slice(), None));
        let step = self.step(&mut acceptor, &last(&key, flag))?;
        let identity = step.is.unwrap();
        assert!(identity.ends_ms.is_some(), "a session ends with its ticket");
        Ok(identity.principal.name().to_owned())
    }

    fn log_in(&self, client: Client) -> Result<String, Cause> {
        self.finish(client, |key, flag| wrap(key, flag, 0, &[1, 0, 0, 0]))
    }
}

#[test]
fn every_aes_type_works_with_every_form_of_wrap_token() {
    for encryption_type in 17..=20 {
        for mutual in [false, true] {
            for (sealed, rotation) in [(0, 0), (0, 12), (0, 999), (SEALED, 0), (SEALED, 28)] {
                let client = Client {
                    encryption_type,
                    mutual,
                    ..ALICE
                };
                // The authorization id "admin" must not become the user name.
                let last = |key: &Key, flag| wrap(key, flag | sealed, rotation, b"\x01\0\0\0admin");
                assert_eq!(
                    Broker::new(BROKER).finish(client, last).as_deref(),
                    Ok("alice")
                );
            }
        }
    }
}

#[test]
fn valid_variations_are_accepted() {
    let clients = [
        ALICE.with(|c| (c.key_version, c.key_seed) = (1, 1)),
        ALICE.with(|c| c.key_version = 9),
        ALICE.with(|c| c.server = "kafka/BROKER@A"),
        ALICE.with(|c| c.server = "kafka/alias@A"),
        ALICE.with(|c| c.clock = "120500"),
        ALICE.with(|c| c.clock = "115500"),
        ALICE.with(|c| c.ends = "115500"),
        ALICE.with(|c| c.authorization_data_bytes = 70_000),
    ];
    for (row, client) in clients.into_iter().enumerate() {
        assert_eq!(
            Broker::new("kafka/broker").log_in(client).as_deref(),
            Ok("alice"),
            "{row}"
        );
    }
}

#[test]
fn each_failure_has_its_own_cause() {
    let table = [
        (
            ALICE.with(|c| (c.server, c.key_version, c.key_seed) = ("host/broker@A", 7, 7)),
            Cause::WrongPrincipal,
        ),
        (
            ALICE.with(|c| c.encryption_type = 23),
            Cause::UnsupportedEncryption,
        ),
        (
            ALICE.with(|c| (c.key_version, c.key_seed) = (3, 3)),
            Cause::WrongKeyVersion,
        ),
        (
            ALICE.with(|c| (c.key_version, c.key_seed, c.encryption_type) = (1, 1, 17)),
            Cause::MissingEncryptionType,
        ),
        (ALICE.with(|c| c.key_seed = 3), Cause::WrongKey),
        (
            ALICE.with(|c| c.authenticator_name = Some("admin@A")),
            Cause::WrongAuthenticator,
        ),
        (ALICE.with(|c| c.clock = "120501"), Cause::ClockSkew),
        (ALICE.with(|c| c.clock = "115459"), Cause::ClockSkew),
        (ALICE.with(|c| c.starts = "120501"), Cause::NotYetValid),
        (ALICE.with(|c| c.ticket_flags = 1), Cause::NotYetValid),
        (ALICE.with(|c| c.ends = "115459"), Cause::Expired),
        (ALICE.with(|c| c.name = "alice@B"), Cause::NoUserName),
        (
            ALICE.with(|c| c.name = "WELLKNOWN/ANONYMOUS@A"),
            Cause::NoUserName,
        ),
    ];
    for (client, cause) in table {
        assert_eq!(Broker::new(BROKER).log_in(client), Err(cause));
    }
}

#[test]
fn an_authenticator_is_accepted_once() {
    let broker = Broker::new(BROKER);
    assert!(broker.log_in(ALICE).is_ok());
    assert_eq!(broker.log_in(ALICE), Err(Cause::Replay));
    // Changing the unauthenticated parts of the token does not hide a replay.
    assert_eq!(
        broker.log_in(ALICE.with(|c| c.key_version = 9)),
        Err(Cause::Replay)
    );
    assert!(broker.log_in(ALICE.with(|c| c.clock = "120001")).is_ok());
}

#[test]
fn the_last_token_must_use_the_negotiated_key_and_no_layer() {
    let client = ALICE.with(|c| c.mutual = true);
    let stale = Broker::new(BROKER).finish(client, |_, flag| {
        wrap(&client.subkey(), flag, 0, &[1, 0, 0, 0])
    });
    assert_eq!(stale, Err(Cause::WrongChecksum));
    let encrypted =
        Broker::new(BROKER).finish(client, |key, flag| wrap(key, flag, 0, &[4, 0, 0, 0]));
    assert_eq!(encrypted, Err(Cause::SecurityLayer));
}

#[test]
fn a_wildcard_accepts_every_principal_of_the_service() {
    let log_in = |server, key_seed| {
        Broker::new("*").log_in(Client {
            server,
            key_seed,
            ..ALICE
        })
    };
    assert!(log_in(BROKER, 2).is_ok() && log_in("kafka/second@A", 6).is_ok());
    assert!(log_in("kafka/alias@A", 6).is_ok());
    assert_eq!(log_in("host/broker@A", 7), Err(Cause::WrongPrincipal));
}

#[test]
fn the_initiator_logs_in_and_rejects_the_replies_of_another_login() {
    for encryption_type in 17..=20 {
        let alice = Client {
            encryption_type,
            ..ALICE
        };
        let token = alice.token();
        let request = &content(INITIAL_TOKEN_TAG, &token).unwrap()[KERBEROS_OID.len() + 2..];
        let ticket = client::Ticket {
            client: Ticket::parse(&alice.ticket()).unwrap().client,
            server: ApRequest::parse(&token).unwrap().server,
            session_key: alice.session_key(),
            ends: NOON,
            encoded: Fields::of_message(AP_REQUEST, request)
                .unwrap()
                .get(3)
                .unwrap()
                .to_vec(),
        };
        let start = |microseconds| {
            let inputs = client::Inputs {
                now: NOON,
                microseconds,
                ..Default::default()
            };
            client::Initiator::start(&ticket, &inputs).unwrap()
        };
        let (broker, mut acceptor) = (Broker::new(BROKER), Acceptor::default());
        let (initiator, first) = start(128);
        let reply = broker.step(&mut acceptor, &first).unwrap().answer;
        let offer = broker.step(&mut acceptor, &[]).unwrap().answer;
        let last = initiator.finish(&reply, &offer).unwrap();
        let user = broker.step(&mut acceptor, &last).unwrap().is.unwrap();
        assert_eq!(user.principal.name(), "alice");
        assert_eq!(
            start(129).0.finish(&reply, &offer),
            Err(client::Error::UnprovenBroker)
        );
        assert!(start(128).0.finish(&reply, &last).is_err());
    }
}

#[test]
fn an_unusable_keytab_is_explained() {
    let good = keytab(&[(BROKER, 1, 18)]);
    let table = [
        (b"text".to_vec(), "not a keytab"),
        (good[..good.len() - 1].to_vec(), "truncated"),
        (
            keytab(&[("host/broker@A", 1, 18)]),
            "its principals are: host/broker@A",
        ),
        (keytab(&[(BROKER, 1, 23)]), "only arcfour-hmac"),
        (
            keytab(&[(BROKER, 1, 18), ("kafka/broker@B", 1, 18)]),
            "several realms",
        ),
    ];
    for (file, expected) in table {
        let error = service(&file, "*").err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

fn damage(mut bytes: Vec<u8>, edits: &[(usize, u8)], cut: Option<usize>) -> Vec<u8> {
    let length = bytes.len();
    for (at, byte) in edits {
        bytes[at % length] = *byte;
    }
    bytes.truncate(cut.map_or(length, |cut| cut % length));
    bytes
}

proptest! {
    #[test]
    fn damaged_input_never_panics_or_authenticates(
        edits in prop::collection::vec(any::<(usize, u8)>(), 1..4),
        cut in prop::option::weighted(0.2, any::<usize>()),
        sealed in prop::sample::select(vec![0, SEALED]),
    ) {
        let damage = |bytes| damage(bytes, &edits, cut);
        let _ = service(&damage(keytab(&[(BROKER, 1, 18)])), "*");
        // An attacker who has a key can also control the plaintext.
        for token in [
            damage(ALICE.token()),
            ALICE.token_with(&damage(ALICE.ticket()), &ALICE.authenticator()),
            ALICE.token_with(&ALICE.ticket(), &damage(ALICE.authenticator())),
        ] {
            let step = Broker::new(BROKER).step(&mut Acceptor::default(), &token);
            prop_assert!(step.ok().and_then(|step| step.is).is_none());
        }
        let forged = |_: &Key, _| damage(wrap(&key(18, 55), sealed, 0, &[1, 0, 0, 0]));
        prop_assert!(Broker::new(BROKER).finish(ALICE, forged).is_err());
    }
}
