//! Kills a real broker with `kill -9` in a loop, while idempotent producers, a consumer and an admin client keep running. At the end,
//! all records are read and compared with the acknowledgments.
//!
//! The broker is killed while serving, while recovering from the previous kill, and during a clean shutdown. A seed determines the
//! timing. With `power_cut`, each kill also discards the data that was not synced to disk.

pub mod admin;
pub mod disk;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::process::Signal;
use serde::Serialize;

use crate::broker::Broker;
use crate::history::judge::Verdict;
use crate::history::{Clients, Promised, Topic, Watch};
use crate::{paths, wait};
use admin::{Admin, Churn};
use disk::Disk;

#[derive(Debug, Clone)]
pub struct Options {
    pub kills: u32,
    pub seed: u64,
    pub producers: u32,
    /// Records per second for each producer.
    pub rate: u32,
    /// The maximum time for which the broker runs between kills.
    pub longest_run_ms: u64,
    /// The file system on which to simulate power failures: `ext4` or `xfs`.
    pub power_cut: Option<String>,
    /// Additional broker options, as `key=value`.
    pub set: Vec<String>,
    /// Print a line to standard error for each kill.
    pub verbose: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            kills: 200,
            seed: 1,
            producers: 3,
            rate: 1500,
            longest_run_ms: 2500,
            power_cut: None,
            set: Vec::new(),
            verbose: false,
        }
    }
}

fn topics(power_cut: bool) -> Vec<Topic> {
    let plain = Topic::plain;
    let mut topics = vec![
        plain("kill-busy", 1, 4, 60, 300),
        plain("kill-pieces", 50, 12, 3, 60),
        Topic {
            configs: &[
                ("segment.bytes", "1048576"),
                ("file.delete.delay.ms", "200"),
            ],
            shortened: true,
            ..plain("kill-rolled", 3, 4, 30, 6000)
        },
        Topic {
            configs: &[
                ("segment.bytes", "1048576"),
                ("cleanup.policy", "compact"),
                ("min.cleanable.dirty.ratio", "0.01"),
                ("file.delete.delay.ms", "200"),
            ],
            compacted: true,
            ..plain("kill-compacted", 2, 4, 30, 5000)
        },
    ];
    if !power_cut {
        // Without power failures, also test `durable.acks=false`, because data in the page cache survives a process crash.
        topics.push(Topic {
            configs: &[("durable.acks", "false")],
            ..plain("kill-cached", 2, 2, 20, 200)
        });
    }
    topics
}

/// Short intervals for all periodic tasks, and small journal files.
const BROKER_OPTIONS: [&str; 9] = [
    "log.durable.journal.bytes=262144",
    "log.flush.offset.checkpoint.interval.ms=300",
    "log.flush.start.offset.checkpoint.interval.ms=300",
    "replica.high.watermark.checkpoint.interval.ms=200",
    "log.retention.check.interval.ms=300",
    "metadata.log.max.record.bytes.between.snapshots=4096",
    "offsets.topic.num.partitions=5",
    "log.cleaner.backoff.ms=200",
    "log.cleaner.dedupe.buffer.size=8388608",
];

#[derive(Debug, Default, Clone, Serialize)]
pub struct Summary {
    pub seed: u64,
    pub kills: u32,
    /// The number of kills during recovery. The next field counts those during shutdown.
    pub kills_in_recovery: u32,
    pub kills_in_stop: u32,
    pub clean_stops: u32,
    pub power_cuts: u32,
    /// The number of starts that recovered records from the journal.
    pub recoveries_from_journal: u32,
    pub partitions_from_journal: u32,
    #[serde(flatten)]
    pub verdict: Verdict,
    /// Records whose delivery report was an error.
    pub unknown: u64,
    /// Records that the observer read again after a crash.
    pub reread: u64,
    pub offset_commits: u64,
    pub record_deletions: u64,
    pub topics_made: u64,
    pub seconds: f64,
    pub complaints: Vec<String>,
}

impl Summary {
    pub fn check(&self) -> Result<()> {
        ensure!(
            self.verdict.is_good() && self.unknown == 0 && self.complaints.is_empty(),
            "{self:#?}"
        );
        Ok(())
    }
}

/// The broker under test, with methods to kill or stop it.
struct Victim {
    broker: Broker,
    disk: Option<Disk>,
    random: StdRng,
    summary: Summary,
    log_read: usize,
    verbose: bool,
}

impl Victim {
    fn start(options: &Options) -> Result<Self> {
        let disk = options.power_cut.as_deref().map(|kind| {
            let dir = paths::work_dir().join("run").join(paths::unique("power"));
            Disk::new(&dir, kind, 4 << 30)
        });
        let disk = disk.transpose()?;
        let mut broker_options: Vec<String> = BROKER_OPTIONS.map(str::to_owned).to_vec();
        if let Some(disk) = &disk {
            broker_options.push(format!("log.dirs={}", disk.path().join("data").display()));
        }
        broker_options.extend(options.set.iter().cloned());
        let broker_options: Vec<&str> = broker_options.iter().map(String::as_str).collect();
        Ok(Self {
            broker: Broker::start(&broker_options)?,
            disk,
            random: StdRng::seed_from_u64(options.seed),
            summary: Summary {
                seed: options.seed,
                ..Summary::default()
            },
            log_read: 0,
            verbose: options.verbose,
        })
    }

    fn say(&self, what: &str) {
        if self.verbose {
            eprintln!("kill {}: {what}", self.summary.kills);
        }
    }

    /// Sends SIGKILL, and simulates a power failure if configured.
    fn kill(&mut self) -> Result<()> {
        self.summary.kills += 1;
        self.broker.end_anyhow(Signal::KILL)?;
        if let Some(disk) = &mut self.disk {
            disk.lose_power()?;
            self.summary.power_cuts += 1;
        }
        Ok(())
    }

    fn pause(&mut self, most_ms: u64) {
        // Favor short runs.
        let drawn: f64 = self.random.random_range(0.0..1.0);
        std::thread::sleep(Duration::from_secs_f64(
            drawn * drawn * most_ms as f64 / 1000.0,
        ));
    }

    fn strike(&mut self) -> Result<()> {
        match self.random.random_range(0..20) {
            0..12 => {
                self.say("while it serves");
                self.kill()
            }
            12..16 => {
                self.kill()?;
                self.broker.spawn()?;
                self.pause(250);
                self.say("and again while it recovers");
                self.summary.kills_in_recovery += 1;
                self.kill()
            }
            16..19 => {
                self.broker.signal(Signal::TERM)?;
                self.pause(150);
                if self.broker.has_ended()? {
                    self.say("a clean stop was faster");
                    self.summary.clean_stops += 1;
                    return self.broker.end_anyhow(Signal::KILL);
                }
                self.say("while it stops");
                self.summary.kills_in_stop += 1;
                self.kill()
            }
            _ => {
                self.say("stopped cleanly");
                self.summary.clean_stops += 1;
                let status = self.broker.end(Signal::TERM)?;
                ensure!(status.success(), "SIGTERM: {status}");
                Ok(())
            }
        }
    }

    fn launch(&mut self) -> Result<()> {
        self.broker.launch()?;
        let log = std::fs::read(self.broker.log())?;
        let new =
            String::from_utf8_lossy(log.get(self.log_read..).unwrap_or_default()).into_owned();
        self.log_read = log.len();
        let restored = new
            .matches("recovered the end of the log from the journal")
            .count();
        self.summary.partitions_from_journal += u32::try_from(restored)?;
        self.summary.recoveries_from_journal += u32::from(restored > 0);
        ensure!(
            !new.contains("panicked"),
            "a panic: {}",
            self.broker.log().display()
        );
        Ok(())
    }
}

/// Runs the kill loop. An error means that the test could not run. Violations are reported in the summary.
pub fn run(options: &Options) -> Result<Summary> {
    let started = Instant::now();
    let mut victim = Victim::start(options)?;
    let address = victim.broker.address.clone();
    let topics = topics(options.power_cut.is_some());
    let admin = Admin::new(&address)?;
    for topic in &topics {
        admin.create(&topic.name, topic.partitions, topic.configs)?;
    }
    let clients = Clients {
        address: &address,
        topics: &topics,
        producers: options.producers,
        drivers: &[],
        rate: options.rate,
        seed: options.seed,
    };
    let served = clients.run(|watch| {
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let random = StdRng::seed_from_u64(!options.seed);
            let administering = scope.spawn(|| admin.run(&topics, &watch.observed, &stop, random));
            let killed = kill_all(options, &mut victim, watch);
            stop.store(true, Ordering::Relaxed);
            let churn = administering
                .join()
                .map_err(|_| anyhow!("the administrator panicked"))
                .flatten();
            killed.and(churn)
        })
    });
    let (churn, promised) = served.inspect_err(|_| crate::run_dirs::keep_all())?;
    if !promised.stuck_producers().is_empty() {
        // Save the diagnostics while the broker still responds.
        victim.broker.keep_state();
    }
    let summary = finish(&mut victim, &topics, &admin, &churn, promised)?;
    Ok(Summary {
        seconds: started.elapsed().as_secs_f64(),
        ..summary
    })
}

fn kill_all(options: &Options, victim: &mut Victim, watch: &Watch) -> Result<()> {
    while victim.summary.kills < options.kills {
        let before = watch.reports.count();
        wait::until("producers get through", wait::SOON, || {
            Ok((watch.reports.count() > before).then_some(()))
        })?;
        victim.pause(options.longest_run_ms);
        victim.strike()?;
        victim.launch()?;
        watch.disturbed.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Ends with a clean restart, so that the final check also covers a clean shutdown.
fn finish(
    victim: &mut Victim,
    topics: &[Topic],
    admin: &Admin,
    churn: &Churn,
    promised: Promised,
) -> Result<Summary> {
    let status = victim.broker.end(Signal::TERM)?;
    ensure!(status.success(), "SIGTERM: {status}");
    victim.launch()?;
    let found = promised.compare(&victim.broker.address, topics)?;
    let mut complaints = found.complaints;
    if let Err(error) = admin.check(churn) {
        complaints.push(error.to_string());
    }
    complaints.truncate(20);
    if !complaints.is_empty() {
        crate::run_dirs::keep_all();
        complaints.push(format!("log: {}", victim.broker.log().display()));
    }
    Ok(Summary {
        verdict: found.verdict,
        unknown: found.unknown,
        reread: found.reread,
        offset_commits: found.offset_commits,
        record_deletions: churn.records_deleted,
        topics_made: churn.topics_made,
        complaints,
        ..victim.summary.clone()
    })
}
