//! Checks that programs written for earlier releases still compile and work.
//!
//! `v0_1.rs` uses the whole public API of release 0.1 (commit `b9a2975`). If it stops compiling, restore the item, usually in
//! `src/released/`. Do not regenerate the file from a later commit. `embedded.rs` does the same for `dohle::Embedded`.

#![allow(deprecated, reason = "earlier releases did not deprecate these items")]
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod embedded;
#[rustfmt::skip]
#[allow(warnings, unused_qualifications, clippy::all, clippy::restriction, reason = "generated, and only type-checked")]
mod v0_1;

use dohle::security::certificate::{is_plain_and_signed_by, parse};
use dohle::security::scram::{FirstUser, ScramMechanism, first_users};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// rustdoc does not list the contents of this glob re-export, so `v0_1.rs` cannot check it.
const _: fn(
    dohle::protocol::messages::SaslHandshakeRequest,
) -> kafka_protocol::messages::SaslHandshakeRequest = |request| request;

#[test]
fn first_users_parses_users() {
    let text = "SCRAM-SHA-256=[name=a,password=p]; SCRAM-SHA-512=[name=b,password=q]";
    let users: Vec<FirstUser> = first_users(text, || vec![1; 16]).unwrap();
    let users: Vec<_> = users
        .iter()
        .map(|user| (&*user.name, user.mechanism))
        .collect();
    assert_eq!(
        users,
        [("a", ScramMechanism::Sha256), ("b", ScramMechanism::Sha512)]
    );
    assert!(first_users("SCRAM-SHA-256=[name=a]", Vec::new).is_err());
}

#[test]
fn is_plain_and_signed_by_accepts_only_version_1_from_the_issuer() {
    // A CA, another CA with the same name, and a version 1 certificate from the first CA.
    let ders = CertificateDer::pem_slice_iter(include_bytes!("certificates.pem"));
    let ders: Vec<_> = ders.map(Result::unwrap).collect();
    let [issuer, namesake, plain] = [0, 1, 2].map(|index| parse(&ders[index]).unwrap());
    let algorithms =
        rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
    assert!(is_plain_and_signed_by(&plain, &issuer, &algorithms));
    assert!(!is_plain_and_signed_by(&plain, &namesake, &algorithms));
    assert!(!is_plain_and_signed_by(&issuer, &issuer, &algorithms));
    let none = WebPkiSupportedAlgorithms {
        all: &[],
        mapping: &[],
    };
    assert!(!is_plain_and_signed_by(&plain, &issuer, &none));
}
