//! Verifies signatures that OpenSSL created.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::asn1_rs::FromDer as _;

use super::*;

/// Each line has a public key, and the output of `printf dohle | openssl dgst -sign` for each digest in `Hash::ALL`.
#[test]
fn ecdsa_supports_every_digest_on_every_curve() {
    for line in include_str!("ecdsa.txt").lines() {
        let mut fields = line.split(' ').map(|field| STANDARD.decode(field).unwrap());
        let der = fields.next().unwrap();
        let (_, key) = SubjectPublicKeyInfo::from_der(&der).unwrap();
        for (used, _) in Hash::ALL {
            let signature = fields.next().unwrap();
            assert!(!verify(&key, Signed::Ecdsa(used), b"other", &signature));
            for (hash, _) in Hash::ALL {
                let is_valid = verify(&key, Signed::Ecdsa(hash), b"dohle", &signature);
                assert_eq!(
                    is_valid,
                    hash == used,
                    "{:?} {used:?} {hash:?}",
                    curve(&key)
                );
            }
        }
    }
}
