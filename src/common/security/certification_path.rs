//! Validates the path from a client certificate to the trust store (RFC 5280, section 6) by the rules of Java's trust manager, so
//! that a client accepted by Apache Kafka is also accepted by dohle. `common/tls/client_certificates/tests.rs` compares the results with
//! Kafka's recorded behavior.
//!
//! As in Kafka, revocation is not checked. The path is built from the certificates that the client presents, in any order, with a
//! limit on the number of signature checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, OtherError};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{NameConstraints, ParsedExtension};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::X509Version;

use super::signature::{self};
use crate::certificate::{CaExpiry, is_authority, is_for_servers, parse};
use crate::names::{Folded, may_name};
use crate::signature::Signed;

/// Why a certificate is not trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CertificateRejection {
    #[error("the certificate cannot be parsed")]
    Unreadable,
    #[error("the certificate's key is of an unsupported type or is shorter than 1024 bits")]
    Key,
    #[error("the certificate is not signed by any CA in ssl.truststore.location")]
    Unknown,
    #[error("the certificate is not valid yet")]
    Early,
    #[error("the certificate has expired")]
    Ended,
    #[error("the certificate's keyUsage or extendedKeyUsage does not allow client authentication")]
    OtherUse,
    #[error("the certificate's extendedKeyUsage does not allow server authentication")]
    NotOfServers,
    #[error(
        "an issuer in the chain is not allowed to sign certificates, or its path length constraint is exceeded"
    )]
    NoAuthority,
    #[error("the certificate has an unsupported critical extension or a duplicate extension")]
    Extension,
    #[error("the certificate violates an issuer's name constraints")]
    Name,
    #[error("the certificate lacks a policy that an issuer requires")]
    Policy,
    #[error(
        "a certificate in the chain has an RSA key shorter than 2048 bits or a SHA-1 signature: set \
         ssl.weak.certificates.allowed=true to accept it"
    )]
    Weak,
}

/// The peer receives only a TLS alert. The details are for the log.
impl From<CertificateRejection> for Error {
    fn from(reason: CertificateRejection) -> Self {
        match reason {
            CertificateRejection::Unreadable => CertificateError::BadEncoding.into(),
            CertificateRejection::Unknown => CertificateError::UnknownIssuer.into(),
            CertificateRejection::Early => CertificateError::NotValidYet.into(),
            CertificateRejection::Ended => CertificateError::Expired.into(),
            CertificateRejection::OtherUse | CertificateRejection::NotOfServers => {
                CertificateError::InvalidPurpose.into()
            }
            CertificateRejection::Extension => CertificateError::UnhandledCriticalExtension.into(),
            CertificateRejection::Key
            | CertificateRejection::NoAuthority
            | CertificateRejection::Name
            | CertificateRejection::Policy
            | CertificateRejection::Weak => Error::Other(OtherError(Arc::new(reason))),
        }
    }
}

/// The maximum path length, and the maximum number of signatures to check while building a path.
const LONGEST: usize = 10;
const MAX_SIGNATURES: usize = 32;

/// A trust store.
#[derive(Debug)]
pub struct Trusted {
    by_name: BTreeMap<Folded, Vec<Anchor>>,
    /// `ssl.weak.certificates.allowed`
    allows_weak: bool,
}

#[derive(Debug)]
struct Anchor {
    der: CertificateDer<'static>,
    /// A valid path has ended at this certificate.
    is_used: AtomicBool,
}

/// The first entry to expire of those that have verified a certificate. Of several certificates for one CA, the one that expires last counts.
pub fn first_used_expiry(trusted: &Trusted) -> Option<CaExpiry> {
    let mut expiries = Vec::new();
    for namesakes in trusted.by_name.values() {
        let used = namesakes
            .iter()
            .filter(|anchor| anchor.is_used.load(Ordering::Relaxed));
        for ca in used.filter_map(|anchor| parse(&anchor.der)) {
            let latest = namesakes
                .iter()
                .filter_map(|other| parse(&other.der))
                .filter(|other| other.public_key().raw == ca.public_key().raw)
                .map(|other| other.validity().not_after.timestamp())
                .max();
            let subject = ca.subject().to_string();
            expiries.extend(latest.map(|not_after| CaExpiry { not_after, subject }));
        }
    }
    expiries.into_iter().min()
}

struct Search<'a> {
    trusted: &'a Trusted,
    shown: &'a [X509Certificate<'a>],
    now: i64,
    signatures_left: usize,
    /// The reason why the best path found so far was rejected.
    rejection: CertificateRejection,
}

impl Trusted {
    /// Certificates that cannot be parsed are ignored.
    pub fn new(certificates: &[CertificateDer<'static>], allows_weak: bool) -> Self {
        let mut by_name: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for certificate in certificates {
            if let Some(parsed) = parse(certificate) {
                let same_name = by_name.entry(Folded::of(parsed.subject())).or_default();
                same_name.push(Anchor {
                    der: certificate.clone(),
                    is_used: AtomicBool::new(false),
                });
            }
        }
        Self {
            by_name,
            allows_weak,
        }
    }

    /// `now` is in seconds since 1970. `above` is the chain that the client presents with its own certificate.
    pub fn check(
        &self,
        own: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<(), CertificateRejection> {
        self.check_for(check_use, own, above, now)
    }

    /// Like `check`, for a server's certificate. The host name is not verified.
    pub fn check_server(
        &self,
        own: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<(), CertificateRejection> {
        self.check_for(check_use_by_server, own, above, now)
    }

    fn check_for(
        &self,
        check_use: CheckUse,
        own: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<(), CertificateRejection> {
        let client = parse(own).ok_or(CertificateRejection::Unreadable)?;
        if !signature::is_known(client.public_key()) {
            return Err(CertificateRejection::Key);
        }
        let namesakes = self.by_name.get(&Folded::of(client.subject()));
        let mut namesakes = namesakes.into_iter().flatten();
        if let Some(pinned) = namesakes.find(|anchor| anchor.der.as_ref() == own.as_ref()) {
            check_time(&client, now)?;
            pinned.is_used.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let shown: Vec<_> = above.iter().take(LONGEST).filter_map(parse).collect();
        let mut search = Search {
            trusted: self,
            shown: &shown,
            now,
            signatures_left: MAX_SIGNATURES,
            rejection: CertificateRejection::Unknown,
        };
        match search.leads_to_root(&[&client], &[]) {
            true => check_use(&client),
            false => Err(search.rejection),
        }
    }
}

impl Search<'_> {
    /// `path` runs from the client's certificate to the one whose issuer is sought next. `used` has the indexes of the certificates already in the path.
    fn leads_to_root(&mut self, path: &[&X509Certificate<'_>], used: &[usize]) -> bool {
        let Some(last) = path.last() else {
            return false;
        };
        let issuer = Folded::of(last.issuer());
        let trusted = self.trusted;
        for entry in trusted.by_name.get(&issuer).into_iter().flatten() {
            let Some(anchor) = parse(&entry.der).filter(|anchor| self.has_signed(anchor, last))
            else {
                continue;
            };
            match check_path(path, &anchor, self.now, trusted.allows_weak) {
                Ok(()) => {
                    entry.is_used.store(true, Ordering::Relaxed);
                    return true;
                }
                Err(reason) => self.rejection = reason,
            }
        }
        if path.len() >= LONGEST {
            return false;
        }
        let shown = self.shown;
        for (at, next) in shown.iter().enumerate() {
            let is_next = !used.contains(&at) && Folded::of(next.subject()) == issuer;
            if is_next && self.has_signed(next, last) {
                let longer: Vec<&X509Certificate<'_>> =
                    path.iter().copied().chain([next]).collect();
                if self.leads_to_root(&longer, &[used, &[at]].concat()) {
                    return true;
                }
            }
        }
        false
    }

    fn has_signed(&mut self, above: &X509Certificate<'_>, below: &X509Certificate<'_>) -> bool {
        let Some(left) = self.signatures_left.checked_sub(1) else {
            return false;
        };
        self.signatures_left = left;
        let signed = Signed::of_certificate(&below.signature_algorithm);
        // The signature algorithm must match the signed copy inside the certificate.
        let signed =
            signed.filter(|_| below.tbs_certificate.signature == below.signature_algorithm);
        signed.is_some_and(|signed| {
            let message = below.tbs_certificate.as_ref();
            signature::verify(
                above.public_key(),
                signed,
                message,
                &below.signature_value.data,
            )
        })
    }
}

fn check_time(certificate: &X509Certificate<'_>, now: i64) -> Result<(), CertificateRejection> {
    let validity = certificate.validity();
    if now < validity.not_before.timestamp() {
        return Err(CertificateRejection::Early);
    }
    match now > validity.not_after.timestamp() {
        true => Err(CertificateRejection::Ended),
        false => Ok(()),
    }
}

type CheckUse = fn(&X509Certificate<'_>) -> Result<(), CertificateRejection>;

fn check_use_by_server(certificate: &X509Certificate<'_>) -> Result<(), CertificateRejection> {
    let is_fit = is_for_servers(certificate);
    is_fit
        .then_some(())
        .ok_or(CertificateRejection::NotOfServers)
}

/// Checks that the certificate may be used for TLS client authentication.
pub fn check_use(certificate: &X509Certificate<'_>) -> Result<(), CertificateRejection> {
    let mut extensions = certificate.extensions().iter();
    let is_fit = extensions.all(|extension| match extension.parsed_extension() {
        ParsedExtension::KeyUsage(usage) => usage.digital_signature(),
        ParsedExtension::ExtendedKeyUsage(usage) => usage.client_auth || usage.any,
        ParsedExtension::NSCertType(kind) => kind.ssl_client(),
        _ => true,
    });
    is_fit.then_some(()).ok_or(CertificateRejection::OtherUse)
}

fn is_known(extension: &ParsedExtension<'_>) -> bool {
    matches!(
        extension,
        ParsedExtension::KeyUsage(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_)
            | ParsedExtension::BasicConstraints(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::PolicyMappings(_)
            | ParsedExtension::PolicyConstraints(_)
            | ParsedExtension::InhibitAnyPolicy(_)
    )
}

fn constraints<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a NameConstraints<'a>> {
    let found = certificate.name_constraints().ok()??;
    Some(found.value)
}

fn has_weak_key(certificate: &X509Certificate<'_>) -> bool {
    matches!(certificate.public_key().parsed(), Ok(PublicKey::RSA(key)) if key.key_size() < 2048)
}

fn is_signed_weakly(certificate: &X509Certificate<'_>) -> bool {
    let signed = Signed::of_certificate(&certificate.signature_algorithm);
    signed.is_some_and(Signed::is_weak)
}

/// The constraints that issuers impose on the certificates below them.
struct PathConstraints<'a> {
    /// How many more intermediate CAs are allowed.
    authorities: Option<u32>,
    names: Vec<&'a NameConstraints<'a>>,
    policies: Policies,
}

/// Validates a path, except for its signatures. The client's own certificate comes first.
fn check_path(
    path: &[&X509Certificate<'_>],
    anchor: &X509Certificate<'_>,
    now: i64,
    takes_weak: bool,
) -> Result<(), CertificateRejection> {
    if !is_authority(anchor) {
        return Err(CertificateRejection::NoAuthority);
    }
    let mut all = path.iter();
    let is_weak = has_weak_key(anchor) || all.any(|der| has_weak_key(der) || is_signed_weakly(der));
    if is_weak && !takes_weak {
        return Err(CertificateRejection::Weak);
    }
    let mut left = PathConstraints {
        authorities: None,
        names: constraints(anchor).into_iter().collect(),
        policies: Policies::default(),
    };
    for (below, certificate) in path.iter().enumerate().rev() {
        check_time(certificate, now)?;
        let mut extensions = certificate.extensions().iter();
        let is_unknown = extensions
            .any(|extension| extension.critical && !is_known(extension.parsed_extension()));
        // With duplicate extensions, one of two conflicting values would be overlooked.
        if is_unknown || certificate.extensions_map().is_err() {
            return Err(CertificateRejection::Extension);
        }
        let is_its_own = certificate.subject().as_raw() == certificate.issuer().as_raw();
        let is_named = |names: &&NameConstraints<'_>| may_name(names, certificate);
        if (below == 0 || !is_its_own) && !left.names.iter().all(is_named) {
            return Err(CertificateRejection::Name);
        }
        left.policies.narrow(certificate, is_its_own, below == 0)?;
        if below > 0 {
            authority(certificate, is_its_own, &mut left)?;
        }
    }
    Ok(())
}

/// Validates an intermediate CA.
fn authority<'a>(
    certificate: &'a X509Certificate<'_>,
    is_its_own: bool,
    left: &mut PathConstraints<'a>,
) -> Result<(), CertificateRejection> {
    if certificate.version() != X509Version::V3 || !is_authority(certificate) {
        return Err(CertificateRejection::NoAuthority);
    }
    if !is_its_own {
        left.authorities = match left.authorities {
            Some(0) => return Err(CertificateRejection::NoAuthority),
            some => some.map(|some| some - 1),
        };
    }
    let basic = certificate.basic_constraints().ok().flatten();
    let own = basic.and_then(|basic| basic.value.path_len_constraint);
    left.authorities = [left.authorities, own].into_iter().flatten().min();
    left.names.extend(constraints(certificate));
    Ok(())
}

const ANY_POLICY: &str = "2.5.29.32.0";

/// The policies that all certificates so far have in common (RFC 5280, 6.1.3). Policy mappings are not applied, so a path that relies on them
/// has no valid policy.
#[derive(Debug, Default)]
struct Policies {
    /// `None` matches any value.
    valid: Option<BTreeSet<String>>,
    /// The number of certificates that may still follow before an explicit policy is required.
    needed_in: Option<u32>,
}

impl Policies {
    fn narrow(
        &mut self,
        certificate: &X509Certificate<'_>,
        is_its_own: bool,
        is_last: bool,
    ) -> Result<(), CertificateRejection> {
        let mut own = BTreeSet::new();
        let mut explicit_policy = None;
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::CertificatePolicies(policies) => {
                    own.extend(
                        policies
                            .iter()
                            .map(|policy| policy.policy_id.to_id_string()),
                    );
                }
                ParsedExtension::PolicyConstraints(constraints) => {
                    explicit_policy = constraints.require_explicit_policy;
                }
                _ => {}
            }
        }
        if !own.contains(ANY_POLICY) {
            self.valid = Some(match &self.valid {
                None => own,
                Some(before) => before.intersection(&own).cloned().collect(),
            });
        }
        let has_none = |policies: &Self| policies.valid.as_ref().is_some_and(BTreeSet::is_empty);
        if self.needed_in == Some(0) && has_none(self) {
            return Err(CertificateRejection::Policy);
        }
        if !is_its_own || is_last {
            self.needed_in = self.needed_in.map(|left| left.saturating_sub(1));
        }
        // In the last certificate, `requireExplicitPolicy` counts only if its value is 0.
        let explicit_policy =
            explicit_policy.filter(|explicit_policy| !is_last || *explicit_policy == 0);
        self.needed_in = [self.needed_in, explicit_policy]
            .into_iter()
            .flatten()
            .min();
        match is_last && self.needed_in == Some(0) && has_none(self) {
            true => Err(CertificateRejection::Policy),
            false => Ok(()),
        }
    }
}
