//! Compares how clients connect to a new broker, and what they may do there, with the established brokers.
//!
//! An established broker is never judged, and no value is imposed. An objection ends once the broker or the others have changed.

use std::collections::BTreeSet;

use super::Objection;
use super::options::{self, Demand, Harm, Rule, Values, items, joined, majority};
use super::retention::Electorate;
use crate::image::{BrokerRegistration, MetadataImage};
use crate::records::{BrokerEndpoint, SecurityProtocol};

/// A security option in which a new broker differs from most established brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    pub option: String,
    pub own: String,
    /// The value that ends the difference.
    pub wanted: String,
}

/// `values` is `None` for a broker of an earlier release.
pub(super) fn objection(
    image: &MetadataImage,
    electorate: &Electorate,
    broker: &BrokerRegistration,
    values: Option<&Values>,
) -> Option<Objection> {
    if let Some(endpoint) = missing_listener(image, electorate, broker) {
        return Some(Objection::LacksListener {
            listener: endpoint.name.clone(),
            protocol: match endpoint.security_protocol {
                SecurityProtocol::Plaintext => "PLAINTEXT",
                SecurityProtocol::Ssl => "SSL",
                SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
                SecurityProtocol::SaslSsl => "SASL_SSL",
            },
        });
    }
    let statics = values?.iter();
    let statics =
        statics.filter(|(option, _)| options::dynamic(image, broker.id, option).is_none());
    let mismatches =
        Vec::from_iter(statics.filter_map(|(option, own)| {
            mismatch(option, own, electorate.votes(option, broker.id))
        }));
    (!mismatches.is_empty()).then_some(Objection::Access(mismatches))
}

/// Clients can rely on a listener only if every established broker has it at an address of its own. Any other listener serves local tools or one
/// broker, or is being added or removed. One established broker does not show which kind it has.
fn missing_listener<'a>(
    image: &'a MetadataImage,
    electorate: &Electorate,
    broker: &BrokerRegistration,
) -> Option<&'a BrokerEndpoint> {
    fn like<'a>(broker: &'a BrokerRegistration, wanted: &BrokerEndpoint) -> Option<(&'a str, u16)> {
        let found = broker.endpoint(&wanted.name)?;
        (found.security_protocol == wanted.security_protocol)
            .then_some((found.host.as_str(), found.port))
    }
    let established = Vec::from_iter(electorate.ids().filter_map(|id| image.broker(id)));
    let first = *established.first().filter(|_| established.len() > 1)?;
    first.endpoints.iter().find(|wanted| {
        let addresses = established.iter().filter_map(|other| like(other, wanted));
        like(broker, wanted).is_none() && BTreeSet::from_iter(addresses).len() == established.len()
    })
}

fn mismatch(option: &str, own: &str, others: Vec<&str>) -> Option<Mismatch> {
    let Rule(_, _, demand) = options::rule(option).filter(|rule| rule.1 == Harm::ChangesAccess)?;
    let wanted = match demand {
        Demand::Includes(separator) => {
            let lists = Vec::from_iter(others.iter().map(|list| items(list, separator)));
            let mut wanted = items(own, separator);
            for item in lists.iter().flatten() {
                if lists.iter().filter(|list| list.contains(item)).count() * 2 > lists.len() {
                    wanted.insert(*item);
                }
            }
            joined(wanted, separator)
        }
        Demand::Same | Demand::AtLeast => {
            let usual = majority(others).filter(|usual| !usual.is_empty())?;
            usual.to_owned()
        }
    };
    (wanted != own).then(|| Mismatch {
        option: option.to_owned(),
        own: own.to_owned(),
        wanted,
    })
}
