//! The state of a run, its clock, and its faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use super::checks::History;
use super::clients::Clients;
use super::cluster::{Log, Offsets, Source, partitions};
use super::mutation::Mutation;
use super::operator::Plan;
use super::tasks::Broker;
use crate::chance::Chance;
use crate::runner::trace;
use dohle_base::types::{NodeId, TopicPartition};
use dohle_controller::command::{ChangeBroker, Command, Reply};
use dohle_controller::image::MetadataImage;
use dohle_controller::links::{LinkCommand, MirrorState};
use dohle_controller::{PartitionState, testing};

pub(super) const LINK: &str = "old";
const TICK_MS: u64 = 100;
/// When the operator stops acting, when the faults that are active at that moment end, and when the run ends.
const PHASES_MS: [u64; 3] = [50_000, 60_000, 75_000];

/// The features of a run. Rare sequences of steps need runs in which little else happens.
#[derive(Debug, Clone, Copy)]
pub(super) struct Profile {
    /// Faults per thousand ticks.
    pub(super) faults: u64,
    /// Operator actions per thousand that ignore the manual's order.
    pub(super) disorder: u64,
    /// The source's producers stop at this time.
    pub(super) source_writes_until: u64,
    /// Whether the source's producers also write to topics that are promoted or being promoted.
    pub(super) has_stray_producers: bool,
    /// Local transactions abort until the link has been created again.
    pub(super) aborts_first_attempt: bool,
    pub(super) plan: Plan,
    pub(super) has_large_records: bool,
    pub(super) has_hidden_group: bool,
    pub(super) has_unclean_elections: bool,
    /// The number of offsets that fit into one batch of the local `__consumer_offsets`.
    pub(super) max_commit_offsets: usize,
}

impl Profile {
    fn new(chance: &mut Chance) -> Self {
        Self {
            faults: chance.pick(&[0, 15, 60]).unwrap(),
            disorder: chance.pick(&[0, 300, 1000]).unwrap(),
            source_writes_until: chance.pick(&[3_000, u64::MAX, u64::MAX]).unwrap(),
            has_stray_producers: chance.permille(400),
            aborts_first_attempt: chance.permille(300),
            has_large_records: chance.permille(300),
            has_hidden_group: chance.permille(300),
            has_unclean_elections: chance.permille(150),
            max_commit_offsets: chance.pick(&[1, usize::MAX]).unwrap(),
            plan: match chance.below(1000) {
                0..200 => Plan::Abandon,
                200..350 => Plan::PromoteGroups,
                _ => Plan::Migrate,
            },
        }
    }
}

pub(super) struct World {
    pub(super) chance: Chance,
    pub(super) mutation: Mutation,
    pub(super) profile: Profile,
    pub(super) now: u64,
    pub(super) source: Source,
    pub(super) image: MetadataImage,
    /// Only the leader's copy of each log is modeled. Records above the high watermark are lost when that leader fails.
    pub(super) logs: BTreeMap<TopicPartition, Log>,
    pub(super) offsets: Offsets,
    /// The local groups that have members.
    pub(super) active: BTreeSet<&'static str>,
    /// The certificate authority in the link's trust store.
    pub(super) trusted: u32,
    pub(super) brokers: BTreeMap<NodeId, Broker>,
    pub(super) clients: Clients,
    pub(super) history: History,
    fenced: Option<NodeId>,
}

impl World {
    pub(super) fn new(seed: u64, mutation: Mutation) -> Self {
        let mut chance = Chance::new(seed);
        let mut image = testing::cluster_of(&[(1, None), (2, None), (3, None)]);
        let brokers = (1..=3).map(|id| (NodeId(id), Broker::new(NodeId(id))));
        Self {
            profile: Profile::new(&mut chance),
            chance,
            mutation,
            now: 0,
            source: Source::new(),
            clients: Clients::new(&mut image),
            image,
            logs: BTreeMap::new(),
            offsets: Offsets::new(),
            active: BTreeSet::new(),
            trusted: 0,
            brokers: brokers.collect(),
            history: History::default(),
            fenced: None,
        }
    }

    pub(super) fn run(&mut self) -> Result<(), String> {
        let [operated, disturbed, end] = PHASES_MS;
        while self.now < end {
            self.now += TICK_MS;
            if self.now < operated {
                self.inject_fault();
                self.operate();
                self.run_consumers();
            }
            if self.now < disturbed {
                self.run_producers(self.now < operated)?;
            } else if self.now == disturbed {
                self.end_faults();
            }
            self.maintain_logs();
            self.run_brokers()?;
            self.check_invariants()?;
        }
        self.check_outcome()
    }

    pub(super) fn log_event(&self, event: impl Display) {
        trace(self.now, || event.to_string());
    }

    pub(super) fn submit(&mut self, command: LinkCommand) -> Result<(), String> {
        self.log_event(format_args!("{command:?}"));
        let Reply::Done(result) = testing::run(&mut self.image, Command::Link(command)) else {
            unreachable!("link commands reply with Done");
        };
        self.log_event(format_args!("  {result:?}"));
        for partition in partitions() {
            if self.state(&partition).is_some() {
                self.logs.entry(partition).or_default();
            }
        }
        result.map_err(|error| error.to_string())
    }

    pub(super) fn state(&self, partition: &TopicPartition) -> Option<&PartitionState> {
        self.image.partition(&partition.topic, partition.partition)
    }

    pub(super) fn leader(&self, partition: &TopicPartition) -> Option<NodeId> {
        let leader = self.state(partition)?.leader;
        (leader != NodeId::NONE).then_some(leader)
    }

    pub(super) fn is_mirrored(&self, partition: &TopicPartition) -> bool {
        self.state(partition).is_some_and(|it| it.is_mirrored())
    }

    pub(super) fn mirror_state(&self, topic: &str) -> Option<MirrorState> {
        Some(self.image.links().topic(topic)?.state)
    }

    pub(super) fn pick_partition(&mut self) -> TopicPartition {
        let mut all = partitions();
        all.swap_remove(self.chance.below(all.len() as u64) as usize)
    }

    /// The leader of a promoted partition whose last copied records or abort markers are not replicated yet.
    fn sealing_leader(&self) -> Option<NodeId> {
        let mut logs = self.logs.iter();
        let (partition, _) = logs.find(|(partition, log)| {
            log.high_watermark < log.end() && !self.is_mirrored(partition)
        })?;
        self.leader(partition)
    }

    fn inject_fault(&mut self) {
        if let Some(leader) = self.sealing_leader()
            && self.fenced.is_none()
            && self.profile.faults > 0
            && self.chance.permille(500)
        {
            self.history.disturbed_at = self.now;
            self.history.count("leader killed while sealing");
            return self.toggle_broker(leader);
        }
        // Faults are most harmful right after an operator's step.
        let is_fresh = self.now <= self.history.operated_at + 2 * TICK_MS;
        let factor = if is_fresh { 6 } else { 1 };
        if !self.chance.permille(self.profile.faults * factor) {
            return;
        }
        self.history.disturbed_at = self.now;
        let partition = self.pick_partition();
        let choice = self.chance.below(12);
        match choice {
            0..=2 => {
                let id = NodeId(self.chance.between(1, 3) as i32);
                self.toggle_broker(id);
            }
            3 => self.source.is_down = true,
            4 | 5 => (self.source.is_down, self.trusted) = (false, self.source.authority),
            6 => self.source.authority += u32::from(self.chance.permille(400)),
            7 => self.source.throttle_ms = self.chance.pick(&[0, 4_000]).unwrap(),
            8 => {
                let log = self.source.logs.get_mut(&partition).unwrap();
                log.start = self.chance.between(log.start as u64, log.end() as u64) as i64;
            }
            _ => self.elect_source_leader(&partition),
        }
        self.log_event(format_args!("fault {choice} ({partition})"));
    }

    fn elect_source_leader(&mut self, partition: &TopicPartition) {
        *self.source.epochs.get_mut(partition).unwrap() += 1;
        if self.profile.has_unclean_elections && self.is_mirrored(partition) {
            let log = self.source.logs.get_mut(partition).unwrap();
            log.truncate((log.end() - 2).max(log.start));
            self.history.truncated.insert(partition.topic.to_string());
        }
    }

    /// Restarts the broker that is down. If there is none, kills `victim`.
    fn toggle_broker(&mut self, victim: NodeId) {
        let restarted = self.fenced.take();
        let id = restarted.unwrap_or(victim);
        if restarted.is_some() {
            self.brokers.insert(id, Broker::new(id));
        } else {
            self.fenced = Some(id);
            self.brokers.remove(&id);
            for partition in partitions() {
                if self.leader(&partition) == Some(id) {
                    let log = self.logs.get_mut(&partition).unwrap();
                    log.truncate(log.high_watermark);
                }
            }
        }
        let change = ChangeBroker::set_fenced(
            id,
            self.image.broker(id).unwrap().epoch,
            restarted.is_none(),
        );
        let reply = testing::run(&mut self.image, Command::ChangeBroker(change));
        assert_eq!(reply, Reply::ChangeBroker(Ok(())));
        self.log_event(format_args!("fenced: {:?}", self.fenced));
    }

    fn end_faults(&mut self) {
        self.history.disturbed_at = self.now;
        if let Some(id) = self.fenced {
            self.toggle_broker(id);
        }
        (self.source.is_down, self.source.throttle_ms) = (false, 0);
        self.trusted = self.source.authority;
        self.stop_clients();
        self.log_event("faults end");
    }
}
