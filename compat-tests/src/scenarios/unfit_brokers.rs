//! Brokers that run but cannot serve: a hanging disk, a full disk, an isolated leader, silent followers. Also planned handovers of leadership.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::process::Process;
use dohle_testkit::{requests, wait};
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rustix::process::Signal;

use super::damage::metric;
use super::explain::Asker;
use super::load::{self, Acknowledged, PARTITIONS, TOPIC};
use super::{Test, replication};
use crate::ensemble::{Cluster, Nodes};
use crate::netns::{self, NetworkCluster};
use crate::switch::Policy;

/// Disables the lag limit for the duration of a test, so that a replica leaves the ISR only if its disk is reported as unhealthy.
const NO_LAG_LIMIT: &str = "replica.lag.time.max.ms=600000";
const QUICK_PREFERRED_ELECTIONS: &str = "leader.imbalance.check.interval.seconds=1";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub fn listed() -> Vec<Test> {
    let test = |name: &str, run: fn() -> Result<()>| {
        Test::new(format!("replication::{name}"), move |_| run()).ours_only()
    };
    let with_strace = |name: &str, run: fn() -> Result<()>| {
        let mut test = test(name, run).needs(&["strace"]);
        if test.missing.is_none() {
            let forbidden = HangingFlushes::try_out().err();
            test.forbidden = forbidden.map(|error| format!("strace cannot attach ({error:#})"));
        }
        test
    };
    let mut cut_off = test("a_cut_off_leader_releases_its_producers", cut_off_leader);
    cut_off.forbidden = netns::forbidden();
    vec![
        with_strace("a_hanging_disk_is_avoided", hanging_disk),
        with_strace("a_follower_fetches_while_it_flushes", pipelined_follower),
        cut_off,
        test("a_full_disk_does_not_lead", full_disk),
        test(
            "the_last_broker_names_itself_if_the_others_are_down",
            last_broker,
        ),
        test("silent_followers_stay_out_of_the_isr", silent_followers),
        test("planned_handovers_duplicate_nothing", planned_handovers),
    ]
}

/// Every fsync and fdatasync of a process blocks until this is dropped.
struct HangingFlushes(Process);

impl HangingFlushes {
    fn of(pid: u32) -> Result<Self> {
        let calls = "fsync,fdatasync";
        let mut command = Command::new("strace");
        command
            .args(["--follow-forks", "--output=/dev/null"])
            .arg(format!("--trace={calls}"))
            .arg(format!("--inject={calls}:delay_enter=600s"))
            .arg(format!("--attach={pid}"));
        let mut strace = Self(Process(command.stderr(Stdio::piped()).spawn()?));
        let mut first_line = String::new();
        let stderr = strace.0.stderr.as_mut().context("no stderr")?;
        BufReader::new(stderr).read_line(&mut first_line)?;
        ensure!(first_line.contains("attached"), "{}", first_line.trim());
        Ok(strace)
    }

    fn try_out() -> Result<()> {
        let sleeper = Process(Command::new("sleep").arg("60").spawn()?);
        Self::of(sleeper.id()).map(drop)
    }
}

/// Each broker leads one partition of `TOPIC`. Returns the bootstrap servers.
fn prepare(cluster: &impl Nodes) -> Result<String> {
    cluster.wait_until_whole()?;
    let all: Vec<String> = (1..=3).map(|node| cluster.address(node)).collect();
    let bootstrap = all.join(",");
    replication::create(&bootstrap, TOPIC, PARTITIONS)?;
    for node in 1..=3 {
        wait_for(cluster, node, "each broker leads", is_balanced)?;
    }
    Ok(bootstrap)
}

fn is_balanced(partitions: &[(i32, Vec<i32>)]) -> bool {
    let leads = |node| partitions.iter().any(|(leader, _)| *leader == node);
    (1..=3).all(leads) && partitions.iter().all(|(_, isr)| isr.len() == 3)
}

/// Whether brokers 2 and 3 serve all partitions without broker 1.
fn avoids_first(partitions: &[(i32, Vec<i32>)]) -> bool {
    let mut all = partitions.iter();
    all.all(|(leader, isr)| *leader > 1 && isr.len() == 2 && !isr.contains(&1))
}

/// Waits until the leaders and ISRs that one node reports are as expected.
fn wait_for(
    cluster: &impl Nodes,
    node: u16,
    what: &str,
    is_expected: impl Fn(&[(i32, Vec<i32>)]) -> bool,
) -> Result<()> {
    let mut last = Vec::new();
    let waited = wait::soon(what, || {
        last =
            requests::leaders(&cluster.address(node), TOPIC, RESPONSE_TIMEOUT).unwrap_or_default();
        Ok(!last.is_empty() && is_expected(&last))
    });
    waited.with_context(|| format!("{last:?}\n{}", cluster.log_tail(node)))
}

/// Sends one record to each partition, and waits for the results.
fn send_to_all(producer: &BaseProducer<Acknowledged>) -> Result<()> {
    for partition in 0..PARTITIONS {
        let record = BaseRecord::<(), str>::to(TOPIC).partition(partition);
        let sent = producer.send(record.payload("value"));
        sent.map_err(|(error, _)| error)?;
    }
    Ok(producer.flush(wait::SOON)?)
}

fn hanging_disk() -> Result<()> {
    let timeout = "log.flush.timeout.ms=2000";
    let cluster = Cluster::start(3, &[timeout, NO_LAG_LIMIT, QUICK_PREFERRED_ELECTIONS])?;
    let bootstrap = prepare(&cluster)?;
    let producer = load::producer(&bootstrap)?;
    send_to_all(&producer)?;

    let hang = HangingFlushes::of(cluster.pid(1)?.as_raw_nonzero().get().try_into()?)?;
    send_to_all(&producer)?;
    wait_for(&cluster, 2, "broker 1 is avoided", avoids_first)?;
    wait::until("broker 1 is not ready", wait::SOON, || {
        Ok(cluster.http_get(1, "/health/ready").err())
    })?;
    let address = cluster.address(2);
    Asker { address }.hears("broker 1", "of broker 1 hangs or is very slow")?;
    let metrics = cluster.http_get(1, "/metrics")?;
    let is_stalled =
        |line: &str| line.starts_with("dohle_log_dir_stalled{") && line.ends_with(" 1");
    ensure!(metrics.lines().any(is_stalled), "{metrics}");

    drop(hang);
    wait_for(&cluster, 1, "broker 1 is back", is_balanced)?;
    cluster.http_get(1, "/health/ready")?;
    send_to_all(&producer)?;
    producer.context().check_all_read(&bootstrap)
}

fn pipelined_follower() -> Result<()> {
    // Long timeouts keep broker 1 in the ISR and keep its fetch waiting, so only a flush report can reach the leader in time.
    let options = [
        NO_LAG_LIMIT,
        "log.flush.timeout.ms=600000",
        "broker.session.timeout.ms=600000",
        "replica.fetch.wait.max.ms=25000",
    ];
    let cluster = Cluster::start_apart(3, 1, &options)?;
    let bootstrap = prepare(&cluster)?;
    send_to_all(&load::producer(&bootstrap)?)?;
    let leaders = requests::leaders(&cluster.address(2), TOPIC, RESPONSE_TIMEOUT)?;
    let partition = leaders.iter().position(|(leader, _)| *leader == 2);
    let partition = i32::try_from(partition.context("broker 2 leads nothing")?)?;
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", &bootstrap)
        .set("acks", "1")
        .create()?;
    let high_watermark = || -> Result<i64> {
        let client = producer.client();
        Ok(client.fetch_watermarks(TOPIC, partition, wait::SOON)?.1)
    };
    // While its flushes hang, the follower may keep the records in memory, so its segment file does not show its progress.
    let log_end = format!("dohle_log_end_offset{{topic=\"{TOPIC}\",partition=\"{partition}\"}}");

    let hang = HangingFlushes::of(cluster.pid(1)?.as_raw_nonzero().get().try_into()?)?;
    for end in 2..=4 {
        let record = BaseRecord::<(), str>::to(TOPIC).partition(partition);
        let sent = producer.send(record.payload("value"));
        sent.map_err(|(error, _)| error)?;
        producer.flush(wait::SOON)?;
        wait::soon("the follower has the record", || {
            let reached = metric(&cluster.http_get(1, "/metrics")?, &log_end)?;
            Ok(reached >= f64::from(end))
        })?;
    }
    ensure!(high_watermark()? == 1, "unflushed records were committed");
    drop(hang);
    wait::until("the flush is reported", Duration::from_secs(15), || {
        Ok((high_watermark()? == 4).then_some(()))
    })?;
    replication::replicas_are_equal(&cluster, TOPIC, PARTITIONS)
}

fn full_disk() -> Result<()> {
    let cluster = Cluster::start(3, &[NO_LAG_LIMIT, QUICK_PREFERRED_ELECTIONS])?;
    let bootstrap = prepare(&cluster)?;
    let set_floor = |bytes: &str| {
        let (address, option) = (cluster.address(1), "log.dirs.min.free.bytes");
        let error = requests::set_broker_config(&address, 1, option, bytes, RESPONSE_TIMEOUT)?;
        ensure!(error == 0, "{option}: error {error}");
        Ok(())
    };
    set_floor(&(1_u64 << 60).to_string())?;
    wait_for(&cluster, 2, "broker 1 is avoided", avoids_first)?;
    let address = cluster.address(2);
    Asker { address }.hears("broker 1", "of broker 1 has too little free space")?;
    for question in ["explain", "explain disk"] {
        let address = cluster.address(2);
        let explained = Asker { address }.types(question)?;
        ensure!(explained.contains("too little free space"), "{explained}");
    }
    let producer = load::producer(&bootstrap)?;
    send_to_all(&producer)?;
    set_floor("0")?;
    wait_for(&cluster, 2, "broker 1 is back", is_balanced)?;
    producer.context().check_all_read(&bootstrap)
}

fn cut_off_leader() -> Result<()> {
    let cluster = NetworkCluster::start(3, &[], 1)?;
    let bootstrap = prepare(&cluster)?;
    let producer = load::producer(&bootstrap)?;
    send_to_all(&producer)?;
    let switch = cluster.switch().context("no switch")?;
    switch.set(&[(1, 2), (2, 1), (1, 3), (3, 1)].map(|(from, to)| (from, to, Policy::CUT)));
    send_to_all(&producer)?;
    wait_for(&cluster, 1, "broker 1 does not name itself", |all| {
        all.iter().all(|(leader, _)| *leader != 1)
    })?;
    switch.heal();
    wait_for(&cluster, 1, "broker 1 is in sync", |all| {
        all.iter()
            .all(|(leader, isr)| *leader > 1 && isr.len() == 3)
    })?;
    producer.context().check_all_read(&bootstrap)
}

/// Paused peers look like a network failure. Once they are killed, none of them can be the leader, so consumers may read from the last broker again.
fn last_broker() -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    prepare(&cluster)?;
    let leads = |all: &[(i32, Vec<i32>)]| all.iter().any(|(leader, _)| *leader == 1);
    cluster.signal(2, Signal::STOP)?;
    cluster.signal(3, Signal::STOP)?;
    wait_for(&cluster, 1, "broker 1 names no leader", |all| !leads(all))?;
    cluster.tell(&["kill", "2", "3"])?;
    wait_for(&cluster, 1, "broker 1 names itself", leads)
}

fn silent_followers() -> Result<()> {
    // The paused followers are not fenced, so only the partition leader keeps them out of the ISR.
    let options = [
        "broker.session.timeout.ms=600000",
        "replica.lag.time.max.ms=1500",
    ];
    let cluster = Cluster::start_apart(3, 1, &options)?;
    prepare(&cluster)?;
    let state = || requests::leaders(&cluster.address(1), TOPIC, RESPONSE_TIMEOUT);
    let led = state()?.iter().position(|(leader, _)| *leader == 1);
    let led = led.context("broker 1 leads nothing")?;
    cluster.signal(2, Signal::STOP)?;
    cluster.signal(3, Signal::STOP)?;
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", cluster.address(1))
        .set("acks", "1")
        .create()?;
    let record = BaseRecord::<(), str>::to(TOPIC).partition(i32::try_from(led)?);
    let sent = producer.send(record.payload("value"));
    sent.map_err(|(error, _)| error)?;
    producer.flush(wait::SOON)?;
    wait_for(&cluster, 1, "the ISR shrinks", |all| all[led].1 == [1])?;
    let since = Instant::now();
    while since.elapsed() < Duration::from_millis(2_500) {
        let (_, isr) = state()?.swap_remove(led);
        ensure!(isr == [1], "a stopped follower has rejoined: {isr:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// A clean stop, the preferred election after it, and reassignments that remove a leader. The controller runs on a node of its own.
fn planned_handovers() -> Result<()> {
    let cluster = Cluster::start_apart(3, 1, &[QUICK_PREFERRED_ELECTIONS])?;
    let bootstrap = prepare(&cluster)?;
    let producer: BaseProducer<Acknowledged> = ClientConfig::new()
        .set("bootstrap.servers", &bootstrap)
        .set("enable.idempotence", "false")
        .set("linger.ms", "0")
        .create_with_context(Acknowledged::default())?;
    send_to_all(&producer)?;
    let hand_over = || {
        cluster.restart(1)?;
        wait_for(&cluster, 2, "broker 1 leads again", is_balanced)?;
        let address = cluster.address(2);
        let asker = Asker { address };
        // The first reassignment removes a leader at once. The second removes one after broker 1 has caught up.
        for brokers in [[2, 3], [1, 3]] {
            let [first, second] = brokers;
            asker.types(&format!(
                "reassign move {TOPIC} --to {first},{second} --replicas 2"
            ))?;
            wait_for(&cluster, 2, "the reassignment is complete", |all| {
                let mut isrs = all.iter().map(|(_, isr)| isr);
                isrs.all(|isr| isr.len() == 2 && brokers.iter().all(|id| isr.contains(id)))
            })?;
        }
        anyhow::Ok(())
    };
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| load::send_until(&producer, &stop));
        let handed_over = hand_over();
        stop.store(true, Ordering::Relaxed);
        sending.join().expect("a producer's thread")?;
        handed_over
    })?;
    producer.context().check_all_read(&bootstrap)
}
