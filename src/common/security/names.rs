//! Names in certificates: equality and name constraints (RFC 5280, section 4.2.1.10), as Java implements them.

use core::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};
use x509_parser::x509::X509Name;

use dohle_base::cold::ColdSort;

const COMMON_NAME: &str = "2.5.4.3";
const EMAIL: &str = "1.2.840.113549.1.9.1";

/// A distinguished name in which each component is normalized. Case, repeated whitespace and the string type are ignored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Folded(Vec<String>);

impl Folded {
    pub fn of(name: &X509Name<'_>) -> Self {
        let parts = name.iter().map(|part| {
            let pairs = part.iter().map(|pair| {
                let value = pair.as_str().map_or_else(
                    |_| format!("#{}", pair.attr_value().data.escape_ascii()),
                    |text| text.split_whitespace().collect::<Vec<_>>().join(" "),
                );
                format!("{}={}", pair.attr_type(), value.to_lowercase())
            });
            let mut pairs: Vec<String> = pairs.collect();
            pairs.cold_sort();
            pairs.join("+")
        });
        Self(parts.collect())
    }

    fn is_below(&self, other: &Self) -> bool {
        self.0.starts_with(&other.0)
    }
}

/// A name of a certificate's subject.
#[derive(Debug)]
enum Name {
    Directory(Folded),
    Host(String),
    Mail(String),
    Address(Vec<u8>),
    Uri(String),
}

fn address(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// `None` for name types that are not subject to constraints.
fn name(name: &GeneralName<'_>) -> Option<Name> {
    Some(match name {
        GeneralName::DirectoryName(name) => Name::Directory(Folded::of(name)),
        GeneralName::DNSName(host) => Name::Host(host.to_lowercase()),
        GeneralName::RFC822Name(mail) => Name::Mail(mail.to_lowercase()),
        GeneralName::IPAddress(address) => Name::Address(address.to_vec()),
        GeneralName::URI(uri) => Name::Uri(uri.to_lowercase()),
        _ => return None,
    })
}

fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_letter = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        !label.is_empty() && label.chars().all(is_letter)
    };
    text.split('.').all(is_label)
}

/// Includes names derived from the subject if `subjectAltName` has none of that type.
fn names(certificate: &X509Certificate<'_>) -> Vec<Name> {
    let subject = certificate.subject();
    let others = certificate.subject_alternative_name().ok().flatten();
    let mut all: Vec<Name> = match &others {
        Some(others) => others.value.general_names.iter().filter_map(name).collect(),
        None => {
            let attributes = subject.iter_attributes();
            let mails =
                attributes.filter(|attribute| attribute.attr_type().to_id_string() == EMAIL);
            mails
                .filter_map(|mail| Some(Name::Mail(mail.as_str().ok()?.to_lowercase())))
                .collect()
        }
    };
    let attributes = subject.iter_attributes();
    let common = attributes.filter(|attribute| attribute.attr_type().to_id_string() == COMMON_NAME);
    if let Some(common) = common.last().and_then(|common| common.as_str().ok()) {
        match common.parse::<IpAddr>() {
            Ok(ip) if !all.iter().any(|name| matches!(name, Name::Address(_))) => {
                all.push(Name::Address(address(ip)));
            }
            Err(_) if is_host(common) && !all.iter().any(|name| matches!(name, Name::Host(_))) => {
                all.push(Name::Host(common.to_lowercase()));
            }
            _ => {}
        }
    }
    if subject.iter().next().is_some() {
        all.push(Name::Directory(Folded::of(subject)));
    }
    all
}

/// The entries of `subjectAltName`.
fn other_names<'c, 'a>(certificate: &'c X509Certificate<'a>) -> &'c [GeneralName<'a>] {
    let others = certificate.subject_alternative_name().ok().flatten();
    others.map_or(&[], |others| &others.value.general_names)
}

/// The hosts and addresses in `subjectAltName`, which clients check when they connect.
pub fn hosts(certificate: &X509Certificate<'_>) -> Vec<String> {
    let others = other_names(certificate).iter();
    let hosts = others.filter_map(|name| match name {
        GeneralName::DNSName(host) => Some((*host).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    });
    hosts.collect()
}

fn is_same_host_name(host: &str, name: &str) -> bool {
    match name.strip_prefix("*.") {
        // The wildcard matches exactly one label.
        Some(domain) => host
            .split_once('.')
            .is_some_and(|(_, above)| above.eq_ignore_ascii_case(domain)),
        None => name.eq_ignore_ascii_case(host),
    }
}

/// Whether a name in `subjectAltName` matches this host.
pub fn names_host(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let ip = host.parse::<IpAddr>().ok().map(address);
    let mut others = other_names(certificate).iter();
    others.any(|name| match (name, &ip) {
        (GeneralName::IPAddress(own), Some(ip)) => **own == **ip,
        (GeneralName::DNSName(name), None) => is_same_host_name(host, name),
        _ => false,
    })
}

/// Like `names_host`, but a wildcard matches only itself.
pub fn spells_out(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let host = host
        .parse::<IpAddr>()
        .map_or_else(|_| host.to_owned(), |address| address.to_string());
    let hosts = hosts(certificate);
    hosts.iter().any(|own| own.eq_ignore_ascii_case(&host))
}

/// Whether a client that connects to this host accepts the certificate. The subject is used only if `subjectAltName` has no DNS names, and
/// never for an IP address.
pub fn is_of_host(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let mut others = other_names(certificate).iter();
    let has_hosts = others.any(|name| matches!(name, GeneralName::DNSName(_)));
    if has_hosts || host.parse::<IpAddr>().is_ok() {
        return names_host(certificate, host);
    }
    let mut common = certificate.subject().iter_common_name();
    common.any(|name| {
        name.as_str()
            .is_ok_and(|name| is_same_host_name(host, name))
    })
}

/// Whether two certificates have the same subject.
pub fn is_same_subject(first: &X509Certificate<'_>, other: &X509Certificate<'_>) -> bool {
    Folded::of(first.subject()) == Folded::of(other.subject())
}

/// Whether `first` has every `subjectAltName` entry of `before`.
pub fn has_other_names_of(first: &X509Certificate<'_>, before: &X509Certificate<'_>) -> bool {
    let others = |certificate: &X509Certificate<'_>| -> Vec<String> {
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names);
        names
            .map(|name| format!("{name:?}").to_lowercase())
            .collect()
    };
    let own = others(first);
    others(before).iter().all(|name| own.contains(name))
}

/// Whether a host is the domain itself or a subdomain of it.
fn is_within(host: &str, domain: &str) -> bool {
    let domain = domain.trim_start_matches('.');
    let above = host.strip_suffix(domain);
    above.is_some_and(|above| above.is_empty() || above.ends_with('.'))
}

/// The rule for email addresses and URIs: a domain matches its subdomains only if it starts with a dot.
fn is_at(host: &str, domain: &str) -> bool {
    match domain.starts_with('.') {
        true => host.ends_with(domain),
        false => host == domain,
    }
}

fn host_of(uri: &str) -> &str {
    let (_, behind) = uri.split_once("://").unwrap_or(("", uri));
    let authority = behind.split(['/', '?', '#']).next().unwrap_or("");
    let host = authority.rsplit('@').next().unwrap_or("");
    host.split(':').next().unwrap_or("")
}

/// `None` if the constraint is for another name type.
fn is_in(name: &Name, tree: &GeneralSubtree<'_>) -> Option<bool> {
    Some(match (name, &tree.base) {
        (Name::Directory(name), GeneralName::DirectoryName(above)) => {
            name.is_below(&Folded::of(above))
        }
        (Name::Host(host), GeneralName::DNSName(domain)) => is_within(host, &domain.to_lowercase()),
        (Name::Mail(mail), GeneralName::RFC822Name(wanted)) => {
            let wanted = wanted.to_lowercase();
            match wanted.contains('@') {
                true => *mail == wanted,
                false => is_at(mail.rsplit('@').next().unwrap_or(""), &wanted),
            }
        }
        (Name::Uri(uri), GeneralName::URI(domain)) => is_at(host_of(uri), &domain.to_lowercase()),
        (Name::Address(address), GeneralName::IPAddress(range)) => {
            let (network, mask) = range.split_at(range.len() / 2);
            let mut bytes = address.iter().zip(network).zip(mask);
            address.len() == network.len()
                && bytes.all(|((byte, network), mask)| byte & mask == network & mask)
        }
        _ => return None,
    })
}

/// Whether a certificate's names satisfy a CA's name constraints.
pub fn may_name(constraints: &NameConstraints<'_>, certificate: &X509Certificate<'_>) -> bool {
    let (permitted, excluded) = (
        constraints.permitted_subtrees.as_deref().unwrap_or(&[]),
        constraints.excluded_subtrees.as_deref().unwrap_or(&[]),
    );
    names(certificate).iter().all(|name| {
        let mut of_its_kind = permitted
            .iter()
            .filter_map(|tree| is_in(name, tree))
            .peekable();
        let is_free = of_its_kind.peek().is_none();
        let mut excluded = excluded.iter().filter_map(|tree| is_in(name, tree));
        (is_free || of_its_kind.any(|is_in| is_in)) && !excluded.any(|is_in| is_in)
    })
}

/// Whether `subjectAltName` contains a host, which clients check when they connect.
pub fn has_host(certificate: &X509Certificate<'_>) -> bool {
    let others = certificate.subject_alternative_name().ok().flatten();
    let mut others = others.iter().flat_map(|others| &others.value.general_names);
    others.any(|name| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_)))
}
