//! Durability of share groups: acknowledgments are never lost, and no other record is treated as acknowledged.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use conformance::script::Line;
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::staying::brokers;
use super::{OnBroker, Test};
use crate::broker::Broker;
use crate::ensemble::Nodes as _;
use crate::spoken::{self, create, each, is_fine, number, settled, shown, values, write};

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 3] = [
        ("a_leader_of_shared_records_was_paused", paused_leader),
        ("a_share_group_begins_anew_beside_a_member_that_hangs", anew),
        ("only_what_is_committed_replaces_share_state", pruned),
    ];
    let test = |(name, scenario)| Test::new(format!("staying::{name}"), scenario).ours_only();
    scenarios.into_iter().map(test).collect()
}

const STATES: &str = "__share_group_state";
const ONE_PARTITION_EACH: [&str; 2] = [
    "offsets.topic.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
];

/// Sets the start offset of the share group `g` in `t`.
fn set_to(coordinator: &str, offset: i64) -> Result<()> {
    let topics = json!([{"topic_name": "t", "partitions": [{"start_offset": offset}]}]);
    let request = json!({"group_id": "g", "topics": topics});
    settled(coordinator, "AlterShareGroupOffsets", 0, &request).map(drop)
}

/// A share session with the leader of `t`. The group coordinator does not know the member, as if it had been removed.
struct Member {
    id: &'static str,
    topic_id: Value,
    line: Line,
    epoch: i32,
}

impl Member {
    fn at(address: &str, id: &'static str) -> Result<Self> {
        Ok(Self {
            id,
            topic_id: shown(address, "t", |_| true)?.topic_id,
            line: spoken::line(address)?,
            epoch: 0,
        })
    }

    fn request(&mut self, partition: &Value) -> Value {
        self.epoch += 1;
        json!({
            "group_id": "g", "member_id": self.id, "share_session_epoch": self.epoch - 1,
            "topics": [{"topic_id": self.topic_id, "partitions": [partition]}],
        })
    }

    fn ask_for(&mut self, records: usize) -> Result<()> {
        let mut request = self.request(&json!({}));
        request["max_wait_ms"] = json!(500);
        request["max_bytes"] = json!(1 << 20);
        request["max_records"] = json!(records);
        request["batch_size"] = json!(records);
        Ok(self.line.send("ShareFetch", 1, &request)?)
    }

    /// Reads the next response and returns the acquired offsets.
    fn got(&mut self) -> Result<Vec<i64>> {
        let response = self.line.receive()?;
        let given = each(&response["responses"][0]["partitions"][0]["acquired_records"]);
        let given =
            given.flat_map(|one| number(&one["first_offset"])..=number(&one["last_offset"]));
        Ok(given.collect())
    }

    /// Waits for records and accepts them.
    fn work(&mut self, records: usize) -> Result<Vec<i64>> {
        let got = wait::until("a member gets records", wait::SOON, || {
            self.ask_for(records)?;
            Ok(Some(self.got()?).filter(|got| !got.is_empty()))
        })?;
        let words = json!({"first_offset": got.first(), "last_offset": got.last(), "acknowledge_types": [1]});
        let request = self.request(&json!({"acknowledgement_batches": [words]}));
        let response = self.line.ask("ShareAcknowledge", 1, &request)?;
        ensure!(is_fine(&response), "{response}");
        Ok(got)
    }
}

fn paused_leader(_shared: &str) -> Result<()> {
    let [offsets, states] = ONE_PARTITION_EACH;
    let cluster = brokers(3, &[offsets, states, "broker.session.timeout.ms=3000"])?;
    let (first, second) = (cluster.address(1), cluster.address(2));
    create(&first, "t", &[1, 2], &[])?;
    write(&first, "t", -1, &values("v", 10))?;
    set_to(&cluster.address(spoken::coordinator(&first, 0, "g")?), 0)?;
    let mut waits = Member::at(&first, "a")?;
    ensure!(waits.work(1)? == [0], "it gets the first record");
    cluster.signal(1, Signal::STOP)?;
    shown(&second, "t", |t| t.leader == Some(2))?;
    let accepted = Member::at(&second, "b")?.work(100)?;
    ensure!(accepted.iter().copied().eq(1..10), "{accepted:?}");
    waits.ask_for(100)?;
    cluster.signal(1, Signal::CONT)?;
    let again = waits.got()?;
    ensure!(again.is_empty(), "accepted, and given out again: {again:?}");
    Ok(())
}

fn anew(_shared: &str) -> Result<()> {
    let broker = Broker::start(&ONE_PARTITION_EACH)?;
    let at = &broker.address;
    create(at, "t", &[1], &[])?;
    write(at, "t", -1, &values("v", 10))?;
    spoken::coordinator(at, 0, "g")?;
    set_to(at, 0)?;
    let mut hangs = Member::at(at, "hangs")?;
    hangs.work(100)?;

    set_to(at, 3)?;
    let got = Member::at(at, "a")?.work(100).context("set back")?;
    ensure!(got.iter().copied().eq(3..10), "set back: {got:?}");

    settled(at, "DeleteGroups", 2, &json!({"groups_names": ["g"]}))?;
    set_to(at, 0)?;
    let got = Member::at(at, "b")?.work(100).context("made again")?;
    ensure!(got.iter().copied().eq(0..10), "made again: {got:?}");

    // A new member does not make an unchanged group lose its state.
    write(at, "t", -1, &values("v", 2))?;
    hangs.ask_for(1)?;
    ensure!(hangs.got()? == [10], "the next record");
    let got = Member::at(at, "c")?.work(100)?;
    ensure!(got == [11], "{got:?}");
    Ok(())
}

/// Pruning must keep the previous snapshot in the log, in case the leader's latest snapshot is lost.
fn pruned(_shared: &str) -> Result<()> {
    let [offsets, states] = ONE_PARTITION_EACH;
    let often = "share.coordinator.state.topic.prune.interval.ms=50";
    let cluster = brokers(2, &[offsets, states, often])?;
    let first = cluster.address(1);
    create(&first, "t", &[1, 2], &[])?;
    set_to(&cluster.address(spoken::coordinator(&first, 0, "g")?), 0)?;
    let topic_id = shown(&first, "t", |_| true)?.topic_id;
    let leader = shown(&first, STATES, |t| t.in_sync == 2)?.leader;
    let leader = leader.context("no share coordinator")?;
    let (at, follower) = (cluster.address(leader), 3 - leader);
    let committed = spoken::end(&at, STATES)?;

    cluster.signal(follower, Signal::STOP)?;
    let partitions = json!([{"state_epoch": 9, "start_offset": 5}]);
    let topics = json!([{"topic_id": topic_id, "partitions": partitions}]);
    let request = json!({"group_id": "g", "topics": topics});
    let mut line = spoken::line(&at)?;
    line.send("InitializeShareGroupState", 0, &request)?;
    // Leave time for many attempts.
    thread::sleep(Duration::from_secs(1));
    let start = spoken::start(&at, STATES)?;
    ensure!(start < committed, "all below {start} is deleted");
    cluster.signal(follower, Signal::CONT)?;
    wait::soon("the old snapshot is deleted", || {
        Ok(spoken::start(&at, STATES)? >= committed)
    })
}
