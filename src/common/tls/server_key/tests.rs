//! Compares dohle with the recorded behavior of an Apache Kafka broker (`conformance/recorder`, `KeyStoreRecorder`): which key
//! stores and trust stores it accepts, and which of several keys it presents. Each case is checked with a handshake.

use std::io::Read as _;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, HandshakeKind, NamedGroup,
    ServerConfig, ServerConnection, SupportedProtocolVersion,
};

use super::*;
use crate::options::authorities;
use dohle_base::config::{BrokerConfig, Origin};

static RECORDED: &[u8] = include_bytes!("../../../../conformance/golden/key-stores-4.4.0.tsv.gz");

/// The cases in which dohle deliberately differs, with the reason.
const OTHERWISE: &[(&str, &str)] = &[
    ("PEM: Ed25519", "it is as good in PEM as in another store"),
    ("PEM: DSA 2048", "no client of TLS 1.3 takes it"),
    ("PEM: locked by PBE-SHA1-RC4-40", "RC4 is not known here"),
    ("PEM: locked by PBE-SHA1-RC4-128", "RC4 is not known here"),
    ("PEM: locked by AES-128", "Java 17 does not open it"),
    ("PEM: locked by AES-256", "Java 17 does not open it"),
    ("PEM: RSA PRIVATE KEY", "openssl makes it"),
    ("PEM: EC PRIVATE KEY", "OpenSSL writes this format"),
    ("PEM: a password that is not needed", "it is not needed"),
    ("PEM: two keys", "the first one is shown"),
    ("JKS: no password", "the key's own is what it takes"),
    (
        "JKS: no key",
        "a server without a key is refused before its clients are",
    ),
    ("PKCS12: no key", "the same"),
    (
        "PKCS12: no password",
        "Java takes it for empty, and then believes nobody",
    ),
    ("PKCS12: of keys, no password", "the same"),
];

/// Accepts any certificate.
#[derive(Debug)]
struct AcceptAnyServer;

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        certificate::verify_tls12(message, shown, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        certificate::verify_tls13(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        certificate::schemes()
    }
}

/// Returns `None` if the handshake fails.
fn handshake(
    keys: &Arc<ServerKeys>,
    version: &'static SupportedProtocolVersion,
    client: CryptoProvider,
    server: CryptoProvider,
) -> Option<ClientConnection> {
    let server = ServerConfig::builder_with_provider(Arc::new(server))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(keys) as _);
    let client = ClientConfig::builder_with_provider(Arc::new(client))
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServer))
        .with_no_client_auth();
    let name = ServerName::try_from("localhost").unwrap();
    let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
    let mut server = ServerConnection::new(Arc::new(server)).unwrap();
    while client.is_handshaking() || server.is_handshaking() {
        let mut sent = Vec::new();
        client.write_tls(&mut sent).unwrap();
        server.read_tls(&mut sent.as_slice()).unwrap();
        server.process_new_packets().ok()?;
        let mut sent = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut sent).unwrap();
        }
        let mut sent = sent.as_slice();
        while !sent.is_empty() {
            client.read_tls(&mut sent).unwrap();
            client.process_new_packets().ok()?;
        }
    }
    Some(client)
}

#[test]
fn key_exchange_is_post_quantum_unless_one_side_lacks_it() {
    use rustls::NamedGroup::{X25519, X25519MLKEM768, secp256r1, secp384r1};

    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let mut config = BrokerConfig::default();
    for (option, value) in [
        ("ssl.keystore.key", own.signing_key.serialize_pem()),
        ("ssl.keystore.certificate.chain", own.cert.pem()),
    ] {
        config.set_static(option, &value, Origin::File).unwrap();
    }
    let keys = Arc::new(ServerKeys::of(&config).unwrap());
    let current = || crate::options::provider(&config).unwrap();
    let only = |groups: &[NamedGroup]| {
        let mut provider = default_provider();
        let all = provider.kx_groups.clone();
        let find = |name: &NamedGroup| *all.iter().find(|group| group.name() == *name).unwrap();
        provider.kx_groups = groups.iter().map(find).collect();
        provider
    };
    let classical = || only(&[X25519, secp256r1]);
    let (tls12, tls13) = (&rustls::version::TLS12, &rustls::version::TLS13);
    for (version, client, server, expected) in [
        (tls13, current(), current(), X25519MLKEM768),
        (tls13, classical(), current(), X25519),
        (tls13, current(), classical(), X25519),
        (tls13, only(&[secp256r1]), current(), secp256r1),
        (tls13, only(&[secp384r1]), current(), secp384r1),
        (tls12, current(), current(), secp384r1),
    ] {
        let client = handshake(&keys, version, client, server).unwrap();
        let group = client.negotiated_key_exchange_group().unwrap();
        assert_eq!(group.name(), expected);
        // The fallback costs no additional round trip.
        assert_eq!(client.handshake_kind(), Some(HandshakeKind::Full));
    }
    // rustls ranks P-384 above the smaller curves, and asks the client for a share of it.
    let client = only(&[X25519, secp256r1, secp384r1]);
    let client = handshake(&keys, tls13, client, current()).unwrap();
    let group = client.negotiated_key_exchange_group().unwrap();
    assert_eq!(group.name(), secp384r1);
    let retried = Some(HandshakeKind::FullWithHelloRetryRequest);
    assert_eq!(client.handshake_kind(), retried);
}

/// The digest of the certificate that a client with these suites receives. An empty list means all suites.
fn shown(
    keys: &Arc<ServerKeys>,
    version: &'static SupportedProtocolVersion,
    suites: &str,
) -> Option<String> {
    let mut provider = default_provider();
    provider.cipher_suites.retain(|suite| {
        let name = suite.suite().as_str().unwrap_or("");
        name.contains(suites)
    });
    let client = handshake(keys, version, provider, default_provider())?;
    let certificate = client.peer_certificates()?.first()?;
    Some(hex::encode(digest(&SHA256, certificate)))
}

fn options(columns: &[&str], file: &str) -> BrokerOptions {
    let mut config = BrokerConfig::default();
    let store = match columns[0] {
        "key" => "keystore",
        _ => "truststore",
    };
    let mut set = |name: &str, value: &str| config.set_static(name, value, Origin::File).unwrap();
    set(&format!("ssl.{store}.location"), file);
    let passwords = [
        (format!("ssl.{store}.password"), columns[2]),
        ("ssl.key.password".to_owned(), columns[3]),
    ];
    for (name, password) in passwords {
        if password != "-" {
            set(&name, password);
        }
    }
    config.for_listener("SSL", None)
}

fn result(kind: &str, options: &BrokerOptions) -> String {
    if kind == "trust" {
        return authorities(options).map_or("refused".to_owned(), |_| "taken".to_owned());
    }
    let Ok(keys) = ServerKeys::of(options).map(Arc::new) else {
        return "refused".to_owned();
    };
    let clients = [
        (&rustls::version::TLS13, ""),
        (&rustls::version::TLS12, "ECDHE_RSA"),
        (&rustls::version::TLS12, "ECDHE_ECDSA"),
    ];
    let shown = clients.map(|(version, suites)| {
        let shown = shown(&keys, version, suites);
        shown.unwrap_or_else(|| "-".to_owned())
    });
    shown.join(" ")
}

#[test]
fn stores_are_taken_and_keys_chosen_as_by_apache_kafka() {
    let mut text = String::new();
    GzDecoder::new(RECORDED).read_to_string(&mut text).unwrap();
    assert!(text.lines().count() > 80);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("store");
    let mut otherwise = Vec::new();
    for line in text.lines() {
        let columns: Vec<&str> = line.split('\t').collect();
        std::fs::write(&file, STANDARD.decode(columns[4]).unwrap()).unwrap();
        let own = result(columns[0], &options(&columns, file.to_str().unwrap()));
        let kafkas = match columns[5].starts_with("refused") {
            true => "refused",
            false => columns[5],
        };
        if own != kafkas {
            otherwise.push((columns[1].to_owned(), own, kafkas.to_owned()));
        }
    }
    let names: Vec<&str> = otherwise.iter().map(|(name, ..)| name.as_str()).collect();
    let expected: Vec<&str> = OTHERWISE.iter().map(|(name, _)| *name).collect();
    assert_eq!(names, expected, "{otherwise:#?}");
}

#[test]
fn a_key_is_shown_that_is_named() {
    let mut text = String::new();
    GzDecoder::new(RECORDED).read_to_string(&mut text).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("store");
    let mut several = 0;
    for line in text.lines().filter(|line| line.starts_with("key")) {
        let columns: Vec<&str> = line.split('\t').collect();
        std::fs::write(&file, STANDARD.decode(columns[4]).unwrap()).unwrap();
        let mut options = options(&columns, file.to_str().unwrap());
        let has_several = ServerKeys::of(&options)
            .is_ok_and(|keys| keys.notes.concat().contains("the key store has"));
        if !has_several {
            continue;
        }
        several += 1;
        options.ssl_keystore_alias = Some("nobody".to_owned());
        let outcome = ServerKeys::of(&options).unwrap_err().to_string();
        let (_, names) = outcome.split_once("which contains ").unwrap();
        for name in names.split(", ") {
            options.ssl_keystore_alias = Some(name.to_uppercase());
            if let Ok(keys) = ServerKeys::of(&options) {
                assert_eq!(keys.first.alias, name);
                assert!(keys.others.is_empty(), "{}: {name}", columns[1]);
            }
        }
    }
    assert!(several > 3, "{several}");
}

/// A store with a corrupt byte is either rejected, or read as far as possible.
#[test]
fn a_damaged_store_causes_no_panic() {
    let mut text = String::new();
    GzDecoder::new(RECORDED).read_to_string(&mut text).unwrap();
    let stores = text
        .lines()
        .map(|line| line.split('\t').collect::<Vec<_>>());
    let stores =
        stores.filter(|columns| columns[1].starts_with("JKS") || columns[1].starts_with("PEM"));
    for columns in stores.step_by(7) {
        let store = STANDARD.decode(columns[4]).unwrap();
        for at in (0..store.len()).step_by(41) {
            let mut changed = store.clone();
            changed[at] = changed[at].wrapping_add(1 + (at % 255) as u8);
            let passwords = Passwords {
                store: None,
                key: "",
            };
            if let Ok(contents) = keystore::read(&changed, passwords) {
                contents.into_keys();
            }
        }
    }
}

#[test]
fn a_newer_key_is_reported_and_can_be_selected() {
    let key = |alias: &str, begins: i32| {
        let mut params = rcgen::CertificateParams::new(vec![alias.to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(begins, 1, 1);
        let pair = rcgen::KeyPair::generate().unwrap();
        let own = params.self_signed(&pair).unwrap().der().clone();
        let key = rustls::pki_types::PrivatePkcs8KeyDer::from(pair.serialize_der());
        ServerKey::of(KeyEntry {
            alias: alias.to_owned(),
            key: Ok(key.into()),
            chain: vec![own],
        })
    };
    let keys = [key("old", 2020), key("new", 2024)].map(Result::unwrap);
    let chosen = ServerKeys::choose(keys.to_vec(), &[]).unwrap();
    assert_eq!(chosen.notes.len(), 2, "{:?}", chosen.notes);
    assert!(
        chosen.notes[0]
            .ends_with("has 2 keys; the broker presents old to clients, as Apache Kafka would")
    );
    assert!(chosen.notes[1].ends_with("ssl.keystore.alias=new to use the newer one"));
    assert!(
        ServerKeys::choose(keys[1..].to_vec(), &[])
            .unwrap()
            .notes
            .is_empty()
    );
}

#[test]
fn a_key_store_in_the_place_of_another_one_is_of_the_same_server() {
    let store = |subject: &str, others: &[&str], allowed: &str| {
        let key = rcgen::KeyPair::generate().unwrap();
        let others: Vec<String> = others.iter().map(|name| (*name).to_owned()).collect();
        let mut own = rcgen::CertificateParams::new(others).unwrap();
        own.distinguished_name = rcgen::DistinguishedName::new();
        own.distinguished_name
            .push(rcgen::DnType::CommonName, subject);
        let mut config = BrokerConfig::default();
        for (option, value) in [
            ("ssl.keystore.key", key.serialize_pem()),
            (
                "ssl.keystore.certificate.chain",
                own.self_signed(&key).unwrap().pem(),
            ),
            (allowed, "true".to_owned()),
        ] {
            if !option.is_empty() {
                config.set_static(option, &value, Origin::File).unwrap();
            }
        }
        (ServerKeys::of(&config).unwrap(), config)
    };
    let (before, _) = store("broker", &["a.example", "b.example"], "");
    let both = &["b.example", "A.example", "c.example"][..];
    let table = [
        ("Broker", both, "", ""),
        ("other", both, "", "ssl.allow.dn.changes"),
        ("other", both, "ssl.allow.dn.changes", ""),
        ("broker", &["a.example"], "", "ssl.allow.san.changes"),
        ("broker", &[], "ssl.allow.san.changes", ""),
    ];
    for (subject, others, allowed, refused_for) in table {
        let (keys, options) = store(subject, others, allowed);
        let outcome = keys.check_names(&before, &options);
        let outcome = outcome.map_or_else(|error| error.to_string(), |()| String::new());
        assert_eq!(
            outcome.is_empty(),
            refused_for.is_empty(),
            "{subject}: {outcome}"
        );
        assert!(outcome.contains(refused_for), "{subject}: {outcome}");
    }
}

#[test]
fn a_renewed_key_comes_with_the_authority_that_was_shown_before() {
    let authority = |name: &str| {
        let mut own = rcgen::CertificateParams::new(Vec::new()).unwrap();
        own.distinguished_name = rcgen::DistinguishedName::new();
        let common = rcgen::DnType::CommonName;
        own.distinguished_name.push(common, name);
        own.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        (own, rcgen::KeyPair::generate().unwrap())
    };
    let ((root, root_key), (between, between_key)) = (authority("root"), authority("between"));
    let root_pem = root.self_signed(&root_key).unwrap().pem();
    let root = rcgen::Issuer::new(root, root_key);
    let between_pem = between.signed_by(&between_key, &root).unwrap().pem();
    let between = rcgen::Issuer::new(between, between_key);
    let keys = |issuer: &rcgen::Issuer<'_, rcgen::KeyPair>, above: &[&str]| {
        let key = rcgen::KeyPair::generate().unwrap();
        let own = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let own = own.signed_by(&key, issuer).unwrap().pem();
        let mut config = BrokerConfig::default();
        for (option, value) in [
            ("ssl.keystore.key", key.serialize_pem()),
            ("ssl.keystore.certificate.chain", own + &above.concat()),
        ] {
            config.set_static(option, &value, Origin::File).unwrap();
        }
        ServerKeys::of(&config).unwrap()
    };
    let whole = keys(&between, &[&between_pem, &root_pem]);
    let by_root = keys(&root, &[&root_pem]);
    for (next, before, is_taken) in [
        (keys(&between, &[&between_pem]), &whole, true),
        (keys(&between, &[]), &whole, false),
        (keys(&root, &[]), &whole, true),
        // Clients already have the root.
        (keys(&root, &[]), &by_root, true),
        (keys(&between, &[]), &by_root, true),
    ] {
        let outcome = next.check_chain(before).map_err(|error| error.to_string());
        assert_eq!(outcome.is_ok(), is_taken, "{outcome:?}");
        assert!(is_taken || outcome.unwrap_err().contains("CN=between"));
    }
}
