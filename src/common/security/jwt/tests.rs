//! Tests with locally signed tokens, covering each reason for rejecting a token.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::json;

use super::*;

const NOW_MS: i64 = 1_000_000_000;

struct Authority {
    pair: EcdsaKeyPair,
    random: SystemRandom,
}

impl Authority {
    fn new() -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref()).unwrap();
        Self { pair, random }
    }

    fn keys(&self, id: &str) -> KeySet {
        let point = self.pair.public_key().as_ref();
        let (x, y) = point[1..].split_at(32);
        let coordinate = |bytes| BASE64.encode(bytes);
        let key = json!({
            "kty": "EC", "crv": "P-256", "kid": id, "use": "sig", "x": coordinate(x), "y": coordinate(y),
        });
        let other = json!({"kty": "oct", "k": "AAAA"});
        KeySet::parse(&json!({"keys": [other, key]}).to_string()).unwrap()
    }

    fn sign(&self, header: &Value, claims: &Value) -> String {
        let part = |value: &Value| BASE64.encode(value.to_string());
        let signing_input = format!("{}.{}", part(header), part(claims));
        let signature = self
            .pair
            .sign(&self.random, signing_input.as_bytes())
            .unwrap();
        format!("{signing_input}.{}", BASE64.encode(signature.as_ref()))
    }
}

fn rules() -> Rules {
    Rules {
        audience: vec!["kafka".into()],
        issuer: Some("me".into()),
        subject: "sub".into(),
        skew_ms: 30_000,
        scope: "scope".into(),
        is_signed: true,
    }
}

fn claims() -> Value {
    json!({"sub": "alice", "aud": ["x", "kafka"], "iss": "me", "iat": 1_000_000, "exp": 1_000_100.5})
}

#[test]
fn a_token_is_believed_by_its_key_and_its_claims() {
    let authority = Authority::new();
    let header = json!({"alg": "ES256", "kid": "1"});
    let keys = authority.keys("1");
    let check = |token: &str, keys: Option<&KeySet>| {
        Token::parse(token).and_then(|token| token.check(keys, &rules(), NOW_MS))
    };
    let good = authority.sign(&header, &claims());
    let bearer = Bearer {
        name: "alice".into(),
        ends_ms: 1_000_100_000,
    };
    assert_eq!(check(&good, Some(&keys)), Ok(bearer));
    assert!(check(&good, None).is_err());
    assert!(check(&good, Some(&authority.keys("2"))).is_err());
    assert!(check(&good, Some(&Authority::new().keys("1"))).is_err());
    // Change one character of the claims.
    let (signing_input, signature) = good.rsplit_once('.').unwrap();
    let changed = format!("{}x.{signature}", &signing_input[..signing_input.len() - 1]);
    assert!(check(&changed, Some(&keys)).is_err());
    for header in [
        json!({"alg": "none"}),
        json!({"alg": "RS256", "kid": "1"}),
        json!({"alg": "HS256", "kid": "1"}),
        json!({"alg": "ES256", "kid": "1", "crit": ["x"]}),
        json!({"kid": "1"}),
    ] {
        assert!(
            check(&authority.sign(&header, &claims()), Some(&keys)).is_err(),
            "{header}"
        );
    }
    let bad = [
        ("sub", json!("")),
        ("sub", json!(5)),
        ("aud", json!("other")),
        ("aud", Value::Null),
        ("iss", json!("you")),
        ("exp", json!(999_970)),
        ("exp", json!("1000100")),
        ("nbf", json!(1_000_031)),
        ("iat", json!(1_000_101)),
        ("iat", Value::Null),
    ];
    for (claim, value) in bad {
        let mut claims = claims();
        claims[claim] = value;
        let token = authority.sign(&header, &claims);
        assert!(check(&token, Some(&keys)).is_err(), "{claims}");
    }
}

#[test]
fn an_unsecured_token_passes_where_there_are_no_keys() {
    let part = |value: Value| BASE64.encode(value.to_string());
    let token = format!("{}.{}.", part(json!({"alg": "none"})), part(claims()));
    let token = Token::parse(&token).unwrap();
    assert_eq!(token.check(None, &rules(), NOW_MS).unwrap().name, "alice");
    let keys = Authority::new().keys("1");
    assert!(token.check(Some(&keys), &rules(), NOW_MS).is_err());
}

#[test]
fn what_is_no_token_is_refused() {
    for bad in [
        "",
        ".",
        "..",
        "a.b.c",
        "e30.e30",
        "e30.e30.",
        "e30.e30.e30.e30.e30",
    ] {
        assert!(Token::parse(bad).is_err(), "{bad}");
    }
    for bad in ["", "{}", "[]", r#"{"keys": {}}"#] {
        assert!(KeySet::parse(bad).is_err(), "{bad}");
    }
    for empty in [r#"{"keys": []}"#, r#"{"keys": [{"kty": "oct"}]}"#] {
        assert!(!KeySet::parse(empty).unwrap().has(None), "{empty}");
    }
}

/// Cases that deliberately differ from Kafka, and why.
const OTHERWISE: &[(&str, &str)] = &[
    (
        "two keys of one id, the first is another one",
        "each of them is tried",
    ),
    (
        "two keys of one id, the second is another one",
        "each of them is tried",
    ),
    ("a token without an id, two keys", "each of them is tried"),
    (
        "HS256 with a secret",
        "who can check such a token can make it, too",
    ),
];

/// The cases were recorded by `TokenRecorder` in `conformance/recorder`.
#[test]
fn tokens_are_judged_as_by_apache_kafka() {
    use std::io::Read as _;
    let recorded = include_bytes!("../../../../conformance/golden/tokens-4.4.0.tsv.gz");
    let mut text = String::new();
    let mut gz = flate2::read::GzDecoder::new(&recorded[..]);
    gz.read_to_string(&mut text).unwrap();
    assert!(text.lines().count() > 120);
    let mut otherwise = Vec::new();
    for line in text.lines() {
        let columns: Vec<&str> = line.split('\t').collect();
        let &[name, keys, token, now, verdict, expected_bearer] = columns.as_slice() else {
            panic!("{line}");
        };
        // A set without a usable key accepts no token.
        let keys = KeySet::parse(keys).unwrap_or_default();
        let judged = Token::parse(token)
            .and_then(|token| token.check(Some(&keys), &rules(), now.parse().unwrap()));
        let own = match &judged {
            Ok(Bearer { name, ends_ms }) => format!("{name} {ends_ms}"),
            Err(_) => String::new(),
        };
        if own != if verdict == "in" { expected_bearer } else { "" } {
            otherwise.push((name, judged));
        }
    }
    let names: Vec<&str> = otherwise.iter().map(|(name, _)| *name).collect();
    let expected: Vec<&str> = OTHERWISE.iter().map(|(name, _)| *name).collect();
    assert_eq!(names, expected, "{otherwise:#?}");
}

/// Each line has the algorithm and key size, a key set, and a token that OpenSSL signed.
#[test]
fn p521_keys_and_rsa_keys_of_at_least_256_bytes_verify_tokens() {
    for line in include_str!("signed_tokens.txt").lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let (name, keys) = (fields[0], KeySet::parse(fields[1]).unwrap());
        let mut token = Token::parse(fields[2]).unwrap();
        assert_eq!(token.is_signed_by(&keys), name != "RS256-2040", "{name}");
        token.signing_input = "other";
        assert!(!token.is_signed_by(&keys), "{name}");
    }
}
