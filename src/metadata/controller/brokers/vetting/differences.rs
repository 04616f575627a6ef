//! Compares a broker with the *established* brokers: those that are registered, and are neither edge brokers nor on probation.

use std::collections::{BTreeMap, BTreeSet};

use super::{Objection, STORES};
use crate::cluster_options::dynamic;
use crate::image::{BrokerRegistration, MetadataImage};
use crate::records::{BrokerEndpoint, SecurityProtocol};
use crate::static_options::StaticOptions;
use dohle_base::config::scope::{self, Scope};
use dohle_base::types::NodeId;

/// A leader with another store cannot read a partition's history, so this applies to an established broker too.
pub(super) fn other_store(
    image: &MetadataImage,
    established: &[&BrokerRegistration],
    id: NodeId,
    own: &StaticOptions,
) -> Option<Objection> {
    STORES.into_iter().find_map(|option| {
        let others = established.iter().filter(|other| other.id != id);
        let others = others.filter_map(|other| image.static_options(other.id));
        let usual = majority(others.map(|theirs| theirs.value(option)).collect())?;
        (!usual.is_empty() && usual != own.value(option)).then(|| Objection::OtherStore {
            option,
            own: own.value(option).to_owned(),
            usual: usual.to_owned(),
        })
    })
}

/// The value of more than half of the brokers.
fn majority(mut values: Vec<&str>) -> Option<&str> {
    values.sort_unstable();
    let middle = *values.get(values.len() / 2)?;
    let count = values.iter().filter(|value| **value == middle).count();
    (count * 2 > values.len()).then_some(middle)
}

/// The uniform options that most established brokers have changed, and that `broker` does not set. Any explicit value is the operator's choice.
pub(super) fn missing_options(
    image: &MetadataImage,
    established: &[&BrokerRegistration],
    broker: &BrokerRegistration,
    own: &StaticOptions,
) -> Option<Objection> {
    let is_needed = |(name, value): &(&String, &String)| match scope::of(name) {
        Scope::Uniform(safer) => !safer.covers(scope::default(name), value),
        _ => false,
    };
    let mut counts = BTreeMap::<&str, usize>::new();
    for other in established {
        let named = image.static_options(other.id).into_iter();
        let needed = named.flat_map(|theirs| &theirs.named).filter(is_needed);
        let mut names = BTreeSet::from_iter(needed.map(|(name, _)| scope::unprefixed(name)));
        // Each broker has a rack of its own, but one without a rack ends the spread of replicas.
        names.extend((other.rack.is_some() && broker.rack.is_none()).then_some("broker.rack"));
        for name in names {
            *counts.entry(name).or_default() += 1;
        }
    }
    for name in own.named.keys() {
        counts.remove(scope::unprefixed(name));
    }
    counts.retain(|name, count| {
        *count * 2 > established.len() && dynamic(image, broker.id, name).is_none()
    });
    let names = Vec::from_iter(counts.into_keys().map(str::to_owned));
    (!names.is_empty()).then_some(Objection::LacksOptions(names))
}

/// Clients can rely on a listener only if every established broker has it at an address of its own. Any other listener serves local tools or one
/// broker, or is being added or removed. One established broker does not show which kind it has.
pub(super) fn missing_listener(
    established: &[&BrokerRegistration],
    broker: &BrokerRegistration,
) -> Option<Objection> {
    fn like<'a>(broker: &'a BrokerRegistration, wanted: &BrokerEndpoint) -> Option<(&'a str, u16)> {
        let found = broker.endpoint(&wanted.name)?;
        (found.security_protocol == wanted.security_protocol)
            .then_some((found.host.as_str(), found.port))
    }
    let first = established.first().filter(|_| established.len() > 1)?;
    let endpoint = first.endpoints.iter().find(|wanted| {
        let addresses = established.iter().filter_map(|other| like(other, wanted));
        like(broker, wanted).is_none() && BTreeSet::from_iter(addresses).len() == established.len()
    })?;
    Some(Objection::LacksListener {
        listener: endpoint.name.clone(),
        protocol: match endpoint.security_protocol {
            SecurityProtocol::Plaintext => "PLAINTEXT",
            SecurityProtocol::Ssl => "SSL",
            SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
            SecurityProtocol::SaslSsl => "SASL_SSL",
        },
    })
}
