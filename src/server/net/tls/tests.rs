//! Tests with each type of store, as created by Kafka's tools and openssl, and of the errors for unusable stores.

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};

use super::*;
use dohle_base::config::{BrokerConfig, Origin};
use dohle_tls::keystore;

/// A CA certificate, and a server certificate with its key, in PEM.
fn pem() -> (String, String, String) {
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority_key = KeyPair::generate().unwrap();
    let root = authority.self_signed(&authority_key).unwrap();
    let issuer = Issuer::new(authority, authority_key);
    let mut server = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    server
        .distinguished_name
        .push(DnType::OrganizationName, "Corvus, Ltd");
    server.distinguished_name.push(DnType::CommonName, " daw");
    let key = KeyPair::generate().unwrap();
    let certificate = server.signed_by(&key, &issuer).unwrap();
    (root.pem(), certificate.pem(), key.serialize_pem())
}

fn options(pairs: &[(&str, &str)]) -> BrokerOptions {
    let mut config = BrokerConfig::default();
    for (name, value) in pairs {
        config.set_static(name, value, Origin::File).unwrap();
    }
    config.for_listener("SSL", None)
}

fn load_outcome(pairs: &[(&str, &str)]) -> String {
    match Tls::new(options(pairs), ListenerUsers::Clients) {
        Ok(_) => "ok".to_owned(),
        Err(error) => error.to_string(),
    }
}

fn write(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn pem_comes_from_a_file_or_from_the_options() {
    let dir = tempfile::tempdir().unwrap();
    let (root, certificate, key) = pem();
    let store = write(dir.path(), "server.pem", &format!("{key}{certificate}"));
    let roots = write(dir.path(), "root.pem", &root);
    assert_eq!(load_outcome(&[("ssl.keystore.location", &store)]), "ok");
    let inline = [
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.key", key.as_str()),
        ("ssl.keystore.certificate.chain", &certificate),
        ("ssl.truststore.certificates", &root),
        ("ssl.client.auth", "required"),
    ];
    assert_eq!(load_outcome(&inline), "ok");
    let both = [
        ("ssl.keystore.location", store.as_str()),
        ("ssl.truststore.location", &roots),
        ("ssl.client.auth", "requested"),
    ];
    assert_eq!(load_outcome(&both), "ok");
    assert_eq!(load_outcome(&[]), "ssl.keystore.location: required for TLS");
    assert_eq!(
        load_outcome(&[
            ("ssl.keystore.location", &store),
            ("ssl.client.auth", "required")
        ]),
        "ssl.truststore.location: ssl.client.auth requires a trusted CA certificate"
    );
    assert_eq!(
        load_outcome(&[("ssl.keystore.location", &roots)]),
        "ssl.keystore.location: the key store contains no private key"
    );
    let missing = load_outcome(&[("ssl.keystore.location", "/nowhere")]);
    assert!(
        missing.starts_with("ssl.keystore.location: /nowhere: "),
        "{missing}"
    );
    let noise = write(dir.path(), "noise", "noise");
    let noise = load_outcome(&[
        ("ssl.keystore.location", &noise),
        ("ssl.keystore.password", "hush"),
    ]);
    assert!(
        noise.contains("not a PEM, PKCS#12 or JKS file") && !noise.contains("hush"),
        "{noise}"
    );
    assert_eq!(
        load_outcome(&[
            ("ssl.keystore.location", &store),
            ("ssl.enabled.protocols", "SSLv3")
        ]),
        "ssl.enabled.protocols: SSLv3 is not supported; use TLSv1.2 or TLSv1.3"
    );
    let old = [
        ("ssl.keystore.location", store.as_str()),
        ("ssl.enabled.protocols", "TLSv1.2,TLSv1.1,TLSv1"),
    ];
    assert_eq!(load_outcome(&old), "ok", "as in many a file of Kafka's");
    let suites = |names: &str| {
        load_outcome(&[
            ("ssl.keystore.location", store.as_str()),
            ("ssl.cipher.suites", names),
        ])
    };
    let old = "TLS_RSA_WITH_AES_128_CBC_SHA";
    assert_eq!(suites(&format!("{old},TLS_AES_256_GCM_SHA384")), "ok");
    let refused = suites(old);
    assert!(
        refused.starts_with("ssl.cipher.suites: none of the listed cipher suites is supported"),
        "{refused}"
    );
}

#[test]
fn pem_may_be_in_one_line_and_no_key_is_in_an_error() {
    let (_, certificate, key) = pem();
    let inline = |key: &str, certificate: &str| {
        load_outcome(&[
            ("ssl.keystore.key", key),
            ("ssl.keystore.certificate.chain", certificate),
        ])
    };
    let in_one = |pem: &str| pem.replace('\n', " ");
    assert_eq!(inline(&in_one(&key), &in_one(&certificate)), "ok");
    assert_eq!(inline(&in_one(&key), &certificate), "ok");
    let endless = in_one(&key).replace("-----END", "");
    let message = inline(&endless, "");
    assert_eq!(message, "ssl.keystore.key: a PEM section has no END line");
    let (_, _, other) = pem();
    let message = inline(&other, &certificate);
    assert_eq!(
        message,
        "ssl.keystore.location: the certificate does not match the private key"
    );
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAAAA\n-----END RSA PRIVATE KEY-----\n";
    let message = inline(old, &certificate);
    assert!(message.contains("openssl pkcs8 -topk8"), "{message}");
}

#[test]
fn a_changed_file_is_taken_and_a_bad_one_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let write_new = |text: &str| write(dir.path(), "server.pem", text);
    let one = || {
        let (_, certificate, key) = pem();
        format!("{key}{certificate}")
    };
    let store = write_new(&one());
    let options = || options(&[("ssl.keystore.location", &store)]);
    let tls = Tls::new(options(), ListenerUsers::Clients).unwrap();
    assert!(!tls.refresh(options()).keys.unwrap());
    let mut others = options();
    others.log_retention_hours += 1;
    assert!(
        !tls.refresh(others).keys.unwrap(),
        "an option of something else"
    );
    tls.refresh(options());
    let before = tls.served.load_full();
    write_new("nothing");
    assert!(tls.refresh(options()).keys.is_err());
    assert!(Arc::ptr_eq(&before, &tls.served.load_full()));
    assert!(
        !tls.refresh(options()).keys.unwrap(),
        "the error is reported once"
    );
    write_new(&format!("{}\n", one()));
    assert!(tls.refresh(options()).keys.unwrap());
    assert!(!Arc::ptr_eq(&before, &tls.served.load_full()));
}

#[test]
fn a_refused_key_store_does_not_delay_the_removal_of_a_ca() {
    let dir = tempfile::tempdir().unwrap();
    let [(_, own, key), (_, kept, _), (_, removed, _)] = [pem(), pem(), pem()];
    let keys = write(dir.path(), "server.pem", &format!("{key}{own}"));
    let trust = write(dir.path(), "ca.pem", &format!("{kept}{removed}"));
    let options = || {
        options(&[
            ("ssl.keystore.location", &keys),
            ("ssl.truststore.location", &trust),
            ("ssl.client.auth", "required"),
        ])
    };
    let tls = Tls::new(options(), ListenerUsers::Clients).unwrap();
    let is_trusted = |pem: &str| {
        use rustls::pki_types::pem::PemObject as _;
        tls.is_trusted(&[CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()])
    };
    assert!(is_trusted(&removed));
    write(dir.path(), "server.pem", "nothing");
    write(dir.path(), "ca.pem", &kept);
    let refreshed = tls.refresh(options());
    assert!(refreshed.keys.is_err() && refreshed.trust.unwrap());
    assert!(is_trusted(&kept) && !is_trusted(&removed));
}

/// Clients that can connect now must still be able to connect after a certificate is replaced.
#[test]
fn an_unusable_certificate_does_not_replace_a_usable_one() {
    let dir = tempfile::tempdir().unwrap();
    let write_new = |host: &str, from: i32, to: i32| {
        let mut server = CertificateParams::new(vec![host.to_owned()]).unwrap();
        server.not_before = rcgen::date_time_ymd(from, 1, 1);
        server.not_after = rcgen::date_time_ymd(to, 1, 1);
        let key = KeyPair::generate().unwrap();
        let own = server.self_signed(&key).unwrap().pem();
        let text = format!(
            "{}{own}{}",
            key.serialize_pem(),
            "\n".repeat(usize::try_from(from).unwrap() % 7)
        );
        write(dir.path(), "server.pem", &text)
    };
    let store = write_new("old", 2000, 2020);
    let options = || options(&[("ssl.keystore.location", &store)]);
    let tls = Tls::new(options(), ListenerUsers::Clients).unwrap();
    write_new("localhost", 2001, 2900);
    assert!(
        tls.refresh(options()).keys.unwrap(),
        "the one before had ended"
    );
    let good = tls.certificates();
    write_new("localhost", 2002, 2021);
    let message = tls.refresh(options()).keys.unwrap_err().to_string();
    assert_eq!(
        message,
        "ssl.keystore.location: the certificate has expired"
    );
    assert!(
        !tls.refresh(options()).keys.unwrap(),
        "the error is reported once"
    );
    write_new("localhost", 2803, 2900);
    let message = tls.refresh(options()).keys.unwrap_err().to_string();
    assert!(message.ends_with("is not valid yet"), "{message}");
    assert!(!tls.refresh(options()).keys.unwrap(), "it is not valid yet");
    write_new("other", 2004, 2900);
    let message = tls.refresh(options()).keys.unwrap_err().to_string();
    assert!(message.contains("lacks a subjectAltName"), "{message}");
    assert_eq!(tls.certificates(), good);
}

#[test]
fn a_certificate_ends_with_the_authority_between_it_and_the_root() {
    let dir = tempfile::tempdir().unwrap();
    let named = |name: &str| {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let root = Issuer::new(named("root"), KeyPair::generate().unwrap());
    let chain = |ends: i32| {
        let (mut between, key) = (named("between"), KeyPair::generate().unwrap());
        between.not_after = rcgen::date_time_ymd(ends, 1, 1);
        let above = between.signed_by(&key, &root).unwrap().pem();
        let own_key = KeyPair::generate().unwrap();
        let own = named("own").signed_by(&own_key, &Issuer::new(between, key));
        [own_key.serialize_pem(), own.unwrap().pem(), above]
    };
    let store = write(dir.path(), "server.pem", &chain(2900).concat());
    let options = || options(&[("ssl.keystore.location", &store)]);
    let tls = Tls::new(options(), ListenerUsers::Clients).unwrap();
    assert_eq!(
        tls.expires(),
        rcgen::date_time_ymd(2900, 1, 1).unix_timestamp()
    );
    let ended = "the certificate of the intermediate CA CN=between has expired";
    write(
        dir.path(),
        "server.pem",
        &(chain(2020).concat() + &"\n".repeat(50)),
    );
    let refused = tls.refresh(options()).keys.unwrap_err().to_string();
    assert!(refused.ends_with(ended), "{refused}");
    let (_, notes) = inspect_key_store(&options()).unwrap();
    assert!(notes.concat().contains(ended), "{notes:?}");
    let [key, own, above] = chain(2900);
    write(dir.path(), "server.pem", &[key, above, own].concat());
    let refused = load_outcome(&[("ssl.keystore.location", &store)]);
    assert!(refused.contains("must come first"), "{refused}");
}

/// The error that other brokers would get is reported before any connects.
#[test]
fn a_certificate_that_brokers_would_reject_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let own = |purpose: Option<ExtendedKeyUsagePurpose>| {
        let mut server = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        server.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        server.extended_key_usages = purpose.into_iter().collect();
        let key = KeyPair::generate().unwrap();
        let authority = server.self_signed(&key).unwrap().pem();
        let again = KeyPair::from_pem(&key.serialize_pem()).unwrap();
        let own = server.signed_by(&key, &Issuer::new(server.clone(), again));
        (
            format!("{}{}", key.serialize_pem(), own.unwrap().pem()),
            authority,
        )
    };
    let check_for = |(store, roots): (&str, &str), visitors| {
        let store = write(dir.path(), "server.pem", store);
        let roots = write(dir.path(), "roots.pem", roots);
        let made = options(&[
            ("ssl.keystore.location", &store),
            ("ssl.truststore.location", &roots),
            ("ssl.client.auth", "required"),
        ]);
        let tls = Tls::new(made, visitors).map_err(|error| error.to_string());
        tls.map(|tls| tls.notes().len())
    };
    let (of_any, roots) = own(None);
    let (of_servers, roots_of_servers) = own(Some(ExtendedKeyUsagePurpose::ServerAuth));
    assert_eq!(check_for((&of_any, &roots), ListenerUsers::Brokers), Ok(0));
    for (store, roots, reason) in [
        (&of_servers, &roots_of_servers, "extendedKeyUsage"),
        (&of_any, &roots_of_servers, "not signed by any CA"),
    ] {
        let refused = check_for((store, roots), ListenerUsers::Brokers).unwrap_err();
        assert!(
            refused.contains("brokers present") && refused.contains(reason),
            "{refused}"
        );
        assert_eq!(
            check_for((store, roots), ListenerUsers::PossibleBrokers),
            Ok(1)
        );
        assert_eq!(check_for((store, roots), ListenerUsers::Clients), Ok(0));
        // `dohle health` presents the HTTP listener's own certificate to it.
        assert_eq!(check_for((store, roots), ListenerUsers::Probes), Ok(0));
    }
}

/// Uses `keytool`, if it is installed, because its output defines Java's formats.
#[test]
fn javas_stores_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let keytool = |arguments: &str| {
        let ran = std::process::Command::new("keytool")
            .args(arguments.split(' '))
            .current_dir(dir.path())
            .output();
        ran.is_ok_and(|output| output.status.success())
    };
    for kind in ["JKS", "PKCS12"] {
        let common = format!("-storetype {kind} -storepass secret");
        let made = keytool(&format!(
            "-genkeypair -keystore {kind} {common} -keypass secret -alias a -keyalg EC -dname CN=daw"
        )) && keytool(&format!(
            "-exportcert -keystore {kind} {common} -alias a -rfc -file {kind}.pem"
        )) && keytool(&format!(
            "-importcert -keystore {kind}.trust {common} -alias t -file {kind}.pem -noprompt"
        ));
        if !made {
            return;
        }
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        let (store, trust) = (path(kind), path(&format!("{kind}.trust")));
        let with = |password| {
            load_outcome(&[
                ("ssl.keystore.location", &store),
                ("ssl.keystore.password", password),
                ("ssl.truststore.location", &trust),
                ("ssl.truststore.password", "secret"),
                ("ssl.client.auth", "required"),
            ])
        };
        assert_eq!(with("secret"), "ok", "{kind}");
        let refused = with("wrong");
        assert!(
            refused.starts_with("ssl.keystore.location") && !refused.contains("secret"),
            "{refused}"
        );
    }
}

#[test]
fn an_authority_that_clients_are_not_shown_is_named() {
    let (root, certificate, key) = pem();
    let mut elsewhere = CertificateParams::new(Vec::new()).unwrap();
    elsewhere
        .distinguished_name
        .push(DnType::CommonName, "elsewhere");
    let elsewhere = elsewhere
        .self_signed(&KeyPair::generate().unwrap())
        .unwrap();
    let notes = |chain: &str, trusted: &[&str]| {
        let mut pairs = vec![
            ("ssl.keystore.key", key.as_str()),
            ("ssl.keystore.certificate.chain", chain),
        ];
        pairs.extend(
            trusted
                .iter()
                .map(|pem| ("ssl.truststore.certificates", *pem)),
        );
        let tls = Tls::new(options(&pairs), ListenerUsers::Clients).unwrap();
        tls.notes().concat()
    };
    let elsewhere = elsewhere.pem();
    let note = notes(&certificate, &[&elsewhere]);
    assert!(note.contains("is neither in the chain nor in"), "{note}");
    assert_eq!(notes(&certificate, &[&root]), "");
    assert_eq!(notes(&format!("{certificate}{root}"), &[&elsewhere]), "");
    // The certificate may be from a CA that every client trusts.
    assert_eq!(notes(&certificate, &[]), "");
}

#[test]
fn the_issuer_of_an_untrusted_certificate_is_logged() {
    let (_, certificate, _) = pem();
    let shown = keystore::read_pem(certificate.as_bytes(), "")
        .unwrap()
        .trusted;
    let message_for = |reason| {
        let noted = || {
            note_refused(&shown[0], reason);
            REFUSED.with(Cell::take).unwrap()
        };
        REFUSED.sync_scope(Cell::default(), noted)
    };
    let of_stranger = message_for(CertificateRejection::Unknown);
    assert!(
        of_stranger.ends_with(
            "any CA in ssl.truststore.location; its issuer is CN=rcgen self signed cert"
        ),
        "{of_stranger}"
    );
    assert!(message_for(CertificateRejection::Ended).ends_with("the certificate has expired"));
}
