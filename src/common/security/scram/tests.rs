//! Test vectors from RFC 7677 and from the SHA-512 successor to RFC 5802, and messages that must be rejected.

use super::*;

struct Vector {
    mechanism: ScramMechanism,
    client_first: &'static str,
    server_nonce: &'static str,
    salt: &'static str,
    server_first: &'static str,
    client_final: &'static str,
    server_final: &'static str,
}

/// RFC 7677, section 3.
const RFC_7677: Vector = Vector {
    mechanism: ScramMechanism::Sha256,
    client_first: "n,,n=user,r=rOprNGfwEbeRWgbNEkqO",
    server_nonce: "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0",
    salt: "W22ZaJ0SNY7soEsUEjb6gQ==",
    server_first: "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
    client_final: "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
    server_final: "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
};

fn begin(vector: &Vector, password: &str) -> (String, AwaitedProof) {
    let salt = BASE64.decode(vector.salt).unwrap();
    let times = NonZeroU32::new(4096).unwrap();
    let salted = vector.mechanism.salted_password(password, &salt, times);
    let credential = ScramCredential::new(vector.mechanism, &salted, salt, 4096);
    let first = ClientFirst::parse(vector.client_first.as_bytes()).unwrap();
    assert_eq!(first.user, "user");
    first.answer(vector.mechanism, Arc::new(credential), vector.server_nonce)
}

#[test]
fn the_vector_of_rfc_7677() {
    let (answer, awaited) = begin(&RFC_7677, "pencil");
    assert_eq!(answer, RFC_7677.server_first);
    let proven = awaited.check(RFC_7677.client_final.as_bytes(), false);
    assert_eq!(proven.unwrap().answer, RFC_7677.server_final);
    let (_, awaited) = begin(&RFC_7677, "pen");
    let refused = awaited.check(RFC_7677.client_final.as_bytes(), false);
    assert_eq!(refused, Err(ProofError::Wrong));
}

/// A minimal client, for cases that no test vector covers.
fn proof(mechanism: ScramMechanism, password: &str, server_first: &str, nonce: &str) -> String {
    let salt = server_first.split(",s=").nth(1).unwrap();
    let salt = BASE64.decode(salt.split(',').next().unwrap()).unwrap();
    let times = NonZeroU32::new(4096).unwrap();
    let salted = mechanism.salted_password(password, &salt, times);
    let client_key = mechanism.hmac(&salted, b"Client Key");
    let stored = mechanism.hash(client_key.as_ref());
    let without = format!("c=biws,r={nonce}");
    let auth_message = format!("n=user,r=abc,{server_first},{without}");
    let signature = mechanism.hmac(stored.as_ref(), auth_message.as_bytes());
    let proof: Vec<u8> = client_key
        .as_ref()
        .iter()
        .zip(signature.as_ref())
        .map(|(a, b)| a ^ b)
        .collect();
    format!("{without},p={}", BASE64.encode(proof))
}

#[test]
fn a_doubled_nonce_passes_only_where_it_may() {
    for mechanism in ScramMechanism::ALL {
        let vector = Vector {
            mechanism,
            client_first: "n,,n=user,r=abc",
            server_nonce: "def",
            ..RFC_7677
        };
        let (answer, awaited) = begin(&vector, "p");
        let verify_nonce =
            |nonce, may| awaited.check(proof(mechanism, "p", &answer, nonce).as_bytes(), may);
        assert!(!verify_nonce("abcdef", true).unwrap().doubled_nonce);
        assert!(verify_nonce("abcabcdef", true).unwrap().doubled_nonce);
        assert_eq!(verify_nonce("abcabcdef", false), Err(ProofError::Nonce));
        assert_eq!(verify_nonce("def", true), Err(ProofError::Nonce));
        assert_eq!(verify_nonce("xabcdef", true), Err(ProofError::Nonce));
    }
}

#[test]
fn first_messages_are_read_and_others_refused() {
    let parse_first = |text: &str| {
        let parsed = ClientFirst::parse(text.as_bytes());
        parsed.map(|first| {
            (
                first.user,
                first.acts_for,
                first.nonce.to_owned(),
                first.is_token,
            )
        })
    };
    let plain = |user: &str, acts_for: &str, is_token| {
        Some((
            user.to_owned(),
            acts_for.to_owned(),
            "x".to_owned(),
            is_token,
        ))
    };
    assert_eq!(parse_first("n,,n=a=2Cb=3Dc,r=x"), plain("a,b=c", "", false));
    assert_eq!(parse_first("n,a=b,n=a,r=x"), plain("a", "b", false));
    assert_eq!(
        parse_first("n,,m=1,n=a,r=x,tokenauth=true"),
        plain("a", "", true)
    );
    for bad in [
        "",
        "n",
        "n,",
        "n,,",
        "y,,n=a,r=x",
        "p=tls-unique,,n=a,r=x",
        "n,,n=,r=x",
        "n,,n=a,r=",
        "n,,n=a=,r=x",
        "n,,n=a=2x,r=x",
        "n,,r=x,n=a",
        "n,b,n=a,r=x",
        "n,,n=a,r=a b",
        "n,,n=a=é,r=x",
    ] {
        assert_eq!(parse_first(bad), None, "{bad}");
    }
    assert!(ClientFirst::parse(b"n,,n=\xff,r=x").is_none());
}

#[test]
fn last_messages_that_are_none() {
    let (_, awaited) = begin(&RFC_7677, "pencil");
    for bad in [
        "",
        "c=biws",
        "c=biws,r=x",
        ",p=",
        "c=biws,r=x,p=%",
        "r=x,c=biws,p=",
    ] {
        let refused = awaited.check(bad.as_bytes(), true).unwrap_err();
        assert_eq!(refused, ProofError::Malformed, "{bad}");
    }
}
