//! The random faults of one episode. They add to the cluster's own faults, which are too rare to coincide with a loss.
//!
//! Three replicas have roles. The *victim* loses its log. The *laggard* falls behind before that, so the *holder* may have the only copy of a record.

use self::Lag::*;
use super::LossWorld;
use super::files::LossKind::{self, *};
use crate::replication::cluster::{LAG_MS, SESSION_MS};
use crate::runner::{Check, count};
use dohle_base::types::NodeId;

/// Why a replica falls behind or leaves the ISR.
#[derive(Debug, Clone, Copy)]
enum Lag {
    Paused,
    Down,
    DownAndUnfenced,
    /// The node continues to fetch, as in a controlled shutdown.
    Fenced,
}

/// The probabilities of an episode's faults, in permille.
#[derive(Debug, Clone, Copy)]
struct Odds {
    kinds: &'static [LossKind],
    lags: &'static [Lag],
    /// The most steps from the beginning of a lag to the loss.
    lag_steps: u64,
    /// The producers pause until all replicas have every record.
    idle: u64,
    laggard_lags: u64,
    victim_lags: u64,
    /// The holder goes down together with the victim.
    holder_fails: u64,
    /// The laggard loses its log too.
    second_loss: u64,
    /// The victim goes down again after a start.
    restart: u64,
}

const ANY: Odds = Odds {
    kinds: &[
        Directory,
        DirectoryAndCheckpoint,
        OldDirectory,
        OldDisks,
        EmptyDisk,
    ],
    lags: &[Paused, Down, DownAndUnfenced, Fenced],
    lag_steps: 250,
    idle: 100,
    laggard_lags: 500,
    victim_lags: 200,
    holder_fails: 400,
    second_loss: 150,
    restart: 500,
};

/// Each entry after the first favors one dangerous combination.
const ODDS: [Odds; 5] = [
    ANY,
    // The victim must remember its loss until the holder returns.
    Odds {
        kinds: &[Directory, OldDirectory, OldDisks],
        laggard_lags: 900,
        victim_lags: 0,
        holder_fails: 800,
        second_loss: 0,
        restart: 750,
        ..ANY
    },
    // The victim cannot be sure of its loss.
    Odds {
        kinds: &[DirectoryAndCheckpoint],
        lags: &[Paused, DownAndUnfenced],
        lag_steps: 150,
        idle: 0,
        laggard_lags: 900,
        victim_lags: 0,
        holder_fails: 800,
        second_loss: 0,
        restart: 300,
    },
    // The leader still knows the progress of the victim's previous process.
    Odds {
        kinds: &[EmptyDisk, EmptyDisk, Directory, OldDisks],
        lags: &[Fenced, Fenced, Fenced, Paused],
        lag_steps: 120,
        idle: 0,
        laggard_lags: 100,
        victim_lags: 900,
        holder_fails: 0,
        second_loss: 0,
        restart: 100,
    },
    // Only the holder keeps its log.
    Odds {
        kinds: &[
            Directory,
            Directory,
            Directory,
            DirectoryAndCheckpoint,
            OldDirectory,
            EmptyDisk,
        ],
        idle: 700,
        laggard_lags: 200,
        victim_lags: 0,
        holder_fails: 700,
        second_loss: 1000,
        ..ANY
    },
];

const MAX_RESTARTS: u32 = 3;

impl LossWorld {
    pub(super) fn episode(&mut self) -> Check {
        let odds = self.chance.pick(&ODDS).unwrap();
        self.cluster_mut().is_calm = false;
        self.run_between(50, 200)?;
        for at in self.replicas() {
            self.copy_directory(at);
            if self.chance.permille(300) {
                self.copy_disks(at);
            }
        }
        self.run_between(150, 400)?;
        if self.chance.permille(800) {
            self.run_until(1_000, Self::is_in_sync)?;
        }
        let is_idle = self.chance.permille(odds.idle);
        if is_idle {
            self.cluster_mut().is_calm = true;
            self.run_until(1_000, |this| this.cluster().is_whole())?;
        }
        let (victim, holder, laggard) = self.assign_roles();
        for (at, lags) in [
            (laggard, odds.laggard_lags),
            (Some(victim), odds.victim_lags),
        ] {
            if let Some(at) = at.filter(|_| !is_idle && self.chance.permille(lags)) {
                self.hold_back(at, odds);
            }
        }
        if self.chance.permille(200) {
            self.copy_directory(victim);
        }
        self.run_between(50, odds.lag_steps)?;
        self.cluster_mut().is_calm = false;

        let second = laggard.filter(|_| self.chance.permille(odds.second_loss));
        if self.chance.permille(odds.holder_fails) {
            self.keep_down(holder);
        }
        let victims: Vec<usize> = [victim].into_iter().chain(second).collect();
        victims.iter().for_each(|at| self.take_down(*at));
        for at in &victims {
            let kind = self.chance.pick(odds.kinds).unwrap();
            self.lose(*at, kind);
        }
        if let Some(at) = laggard.filter(|_| second.is_none() && self.chance.permille(800)) {
            self.start(at);
        }
        self.aftermath(&victims, odds)
    }

    /// Whether the ISR is complete, and is a quorum set if the run has any.
    fn is_in_sync(&self) -> bool {
        let (cluster, state) = (self.cluster(), &self.cluster().latest().state);
        let needs_set = cluster.quorum.is_some() && state.replicas.len() > 2;
        state.isr.len() == state.replicas.len() && (state.quorum_set().is_some() || !needs_set)
    }

    /// Returns the victim, the holder and the laggard. The laggard is rarely the leader, because nothing would be committed without it.
    fn assign_roles(&mut self) -> (usize, usize, Option<usize>) {
        let mut replicas = self.replicas();
        replicas.sort_by_cached_key(|_| self.chance.next());
        if replicas.get(2).copied() == self.leader() && self.chance.permille(800) {
            replicas.rotate_right(1);
        }
        (replicas[0], replicas[1], replicas.get(2).copied())
    }

    fn run_between(&mut self, fewest: u64, most: u64) -> Check {
        (0..self.chance.between(fewest, most)).try_for_each(|_| self.step())
    }

    /// A duration that is as likely to be a few steps as a few hundred.
    fn delay(&mut self) -> u64 {
        let limit = self.chance.pick(&[1, 10, 60, 400]).unwrap();
        self.chance.below(limit)
    }

    /// Makes a replica lag, or leave the ISR.
    fn hold_back(&mut self, at: usize, odds: Odds) {
        let lag = self.chance.pick(odds.lags).unwrap();
        let ms = self.chance.between(100, 400);
        let cluster = self.cluster_mut();
        cluster.note(at, format_args!("lags: {lag:?} for {ms} ms"));
        match lag {
            Paused => cluster.nodes[at].paused_until = cluster.now + ms,
            Down => cluster.keep_away(at, ms),
            DownAndUnfenced => {
                cluster.keep_away(at, ms);
                cluster.nodes[at].session_until = cluster.now + ms;
            }
            // A leader must not be fenced while it has a lease.
            Fenced if cluster.leader() == cluster.nodes[at].id => {}
            Fenced => cluster.fence(at, true),
        }
    }

    /// Ends a node's process by a crash, a power cut or a clean stop. The node may be fenced late.
    fn take_down(&mut self, at: usize) {
        let session_ms = self.chance.pick(&[0, SESSION_MS, 4 * SESSION_MS]).unwrap();
        let cluster = self.cluster_mut();
        if cluster.nodes[at].is_running {
            cluster.crash(at);
            cluster.nodes[at].session_until = cluster.now + session_ms;
        }
        cluster.nodes[at].paused_until = 0;
        self.excuse(at);
    }

    /// Takes a node down, usually for the rest of the episode.
    fn keep_down(&mut self, at: usize) {
        self.take_down(at);
        let ms = self.chance.pick(&[50, 300, 5_000, 5_000, 5_000]).unwrap();
        let cluster = self.cluster_mut();
        cluster.nodes[at].away_until = cluster.now + ms;
    }

    /// Starts or resumes a node.
    pub(super) fn start(&mut self, at: usize) {
        self.excuse(at);
        let cluster = self.cluster_mut();
        let node = &mut cluster.nodes[at];
        (node.paused_until, node.away_until, node.session_until) = (0, 0, 0);
        if !node.is_running {
            cluster.start(at);
        }
        cluster.fence(at, false);
    }

    /// Starts the victims and takes them down again, while the other replicas may fail too.
    fn aftermath(&mut self, victims: &[usize], odds: Odds) -> Check {
        let began = self.cluster().now;
        let mut due: Vec<_> = victims.iter().map(|at| (*at, Some(self.delay()))).collect();
        let mut restarts = 0;
        for step in 0..self.chance.between(400, 1_200) {
            for (at, due) in &mut due {
                if *due != Some(step) {
                    continue;
                }
                let restarts_again = restarts < MAX_RESTARTS && self.chance.permille(odds.restart);
                if self.cluster().nodes[*at].is_running {
                    self.restart(*at);
                }
                if restarts_again && self.chance.permille(200) {
                    self.interrupt_startup(*at);
                    self.note_restart(*at);
                }
                self.start(*at);
                let is_quick = self.cluster().now < began + LAG_MS as u64 / 2 && restarts == 0;
                let is_unnoticed = is_quick && self.has_lost(*at) && self.is_served();
                count("returns within the lag time", is_unnoticed.into());
                restarts += u32::from(restarts_again);
                *due = restarts_again.then(|| step + 1 + self.delay());
            }
            self.disturb(odds);
            self.step()?;
        }
        Ok(())
    }

    fn restart(&mut self, at: usize) {
        let id = NodeId(self.cluster().nodes[at].id);
        let is_short = self
            .stored_log(at)
            .is_none_or(|log| log.end < self.committed());
        if is_short && self.has_lost(at) {
            count("restarts before catching up", 1);
            let is_electable = self.cluster().latest().state.is_electable(id);
            count("restarts before the controller knows", is_electable.into());
        }
        self.take_down(at);
        self.note_restart(at);
    }

    fn note_restart(&mut self, at: usize) {
        let id = NodeId(self.cluster().nodes[at].id);
        let losses = self.losses.iter_mut().filter(|loss| loss.node == id);
        losses.for_each(|loss| loss.restarts += 1);
    }

    /// Occasionally injects a fault into any replica.
    fn disturb(&mut self, odds: Odds) {
        let at = self.chance.pick(&self.replicas()).unwrap();
        if self.is_sheltered {
            // The clients of a calm cluster write no new records.
            if self.chance.permille(100) {
                self.base.world.produce(at);
            }
            return;
        }
        match self.chance.below(3_000) {
            0 | 1 => self.hold_back(at, ANY),
            2..=4 => self.keep_down(self.leader().unwrap_or(at)),
            5 if odds.second_loss > 0 => {
                let kind = self.chance.pick(odds.kinds).unwrap();
                self.take_down(at);
                self.lose(at, kind);
            }
            _ => {}
        }
    }
}
