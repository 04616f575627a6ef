//! A share group processes 100,000 records on three brokers, while its members and the brokers are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::explain::Asker;
use super::{Test, only_when_long};
use crate::client::{CLIENTS, Client, Feature};
use crate::driver::Driver;
use crate::ensemble::{Cluster, Nodes as _};
use crate::spoken::{self, each};
use crate::workers;

const RECORDS: usize = 100_000;
const PARTITIONS: i32 = 4;
const MEMBERS: u64 = 3;
const BROKER_KILLS: usize = 6;
/// A member receives a record within this time after the broker delivers it.
const HEARD_WITHIN: Duration = Duration::from_secs(3);
/// Half of the 30-second record lock.
const SURELY_HELD: Duration = Duration::from_secs(15);
/// Leaders change only when a broker is killed, and a killed member's partitions are reassigned quickly.
const OPTIONS: [&str; 8] = [
    "auto.leader.rebalance.enable=false",
    "auto.rebalance.enable=false",
    "offsets.topic.num.partitions=3",
    "share.coordinator.state.topic.num.partitions=3",
    "group.share.min.heartbeat.interval.ms=500",
    "group.share.heartbeat.interval.ms=500",
    "group.share.min.session.timeout.ms=5000",
    "group.share.session.timeout.ms=5000",
];

pub fn listed() -> Vec<Test> {
    let clients = CLIENTS.iter();
    let clients = clients.filter(|client| client.has(Feature::ShareGroups));
    let test = |client: &'static Client| {
        let name = client.name;
        let name = format!("share_groups::{name}_work_off_100_000_records_under_kills");
        let test = Test::new(name, move |_| under_kills(client));
        only_when_long(test.needs(client.needs).ours_only())
    };
    clients.map(test).collect()
}

type Place = (i32, i64);

/// The acknowledgement type for a record. Of every thousand records, one is rejected and one is always released.
fn word((_, offset): Place) -> &'static str {
    match offset % 1000 {
        333 => "REJECT",
        666 => "RELEASE",
        _ => "ACCEPT",
    }
}

#[derive(Default)]
struct History {
    held: BTreeMap<Place, (String, Instant)>,
    /// Records that a member has processed and acknowledged, whether or not it got a response.
    worked: BTreeSet<Place>,
    /// Records whose acceptance the broker has confirmed.
    confirmed: BTreeMap<Place, Instant>,
    /// Records whose holder was killed, and that have not been redelivered yet.
    orphans: BTreeSet<Place>,
    adopted: usize,
    last_broker_kill: Option<Instant>,
    member_kills: usize,
    faults: Vec<String>,
}

impl History {
    fn deliver(&mut self, member: &str, places: &[Place]) {
        for &place in places {
            let confirmed = self.confirmed.get(&place);
            if confirmed.is_some_and(|at| at.elapsed() > HEARD_WITHIN) {
                let fault = format!("{member} got {place:?}, which was accepted");
                self.faults.push(fault);
            }
            // Record locks do not survive a leader change.
            let killed = self.last_broker_kill;
            let holds = |since: Instant| {
                since.elapsed() < SURELY_HELD && killed.is_none_or(|at| at + HEARD_WITHIN < since)
            };
            let before = self.held.insert(place, (member.into(), Instant::now()));
            if let Some((other, _)) = before.filter(|(_, since)| holds(*since)) {
                let fault = format!("{member} got {place:?} while {other} had it");
                self.faults.push(fault);
            }
            self.adopted += usize::from(self.orphans.remove(&place));
        }
    }

    fn let_go(&mut self, member: &str) {
        self.held.retain(|_, (holder, _)| holder != member);
    }

    fn confirm(&mut self, place: Place) {
        if self.confirmed.insert(place, Instant::now()).is_some() {
            self.faults.push(format!("{place:?} was accepted twice"));
        }
    }
}

struct Group {
    client: &'static Client,
    bootstrap: String,
    history: Mutex<History>,
    is_done: AtomicBool,
}

impl Group {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a member until it is due to be killed, while it still holds records.
    fn live(&self, driver: &mut Driver, member: &str, random: &mut StdRng) -> Result<()> {
        let open = json!({"member": member, "group": "g", "topics": ["jobs"], "max_records": 100});
        driver.call("share_open", open)?;
        while !self.is_done.load(Ordering::Relaxed) {
            let poll = json!({"member": member, "timeout_ms": 200});
            let got: Vec<(i32, i64, i16)> = driver.get("share_poll", poll, "records")?;
            let places: Vec<Place> = got.iter().map(|got| (got.0, got.1)).collect();
            if places.is_empty() {
                continue;
            }
            self.history().deliver(member, &places);
            // Let the other members fetch.
            thread::sleep(Duration::from_millis(random.random_range(0..200)));
            let mut history = self.history();
            history.let_go(member);
            if random.random_range(0..100) == 0 {
                // A new leader may already have redelivered the records.
                let is_orphan = |place: &Place| {
                    !history.worked.contains(place) && !history.held.contains_key(place)
                };
                let orphans: Vec<Place> = places.into_iter().filter(is_orphan).collect();
                history.orphans.extend(orphans);
                history.member_kills += 1;
                break;
            }
            history.worked.extend(&places);
            drop(history);
            let words: Vec<&str> = places.iter().copied().map(word).collect();
            let said = json!({"member": member, "types": words});
            let refused: Vec<(i32, String)> = driver.get("share_acknowledge", said, "errors")?;
            let is_taken = |place: &Place| refused.iter().all(|(of, _)| *of != place.0);
            let mut history = self.history();
            for place in places.into_iter().filter(is_taken) {
                if word(place) == "ACCEPT" {
                    history.confirm(place);
                }
            }
        }
        Ok(())
    }

    /// Restarts the member when its client fails, as an application would be restarted.
    fn work(&self, worker: u64) -> Result<()> {
        let mut random = StdRng::seed_from_u64(worker);
        for life in (0..).take_while(|_| !self.is_done.load(Ordering::Relaxed)) {
            let member = format!("{worker}-{life}");
            let name = format!("{}-share-worker-{worker}", self.client.name);
            let mut driver = self.client.new_driver(&name, &self.bootstrap)?;
            if let Err(error) = self.live(&mut driver, &member, &mut random) {
                println!("member {member} has ended: {error:#}");
            }
            self.history().let_go(&member);
            driver.kill();
        }
        Ok(())
    }

    /// Kills each broker in turn, evenly spaced over the workload. Then waits until the group has finished.
    fn kill_brokers(&self, cluster: &Cluster) -> Result<()> {
        for kill in 1..=BROKER_KILLS {
            let due = RECORDS * kill / (BROKER_KILLS + 1);
            wait::until("the group works on", 3 * wait::SOON, || {
                Ok((self.history().worked.len() >= due).then_some(()))
            })?;
            let node = u16::try_from(kill % 3 + 1)?;
            self.history().last_broker_kill = Some(Instant::now());
            cluster.kill(node)?;
            thread::sleep(Duration::from_secs(1));
            cluster.restart(node)?;
            cluster.wait_until_whole()?;
        }
        let ended = wait::until("the group has nothing left", 3 * wait::SOON, || {
            thread::sleep(Duration::from_millis(200));
            Ok(has_finished(cluster)?.then_some(()))
        });
        ended.with_context(|| how_it_stands(cluster))
    }
}

/// Describes the group's state. Call it while the members are still running.
fn how_it_stands(cluster: &Cluster) -> String {
    let ask = |api, version, request: Value| {
        let at = cluster.address(spoken::coordinator(&cluster.address(1), 0, "g")?);
        spoken::ask(&at, api, version, &request)
    };
    let offsets = json!({"groups": [{"group_id": "g", "topics": null}]});
    let offsets = ask("DescribeShareGroupOffsets", 1, offsets);
    let members = ask("ShareGroupDescribe", 1, json!({"group_ids": ["g"]}));
    let mut told = [offsets, members]
        .map(|response| match response {
            Ok(response) => response.to_string(),
            Err(error) => format!("{error:#}"),
        })
        .to_vec();
    for node in 1..=cluster.nodes {
        let metrics = cluster.http_get(node, "/metrics").unwrap_or_default();
        let lines = metrics.lines().filter(|line| !line.starts_with('#'));
        let lines = lines.filter(|line| line.starts_with("dohle_share"));
        told.extend(lines.map(|line| format!("node {node}: {line}")));
    }
    told.join("\n")
}

/// Whether the group has completed all records. It checks the lag, not the start offset: as in Kafka, a start offset is stored before the accompanying
/// acknowledgements take effect.
fn has_finished(cluster: &Cluster) -> Result<bool> {
    let at = cluster.address(spoken::coordinator(&cluster.address(1), 0, "g")?);
    let request = json!({"groups": [{"group_id": "g", "topics": null}]});
    let response = spoken::ask(&at, "DescribeShareGroupOffsets", 1, &request)?;
    let partitions = each(&response["groups"][0]["topics"][0]["partitions"]);
    Ok(partitions.filter(|partition| partition["lag"] == 0).count() == PARTITIONS as usize)
}

/// The records in the dead-letter topic, each with its reason.
fn dead_letters(asker: &Asker) -> Result<BTreeMap<Place, String>> {
    let lines = asker.types("consume dlq.jobs --json")?;
    let letter = |line: &str| {
        let letter: Value = serde_json::from_str(line)?;
        let header = |name: &str| {
            let name = format!("__dlq.errors.{name}");
            let found = each(&letter["headers"]).find(|header| header["name"] == name.as_str());
            let value = found.and_then(|header| header["value"].as_str());
            value.with_context(|| format!("no {name} in {line}"))
        };
        let place = (header("partition")?.parse()?, header("offset")?.parse()?);
        Ok((place, header("message")?.to_owned()))
    };
    lines.lines().map(letter).collect()
}

fn under_kills(client: &'static Client) -> Result<()> {
    let cluster = Cluster::start(3, &OPTIONS)?;
    let bootstrap = cluster.bootstrap();
    let asker = Asker {
        address: bootstrap.clone(),
    };
    for command in [
        &format!("topics create jobs --replicas 3 --partitions {PARTITIONS}"),
        "topics create dlq.jobs --replicas 3 --config errors.deadletterqueue.group.enable=true",
        "configs set group/g share.auto.offset.reset=earliest share.delivery.count.limit=8",
        "configs set group/g errors.deadletterqueue.topic.name=dlq.jobs",
    ] {
        asker.types(command)?;
    }
    workers::feed(&bootstrap, "jobs", PARTITIONS, RECORDS, 20_000)?;
    let group = &Group {
        client,
        bootstrap,
        history: Mutex::default(),
        is_done: AtomicBool::new(false),
    };
    let ended = thread::scope(|scope| {
        let members = (0..MEMBERS).map(|worker| scope.spawn(move || group.work(worker)));
        let members: Vec<_> = members.collect();
        let killed = group.kill_brokers(&cluster);
        group.is_done.store(true, Ordering::Relaxed);
        let mut members = members.into_iter();
        killed.and(members.try_for_each(|member| member.join().unwrap()))
    });
    let history = group.history();
    let (worked, confirmed) = (history.worked.len(), history.confirmed.len());
    println!(
        "{worked} records worked on, {confirmed} confirmed; {} members killed, whose {} records went to others",
        history.member_kills, history.adopted
    );
    let first: Vec<&String> = history.faults.iter().take(10).collect();
    ensure!(first.is_empty(), "{first:#?}");
    ended.with_context(|| cluster.state())?;
    ensure!(worked == RECORDS, "{} records were lost", RECORDS - worked);
    ensure!(history.orphans.is_empty(), "{:?}", history.orphans);
    ensure!(history.adopted > 0, "no member was killed with records");

    let letters = dead_letters(&asker)?;
    let hopeless = history.worked.iter();
    let hopeless = hopeless.filter(|place| word(**place) != "ACCEPT");
    ensure!(letters.keys().eq(hopeless), "dead letters: {letters:?}");
    for (place, reason) in letters {
        let is_rejected = reason.contains("reject");
        ensure!(
            is_rejected == (word(place) == "REJECT"),
            "{place:?}: {reason}"
        );
    }
    Ok(())
}
