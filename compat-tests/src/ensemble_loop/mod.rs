//! A fault injection loop for clusters. It kills and pauses nodes, and makes the network cut, delay and drop frames, while clients
//! create, alter and delete topics through any node.
//!
//! After each fault, every node must catch up with the others. Periodically, and at the end, every node must reflect all acknowledged
//! changes, including deletions.

pub mod clients;
pub mod faults;
mod judge;
mod records;
mod summary;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::client::CLIENTS;
use crate::ensemble::{Cluster, Nodes};
use crate::history::{self, Topic, Watch};
use crate::netns::NetworkCluster;
use crate::wait;
use clients::{Clients, Fate};
use faults::{Fault, Kind, Scene};
use judge::{judge, wait_until_caught_up};
use records::Records;
use summary::longest_gap;

pub use summary::{Spread, Summary};

/// The number of faults between consistency checks.
const JUDGE_EVERY: u32 = 10;
/// Clients notice the effects of a fault within this time.
const AFTERMATH: Duration = Duration::from_secs(2);
/// The clients that produce in addition to librdkafka.
const DRIVERS: [&str; 2] = ["java-4.4.0", "go-franz"];
/// Records per second for each of the three producers.
const RATE: u32 = 400;
/// A leader that stops responding is replaced within this time.
const SILENCE: Duration = Duration::from_millis(2500);

#[derive(Debug, Clone)]
pub struct Options {
    pub nodes: u16,
    pub faults: u32,
    pub seed: u64,
    /// Defaults to the number of nodes.
    pub clients: Option<u16>,
    /// The maximum time between two faults.
    pub longest_calm_ms: u64,
    /// Run each node in a network namespace, and inject network faults.
    pub network: bool,
    /// Also produce to and consume from topics with three replicas, and inject disk faults.
    pub records: bool,
    /// Also produce with clients in other languages.
    pub languages: bool,
    pub set: Vec<String>,
    pub verbose: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 3,
            faults: 100,
            seed: 1,
            clients: None,
            longest_calm_ms: 1500,
            network: false,
            records: false,
            languages: false,
            set: Vec::new(),
            verbose: false,
        }
    }
}

/// The timeline of faults, used to attribute gaps in acknowledgements.
#[derive(Default)]
struct Chronicle {
    /// The faults that affected only the leader, as (number, name, start, end).
    leader: Vec<(u32, String, Instant, Instant)>,
    whole_again: BTreeMap<Kind, Vec<Duration>>,
    /// When each fault began.
    began: Vec<Instant>,
}

/// The nodes' files are kept if the run fails.
pub fn run(options: &Options) -> Result<Summary> {
    let set: Vec<&str> = options.set.iter().map(String::as_str).collect();
    let mut set = set;
    if options.records {
        set.extend([
            "log.cleaner.backoff.ms=200",
            "log.cleaner.dedupe.buffer.size=8388608",
        ]);
    }
    let cluster: Box<dyn Nodes> = if options.network {
        Box::new(NetworkCluster::start(options.nodes, &set, options.seed)?)
    } else {
        Box::new(Cluster::start(options.nodes, &set)?)
    };
    let summary = suffer_all(cluster.as_ref(), options);
    let right = summary
        .as_ref()
        .is_ok_and(|summary| summary.check().is_ok());
    if !right {
        crate::run_dirs::keep_all();
    }
    summary
}

fn suffer_all(cluster: &dyn Nodes, options: &Options) -> Result<Summary> {
    cluster.wait_until_whole()?;
    let started = Instant::now();
    let clients = Clients::new(options.clients.unwrap_or(options.nodes));
    let mut summary = Summary {
        nodes: options.nodes,
        seed: options.seed,
        ..Summary::default()
    };
    let mut suffer = |written: Option<&Written<'_>>| {
        let chronicle = among_clients(cluster, options, &clients, written, &mut summary)?;
        judge(cluster, &clients, &mut summary)?;
        Ok(chronicle)
    };
    let (chronicle, records) = if options.records {
        let topics = records::topics();
        records::create(cluster, &topics)?;
        let address = records::bootstrap(cluster);
        let drivers = CLIENTS.iter().filter(|client| {
            options.languages && DRIVERS.contains(&client.name) && client.missing().is_none()
        });
        let drivers: Vec<_> = drivers.collect();
        let writing = history::Clients {
            address: &address,
            topics: &topics,
            producers: 3,
            drivers: &drivers,
            rate: RATE,
            seed: options.seed,
        };
        let (chronicle, promised) = writing.run(|watch| {
            let topics = &topics;
            suffer(Some(&Written { topics, watch }))
        })?;
        records::wait_until_in_sync(cluster, &topics)?;
        let found = promised.compare(&address, &topics)?;
        (chronicle, Some(Records::new(cluster, &topics, found)?))
    } else {
        (suffer(None)?, None)
    };
    summary.records = records;
    tell(&clients, &chronicle, options.verbose, &mut summary);
    summary.seconds = started.elapsed().as_secs();
    summary.frames = cluster.switch().map(|switch| switch.counts());
    Ok(summary)
}

/// The topics under load, and the clients' observations of them.
struct Written<'a> {
    topics: &'a [Topic],
    watch: &'a Watch,
}

impl Written<'_> {
    /// Waits until all replicas are in sync and producers make progress again.
    fn wait_until_whole(&self, cluster: &dyn Nodes) -> Result<()> {
        records::wait_until_in_sync(cluster, self.topics)?;
        self.watch.disturbed.store(true, Ordering::Relaxed);
        let before = self.watch.reports.count();
        wait::until("producers get through", wait::SOON, || {
            Ok((self.watch.reports.count() > before).then_some(()))
        })
    }
}

fn among_clients(
    cluster: &dyn Nodes,
    options: &Options,
    clients: &Clients,
    written: Option<&Written<'_>>,
    summary: &mut Summary,
) -> Result<Chronicle> {
    thread::scope(|scope| {
        let running: Vec<_> = (0..clients.seen.len())
            .map(|client| {
                let random = StdRng::seed_from_u64(options.seed ^ ((client as u64 + 1) << 32));
                scope.spawn(move || clients.run(cluster, client, random))
            })
            .collect();
        let disturbed = disturb(cluster, options, clients, written, summary);
        clients.stop.store(true, Ordering::Relaxed);
        let all_ended = running.into_iter().all(|client| client.join().is_ok());
        ensure!(all_ended, "a client panicked");
        disturbed
    })
}

/// Injects the faults, and ends with a period without faults.
fn disturb(
    cluster: &dyn Nodes,
    options: &Options,
    clients: &Clients,
    written: Option<&Written<'_>>,
    summary: &mut Summary,
) -> Result<Chronicle> {
    let mut random = StdRng::seed_from_u64(options.seed);
    let mut of_calms = StdRng::seed_from_u64(!options.seed);
    let longest = options.longest_calm_ms.max(101);
    let mut calm = || thread::sleep(Duration::from_millis(of_calms.random_range(100..longest)));
    let mut chronicle = Chronicle::default();
    for number in 1..=options.faults {
        calm();
        let (leader, epoch) = leadership(cluster)?;
        let scene = Scene {
            nodes: options.nodes,
            leader,
            network: options.network,
            records: options.records,
        };
        let fault = scene.draw(&mut random);
        if options.verbose {
            eprintln!("{number}: leader {leader}, {}", fault.summary());
        }
        let outcome = suffer(cluster, number, &fault, leader, &mut chronicle);
        if options.verbose
            && let Ok(took) = outcome
        {
            eprintln!("{number}: whole again after {} ms", took.as_millis());
        }
        let outcome = outcome
            .and_then(|_| written.map_or(Ok(()), |written| written.wait_until_whole(cluster)));
        outcome.with_context(|| format!("fault {number}, leader {leader}: {}", fault.summary()))?;
        *summary.faults.entry(fault.kind).or_default() += 1;
        summary.combined += u32::from(fault.combined);
        summary.leaders_lost += u32::from(leadership(cluster)?.1 != epoch);
        if number % JUDGE_EVERY == 0 {
            judge(cluster, clients, summary)?;
        }
    }
    calm();
    Ok(chronicle)
}

/// The leader and its epoch.
fn leadership(cluster: &dyn Nodes) -> Result<(u16, u64)> {
    let leader = cluster.leader()?;
    let shown = cluster.ensemble(leader)?;
    Ok((leader, shown["epoch"].as_u64().context("no epoch")?))
}

/// Injects one fault and returns how long the cluster took to recover.
fn suffer(
    cluster: &dyn Nodes,
    number: u32,
    fault: &Fault,
    leader: u16,
    chronicle: &mut Chronicle,
) -> Result<Duration> {
    let started = fault.play(cluster)?;
    chronicle.began.push(started);
    let over = Instant::now();
    cluster.wait_until_whole()?;
    wait_until_caught_up(cluster)?;
    let took = over.elapsed();
    let whole_again = &mut chronicle.whole_again;
    whole_again.entry(fault.kind).or_default().push(took);
    if fault.node == Some(leader) && !fault.combined {
        let until = over.max(started + AFTERMATH);
        // If the leader is silent for less than `SILENCE`, there may be no leader change.
        let briefly = fault.kind != Kind::Killed && over - started < SILENCE;
        let briefly = if briefly { "_briefly" } else { "" };
        let what = format!("leader_{}{briefly}", fault.kind.name());
        chronicle.leader.push((number, what, started, until));
    }
    Ok(took)
}

fn tell(clients: &Clients, chronicle: &Chronicle, verbose: bool, summary: &mut Summary) {
    let mut times = Vec::new();
    for seen in clients.all() {
        let count = |fate| {
            seen.topics
                .values()
                .filter(|topic| topic.fate == fate)
                .count()
        };
        let deleted = count(Fate::Deleted);
        summary.created += count(Fate::Created) + deleted;
        summary.deleted += deleted;
        summary.altered += seen.altered;
        summary.unknown += seen.unknown;
        summary.wrong.extend(seen.wrong.iter().cloned());
        times.extend(&seen.times);
    }
    times.sort_unstable();
    let mut gaps: BTreeMap<String, Vec<Duration>> = BTreeMap::new();
    for (number, what, from, until) in &chronicle.leader {
        // Exclude the effects of the next fault.
        let next = chronicle.began.iter().find(|started| *started > from);
        let until = next.map_or(*until, |next| *next.min(until));
        let gap = longest_gap(&times, *from, until);
        if verbose {
            eprintln!("{number}: {what}, {} ms without a change", gap.as_millis());
        }
        gaps.entry(what.clone()).or_default().push(gap);
    }
    summary.gaps_ms = gaps
        .into_iter()
        .map(|(what, gaps)| (what, Spread::of(gaps)))
        .collect();
    let whole_again = chronicle.whole_again.iter();
    summary.whole_again_ms = whole_again
        .map(|(kind, times)| (*kind, Spread::of(times.clone())))
        .collect();
}
