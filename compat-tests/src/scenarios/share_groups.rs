//! Kills share group members while they hold records. Other members receive those records only after the holder is dead.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::explain::Asker;
use super::groups::fill;
use super::{Run, Test, of_client, only_when_long};
use crate::broker::Broker;
use crate::client::{CLIENTS, Client, Feature};
use crate::driver::Driver;
use crate::wire::{Incoming, Outgoing};
use crate::{paths, tools};

/// Half of the 30-second record lock. The margin allows for the delay before the test learns of a delivery.
const SURELY_HELD: Duration = Duration::from_secs(15);

pub fn listed() -> Vec<Test> {
    let mut tests = Vec::new();
    for client in CLIENTS
        .iter()
        .filter(|client| client.has(Feature::ShareGroups))
    {
        tests.push(of_client(
            client,
            "share_groups_a_member_is_killed",
            a_member_is_killed,
        ));
    }
    if let Some(client) = CLIENTS.iter().find(|client| client.has(Feature::Java)) {
        let mut test = Test::new("share_groups::members_are_killed_for_a_minute", |address| {
            killed_for_a_minute(client, address)
        })
        .needs(client.needs);
        test = only_when_long(test);
        tests.push(test);
        let test = Test::new("share_groups::what_fails_rests_and_is_buried", |_| {
            let broker = Broker::start(&[])?;
            what_fails_rests_and_is_buried(&mut Run::new(
                client,
                &mut client.new_driver("share-releases", &broker.address)?,
                &broker.address,
            ))
        });
        tests.push(test.needs(client.needs).ours_only());
        let test = Test::new("share_groups::kafkas_tools_work_unchanged", |_| by_tools());
        tests.push(test.needs(client.needs).ours_only());
    }
    tests
}

fn by_tools() -> Result<()> {
    let broker = Broker::start(&[
        "offsets.topic.num.partitions=1",
        "share.coordinator.state.topic.num.partitions=1",
    ])?;
    let address = &broker.address;
    let asker = Asker {
        address: address.clone(),
    };
    for command in [
        "topics create jobs",
        "configs set group/g share.auto.offset.reset=earliest",
        "produce jobs a b c",
    ] {
        asker.types(command)?;
    }
    let line = |words: &str| format!("--bootstrap-server {address} --group g {words}");
    let groups = |words: &str| {
        let line = line(words);
        tools::ok(
            tools::SHARE_GROUPS,
            &line.split(' ').collect::<Vec<_>>(),
            "",
        )
    };
    let work = |tool, words: &str| {
        let line = line(words);
        tools::start(tool, &line.split(' ').collect::<Vec<_>>(), Stdio::null())
    };
    // The last column is the lag.
    let is_done = || {
        let shown = groups("--describe")?;
        ensure!(shown.split_whitespace().last() == Some("0"), "{shown}");
        Ok(())
    };
    let read = work(
        tools::CONSOLE_SHARE_CONSUMER,
        "--topic jobs --max-messages 3",
    )?;
    ensure!(read == "a\nb\nc\n", "{read}");
    is_done()?;
    groups("--reset-offsets --topic jobs --to-earliest --execute")?;
    work(
        tools::SHARE_CONSUMER_PERF,
        "--topic jobs --num-records 3 --timeout 60000",
    )?;
    is_done()?;
    let deleted = groups("--delete")?;
    ensure!(deleted.contains("successful"), "{deleted}");
    Ok(())
}

type Place = (i32, i64);

/// The deliveries of records to members, and their outcomes.
#[derive(Default)]
struct History {
    held: BTreeMap<Place, (String, Instant)>,
    accepted: BTreeSet<Place>,
    /// Records that were delivered more than once.
    again: BTreeSet<Place>,
    faults: Vec<String>,
}

impl History {
    fn deliver(&mut self, member: &str, records: &[(i32, i64, i16)]) {
        for &(partition, offset, count) in records {
            let place = (partition, offset);
            if self.accepted.contains(&place) {
                let fault = format!("{member} got {place:?}, which was accepted");
                self.faults.push(fault);
            }
            let before = self.held.insert(place, (member.into(), Instant::now()));
            if let Some((other, since)) = before
                && since.elapsed() < SURELY_HELD
            {
                let fault = format!("{member} got {place:?} while {other} had it");
                self.faults.push(fault);
            }
            if count > 1 {
                self.again.insert(place);
            }
        }
    }

    /// Called before a member releases all its records or is killed.
    fn let_go(&mut self, member: &str) -> Vec<Place> {
        let held = self.held.iter().filter(|(_, (holder, _))| holder == member);
        let places: Vec<Place> = held.map(|(place, _)| *place).collect();
        for place in &places {
            self.held.remove(place);
        }
        places
    }

    fn check(&self, partitions: i32, each: i64) -> Result<()> {
        ensure!(self.faults.is_empty(), "{:#?}", self.faults);
        let all = (0..partitions).flat_map(|partition| (0..each).map(move |at| (partition, at)));
        let missing: Vec<Place> = all.filter(|one| !self.accepted.contains(one)).collect();
        ensure!(missing.is_empty(), "nobody accepted {missing:?}");
        Ok(())
    }
}

fn open(driver: &mut Driver, member: &str, group: &str, topic: &str) -> Result<()> {
    let request = json!({"member": member, "group": group, "topics": [topic], "max_records": 10});
    driver.call("share_open", request).map(drop)
}

fn poll(driver: &mut Driver, member: &str, timeout_ms: u32) -> Result<Vec<(i32, i64, i16)>> {
    let request = json!({"member": member, "timeout_ms": timeout_ms});
    driver.get("share_poll", request, "records")
}

fn say(driver: &mut Driver, member: &str, word: &str) -> Result<()> {
    let request = json!({"member": member, "type": word});
    let errors: Vec<(i32, String)> = driver.get("share_acknowledge", request, "errors")?;
    ensure!(errors.is_empty(), "{word}: {errors:?}");
    Ok(())
}

fn configure(driver: &mut Driver, group: &str) -> Result<()> {
    let changes = json!([
        ["share.auto.offset.reset", "set", "earliest"],
        ["share.delivery.count.limit", "set", "10"]
    ]);
    let request = json!({"type": "group", "name": group, "changes": changes});
    driver.call("alter_configs", request).map(drop)
}

fn a_member_is_killed(run: &mut Run<'_>) -> Result<()> {
    const PARTITIONS: i32 = 2;
    const EACH: i64 = 150;
    let topic = run.create_topic("shared", PARTITIONS)?;
    let group = paths::unique("share-group");
    match run.client.has(Feature::Java) {
        true => configure(run.driver, &group)?,
        // Other clients cannot set group configs.
        false => {
            let java = CLIENTS.iter().find(|client| client.has(Feature::Java));
            let java = java.context("no client in Java")?;
            configure(&mut java.new_driver("share-options", run.address)?, &group)?;
        }
    }
    // Some clients take whole batches.
    for from in (0..EACH).step_by(30) {
        fill(run, &topic, PARTITIONS, from, 30)?;
    }
    let name = format!("{}-to-be-killed", run.client.name);
    let mut killed = run.client.new_driver(&name, run.address)?;
    open(&mut killed, "killed", &group, &topic)?;
    let members = [paths::unique("member"), paths::unique("member")];
    for member in &members {
        open(run.driver, member, &group, &topic)?;
    }

    let mut history = History::default();
    let held = wait::until("the one to be killed has records", wait::SOON, || {
        let records = poll(&mut killed, "killed", 500)?;
        Ok((!records.is_empty()).then_some(records))
    })?;
    history.deliver("killed", &held);
    let mut killed = Some(killed);
    let (mut workers, mut each) = (BTreeSet::new(), EACH);
    wait::until(
        "both members work and all records are accepted",
        wait::SOON,
        || {
            for member in &members {
                let records = poll(run.driver, member, 100)?;
                if records.is_empty() {
                    continue;
                }
                workers.insert(member);
                history.deliver(member, &records);
                say(run.driver, member, "ACCEPT")?;
                let accepted = history.let_go(member);
                history.accepted.extend(accepted);
            }
            let is_half_done = history.accepted.len() >= (PARTITIONS as usize * EACH as usize) / 2;
            if is_half_done && let Some(driver) = killed.take() {
                history.let_go("killed");
                driver.kill();
            }
            let is_done = history.accepted.len() == PARTITIONS as usize * each as usize;
            if is_done && workers.len() < members.len() {
                // One member may finish all records before the other has its assignment.
                fill(run, &topic, PARTITIONS, each, 30)?;
                each += 30;
                return Ok(None);
            }
            Ok(is_done.then_some(()))
        },
    )?;
    history.check(PARTITIONS, each)?;
    for (partition, offset, _) in held {
        let place = (partition, offset);
        ensure!(history.again.contains(&place), "{place:?} came once");
    }
    for member in &members {
        let more = poll(run.driver, member, 300)?;
        ensure!(more.is_empty(), "{member} got more: {more:?}");
        run.driver.call("share_close", json!({"member": member}))?;
    }
    Ok(())
}

/// A repeatedly released record is redelivered after a growing delay, and finally goes to the dead-letter topic.
fn what_fails_rests_and_is_buried(run: &mut Run<'_>) -> Result<()> {
    const REST_MS: u64 = 400;
    let (topic, group) = (run.create_topic("jobs", 1)?, paths::unique("share-group"));
    let dead = format!("dlq.{topic}");
    let configs = json!({"errors.deadletterqueue.group.enable": "true"});
    let request = json!({"topic": dead, "partitions": 1, "configs": configs});
    run.driver.call("create_topic", request)?;
    let changes = json!([
        ["share.auto.offset.reset", "set", "earliest"],
        ["share.delivery.count.limit", "set", "3"],
        ["share.redelivery.delay.ms", "set", REST_MS.to_string()],
        ["errors.deadletterqueue.topic.name", "set", dead]
    ]);
    let request = json!({"type": "group", "name": group, "changes": changes});
    run.driver.call("alter_configs", request)?;
    fill(run, &topic, 1, 0, 1)?;
    let member = paths::unique("member");
    open(run.driver, &member, &group, &topic)?;
    let mut released = Instant::now();
    for (deliveries, rest_ms) in [(1, 0), (2, REST_MS), (3, 2 * REST_MS)] {
        let records = wait::until("the record comes", wait::SOON, || {
            let records = poll(run.driver, &member, 100)?;
            Ok((!records.is_empty()).then_some(records))
        })?;
        ensure!(records == [(0, 0, deliveries)], "{records:?}");
        // The broker counts whole milliseconds.
        let rested = released.elapsed() + Duration::from_millis(1);
        ensure!(rested >= Duration::from_millis(rest_ms), "{rested:?}");
        released = Instant::now();
        say(run.driver, &member, "RELEASE")?;
    }
    let request =
        json!({"topic": dead, "partition": 0, "offset": 0, "count": 1, "timeout_ms": 20_000});
    let letters: Vec<Incoming> = run.driver.get("consume", request, "records")?;
    let headers = letters.iter().flat_map(|letter| &letter.headers);
    let names: Vec<&str> = headers.map(|(name, _)| name.as_str()).collect();
    ensure!(names.contains(&"__dlq.errors.message"), "{letters:?}");
    let member = json!({"member": member});
    run.driver.call("share_close", member).map(drop)
}

const PARTITIONS: i32 = 6;

/// State shared by the members in the long test.
struct Shared<'a> {
    client: &'static Client,
    address: &'a str,
    topic: String,
    group: String,
    history: Mutex<History>,
    is_done: AtomicBool,
}

impl Shared<'_> {
    fn history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut history)
    }

    fn is_done(&self) -> bool {
        self.is_done.load(Ordering::Relaxed)
    }

    /// Runs a member until it fails or is randomly chosen to be killed.
    fn live(&self, driver: &mut Driver, id: &str, random: &mut StdRng) -> Result<()> {
        open(driver, id, &self.group, &self.topic)?;
        while !self.is_done() {
            let records = poll(driver, id, 100)?;
            self.history(|history| history.deliver(id, &records));
            match random.random_range(0..60) {
                0 if !records.is_empty() => return Ok(()),
                1..4 => {
                    self.history(|history| history.let_go(id));
                    say(driver, id, "RELEASE")?;
                }
                _ => {
                    say(driver, id, "ACCEPT")?;
                    self.history(|history| {
                        let accepted = history.let_go(id);
                        history.accepted.extend(accepted);
                    });
                }
            }
        }
        Ok(())
    }

    fn work(&self, worker: usize) -> usize {
        let mut random = StdRng::seed_from_u64(worker as u64);
        let mut lives = 0;
        while !self.is_done() {
            lives += 1;
            let id = format!("{worker}-{lives}");
            let name = format!("share-member-{worker}");
            let Ok(mut driver) = self.client.new_driver(&name, self.address) else {
                continue;
            };
            let outcome = self.live(&mut driver, &id, &mut random);
            self.history(|history| {
                history.let_go(&id);
                let fault = outcome.err().map(|error| format!("{id}: {error:#}"));
                history.faults.extend(fault);
            });
            driver.kill();
        }
        lives
    }
}

/// Limits the backlog, because the members spend most of their time in restarts, and a producer would leave them far behind.
fn feed(driver: &mut Driver, shared: &Shared<'_>) -> Result<i64> {
    const MAX_BACKLOG: usize = 2_000;
    let started = Instant::now();
    let mut each = 0;
    while started.elapsed() < Duration::from_secs(60) {
        let accepted = shared.history(|history| history.accepted.len());
        if each as usize * PARTITIONS as usize >= accepted + MAX_BACKLOG {
            thread::sleep(Duration::from_millis(10));
            continue;
        }
        let records: Vec<Outgoing> = (0..PARTITIONS)
            .flat_map(|partition| {
                (0..20)
                    .map(move |_| Outgoing::without_key(partition, Some("to be worked on".into())))
            })
            .collect();
        let request = json!({"topic": shared.topic, "idempotent": true, "records": records});
        driver.call("produce", request)?;
        each += 20;
    }
    Ok(each)
}

fn killed_for_a_minute(client: &'static Client, address: &str) -> Result<()> {
    let mut driver = client.new_driver("share-feeder", address)?;
    let topic = paths::unique("shared");
    driver.call(
        "create_topic",
        json!({"topic": topic, "partitions": PARTITIONS}),
    )?;
    let shared = Shared {
        client,
        address,
        topic: topic.clone(),
        group: paths::unique("share-group"),
        history: Mutex::default(),
        is_done: AtomicBool::new(false),
    };
    configure(&mut driver, &shared.group)?;
    let (each, lives) = thread::scope(|scope| {
        let workers: Vec<_> = (0..4)
            .map(|worker| {
                let shared = &shared;
                scope.spawn(move || shared.work(worker))
            })
            .collect();
        let fed = feed(&mut driver, &shared).and_then(|each| {
            let all = each as usize * PARTITIONS as usize;
            wait::until("all records are accepted", 2 * wait::SOON, || {
                let accepted = shared.history(|history| history.accepted.len());
                Ok((accepted == all).then_some(each))
            })
        });
        shared.is_done.store(true, Ordering::Relaxed);
        let lives = workers.into_iter().map(|one| one.join().unwrap_or(0));
        (fed, lives.collect::<Vec<_>>())
    });
    let again = shared.history(|history| history.again.len());
    println!(
        "{each:?} records in each partition, members with {lives:?} lives, {again} records came again"
    );
    shared.history(|history| match &each {
        Ok(each) => history.check(PARTITIONS, *each),
        Err(_) => history.check(PARTITIONS, 0),
    })?;
    each?;
    ensure!(again > 0, "nothing came again");
    Ok(())
}
