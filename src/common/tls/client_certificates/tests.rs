//! Compares the client certificates that dohle accepts with the recorded decisions of an Apache Kafka broker
//! (`conformance/recorder`, `CertificateRecorder`).

use std::collections::BTreeMap;
use std::io::Read as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;

use super::*;

static RECORDED: &[u8] = include_bytes!("../../../../conformance/golden/certificates-4.4.0.tsv.gz");

/// December 2026, when the cases were recorded.
const NOW: u64 = 1_797_995_000;

/// The cases in which dohle deliberately differs, with the reason.
const OTHERWISE: &[(&str, &str)] = &[
    (
        "signed by EdDSA with Ed448",
        "nobody's tools make such authorities, and no light library knows them",
    ),
    ("a key of kind Ed448", "the same"),
    (
        "a root that permits O=good: O=bad",
        "what an authority says that it may not sign it has not signed",
    ),
    (
        "itself in the store, and over",
        "a certificate that is over lets nobody in",
    ),
    (
        "the root's key is said to be 4",
        "the signature says which key it is; this is a hint to find it",
    ),
];

fn recorded() -> String {
    let mut text = String::new();
    GzDecoder::new(RECORDED).read_to_string(&mut text).unwrap();
    text
}

struct Case {
    name: String,
    trusted: Vec<CertificateDer<'static>>,
    shown: Vec<CertificateDer<'static>>,
    is_accepted: bool,
}

fn cases() -> Vec<Case> {
    let text = recorded();
    let mut certificates = BTreeMap::new();
    let mut cases = Vec::new();
    for line in text.lines() {
        let columns: Vec<&str> = line.split('\t').collect();
        if let ["certificate", number, der] = columns[..] {
            let der = STANDARD.decode(der).unwrap();
            certificates.insert(number.to_owned(), CertificateDer::from(der));
            continue;
        }
        let of = |column: usize| -> Vec<CertificateDer<'static>> {
            let numbers = columns[column].split(',');
            numbers.map(|number| certificates[number].clone()).collect()
        };
        cases.push(Case {
            name: columns[1].to_owned(),
            trusted: of(2),
            shown: of(3),
            is_accepted: columns[4] == "in",
        });
    }
    cases
}

fn check(case: &Case, takes_weak: bool) -> Result<(), CertificateRejection> {
    let known = ClientCertificates::new(&case.trusted, true, takes_weak).unwrap();
    let (own, above) = case.shown.split_first().unwrap();
    known.check(
        own,
        above,
        UnixTime::since_unix_epoch(Duration::from_secs(NOW)),
    )
}

#[test]
fn the_same_certificates_are_accepted_as_by_apache_kafka() {
    let cases = cases();
    assert!(cases.len() > 150);
    let mut otherwise = Vec::new();
    for case in &cases {
        let checked = check(case, true);
        if checked.is_ok() != case.is_accepted {
            otherwise.push((case.name.as_str(), checked));
        }
    }
    let names: Vec<&str> = otherwise.iter().map(|(name, _)| *name).collect();
    let expected: Vec<&str> = OTHERWISE.iter().map(|(name, _)| *name).collect();
    assert_eq!(names, expected, "{otherwise:#?}");
}

#[test]
fn weak_keys_and_signatures_are_refused_where_that_is_wanted() {
    let cases = cases();
    let refused = cases.iter().filter(|case| {
        let is_weak = check(case, false) == Err(CertificateRejection::Weak);
        assert!(!is_weak || check(case, true).is_ok(), "{}", case.name);
        is_weak
    });
    let names: Vec<&str> = refused.map(|case| case.name.as_str()).collect();
    let expected = [
        "signed by RSA 2048 with SHA1withRSA",
        "signed by RSA 2048 with PSS SHA-1 20",
        "signed by RSA 1024 with SHA256withRSA",
        "signed by RSA 1024 with SHA384withRSA",
        "signed by RSA 1024 with PSS SHA-256 32",
        "signed by P-256 with SHA1withECDSA",
        "a key of kind RSA 1024",
        "an intermediate signed by SHA-1",
    ];
    assert_eq!(names, expected);
}

#[test]
fn an_extension_that_comes_twice_is_refused() {
    use rcgen::{BasicConstraints, CertificateParams, CustomExtension, IsCa, Issuer, KeyPair};
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let trusted = vec![authority.self_signed(&key).unwrap().der().clone()];
    let issuer = Issuer::new(authority, key);
    for (times, is_accepted) in [(1, true), (2, false)] {
        let mut client = CertificateParams::new(Vec::new()).unwrap();
        let extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        client.custom_extensions = vec![extension; times];
        let client = client.signed_by(&KeyPair::generate().unwrap(), &issuer);
        let case = Case {
            name: String::new(),
            trusted: trusted.clone(),
            shown: vec![client.unwrap().der().clone()],
            is_accepted,
        };
        assert_eq!(check(&case, true).is_ok(), is_accepted, "{times}");
    }
}

/// Whatever a client presents, checking it costs at most a few signature verifications.
#[test]
fn invalid_certificate_bytes_establish_no_trust() {
    let cases = cases();
    let case = &cases[3];
    let own = case.shown[0].to_vec();
    for at in (0..own.len()).step_by(7) {
        let mut changed = own.clone();
        changed[at] ^= 0x55;
        let mut shown = case.shown.clone();
        shown[0] = CertificateDer::from(changed);
        let case = Case {
            name: String::new(),
            trusted: case.trusted.clone(),
            shown,
            is_accepted: false,
        };
        assert!(check(&case, true).is_err(), "byte {at}");
    }
}
