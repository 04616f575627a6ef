//! Parses certificates, verifies signatures made with their keys, and checks their allowed uses.
//!
//! `openssl x509 -req` produces X.509 version 1 certificates when no extension is requested. Kafka users have such certificates,
//! and rustls cannot read them.

use std::collections::BTreeMap;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

use super::signature::{self};
use crate::signature::{HANDSHAKE, Signed};

pub fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed)
}

/// The schemes with which the peer may sign a handshake.
pub fn schemes() -> Vec<SignatureScheme> {
    HANDSHAKE.iter().map(|(scheme, _)| *scheme).collect()
}

/// Verifies a TLS 1.2 handshake signature with the certificate's key.
pub fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = parse(certificate).ok_or(CertificateError::BadEncoding)?;
    let signed = Signed::of_handshake(signature.scheme);
    let is_signed = signed.is_some_and(|signed| {
        let key = certificate.public_key();
        signature::verify(key, signed, message, signature.signature())
    });
    match is_signed {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Verifies a TLS 1.3 handshake signature. In TLS 1.3, each curve has one digest, and RSA uses only PSS padding.
pub fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let parsed = parse(certificate).ok_or(CertificateError::BadEncoding)?;
    match signature::fits(parsed.public_key(), signature.scheme) {
        true => verify_tls12(message, certificate, signature),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Whether the certificate may be used for server authentication.
pub fn is_for_servers(certificate: &X509Certificate<'_>) -> bool {
    let usage = certificate.extended_key_usage();
    usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth || usage.value.any))
}

/// Whether the certificate may sign other certificates. Java applies the same check to trust store entries.
pub fn is_authority(certificate: &X509Certificate<'_>) -> bool {
    if certificate.version() != X509Version::V3 {
        return true;
    }
    let usage = certificate.key_usage();
    let may_sign = usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
    certificate.is_ca() && may_sign
}

/// When a CA expires.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CaExpiry {
    /// Seconds since 1970.
    pub not_after: i64,
    pub subject: String,
}

/// The CA that expires first on the path from the first certificate of `chain` to its root. Of several certificates for one CA, the one that
/// expires last counts. A root counts only if it is in `trusted`, because peers use their own copy.
pub fn first_ca_expiry(
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Option<CaExpiry> {
    // Cross-signed CAs can form a cycle.
    const MAX_PATH_LENGTH: usize = 10;
    let (own, above) = chain.split_first()?;
    let own = parse(own)?;
    let mut cas: Vec<_> = above.iter().filter_map(parse).collect();
    cas.retain(|ca| ca.subject() != ca.issuer());
    cas.extend(trusted.iter().filter_map(parse));
    let (mut below, mut path) = (&own, Vec::new());
    while below.subject() != below.issuer() && path.len() < MAX_PATH_LENGTH {
        let issuers = cas.iter().filter(|ca| has_issued(ca, below));
        let Some(issuer) = issuers.max_by_key(|ca| ca.validity().not_after.timestamp()) else {
            break;
        };
        path.push(CaExpiry {
            not_after: issuer.validity().not_after.timestamp(),
            subject: issuer.subject().to_string(),
        });
        below = issuer;
    }
    path.into_iter().min()
}

/// The entry of a trust store that expires next after `now`, in seconds since 1970. Of several certificates for one CA, the one that expires
/// last counts. A large store is ignored: it is a public bundle, in which some unused CA is always about to expire. See `first_used_expiry`.
pub fn next_trusted_expiry(trusted: &[CertificateDer<'_>], now: i64) -> Option<CaExpiry> {
    const MAX_WATCHED: usize = 20;
    if trusted.len() > MAX_WATCHED {
        return None;
    }
    let mut latest = BTreeMap::new();
    for ca in trusted.iter().filter_map(parse) {
        let name = (ca.subject().to_string(), ca.public_key().raw.to_vec());
        let not_after = latest.entry(name).or_insert(i64::MIN);
        *not_after = ca.validity().not_after.timestamp().max(*not_after);
    }
    // A retired CA that was left in the store must not hide later expiries.
    latest
        .into_iter()
        .filter(|(_, not_after)| *not_after >= now)
        .map(|((subject, _), not_after)| CaExpiry { not_after, subject })
        .min()
}

fn has_issued(ca: &X509Certificate<'_>, issued: &X509Certificate<'_>) -> bool {
    ca.subject().as_raw() == issued.issuer().as_raw()
        && Signed::of_certificate(&issued.signature_algorithm).is_some_and(|signed| {
            let message = issued.tbs_certificate.as_ref();
            signature::verify(
                ca.public_key(),
                signed,
                message,
                &issued.signature_value.data,
            )
        })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    use super::*;

    fn params(name: &str, year: i32) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        params
    }

    #[test]
    fn a_small_trust_store_is_watched_except_for_renewed_and_retired_cas() {
        let key = KeyPair::generate().unwrap();
        let ca =
            |name: &str, year: i32| params(name, year).self_signed(&key).unwrap().der().clone();
        let now = date_time_ymd(2035, 1, 1).unix_timestamp();
        for (trusted, expected) in [
            (vec![ca("a", 2040), ca("b", 2050)], Some("CN=a")),
            (
                vec![ca("a", 2060), ca("a", 2040), ca("b", 2050)],
                Some("CN=b"),
            ),
            (vec![ca("a", 2030), ca("b", 2050)], Some("CN=b")),
            (vec![ca("a", 2040); 21], None),
        ] {
            let subject = next_trusted_expiry(&trusted, now).map(|next| next.subject);
            assert_eq!(subject.as_deref(), expected);
        }
    }

    #[test]
    fn a_ca_in_a_large_trust_store_is_watched_once_it_has_verified_a_certificate() {
        use crate::certification_path::{Trusted, first_used_expiry};
        let [key, own_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let ca = |name: &str, year: i32| {
            let mut params = params(name, year);
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            params.self_signed(&key).unwrap().der().clone()
        };
        let mut store = vec![ca("unused", 2036); 30];
        store.extend([ca("used", 2040), ca("used", 2050)]);
        let trusted = Trusted::new(&store, false);
        assert_eq!(first_used_expiry(&trusted), None);
        let issuer = Issuer::new(params("used", 2040), key);
        let own = params("own", 2070).signed_by(&own_key, &issuer).unwrap();
        let now = date_time_ymd(2035, 1, 1).unix_timestamp();
        trusted.check_server(own.der(), &[], now).unwrap();
        let expected = CaExpiry {
            not_after: date_time_ymd(2050, 1, 1).unix_timestamp(),
            subject: "CN=used".to_owned(),
        };
        assert_eq!(first_used_expiry(&trusted), Some(expected));
    }

    #[test]
    fn the_first_ca_to_expire_is_found_in_the_chain_or_the_trust_store() {
        let [root_key, other_key, middle_key, own_key] =
            [(); 4].map(|()| KeyPair::generate().unwrap());
        let root =
            |year: i32, key: &KeyPair| params("root", year).self_signed(key).unwrap().der().clone();
        let (old, renewed) = (root(2040, &root_key), root(2060, &root_key));
        let issuer = Issuer::new(params("root", 2040), root_key);
        let middle = params("middle", 2050).signed_by(&middle_key, &issuer);
        let issuer = Issuer::new(params("middle", 2050), middle_key);
        let own = params("own", 2070).signed_by(&own_key, &issuer);
        let chain = [
            own.unwrap().der().clone(),
            middle.unwrap().der().clone(),
            old.clone(),
        ];
        for (trusted, subject, year) in [
            (vec![], "CN=middle", 2050),
            (vec![old.clone()], "CN=root", 2040),
            (vec![old.clone(), renewed], "CN=middle", 2050),
            (vec![old, root(2060, &other_key)], "CN=root", 2040),
            (vec![root(2030, &other_key)], "CN=middle", 2050),
        ] {
            let expected = CaExpiry {
                not_after: date_time_ymd(year, 1, 1).unix_timestamp(),
                subject: subject.to_owned(),
            };
            assert_eq!(first_ca_expiry(&chain, &trusted), Some(expected));
        }
    }
}
