//! The tiered storage service of one simulated broker. It starts jobs as the production supervisor does, and polls them in a fixed order. A crash
//! drops the jobs at their current await point.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;

use super::control::Outbox;
use super::mutation::Mutation;
use super::reader::Reader;
use super::store::StoreClient;
use super::uploader::Uploader;
use crate::replication::cluster::Cluster;
use crate::runner::count;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, NodeId};
use dohle_partition_driver::partition::Partition;
use dohle_partition_driver::partitions::retention::delete_old_segments_of;
use dohle_tiered_logic::leader::{Environment as _, Leader};
use dohle_tiered_logic::policy::LeaderView;
use dohle_tiered_logic::purge::Purge;
use dohle_tiered_logic::{TierChange, TierCommand, TierKey};

pub(super) const INTERVAL_MS: u64 = 20;

type TermId = (TierKey, LeaderEpoch);

struct Term {
    id: TermId,
    /// `None` while a round is running.
    leader: Option<Leader>,
    is_changing_head: bool,
}

enum Finished {
    Round(TermId, Leader),
    HeadChange(TermId),
    Purge(TierKey, Purge),
}

pub(super) struct Service {
    node: usize,
    store: StoreClient,
    outbox: Outbox,
    mutation: Mutation,
    /// The number of the node's crashes when this service started.
    deaths: u64,
    next_survey: u64,
    term: Option<Term>,
    /// `None` while a purge is running.
    purges: BTreeMap<TierKey, Option<Purge>>,
    jobs: Vec<LocalBoxFuture<'static, Finished>>,
}

impl Service {
    pub(super) fn new(node: usize, store: StoreClient, outbox: Outbox, mutation: Mutation) -> Self {
        Self {
            node,
            store,
            outbox,
            mutation,
            deaths: 0,
            next_survey: 0,
            term: None,
            purges: BTreeMap::new(),
            jobs: Vec::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Drops all jobs. Their requests may still take effect.
    pub(super) fn abandon_jobs(&mut self) {
        self.jobs.clear();
        self.purges.clear();
        self.term = None;
    }

    pub(super) fn step(&mut self, cluster: &Cluster) {
        let node = &cluster.nodes[self.node];
        if std::mem::replace(&mut self.deaths, node.deaths) != node.deaths {
            self.abandon_jobs();
        }
        let Some(partitions) = node.partitions().filter(|_| !cluster.is_paused(self.node)) else {
            return;
        };
        if partitions.remote_log().get().is_none() {
            let reader = Reader(self.store.0.borrow().bucket.clone());
            partitions.remote_log().set(Arc::new(reader)).unwrap();
        }
        for mut job in std::mem::take(&mut self.jobs) {
            match job.as_mut().now_or_never() {
                Some(finished) => self.on_finished(finished),
                None => self.jobs.push(job),
            }
        }
        if cluster.now < self.next_survey {
            return;
        }
        self.next_survey = cluster.now + INTERVAL_MS;
        let previous = self.term.take();
        if let Some(partition) = &node.partition {
            // Simulated segments have no producer snapshots.
            if let Some(head) = partition.tier_ahead_of_log()
                && partition.restart_after_tier(head.end(), &[])
            {
                partitions.settle_cuts(&[Arc::clone(partition)]);
                count("log restarts", 1);
            }
            // Without a tier, this applies the retention, as the maintenance thread does.
            delete_old_segments_of(partitions, partition, cluster.time());
            if let Some(view) = partition.tier_view(cluster.time()).unwrap() {
                self.lead(previous, partition, view);
            }
        }
        self.start_purges(cluster);
    }

    fn on_finished(&mut self, finished: Finished) {
        match (finished, &mut self.term) {
            (Finished::Round(id, leader), Some(term)) if term.id == id => {
                term.leader = Some(leader)
            }
            (Finished::HeadChange(id), Some(term)) if term.id == id => {
                term.is_changing_head = false
            }
            (Finished::Purge(key, purge), _) => {
                self.purges.insert(key, Some(purge));
            }
            _ => {}
        }
    }

    fn lead(&mut self, previous: Option<Term>, partition: &Arc<Partition>, view: LeaderView) {
        let (id, now) = (
            (partition.tier_key(), view.leader_epoch),
            self.store.0.borrow().clock(),
        );
        let known = previous.filter(|term| term.id == id);
        let term = self.term.insert(known.unwrap_or_else(|| Term {
            id,
            leader: Some(Leader::new(now, INTERVAL_MS as i64)),
            is_changing_head: false,
        }));
        let uploader = Uploader {
            node: self.node,
            store: self.store.clone(),
            outbox: self.outbox.clone(),
            partition: Arc::clone(partition),
            leader_epoch: view.leader_epoch,
            mutation: self.mutation,
        };
        if let Some(leader) = &mut term.leader {
            leader.on_grace(|| uploader.grace());
            assert_idle(leader, view.clone(), now);
        }
        if let Some(change) = view.metadata_change() {
            if !std::mem::replace(&mut term.is_changing_head, true) {
                self.jobs.push(Box::pin(async move {
                    // If the commit fails, a later scan of the partitions finds the same change again.
                    let _ = uploader.commit(change).await;
                    Finished::HeadChange(id)
                }));
            }
            return;
        }
        if view.must_roll() {
            partition.roll_for_upload().unwrap();
        }
        if let Some(mut leader) = term.leader.take_if(|leader| leader.is_due(&view, 0, now)) {
            self.jobs.push(Box::pin(async move {
                // The leader schedules its own retry.
                let _ = leader.run(&uploader, &view).await;
                Finished::Round(id, leader)
            }));
        }
    }

    fn start_purges(&mut self, cluster: &Cluster) {
        let (node, now) = (&cluster.nodes[self.node], self.store.0.borrow().clock());
        let image = &cluster.versions[node.applied].image;
        let is_responsible = image.is_first_active_broker(NodeId(node.id));
        self.purges
            .retain(|key, _| is_responsible && image.tier(*key).is_some());
        for (key, head) in image.tiers() {
            if !is_responsible || image.topic_by_id(key.0).is_some() {
                continue;
            }
            let slot = self
                .purges
                .entry(key)
                .or_insert_with(|| Some(Purge::new(now)));
            let Some(mut purge) = slot.take_if(|purge| purge.is_due(now)) else {
                continue;
            };
            let (store, outbox, head) = (self.store.clone(), self.outbox.clone(), Arc::clone(head));
            let (sender, skips_purge) = (self.node, self.mutation == Mutation::ForgetWithoutPurge);
            self.jobs.push(Box::pin(async move {
                if skips_purge || purge.run(&store, &head, now).await == Ok(true) {
                    let command = TierCommand {
                        key,
                        leader_epoch: LeaderEpoch::UNKNOWN,
                        change: TierChange::Forget,
                    };
                    // After a failure, the next run sends the command again.
                    let _ = outbox.send(sender, command).await;
                }
                Finished::Purge(key, purge)
            }));
        }
    }
}

/// The real supervisor skips an unchanged partition until `idle_until`, so no work may become due before then.
fn assert_idle(leader: &Leader, mut view: LeaderView, now: Tick) {
    if let Some(idle_ms) = (leader.idle_until(&view, 0, now).0 - now.0).checked_sub(1) {
        view.now.0 += idle_ms as i64;
        assert!(!leader.is_due(&view, 0, Tick(now.0 + idle_ms)), "{view:?}");
        assert!(
            !view.must_roll() && view.metadata_change().is_none(),
            "{view:?}"
        );
    }
}
