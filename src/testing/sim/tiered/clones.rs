//! Simulates a cluster and its clone that share one object store, with the production `Guard` and controller. Brokers crash, reboot and apply the
//! metadata late, and the clone may take over the bucket. Instead of segments, the brokers write probe objects whenever their `Guard` permits a
//! write.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;

use super::store::{Store, StoreClient};
use crate::chance::Chance;
use crate::runner::{Simulation, soak_and_replay};
use dohle_base::state_machine::{Now, Tick};
use dohle_base::types::{NodeId, TimestampMs};
use dohle_controller::MetadataImage;
use dohle_controller::command::Reply;
use dohle_controller::testing::{cluster_of, commit, registration, restarted, run};
use dohle_controller::tiers::cluster_directory;
use dohle_tiered_logic::TierError;
use dohle_tiered_logic::objects::Objects;
use dohle_tiered_logic::ownership::claims::{ClaimBody, Owner};
use dohle_tiered_logic::ownership::{
    Access, DiskIdentity, Environment, Guard, Ownership, OwnershipCommand, Refusal, View,
};

const INTERVAL_MS: u64 = 2_000;
const STEP_MS: u64 = 25;
/// Enough for a cluster whose brokers have all rebooted to write again.
const SETTLE_MS: u64 = 8 * INTERVAL_MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Mutation {
    #[default]
    None,
    /// A clone mistakes its first start for a restart, and does not first watch the bucket for another cluster's claims.
    CloneHasSameMount,
    /// Brokers do not see the claims of others.
    ListNoClaims,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CloneKind {
    VolumeSnapshot,
    CopiedFiles,
    Standalone,
}

#[derive(Default)]
struct Shared {
    image: RefCell<MetadataImage>,
    /// The number of puts and deletes, including those of claims.
    changes: Cell<u64>,
    /// When the first and the last permitted probe were requested.
    probes: Cell<Option<(Tick, Tick)>>,
}

struct Process {
    node: NodeId,
    disk: DiskIdentity,
    cluster: Rc<Shared>,
    applied: RefCell<MetadataImage>,
    access: Cell<Access>,
    store: StoreClient,
    mutation: Mutation,
}

impl Process {
    fn permille(&self, times: u64) -> bool {
        self.store.0.borrow_mut().chance.permille(times)
    }

    fn catch_up(&self) {
        self.applied.replace(self.cluster.image.borrow().clone());
    }

    /// Models the tiered storage service's gate, which runs the `Guard` checks that permit writes to the bucket.
    async fn run(self: Rc<Self>, is_busy: bool) {
        let mut guard = Guard::default();
        loop {
            let (checked_at, has_probe) = (self.now().tick, is_busy && self.permille(100));
            let has_expired = matches!(guard.access(), Access::Owner(until) if until < checked_at);
            if self.with_view(|view| guard.is_due(view, checked_at)) || has_probe && has_expired {
                // The guard schedules its own retry.
                let _ = guard.check(&*self).await;
                self.access.set(guard.access());
            }
            if has_probe && matches!(guard.access(), Access::Owner(until) if checked_at <= until) {
                let (first, last) = self
                    .cluster
                    .probes
                    .get()
                    .unwrap_or((checked_at, checked_at));
                self.cluster.probes.set(Some((first, last.max(checked_at))));
                let _ = self.put("probe", Bytes::new()).await;
            }
            next_step().await;
        }
    }
}

async fn next_step() {
    let mut is_ready = false;
    std::future::poll_fn(|_| match std::mem::replace(&mut is_ready, true) {
        true => std::task::Poll::Ready(()),
        false => std::task::Poll::Pending,
    })
    .await;
}

impl Objects for Process {
    async fn put(&self, key: &str, data: Bytes) -> Result<(), TierError> {
        self.cluster.changes.update(|count| count + 1);
        self.store.put(key, data).await
    }

    async fn get(&self, key: &str) -> Result<Bytes, TierError> {
        self.store.get(key).await
    }

    async fn list(
        &self,
        directory: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<String>, TierError> {
        match self.mutation {
            Mutation::ListNoClaims => Ok(Vec::new()),
            _ => self.store.list(directory, after, limit).await,
        }
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), TierError> {
        self.cluster.changes.update(|count| count + 1);
        self.store.delete(keys).await
    }
}

impl Environment for Process {
    fn random(&self) -> u64 {
        self.store.0.borrow_mut().chance.next()
    }

    fn now(&self) -> Now {
        let tick = self.store.0.borrow().clock();
        let wall = TimestampMs(tick.0 as i64);
        Now { wall, tick }
    }

    fn with_view<T>(&self, read: impl FnOnce(View<'_>) -> T) -> T {
        read(View {
            image: &self.applied.borrow(),
            node: self.node,
            disk: self.disk,
            interval_ms: INTERVAL_MS as i64,
        })
    }

    async fn commit(&self, command: OwnershipCommand) -> Result<(), Refusal> {
        next_step().await;
        let is_calm = self.store.0.borrow().is_calm;
        if !is_calm && self.permille(20) {
            return Err(Refusal::Unavailable);
        }
        let reply = run(&mut self.cluster.image.borrow_mut(), command.to_command());
        next_step().await;
        if !is_calm && self.permille(20) {
            return Err(Refusal::Unavailable);
        }
        self.catch_up();
        match reply {
            Reply::Done(Ok(())) => Ok(()),
            _ => Err(Refusal::Conflict),
        }
    }
}

type Broker = (Rc<Process>, LocalBoxFuture<'static, ()>);

struct Cluster {
    shared: Rc<Shared>,
    brokers: Vec<Broker>,
}

impl Cluster {
    fn accesses(&self) -> Vec<Access> {
        let brokers = self.brokers.iter();
        brokers.map(|(one, _)| one.access.get()).collect()
    }

    fn is_owner(&self) -> bool {
        let accesses = self.accesses();
        accesses
            .iter()
            .all(|access| matches!(access, Access::Owner(_)))
    }

    fn read_only_brokers(&self) -> usize {
        let accesses = self.accesses().into_iter();
        let read_only = accesses.filter(|access| matches!(access, Access::ReadOnly(_)));
        read_only.count()
    }
}

struct World {
    chance: Chance,
    store: StoreClient,
    now: u64,
    mutation: Mutation,
    is_busy: bool,
    /// The original cluster, and later also its clone.
    clusters: Vec<Cluster>,
    is_handed_over: bool,
}

impl World {
    fn start(&self, cluster: &Rc<Shared>, node: NodeId, disk: DiskIdentity) -> Broker {
        let directories = registration(node.0, None).directories;
        restarted(&mut cluster.image.borrow_mut(), node.0, directories);
        let process = Rc::new(Process {
            node,
            disk,
            cluster: Rc::clone(cluster),
            applied: cluster.image.clone(),
            access: Cell::default(),
            store: self.store.clone(),
            mutation: self.mutation,
        });
        (Rc::clone(&process), process.run(self.is_busy).boxed_local())
    }

    fn add_cluster(&mut self, image: MetadataImage, disks: Vec<DiskIdentity>) {
        let shared = Rc::new(Shared::default());
        shared.image.replace(image);
        let nodes = disks.into_iter().zip(1..);
        let brokers = nodes.map(|(disk, id)| self.start(&shared, NodeId(id), disk));
        let brokers = brokers.collect();
        self.clusters.push(Cluster { shared, brokers });
    }

    fn restart(&mut self, cluster: usize, at: usize, is_reboot: bool) {
        let old = &self.clusters[cluster].brokers[at].0;
        let (shared, node, mut disk) = (Rc::clone(&old.cluster), old.node, old.disk);
        if is_reboot {
            disk.mount = Some(self.chance.next());
        }
        self.clusters[cluster].brokers[at] = self.start(&shared, node, disk);
    }

    fn disturb(&mut self, may_reboot: bool) {
        let cluster = self.chance.below(self.clusters.len() as u64) as usize;
        let count = self.clusters[cluster].brokers.len();
        let at = self.chance.below(count as u64) as usize;
        match self.chance.below(1_000) {
            0..=3 => self.restart(cluster, at, false),
            4 if may_reboot => self.restart(cluster, at, true),
            5 if may_reboot => (0..count).for_each(|at| self.restart(cluster, at, true)),
            6 => self.store.0.borrow_mut().down_until = self.now + self.chance.below(SETTLE_MS),
            _ => {}
        }
    }

    /// `may_reboot` is `None` for a run without faults.
    fn run(&mut self, ms: u64, may_reboot: Option<bool>) -> Result<(), String> {
        self.store.0.borrow_mut().is_calm = may_reboot.is_none();
        for _ in 0..ms / STEP_MS {
            self.now += STEP_MS;
            may_reboot.into_iter().for_each(|may| self.disturb(may));
            self.store.0.borrow_mut().advance(self.now);
            for (process, task) in self
                .clusters
                .iter_mut()
                .flat_map(|cluster| &mut cluster.brokers)
            {
                if self.chance.permille(200) {
                    process.catch_up();
                }
                task.as_mut().now_or_never();
            }
            self.check()?;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let (original, clone) = (&self.clusters[0], self.clusters.get(1));
        let probes = |cluster: &Cluster| cluster.shared.probes.get();
        if self.is_handed_over {
            return match probes(original).zip(clone.and_then(probes)) {
                Some(((_, last), (first, _))) if last >= first => {
                    Err("the former owner still writes".into())
                }
                _ => Ok(()),
            };
        }
        if clone.is_some_and(|clone| clone.shared.changes.get() > 0) {
            return Err("the clone changed the bucket".into());
        }
        match original.read_only_brokers() {
            0 => Ok(()),
            _ => Err(format!("the owner is read-only: {:?}", original.accesses())),
        }
    }

    /// Stops the faults. The cluster `owner` must then write to the bucket, and all other brokers must know that they may not write.
    fn settle(&mut self, owner: usize) -> Result<(), String> {
        self.run(SETTLE_MS, None)?;
        for (at, cluster) in self.clusters.iter().enumerate() {
            let is_read_only = cluster.read_only_brokers() == cluster.brokers.len();
            if at == owner && !cluster.is_owner() || at != owner && !is_read_only {
                return Err(format!("cluster {at} is stuck: {:?}", cluster.accesses()));
            }
        }
        Ok(())
    }

    fn start_clone(&mut self, mut image: MetadataImage, kind: CloneKind) {
        if kind == CloneKind::Standalone {
            let held = Ownership {
                is_held: true,
                ..image.ownership().clone()
            };
            commit(&mut image, &[held.record()]);
        }
        let originals = self.clusters[0].brokers.iter();
        let mut disks: Vec<DiskIdentity> = originals.map(|(one, _)| one.disk).collect();
        for disk in &mut disks {
            if self.mutation != Mutation::CloneHasSameMount {
                disk.mount = Some(self.chance.next());
            }
            if kind == CloneKind::CopiedFiles {
                disk.created = Some(self.chance.next());
            }
        }
        self.add_cluster(image, disks);
    }

    /// Models `dohle bucket take-over --force`.
    fn take_over(&mut self) {
        let process = Rc::clone(&self.clusters[1].brokers[0].0);
        process.catch_up();
        let bucket = self.store.0.borrow().bucket.clone();
        let cluster = cluster_directory(&process.applied.borrow());
        let owner = Owner::load(&bucket, &cluster, Default::default()).now_or_never();
        let (owner, token) = (owner.unwrap().unwrap(), self.chance.next());
        let new = process.with_view(|view| view.take_over(&owner, view.image.applied(), token));
        commit(&mut process.cluster.image.borrow_mut(), &[new.record()]);
        let body = ClaimBody {
            time: process.now().wall,
            interval_ms: new.interval_ms,
            successors: Default::default(),
            backup_term: 0,
        };
        let stored = body.store(&bucket, &cluster, new.claim.unwrap());
        stored.now_or_never().unwrap().unwrap();
        self.is_handed_over = true;
    }
}

fn simulate(seed: u64, mutation: Mutation) -> Result<(), String> {
    let mut chance = Chance::new(seed);
    let store = Store::new(Chance::new(chance.next()));
    let (count, is_busy) = (chance.between(1, 3), chance.permille(600));
    let mut world = World {
        chance,
        store: StoreClient(Rc::new(RefCell::new(store))),
        now: 0,
        mutation,
        is_busy,
        clusters: Vec::new(),
        is_handed_over: false,
    };
    let brokers: Vec<_> = (1..=count as i32).map(|id| (id, None)).collect();
    let disk = |id| DiskIdentity {
        created: Some(id),
        mount: Some(id),
    };
    world.add_cluster(cluster_of(&brokers), (1..=count).map(disk).collect());
    world.run(SETTLE_MS, None)?;
    world.run(10 * INTERVAL_MS, Some(true))?;
    world.settle(0)?;

    let snapshot = world.clusters[0].shared.image.borrow().clone();
    let age_ms = world.chance.pick(&[0, INTERVAL_MS, SETTLE_MS]).unwrap();
    world.run(age_ms, Some(false))?;
    let kinds = [
        CloneKind::VolumeSnapshot,
        CloneKind::CopiedFiles,
        CloneKind::Standalone,
    ];
    let kind = world.chance.pick(&kinds).unwrap();
    world.start_clone(snapshot, kind);
    // The original cluster writes no claims while it reboots, so a clone newly started from a volume snapshot could not detect it.
    world.run(SETTLE_MS, Some(kind != CloneKind::VolumeSnapshot))?;
    world.settle(0)?;
    world.run(SETTLE_MS, Some(true))?;
    world.settle(0)?;

    world.take_over();
    world.run(SETTLE_MS, Some(true))?;
    world.settle(1)
}

static SIMULATION: Simulation<Mutation> = Simulation::new(&simulate);
soak_and_replay!(SIMULATION);

#[test]
fn a_clone_changes_nothing_until_it_takes_the_bucket_over() {
    SIMULATION.cover(0..40, &[]);
}

#[test]
fn a_clone_that_does_not_watch_the_bucket_is_detected() {
    let problem = "the clone changed the bucket";
    SIMULATION.detect(&[(Mutation::CloneHasSameMount, 4, problem)]);
}

#[test]
fn brokers_that_see_no_claims_are_detected() {
    SIMULATION.detect(&[(Mutation::ListNoClaims, 3, "is stuck")]);
}
