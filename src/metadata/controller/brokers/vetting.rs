//! Decides whether the cluster may move a replica or a leadership to a broker by itself. A broker with an `Objection` is *suspect*.
//!
//! The balancer moves nothing to a suspect broker. Elections and the placement of new partitions use it as the last choice, and an operator's
//! reassignment or election ignores the objection. `MetadataImage::objection` is the only source of the verdict, and depends only on the image.
//!
//! | service record | writer | contents |
//! | --- | --- | --- |
//! | `transient.static.options` | each broker, before it registers | its static values of the scoped options (`configs/static_options.rs`) |
//! | `broker.reachability` | each witness | the brokers to which it cannot connect (`reachability.rs`) |
//! | `broker.store` | each broker that has an object store | whether it finds the tiered segments that the others find (`store.rs`) |
//! | `broker.probation` | the controller adds it, and a witness removes it | marks a broker that has registered without replicas |
//! | `removed.directories` | the controller | the log directories of unregistered brokers |
//!
//! A *witness* is an active broker that has published its options, and is not on probation. Without witnesses, no broker needs a proof of its address.
//! Edge brokers (`observer.topics`) are not judged, because they get no replicas.

mod differences;
pub mod hand_over;
pub mod objection;
pub(crate) mod probation;
pub mod reachability;
pub mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

pub use self::objection::Objection;
use self::probation::Probation;
use self::reachability::Reachability;
use crate::cluster_options::{self, ClusterOptions};
use crate::image::topic_image::PartitionState;
use crate::image::{BrokerRegistration, MetadataImage};
use crate::records::services::ServiceRecord;
use crate::records::{BrokerEndpoint, ConfigResourceType, Record};
use crate::security_image::SecurityRecord;
use crate::static_options::StaticOptions;
use dohle_base::cold::CollectMap;
use dohle_base::config::scope::{self, STORE, Scope};
use dohle_base::config::table_options::WAREHOUSE_URL;
use dohle_base::types::NodeId;

/// How a broker ranks as a partition's leader. The lowest is the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Suspicion {
    #[default]
    None,
    Suspect,
    /// No witness, or none of the partition's other replicas, can connect to the broker.
    Unreachable,
}

/// A failed attempt of `witness` to connect to `broker`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionFailure<'a> {
    pub broker: NodeId,
    pub witness: NodeId,
    pub address: &'a str,
    pub error: &'a str,
}

#[derive(Default)]
struct Verdicts {
    witnesses: BTreeSet<NodeId>,
    /// The witnesses that have a URL, by the name of its option.
    with_store: BTreeMap<&'static str, Vec<NodeId>>,
    /// By the unreachable broker, and then by the witness.
    failures: BTreeMap<NodeId, BTreeMap<NodeId, reachability::Failure>>,
    objections: BTreeMap<NodeId, Objection>,
}

/// The options whose URL must lead to the same objects on all brokers.
const STORES: [&str; 2] = [STORE, WAREHOUSE_URL];

/// The verdicts of an image and the cluster's options, computed on first use. Images share them until a record changes their inputs.
#[derive(Clone, Default)]
pub(crate) struct CachedVerdicts(Arc<(OnceLock<Verdicts>, OnceLock<ClusterOptions>)>);

impl CachedVerdicts {
    pub(crate) fn options(&self) -> &OnceLock<ClusterOptions> {
        &self.0.1
    }
}

/// The cache is derived state, so it never distinguishes two images.
impl PartialEq for CachedVerdicts {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for CachedVerdicts {}

impl fmt::Debug for CachedVerdicts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CachedVerdicts")
    }
}

/// Whether replaying the record can change a verdict.
pub(crate) fn depends_on(record: &Record) -> bool {
    const RECORDS: [&str; 3] = [
        Reachability::NAME,
        Probation::NAME,
        store::StoreReport::NAME,
    ];
    match record {
        Record::RegisterBroker(_) | Record::BrokerChange(_) | Record::UnregisterBroker(_) => true,
        Record::Security(SecurityRecord::Acl(_) | SecurityRecord::RemoveAcl(_)) => true,
        Record::Config(config) if config.resource_type == ConfigResourceType::Broker => {
            scope::of(&config.key) != Scope::Node
        }
        Record::Service(key, _) => {
            RECORDS.contains(&key.name.as_str()) || cluster_options::reads(&key.name)
        }
        _ => false,
    }
}

/// The brokers that are judged.
fn vetted(image: &MetadataImage) -> impl Iterator<Item = &BrokerRegistration> {
    let brokers = image.brokers().map(Arc::as_ref);
    brokers.filter(|broker| broker.is_active() && !broker.observes)
}

impl Verdicts {
    fn of(image: &MetadataImage) -> Self {
        let probations: BTreeMap<NodeId, Probation> = image.service_records().collect_map();
        let published: BTreeMap<NodeId, &StaticOptions> = vetted(image)
            .filter_map(|broker| Some((broker.id, image.options_of_process(broker.id)?)))
            .collect_map();
        let witnesses = published.keys().filter(|id| !probations.contains_key(id));
        let mut verdicts = Self {
            witnesses: witnesses.copied().collect(),
            ..Self::default()
        };
        for option in STORES {
            let has_url = |id: &NodeId| published.get(id).is_some_and(|own| own.has_url(option));
            let ids = verdicts.witnesses.iter().copied().filter(has_url);
            verdicts.with_store.insert(option, ids.collect());
        }
        for witness in &verdicts.witnesses {
            for (id, failure) in Reachability::current(image, *witness) {
                let failures = verdicts.failures.entry(id).or_default();
                failures.insert(*witness, failure);
            }
        }
        let established = image.brokers().filter(|broker| !broker.observes);
        let established = established.filter(|broker| !probations.contains_key(&broker.id));
        let established = Vec::from_iter(established.map(Arc::as_ref));
        for broker in vetted(image) {
            let has_other_store = || {
                differences::other_store(image, &established, broker.id, published.get(&broker.id)?)
            };
            let lacks_listener = || {
                probations.get(&broker.id)?;
                differences::missing_listener(&established, broker)
            };
            let lacks_lines = || {
                probations.get(&broker.id)?;
                let own = published.get(&broker.id)?;
                differences::missing_options(image, &established, broker, own)
            };
            let is_unproved = || verdicts.witnesses.iter().any(|id| *id != broker.id);
            let was_controller = || {
                probations.get(&broker.id)?;
                let own = published.get(&broker.id)?;
                own.is_former_controller
                    .then_some(Objection::FormerController)
            };
            let on_probation = || match probations.get(&broker.id)?.was_removed {
                true => Some(Objection::Removed),
                false => is_unproved().then_some(Objection::Unproved),
            };
            let objection = was_controller()
                .or_else(|| verdicts.unreachable(broker.id))
                .or_else(|| verdicts.shared_address(image, broker, &probations))
                .or_else(has_other_store)
                .or_else(lacks_listener)
                .or_else(|| store::failure(image, broker.id).map(Objection::Store))
                .or_else(lacks_lines)
                .or_else(on_probation);
            verdicts
                .objections
                .extend(objection.map(|objection| (broker.id, objection)));
        }
        verdicts
    }

    /// One witness that can connect proves the address.
    fn unreachable(&self, id: NodeId) -> Option<Objection> {
        let failures = self.failures.get(&id)?;
        let mut others = self.witnesses.iter().filter(|witness| **witness != id);
        let (witness, failure) = failures.first_key_value()?;
        others
            .all(|witness| failures.contains_key(witness))
            .then(|| Objection::Unreachable {
                witness: *witness,
                address: failure.address.clone(),
                error: failure.error.clone(),
            })
    }

    /// The only check of a client listener's address, which brokers may be unable to reach from their own network.
    ///
    /// A listener is exempt if the other brokers share addresses on it too, as they do on one for local tools. A broker on probation, or one that
    /// is unreachable, takes the blame alone. Otherwise, both brokers are suspect, because nothing shows which of them owns the address.
    fn shared_address(
        &self,
        image: &MetadataImage,
        broker: &BrokerRegistration,
        probations: &BTreeMap<NodeId, Probation>,
    ) -> Option<Objection> {
        fn address(endpoint: &BrokerEndpoint) -> (&str, u16) {
            (&endpoint.host, endpoint.port)
        }
        let is_established = |id: NodeId| !probations.contains_key(&id);
        broker.endpoints.iter().find_map(|own| {
            let others = || {
                let others = vetted(image).filter(|other| other.id != broker.id);
                others.filter_map(|other| Some((other.id, address(other.endpoint(&own.name)?))))
            };
            let (other, _) = others().find(|(id, theirs)| {
                *theirs == address(own)
                    && (is_established(*id) || !is_established(broker.id))
                    && self.unreachable(*id).is_none()
            })?;
            let mut distinct = BTreeSet::new();
            let are_distinct = others()
                .filter(|(id, _)| is_established(*id))
                .all(|(_, theirs)| distinct.insert(theirs));
            (are_distinct && distinct.len() > 1).then(|| Objection::SharedAddress {
                other,
                listener: own.name.clone(),
                address: reachability::address(own),
            })
        })
    }
}

impl MetadataImage {
    fn verdicts(&self) -> &Verdicts {
        self.verdicts.0.0.get_or_init(|| Verdicts::of(self))
    }

    /// Why the cluster must not move a replica or a leadership to this broker by itself. An inactive broker has no objection.
    pub fn objection(&self, id: NodeId) -> Option<&Objection> {
        self.verdicts().objections.get(&id)
    }

    pub fn is_suspect(&self, id: NodeId) -> bool {
        self.objection(id).is_some()
    }

    /// Whether the balancer may choose this broker.
    pub fn is_proved(&self, id: NodeId) -> bool {
        self.is_active(id) && !self.is_suspect(id)
    }

    /// The objections that need an operator. A missing proof is omitted, because it ends within seconds, or becomes another objection.
    pub fn lasting_objections(&self) -> impl Iterator<Item = (NodeId, &Objection)> {
        let all = self.verdicts().objections.iter();
        all.map(|(id, objection)| (*id, objection))
            .filter(|(_, objection)| **objection != Objection::Unproved)
    }

    /// Whether this broker's reports about other brokers count.
    pub fn is_witness(&self, id: NodeId) -> bool {
        self.verdicts().witnesses.contains(&id)
    }

    /// The other witnesses that have a URL in `option`. One whose store is suspect counts only if that of `me` is too, as both are if the only two
    /// brokers have different URLs.
    pub fn store_witnesses(
        &self,
        me: NodeId,
        option: &'static str,
    ) -> impl Iterator<Item = NodeId> {
        let has_suspect_store = move |id| match self.objection(id) {
            Some(Objection::Store(_)) => option == STORE,
            objection => objection.is_some_and(|own| own.names(option)),
        };
        let all = self.verdicts().with_store.get(option).into_iter().flatten();
        all.copied()
            .filter(move |id| *id != me && (has_suspect_store(me) || !has_suspect_store(*id)))
    }

    /// The witnesses' reports that they cannot connect to this broker's current process.
    pub fn connection_failures(
        &self,
        broker: NodeId,
    ) -> impl Iterator<Item = ConnectionFailure<'_>> {
        let failures = self.verdicts().failures.get(&broker).into_iter().flatten();
        failures.map(move |(witness, failure)| ConnectionFailure {
            broker,
            witness: *witness,
            address: &failure.address,
            error: &failure.error,
        })
    }

    pub fn suspicion(&self, state: &PartitionState, id: NodeId) -> Suspicion {
        let verdicts = self.verdicts();
        let is_cut_off = verdicts.failures.get(&id).is_some_and(|failures| {
            let others = state.replicas.iter().filter(|other| **other != id);
            let mut followers = others.filter(|other| self.is_active(**other)).peekable();
            followers.peek().is_some() && followers.all(|other| failures.contains_key(other))
        });
        match verdicts.objections.get(&id) {
            _ if is_cut_off => Suspicion::Unreachable,
            Some(Objection::Unreachable { .. }) => Suspicion::Unreachable,
            Some(_) => Suspicion::Suspect,
            None => Suspicion::None,
        }
    }
}

#[cfg(test)]
mod tests;
