//! Compares this provider with rustls's own, which only tests enable.

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair};
use rustls::crypto::aws_lc_rs::default_provider as reference;
use rustls::pki_types::PrivateKeyDer;
use rustls::{
    ClientConfig, ClientConnection, Connection, Error, NamedGroup, RootCertStore, ServerConfig,
    ServerConnection,
};

use super::*;

/// Passes on everything that `from` has to send, after `damage`.
fn transfer(
    from: &mut Connection,
    to: &mut Connection,
    damage: impl Fn(&mut [u8]),
) -> Result<Vec<u8>, Error> {
    let (mut sent, mut received) = (Vec::new(), Vec::new());
    while from.write_tls(&mut sent).unwrap() > 0 {}
    damage(&mut sent);
    let mut rest = &sent[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets()?;
        let _ = to.reader().read_to_end(&mut received);
    }
    Ok(received)
}

fn connect(client: CryptoProvider, server: CryptoProvider, key: &KeyPair) -> [Connection; 2] {
    let certificate = CertificateParams::new(["host".to_owned()])
        .unwrap()
        .self_signed(key)
        .unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone()).unwrap();
    let client =
        ClientConfig::builder_with_provider(Arc::new(client)).with_safe_default_protocol_versions();
    let client = client
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let server =
        ServerConfig::builder_with_provider(Arc::new(server)).with_safe_default_protocol_versions();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let server = server
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key);
    let mut client = ClientConnection::new(Arc::new(client), "host".try_into().unwrap())
        .unwrap()
        .into();
    let mut server = ServerConnection::new(Arc::new(server.unwrap()))
        .unwrap()
        .into();
    for _ in 0..3 {
        transfer(&mut client, &mut server, |_| ()).unwrap();
        transfer(&mut server, &mut client, |_| ()).unwrap();
    }
    [client, server]
}

#[test]
fn the_algorithms_are_those_of_rustls() {
    let describe = |provider: CryptoProvider| {
        let suites = provider.cipher_suites.iter().map(|suite| match suite {
            SupportedCipherSuite::Tls13(own) => {
                (suite.suite(), own.common.confidentiality_limit, &[][..])
            }
            SupportedCipherSuite::Tls12(own) => {
                (suite.suite(), own.common.confidentiality_limit, own.sign)
            }
        });
        let mut groups = Vec::from_iter(provider.kx_groups.iter().map(|group| group.name()));
        // Only the order of the curves differs.
        groups[1..].sort_by_key(|group| u16::from(*group));
        let WebPkiSupportedAlgorithms { all, mapping } = provider.signature_verification_algorithms;
        format!("{:#?}", (Vec::from_iter(suites), groups, all, mapping))
    };
    assert_eq!(describe(default_provider()), describe(reference()));
}

#[test]
fn every_suite_group_and_key_works_with_rustls_and_detects_damage() {
    let [rsa, elliptic @ ..] = [
        &rcgen::PKCS_RSA_SHA256,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &rcgen::PKCS_ED25519,
    ]
    .map(|kind| KeyPair::generate_for(kind).unwrap());
    let data: Vec<u8> = (0..40_000_u32).map(|index| (index % 251) as u8).collect();
    for suite in default_provider().cipher_suites {
        for (group, elliptic) in key_exchange::GROUPS
            .iter()
            .zip(elliptic.iter().cycle().skip(3))
        {
            let is_rsa = suite.usable_for_signature_algorithm(rustls::SignatureAlgorithm::RSA);
            let key = if is_rsa && (suite.tls13().is_none() || group.name() == NamedGroup::X25519) {
                &rsa
            } else {
                elliptic
            };
            if !group.usable_for_version(suite.version().version) {
                continue;
            }
            for (client, mut server) in [
                (default_provider(), reference()),
                (reference(), default_provider()),
            ] {
                server
                    .cipher_suites
                    .retain(|own| own.suite() == suite.suite());
                server.kx_groups.retain(|own| own.name() == group.name());
                let [mut from, mut to] = connect(client, server, key);
                assert_eq!(
                    from.negotiated_cipher_suite().unwrap().suite(),
                    suite.suite()
                );
                assert_eq!(
                    from.negotiated_key_exchange_group().unwrap().name(),
                    group.name()
                );
                for _ in 0..2 {
                    from.writer().write_all(&data).unwrap();
                    assert!(transfer(&mut from, &mut to, |_| ()).unwrap() == data);
                    std::mem::swap(&mut from, &mut to);
                }
                from.writer().write_all(b"secret").unwrap();
                assert_eq!(
                    transfer(&mut from, &mut to, |sent| sent[9] ^= 1),
                    Err(Error::DecryptError)
                );
            }
        }
    }
}

#[test]
fn every_rsa_scheme_signs_what_rustls_verifies() {
    let pair = KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let key = load_key(&PrivateKeyDer::Pkcs8(pair.serialize_der().into())).unwrap();
    for (scheme, verifiers) in reference().signature_verification_algorithms.mapping {
        let signer = key.choose_scheme(&[*scheme]);
        assert_eq!(signer.is_some(), keys::RSA_SCHEMES.contains(scheme));
        if let Some(signer) = signer {
            let signed = signer.sign(b"text").unwrap();
            assert!(
                verifiers[0]
                    .verify_signature(pair.public_key_raw(), b"text", &signed)
                    .is_ok()
            );
        }
    }
}

#[test]
fn malformed_key_shares_are_rejected() {
    for group in key_exchange::GROUPS {
        let share = group.start().unwrap().pub_key().to_vec();
        assert!(group.start_and_complete(&share).is_ok());
        let (short, long) = (share[1..].to_vec(), [&share[..], &[0]].concat());
        // For X25519, this is a point of low order. For the other curves, it is not on the curve.
        let mut zero = share.clone();
        zero.iter_mut().rev().take(32).for_each(|byte| *byte = 0);
        let compressed = [&[2], &share[1..=share.len() / 2]].concat();
        for malformed in [Vec::new(), short, long, zero, compressed] {
            assert!(group.start_and_complete(&malformed).is_err(), "{group:?}");
        }
    }
}
