//! Crashes a node after every prefix of its writes and flushes, with every outcome for unflushed writes. The node must recover without
//! losing anything that it acknowledged.

use crate::tests::voters;
use crate::*;
use dohle_base::disk::crash::{CrashOutcome, CrashStorage, DiskModel};
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_zab::{Input, Peer, PeerOptions, Snapshot, Voters};

/// An empty disk that fails after `stops_at` steps.
pub(super) fn new_disk(stops_at: usize) -> CrashStorage {
    after_kill(&CrashStorage::new(DiskModel::TornRenames), stops_at)
}

/// The disk as the next process sees it, without a machine crash.
pub(super) fn after_kill(disk: &CrashStorage, stops_at: usize) -> CrashStorage {
    let disk = disk.fork();
    disk.fail_after(Some(stops_at));
    disk
}

pub(super) fn after_crash(
    disk: &CrashStorage,
    mut outcome: CrashOutcome,
    stops_at: usize,
) -> CrashStorage {
    let disk = disk.after_power_failure(&mut || outcome.survives());
    disk.fail_after(Some(stops_at));
    disk
}

/// A peer and its disk. Its state is the list of applied payloads.
struct Server {
    peer: Peer,
    log: ZabLog,
    applied: Vec<String>,
}

/// The observed behavior of a node across all its restarts.
#[derive(Default)]
struct World {
    proposed: u32,
    /// The payloads that were ever applied, in order. They must never be lost.
    acknowledged: Vec<String>,
    newest_epoch: u32,
}

impl Server {
    fn start(disk: &CrashStorage, world: &mut World) -> Result<Self, ZabLogError> {
        let mut opened = ZabLog::open(Arc::new(disk.clone()), Path::new("/zab"), 99)?;
        // Small, so that files grow often.
        opened.log.preallocated = 2048;
        let body = opened.snapshot.unwrap_or_default();
        let text = String::from_utf8(body.to_vec()).unwrap();
        let applied = text.split_terminator(' ').map(str::to_owned).collect();
        let id = NodeId(1);
        let mut server = Self {
            peer: Peer::new(PeerOptions::new(id, Voters::of([id])), opened.recovered).unwrap(),
            log: opened.log,
            applied,
        };
        server.peer.step(Input::Start, Tick(0));
        server.run(world)?;
        assert!(server.peer.is_leading());
        // An epoch is never used twice.
        assert!(server.peer.current_epoch() > world.newest_epoch);
        world.newest_epoch = server.peer.current_epoch();
        Ok(server)
    }

    fn run(&mut self, world: &mut World) -> Result<(), ZabLogError> {
        loop {
            let ready = self.peer.ready();
            for proposal in ready.apply {
                let payload = String::from_utf8(proposal.payload.to_vec()).unwrap();
                self.applied.push(payload);
            }
            // Every acknowledged payload is still at its position, and every payload that is present now counts as acknowledged.
            let known = world.acknowledged.len().min(self.applied.len());
            assert_eq!(self.applied[..known], world.acknowledged[..known]);
            if self.applied.len() > known {
                world.acknowledged.clone_from(&self.applied);
            }
            let Some(persist) = ready.persist else {
                return Ok(());
            };
            self.log.persist(&persist.writes)?;
            self.peer.step(Input::Durable(persist.receipt), Tick(0));
        }
    }

    fn work(&mut self, world: &mut World) -> Result<(), ZabLogError> {
        for round in 0..4 {
            // Groups of one to three proposals, some of which span several sectors.
            for _ in 0..=round % 3 {
                world.proposed += 1;
                let payload = format!("{}{}", world.proposed, "x".repeat(round * 700));
                self.peer.propose(payload.into()).unwrap();
            }
            self.run(world)?;
            if round == 1 {
                self.log.before_snapshot();
                let at = self.peer.delivered();
                let body = self.applied.join(" ") + " ";
                let taken = Snapshot {
                    zxid: at,
                    voters: voters(1),
                    body: body.into(),
                };
                self.log
                    .snapshot_writer()
                    .write(&taken)
                    .map_err(|error| ZabLogError::io(Path::new("snapshot"), error))?;
                self.log.after_snapshot(at)?;
            }
        }
        Ok(())
    }
}

fn start_and_work(disk: &CrashStorage, world: &mut World) -> Result<(), ZabLogError> {
    Server::start(disk, world)?.work(world)
}

/// A restart on a working disk must recover everything.
fn check(disk: &CrashStorage, world: &mut World) {
    let server = Server::start(disk, world).unwrap();
    assert_eq!(server.applied, world.acknowledged);
}

#[test]
fn every_prefix_of_a_life_can_be_recovered() {
    let mut crashes = 0;
    for stops_at in 0.. {
        let mut finished = false;
        for luck in [CrashOutcome::Nothing, CrashOutcome::Everything]
            .into_iter()
            .chain((0..12).map(|seed| CrashOutcome::Seed(seed * 7919 + stops_at as u64)))
        {
            let mut world = World::default();
            let disk = new_disk(stops_at);
            finished = start_and_work(&disk, &mut world).is_ok();
            crashes += 1;
            let after = after_crash(&disk, luck, usize::MAX);
            check(&after, &mut world);
            // The node can continue from there.
            start_and_work(&after, &mut world).unwrap();
            check(&after, &mut world);
        }
        if finished {
            break;
        }
    }
    assert!(crashes > 300, "only {crashes}");
}

#[test]
fn a_crash_while_recovering_from_a_crash_loses_nothing_either() {
    let whole_life = 60;
    for first in (0..whole_life).step_by(3) {
        for second in 0..40 {
            let mut world = World::default();
            let luck = |salt: usize| CrashOutcome::Seed((first * 1000 + second * 10 + salt) as u64);
            let disk = new_disk(first);
            let _ = start_and_work(&disk, &mut world);
            let disk = after_crash(&disk, luck(1), second);
            let _ = start_and_work(&disk, &mut world);
            let disk = after_crash(&disk, luck(2), usize::MAX);
            check(&disk, &mut world);
        }
    }
}

#[test]
fn removed_files_may_come_back_in_any_number() {
    for luck in (0..50)
        .map(CrashOutcome::Seed)
        .chain([CrashOutcome::Nothing])
    {
        let mut world = World::default();
        let disk = new_disk(usize::MAX);
        for _ in 0..4 {
            start_and_work(&disk, &mut world).unwrap();
        }
        let disk = after_crash(&disk, luck, usize::MAX);
        check(&disk, &mut world);
    }
}

#[test]
fn what_a_killed_process_left_unflushed_is_flushed_before_it_counts() {
    for stops_at in 0..60 {
        let mut world = World::default();
        let disk = new_disk(stops_at);
        let _ = start_and_work(&disk, &mut world);
        let disk = after_kill(&disk, usize::MAX);
        check(&disk, &mut world);
        let disk = after_crash(&disk, CrashOutcome::Nothing, usize::MAX);
        check(&disk, &mut world);
    }
}
