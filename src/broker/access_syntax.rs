//! The notation of ACLs and quotas, shared by the `declared.*` options and the command line.

use std::str::FromStr;

use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal(pub String);

impl FromStr for Principal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            Some((kind, name)) if !kind.is_empty() && !name.is_empty() => Ok(Self(text.to_owned())),
            _ => Err(format!("expected User:{text}")),
        }
    }
}

/// A comma-separated list of operations in one argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operations(pub Vec<Operation>);

impl FromStr for Operations {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let operations = text.split(',').map(parse_operation);
        operations.collect::<Result<_, _>>().map(Self)
    }
}

pub fn parse_operation(text: &str) -> Result<Operation, String> {
    let wanted = text.trim().replace('-', "_");
    let mut all = (0..=i8::MAX).filter_map(Operation::from_code);
    all.find(|operation| operation.name().eq_ignore_ascii_case(&wanted))
        .ok_or_else(|| {
            let all = (0..=i8::MAX).filter_map(Operation::from_code);
            let names: Vec<String> = all.map(|variant| variant.name().to_lowercase()).collect();
            format!("unknown operation; expected one of: {}", names.join(", "))
        })
}

/// The resources that a rule applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    pub kind: ResourceType,
    pub name: String,
    pub is_prefix: bool,
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, name) = text.split_once('/').unwrap_or((text, CLUSTER));
        let wanted = kind.replace('-', "_");
        let mut all = (0..=i8::MAX).filter_map(ResourceType::from_code);
        let kind = all.find(|kind| kind.name().eq_ignore_ascii_case(&wanted));
        let has_name = text.contains('/') || kind == Some(ResourceType::Cluster);
        let kind = kind.filter(|_| has_name && !name.is_empty());
        let kind = kind.ok_or(
            "expected topic/NAME, group/NAME, transactional-id/NAME, user/NAME, delegation-token/NAME or cluster",
        )?;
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
pub fn parse_quota_name(text: &str) -> Result<&'static str, String> {
    let mut names = QUOTA_NAMES.iter();
    let found = names.find(|(ours, kafkas)| [ours, kafkas].contains(&&text));
    found.map(|(_, kafkas)| *kafkas).ok_or_else(|| {
        let names: Vec<&str> = QUOTA_NAMES.iter().map(|(ours, _)| *ours).collect();
        format!("unknown quota; expected one of: {}", names.join(", "))
    })
}
