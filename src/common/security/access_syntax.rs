//! The notation of ACLs and quotas, shared by the `declared.*` options, the command line and the console.

use core::net::IpAddr;
use std::str::FromStr;

use crate::acl::{WILDCARD, is_host};
use crate::authorizer::CLUSTER;
use crate::{Operation, ResourceType};

/// The part of an ACL or of a quota that is malformed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("expected User:{0}")]
    Principal(String),
    #[error("unknown operation; expected one of: {}", operation_names())]
    Operation,
    #[error(
        "expected topic/NAME, group/NAME, transactional-id/NAME, user/NAME, delegation-token/NAME or cluster"
    )]
    Resource,
    #[error("unknown quota; expected one of: {}", QUOTA_NAMES.map(|(ours, _)| ours).join(", "))]
    Quota,
}

fn operation_names() -> String {
    let all = (0..=i8::MAX).filter_map(Operation::from_code);
    Vec::from_iter(all.map(|operation| operation.name().to_lowercase())).join(", ")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal(pub String);

impl FromStr for Principal {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        match text.split_once(':') {
            Some((kind, name)) if !kind.is_empty() && !name.is_empty() => Ok(Self(text.to_owned())),
            _ => Err(SyntaxError::Principal(text.to_owned())),
        }
    }
}

/// A comma-separated list of operations in one argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operations(pub Vec<Operation>);

impl FromStr for Operations {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let operations = text.split(',').map(parse_operation);
        operations.collect::<Result<_, _>>().map(Self)
    }
}

pub fn parse_operation(text: &str) -> Result<Operation, SyntaxError> {
    let wanted = text.trim().replace('-', "_");
    let mut all = (0..=i8::MAX).filter_map(Operation::from_code);
    all.find(|operation| operation.name().eq_ignore_ascii_case(&wanted))
        .ok_or(SyntaxError::Operation)
}

/// The resources that a rule applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    pub kind: ResourceType,
    pub name: String,
    pub is_prefix: bool,
}

impl FromStr for Pattern {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let (kind, name) = text.split_once('/').unwrap_or((text, CLUSTER));
        let wanted = kind.replace('-', "_");
        let mut all = (0..=i8::MAX).filter_map(ResourceType::from_code);
        let kind = all.find(|kind| kind.name().eq_ignore_ascii_case(&wanted));
        let has_name = text.contains('/') || kind == Some(ResourceType::Cluster);
        let kind = kind.filter(|_| has_name && !name.is_empty());
        let kind = kind.ok_or(SyntaxError::Resource)?;
        // `*` alone is the literal wildcard name, not an empty prefix.
        let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
        Ok(Self {
            kind,
            name: prefix.unwrap_or(name).to_owned(),
            is_prefix: prefix.is_some(),
        })
    }
}

/// dohle's and Kafka's name for each quota.
pub const QUOTA_NAMES: [(&str, &str); 5] = [
    ("produce", "producer_byte_rate"),
    ("consume", "consumer_byte_rate"),
    ("requests", "request_percentage"),
    ("mutations", "controller_mutation_rate"),
    ("connections", "connection_creation_rate"),
];

/// Returns Kafka's name.
pub fn parse_quota_name(text: &str) -> Result<&'static str, SyntaxError> {
    let mut names = QUOTA_NAMES.iter();
    let found = names.find(|(ours, kafkas)| [ours, kafkas].contains(&&text));
    found.map(|(_, kafkas)| *kafkas).ok_or(SyntaxError::Quota)
}

/// Why a well-formed ACL does not have its apparent effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// The ACL can match no request.
    Certain(&'static str),
    /// The ACL is valid, but unusual.
    Likely(&'static str),
}

impl Mistake {
    pub fn reason(self) -> &'static str {
        match self {
            Self::Certain(reason) | Self::Likely(reason) => reason,
        }
    }
}

/// Characters that editors and web pages add to text without showing them.
pub fn is_invisible(c: char) -> bool {
    c.is_control()
        || (c.is_whitespace() && c != ' ')
        || matches!(
            c,
            '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}' | '\u{feff}'
        )
}

pub const QUOTES: [char; 8] = ['"', '\'', '`', '“', '”', '„', '‘', '’'];

/// Explains why a name is probably not meant literally.
pub fn unusual_name(name: &str) -> Option<&'static str> {
    // The subject of a certificate has commas between its attributes.
    let is_list = name.contains(',') && !name.contains('=');
    if is_list || (name.contains('|') && name.starts_with('(')) {
        Some("a list is read as one name; write one entry per name")
    } else if name.contains(['*', '?']) || name.starts_with('^') {
        Some("the pattern is read as a literal name")
    } else if name.starts_with(QUOTES)
        || name.ends_with(QUOTES)
        || name.starts_with(['[', '<', '{', '$'])
        || name.ends_with('\\')
    {
        Some("the punctuation around the name is read as part of it")
    } else if name.contains(is_invisible) || name != name.trim() {
        Some("the name contains an invisible character")
    } else if name.contains(|c| ('\u{300}'..='\u{36f}').contains(&c)) {
        Some(
            "the name has a combining accent, so it differs from the name that most keyboards type",
        )
    } else if is_misspelled_subject(name) {
        Some(
            "a certificate's user has the form CN=a,O=b; print it with openssl x509 -noout -subject -nameopt RFC2253",
        )
    } else if name.starts_with("User:") || name.starts_with(':') {
        Some("the prefix is read as part of the name")
    } else {
        None
    }
}

/// Whether the name is a certificate's subject as keytool or OpenSSL print it, or has lowercase attributes. Principals have the form of RFC 2253.
fn is_misspelled_subject(name: &str) -> bool {
    const ATTRIBUTES: [&str; 8] = ["CN", "OU", "O", "L", "ST", "C", "DC", "UID"];
    let mut attributes = name
        .split(',')
        .filter_map(|part| Some(part.split_once('=')?.0));
    attributes.any(|written| {
        let meant = written.trim_matches([' ', '/']).to_ascii_uppercase();
        meant != written && ATTRIBUTES.contains(&meant.as_str())
    })
}

pub fn acl_mistake(
    principal: &Principal,
    operations: &Operations,
    resource: &Pattern,
    host: &str,
) -> Option<Mistake> {
    let (kind, user) = principal.0.split_once(':')?;
    let name = resource.name.as_str();
    let is_wildcard = name == WILDCARD && !resource.is_prefix;
    let is_topic_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let is_topic =
        resource.kind == ResourceType::Topic && !is_wildcard && !name.starts_with("subject:");
    let address = host
        .split('/')
        .next()
        .and_then(|text| text.parse::<IpAddr>().ok());
    let certain = if !["User", "Group"].contains(&kind) {
        Some("the principal must start with User: or Group:, with a capital letter")
    } else if user.contains(",User:") || user.contains(",Group:") {
        Some("an ACL has one principal; write one entry per principal")
    } else if is_topic && !name.chars().all(is_topic_char) {
        Some("no topic can have this name; write one entry per topic, and use * only at the end")
    } else if !is_host(host) || address.is_some_and(|address| address != address.to_canonical()) {
        Some("the host must be an IP address or a CIDR range, and IPv4 must have its dotted form")
    } else {
        None
    };
    let applies = |operation: &Operation| {
        matches!(operation, Operation::All | Operation::TwoPhaseCommit)
            || resource.kind.operations().contains(operation)
    };
    let likely = [
        (address.is_some_and(|address| address.is_unspecified()) && !host.contains('/'))
            .then_some("no client has this address; write * for all hosts"),
        // Groups from a directory server often have lowercase attributes.
        unusual_name(user)
            .filter(|_| user != WILDCARD && (kind == "User" || !is_misspelled_subject(user))),
        unusual_name(name).filter(|_| !is_wildcard && resource.kind != ResourceType::User),
        (!operations.0.iter().any(applies))
            .then_some("this type of resource has no such operation"),
    ];
    certain
        .map(Mistake::Certain)
        .or(likely.into_iter().flatten().next().map(Mistake::Likely))
}
