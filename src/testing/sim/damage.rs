//! The storage fault model of the ensemble: flipped bits, zeroed blocks, and truncated, missing, stale or unreadable files. All other faults continue
//! meanwhile. The next node is damaged only after the previous one has resynchronized.
//!
//! Some runs instead restore a whole disk from an old copy, so that an epoch is used twice. Committed changes are then lost, whatever the nodes do.
//! Such a run checks only that all nodes end with the same state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::app::App;
use crate::chance::Chance;
use crate::disk::{CrashOutcome, new_disk};
use crate::history::{Property, Violation, violated};
use crate::plan::{Fault, InitialCluster, Plan};
use crate::run::Run;
use crate::runner::{Simulation, count, soak_and_replay};
use crate::server::DIR;
use crate::world::{Event, World};
use dohle_base::disk::crash::CrashStorage;
use dohle_base::disk::storage::{Storage, write_atomically};
use dohle_base::types::{NodeId, Zxid};
use dohle_zab::mutation::Mutation;
use dohle_zab_log::inspection::inspect;
use dohle_zab_log::repair::{Source, repair};

/// Mutations and the seeds that detect them, in the same format as in `mutations`.
pub(crate) const FOUND: &[(Mutation, i32, u64)] = &[
    (Mutation::ExtentUnchecked, 3, 110),
    (Mutation::TornTailTrusted, 3, 157),
    (Mutation::DamagedHistoryVotes, 3, 57),
    (Mutation::DamageRefused, 3, 18),
    (Mutation::ChecksumsIgnored, 3, 50),
];

const BLOCK_BYTES: usize = 512;

type Files = BTreeMap<PathBuf, Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    FlippedBit,
    /// A flipped bit in the last batch, after a power failure has reverted the extent file to an earlier log end.
    FlippedTail,
    ZeroedBlock,
    Truncated,
    Missing,
    Outdated,
    Unreadable,
}

const DAMAGES: [Damage; 7] = [
    Damage::FlippedBit,
    Damage::FlippedTail,
    Damage::ZeroedBlock,
    Damage::Truncated,
    Damage::Missing,
    Damage::Outdated,
    Damage::Unreadable,
];

#[derive(Debug, Default)]
pub(crate) struct Damages {
    /// Whether the run restores a whole disk from an old copy instead of damaging files.
    forks: bool,
    /// Whether a disk has been restored from an old copy.
    pub(crate) is_forked: bool,
    /// The node that was damaged last.
    victim: Option<NodeId>,
    /// Each node's files at some earlier time.
    copies: BTreeMap<NodeId, Files>,
}

impl World {
    pub(crate) fn with_damage(run: Run, mut chance: Chance) -> Self {
        // A lost disk would be a second fault, and a node without other voters cannot resynchronize.
        let mut plan =
            Plan::new(run.voters, &mut chance).without(&[Fault::Wipe, Fault::Reconfigure]);
        let forks = run.voters == 3 && chance.permille(200);
        let founds = chance.permille(500);
        if founds {
            plan.beginning = InitialCluster::Founded;
        }
        plan.faults_until += 20 * plan.settings.timeout_ms * 1000;
        let mut world = Self::of(plan, chance, run.mutation, true);
        world.damages.forks = forks;
        world.schedule(100_000, Event::Damage);
        world
    }

    pub(crate) fn damage(&mut self) -> Result<(), Violation> {
        if self.faults_over || self.damages.is_forked {
            return Ok(());
        }
        if self.damages.forks {
            self.fork();
            return Ok(());
        }
        let next = self.now + self.a_while() / 2;
        self.schedule(next, Event::Damage);
        let nodes = self.nodes();
        let node = self.chance.pick(&nodes).expect("there are servers");
        if self.chance.permille(200) {
            let files = self.files_of(node);
            self.damages.copies.insert(node, files);
        } else if self.is_current(node)
            && self.damages.victim.is_none_or(|last| self.is_current(last))
        {
            self.damage_file(node);
        }
        Ok(())
    }

    fn is_current(&self, node: NodeId) -> bool {
        let running = self.servers[&node].running.as_ref();
        running.is_some_and(|running| running.peer().is_current() && running.app.zxid > Zxid::ZERO)
    }

    fn files_of(&self, node: NodeId) -> Files {
        self.servers[&node].disk.files_in(Path::new(DIR))
    }

    fn damage_file(&mut self, node: NodeId) {
        let damage = self.chance.pick(&DAMAGES).expect("there are some");
        match damage {
            Damage::FlippedTail => self.crash(node, CrashOutcome::Nothing),
            Damage::FlippedBit if self.chance.permille(500) => self.cut_power(node),
            _ => self.crash(node, CrashOutcome::Everything),
        }
        // Often crash a second node, so that other copies of the newest changes may be unavailable when the damaged node restarts.
        if self.chance.permille(500) {
            let nodes = self.nodes();
            let other = self.chance.pick(&nodes).expect("there are servers");
            self.crash(other, CrashOutcome::Everything);
        }
        let files = self.files_of(node);
        let paths: Vec<&PathBuf> = files.keys().collect();
        let is_segment = |path: &&PathBuf| path.to_string_lossy().contains("/log.");
        let path = match damage == Damage::FlippedTail || self.chance.permille(400) {
            true => paths.iter().copied().rfind(is_segment),
            false => self.chance.pick(&paths),
        };
        let Some(path) = path else { return };
        self.note(|| format!("{node}: {damage:?} {}", path.display()));
        count("damaged files", 1);
        self.damages.victim = Some(node);
        self.history.forget(node);
        let mut bytes = files[path].clone();
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let at = match damage {
            Damage::FlippedTail => used,
            _ => self.chance.below(used as u64 + 1) as usize,
        };
        let disk = self.servers[&node].disk.clone();
        match damage {
            Damage::FlippedBit | Damage::FlippedTail => {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1 << self.chance.below(8);
                }
            }
            Damage::ZeroedBlock => {
                let block = bytes.chunks_mut(BLOCK_BYTES).nth(at / BLOCK_BYTES);
                block.unwrap_or_default().fill(0);
            }
            Damage::Truncated => bytes.truncate(at),
            Damage::Outdated => {
                let copy = self
                    .damages
                    .copies
                    .get(&node)
                    .and_then(|copy| copy.get(path));
                bytes = copy.cloned().unwrap_or(bytes);
            }
            Damage::Missing => return disk.remove_file(path).expect("it was listed"),
            Damage::Unreadable => return disk.make_unreadable(path),
        }
        write_atomically(&disk, path, &bytes).expect("the disk works");
    }

    /// The first call copies node 1's files and stops node 2. The second call restores node 1 from that copy, and restarts nodes 1 and 2 while node 3
    /// stays down.
    fn fork(&mut self) {
        let (restored, early, intact) = (NodeId(1), NodeId(2), NodeId(3));
        let timeout = self.plan.settings.timeout_ms * 1000;
        let Some(copy) = self.damages.copies.remove(&restored) else {
            let is_due = self.nodes().into_iter().all(|node| self.is_current(node));
            let next = self.now + if is_due { 8 * timeout } else { timeout / 2 };
            if is_due {
                self.damages
                    .copies
                    .insert(restored, self.files_of(restored));
                self.keep_away(early, next);
            }
            self.schedule(next, Event::Damage);
            return;
        };
        self.note(|| format!("{restored} is restored from an old copy"));
        self.damages.is_forked = true;
        self.keep_away(intact, self.now + 8 * timeout);
        // Crash all nodes, because an observer that kept running would refuse to follow the restored voters.
        for node in self.nodes() {
            self.crash(node, CrashOutcome::Everything);
        }
        let disk = new_disk();
        disk.create_dir_all(Path::new(DIR)).expect("the disk works");
        for (path, bytes) in copy {
            write_atomically(&disk, &path, &bytes).expect("the disk works");
        }
        self.server(restored).disk = disk;
    }

    /// A running node whose state differs from `app`.
    pub(crate) fn differs_from(&self, app: &App) -> Option<NodeId> {
        let mut servers = self.servers.values();
        let other = servers.find(|server| server.running.as_ref().is_some_and(|r| r.app != *app));
        other.map(|server| server.node)
    }

    pub(crate) fn on_divergence(&mut self, node: NodeId) -> Result<(), Violation> {
        count("divergences", 1);
        match self.damages.is_forked {
            true => Ok(()),
            false => violated(
                Property::Sanity,
                format!("{node} finds a divergence, and there is none"),
            ),
        }
    }

    /// Inspects and repairs a node's files before it starts. Sometimes a power failure interrupts the first attempt.
    pub(crate) fn repair(&mut self, node: NodeId) -> Result<(), Violation> {
        if self.mutation == Mutation::DamageRefused {
            return Ok(());
        }
        let dir = Path::new(DIR);
        let attempt = |disk: &CrashStorage| {
            let inspection = inspect(disk, dir)?;
            repair(disk, dir, &inspection, Source::Peers).map(|_| inspection)
        };
        let mut disk = self.servers[&node].disk.clone();
        if self.mutation == Mutation::ExtentUnchecked {
            let forgotten = inspect(&disk, dir)
                .is_ok_and(|found| !found.findings.is_empty() && found.suspected_loss.is_some());
            let extent = dir.join("extent");
            if forgotten && disk.exists(&dir.join("acceptedEpoch")) && disk.exists(&extent) {
                disk.remove_file(&extent).expect("it exists");
            }
        }
        // A node without an extent may have stopped in its first synchronization, after the history but before `currentEpoch`.
        // Those files equal the files of a node that has lost `currentEpoch`, so the node must report that file, and only that file.
        let current_epoch = dir.join("currentEpoch");
        let is_ambiguous = !disk.exists(&dir.join("extent")) && !disk.exists(&current_epoch);
        if self.chance.permille(200) {
            disk.fail_after(Some(self.chance.below(40) as usize));
            let _ = attempt(&disk);
            disk = CrashOutcome::Some.apply(&disk, &mut self.chance);
            self.server(node).disk = disk.clone();
        }
        let inspection = match attempt(&disk) {
            Ok(inspection) => inspection,
            Err(error) => {
                return violated(Property::Sanity, format!("{node} is not repaired: {error}"));
            }
        };
        let (findings, suspected_loss) = (&inspection.findings, inspection.suspected_loss);
        self.note(|| format!("{node} finds {findings:?}, {suspected_loss:x?}"));
        let is_expected =
            is_ambiguous && matches!(&findings[..], [only] if only.path == current_epoch);
        if inspection.is_promise_lost && self.mutation == Mutation::ExtentUnchecked {
            // A node that has lost its accepted epoch gets a new directory id. That is not the bug that this mutation tests, so end the run.
            self.settled = true;
        } else if inspection.is_promise_lost
            || !findings.is_empty() && !is_expected && self.damages.victim != Some(node)
        {
            return violated(
                Property::Sanity,
                format!("{node} overestimates its damage: {findings:?}"),
            );
        }
        Ok(())
    }
}

fn run(seed: u64, voters: i32) -> Run {
    Run {
        damages: true,
        ..Run::new(seed, voters)
    }
}

static SIMULATION: Simulation =
    Simulation::new(&|seed, ()| run(seed, [3, 3, 5][seed as usize % 3]).play());
soak_and_replay!(SIMULATION);

#[test]
fn one_bad_disk_loses_nothing_and_heals() {
    SIMULATION.cover_steps(1, 400_000, &[("damaged files", 51)]);
}

#[test]
fn every_mutation_of_damage_is_found() {
    crate::mutations::find_all(FOUND, run);
}
