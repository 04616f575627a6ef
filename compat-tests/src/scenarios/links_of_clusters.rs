//! Cluster links with several brokers on either side, where leaders change, replicas lag, or a replaced leader's write arrives late.
//! The source cluster is another dohle.

use std::io::Write as _;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::{io, thread};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::kafka::{read_frame, sized};
use dohle_testkit::{requests, wait};
use rustix::process::Signal;
use serde_json::json;

use super::links_in_trouble::{link, refused, shows};
use super::staying::brokers;
use super::staying_linked::link_at;
use super::{OnBroker, Test};
use crate::broker::Broker;
use crate::ensemble::Nodes as _;
use crate::spoken::{self, create, read, shown, values, write};

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 4] = [
        ("leaders_of_the_source_change", changing_leaders),
        ("a_promotion_waits_for_replicas_of_the_source", behind),
        ("a_replaced_leader_writes_nothing_back", replaced),
        ("what_is_deleted_at_the_source_is_not_read", trimmed),
    ];
    let test = |(name, scenario)| Test::new(format!("moving::{name}"), scenario).ours_only();
    scenarios.into_iter().map(test).collect()
}

fn has(address: &str, count: i64) -> Result<()> {
    wait::soon("the records have come", || {
        Ok(spoken::end(address, "t")? >= count)
    })
}

pub(super) fn is_failing(ours: &Broker) -> Result<()> {
    wait::soon("a metric says it", || {
        let metrics = ours.http_get("/metrics")?;
        let says = metrics.contains("dohle_link_failing{link=\"old\"} 1");
        Ok(says)
    })
}

/// A clean leader change, then an unclean one, after which the new leader has different records at offsets that were already copied.
fn changing_leaders(_shared: &str) -> Result<()> {
    let source = brokers(2, &["unclean.leader.election.interval.ms=300"])?;
    let (first, second) = (source.address(1), source.address(2));
    create(&first, "t", &[1, 2], &[("min.insync.replicas", "1")])?;
    write(&first, "t", -1, &values("first", 3))?;
    let mut ours = Broker::start(&[])?;
    link(&ours, &format!("create old --from {}", source.bootstrap()))?;
    has(&ours.address, 3)?;
    source.kill(1)?;
    shown(&second, "t", |t| t.leader == Some(2) && t.in_sync == 1)?;
    write(&second, "t", -1, &values("second", 3))?;
    has(&ours.address, 6)?;
    let copied = read(&ours.address, "t")?;
    ensure!(copied == read(&second, "t")?, "{copied:?}");

    source.kill(2)?;
    source.restart(1)?;
    shows(&ours, "t-0 has no leader on the source cluster")?;
    ours.end(Signal::TERM)?;
    let allow = ("unclean.leader.election.enable", "true");
    requests::set_topic_config(&first, "t", allow.0, allow.1, wait::SOON)?;
    shown(&first, "t", |t| t.leader == Some(1))?;
    write(&first, "t", -1, &values("third", 5))?;
    ours.launch()?;
    shows(&ours, "the source cluster lost offsets 3 to 5")?;
    shows(&ours, "stopped")?;
    is_failing(&ours)?;
    refused(&ours, "promote old", "Mirroring of t-0 has stopped")?;
    ensure!(read(&ours.address, "t")? == copied);
    Ok(())
}

/// While a replica is paused, records that only the leader has acknowledged are invisible, so the source appears idle.
fn behind(_shared: &str) -> Result<()> {
    let source = brokers(2, &[])?;
    let first = source.address(1);
    create(&first, "t", &[1, 2], &[("min.insync.replicas", "2")])?;
    write(&first, "t", -1, &values("v", 2))?;
    let ours = Broker::start(&[])?;
    link(&ours, &format!("create old --from {first}"))?;
    has(&ours.address, 2)?;
    source.kill(2)?;
    shown(&first, "t", |t| t.in_sync == 1)?;
    write(&first, "t", 1, &values("hidden", 2))?;
    thread::scope(|scope| {
        let promotion = scope.spawn(|| link(&ours, "promote old"));
        let waits = shows(&ours, "uncommitted records on the source cluster");
        source.restart(2)?;
        let promoted = promotion.join().ok().context("no promotion")?;
        waits.and(promoted)
    })?;
    ensure!(read(&ours.address, "t")? == read(&first, "t")?);
    // One broker is enough for a write to the promoted topic, regardless of how many replicas the source topic required.
    write(&ours.address, "t", -1, &values("own", 1))?;
    has(&ours.address, 5)
}

/// The source's log start offset is inside a batch, which the destination commits shortly after it arrives. Also tests revoking permissions.
fn trimmed(_shared: &str) -> Result<()> {
    const AUTHORIZER: &str =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let options = [AUTHORIZER, "super.users=User:ANONYMOUS"];
    let old = Broker::start(&options)?;
    create(&old.address, "t", &[1], &[])?;
    let batch = spoken::produce("t", -1, &values("v", 10));
    spoken::settled(&old.address, "Produce", 9, &batch)?;
    old.client_command(&["log", "trim", "t", "--before", "6"])?;
    old.client_command(&["acls", "allow", "User:alice", "read", "topic/t"])?;
    let ours = brokers(2, &[options[0], options[1], "default.replication.factor=2"])?;
    link_at(&ours, 1, &["create", "old", "--from", &old.address])?;
    let leader = shown(&ours.address(1), "t", |t| t.in_sync == 2)?.leader;
    let at = ours.address(leader.context("no leader")?);
    has(&at, 10)?;
    let start = spoken::start(&at, "t")?;
    ensure!(start == 6, "it begins at {start}");
    let is_allowed = |wanted: bool| {
        let any = json!({"resource_type_filter": 1, "resource_name_filter": null, "pattern_type_filter": 1,
            "principal_filter": null, "host_filter": null, "operation": 1, "permission_type": 1});
        wait::soon("an ACL follows", || {
            let all = spoken::settled(&at, "DescribeAcls", 3, &any)?.to_string();
            Ok(all.contains("alice") == wanted)
        })
    };
    is_allowed(true)?;
    old.client_command(&["acls", "remove", "User:alice", "read", "topic/t"])?;
    is_allowed(false)
}

/// A proxy to a broker that holds back one Produce request until it is released.
struct Line {
    address: String,
    is_armed: Arc<AtomicBool>,
    held: mpsc::Receiver<Vec<u8>>,
}

impl Line {
    fn to(broker: &str) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (hold, held) = mpsc::channel();
        let line = Self {
            address: listener.local_addr()?.to_string(),
            is_armed: Arc::default(),
            held,
        };
        let (broker, is_armed) = (broker.to_owned(), Arc::clone(&line.is_armed));
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let (broker, is_armed, hold) = (broker.clone(), is_armed.clone(), hold.clone());
                thread::spawn(move || pass(caller, &broker, &is_armed, &hold));
            }
        });
        Ok(line)
    }
}

fn frame(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    Ok(sized(&read_frame(from)?))
}

fn pass(
    mut caller: TcpStream,
    broker: &str,
    is_armed: &AtomicBool,
    hold: &mpsc::Sender<Vec<u8>>,
) -> Result<()> {
    let mut called = TcpStream::connect(broker)?;
    loop {
        let request = frame(&mut caller)?;
        let is_produce = request.get(4..6) == Some(&[0, 0]);
        if is_produce && is_armed.swap(false, Ordering::SeqCst) {
            hold.send(request)?;
        } else {
            called.write_all(&request)?;
            caller.write_all(&frame(&mut called)?)?;
        }
    }
}

/// A leader's request arrives after its successor has written the same records and more.
fn replaced(_shared: &str) -> Result<()> {
    let mut old = Broker::unstarted(&["offsets.topic.num.partitions=1"])?;
    let line = Line::to(&old.address)?;
    old.set(&format!(
        "advertised.listeners=PLAINTEXT://{}",
        line.address
    ));
    old.launch()?;
    create(&old.address, "t", &[1], &[])?;
    write(&old.address, "t", -1, &values("old", 2))?;
    let ours = brokers(2, &["default.replication.factor=2"])?;
    link_at(&ours, 1, &["create", "old", "--from", &line.address])?;
    link_at(&ours, 1, &["promote", "old"])?;
    link_at(&ours, 1, &["reverse", "old"])?;
    let before = shown(&ours.address(1), "t", |t| t.in_sync == 2)?;
    let leader = before.leader.context("no leader")?;
    let next = 3 - leader;
    line.is_armed.store(true, Ordering::SeqCst);
    shown(&ours.address(leader), "t", |t| t.epoch == before.epoch)?;
    write(&ours.address(leader), "t", -1, &values("first", 1))?;
    let late = line.held.recv_timeout(wait::SOON)?;

    ours.kill(leader)?;
    let at = ours.address(next);
    shown(&at, "t", |t| t.leader == Some(next))?;
    for round in 0..2 {
        write(&at, "t", -1, &values(&format!("round-{round}"), 2))?;
        has(&old.address, 5 + 2 * round)?;
        let mut arrives = TcpStream::connect(&old.address)?;
        arrives.write_all(&late)?;
        frame(&mut arrives)?;
        arrives.shutdown(Shutdown::Both)?;
    }
    let (there, here) = (read(&old.address, "t")?, read(&at, "t")?);
    ensure!(there == here, "{here:?} has become {there:?}");
    link_at(&ours, next, &["reverse", "old", "--finish"]).map(drop)
}
