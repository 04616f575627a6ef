//! A rushed or failing migration must never lose data silently. The source cluster is another dohle, and the commands are those in the
//! manual.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::json;

use super::Test;
use super::security::certificates;
use crate::broker::{Broker, run_dohle};
use crate::paths;
use crate::spoken::{self, each, number, settled};

pub fn listed() -> Vec<Test> {
    let tests = [
        Test::new("moving::a_hasty_promotion_leaves_nothing_behind", |_| {
            hasty()
        }),
        Test::new("moving::the_way_back_skips_no_record", |_| foreign_record()),
        Test::new("moving::a_stray_record_does_not_hold_up_a_failback", |_| {
            stray_during_failback()
        }),
        Test::new("moving::a_mirror_follows_the_source_at_both_ends", |_| {
            log_bounds()
        }),
        Test::new("moving::a_compacted_topic_goes_back_behind_a_stray", |_| {
            behind_a_stray()
        }),
        Test::new("moving::a_late_batch_hides_no_compacted_record", |_| {
            late_batch()
        }),
        Test::new("moving::a_throttle_holds_until_it_is_lifted", |_| {
            throttle()
        }),
        Test::new("moving::a_deleted_group_stays_deleted", |_| {
            deleted_groups()
        }),
        Test::new("moving::share_groups_go_there_and_back", |_| share_groups()),
        Test::new("moving::a_source_wants_tls_and_a_login", |_| secured()),
        Test::new("moving::a_cluster_is_not_its_own_source", |_| own_source()),
    ];
    tests.into_iter().map(Test::ours_only).collect()
}

const FEW: [&str; 2] = [
    "offsets.topic.num.partitions=2",
    "share.coordinator.state.topic.num.partitions=1",
];

/// Runs a client command that must succeed.
fn typed(broker: &Broker, words: &str) -> Result<String> {
    let words = words
        .split(' ')
        .chain(["--bootstrap-server", &broker.address]);
    let args: Vec<String> = words.map(str::to_owned).collect();
    let ended = run_dohle(&paths::work_dir(), &args)?;
    let error = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success(), "{args:?}: {error}");
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

pub(super) fn link(broker: &Broker, words: &str) -> Result<String> {
    let words: Vec<&str> = ["link"].into_iter().chain(words.split(' ')).collect();
    broker.command(&words)
}

pub(super) fn refused(broker: &Broker, words: &str, reason: &str) -> Result<()> {
    match link(broker, words) {
        Err(error) if error.to_string().contains(reason) => Ok(()),
        other => bail!("{words}: {other:?}, and not {reason}"),
    }
}

fn values(broker: &Broker, topic: &str) -> Result<String> {
    let lines = typed(broker, &format!("consume {topic} --raw"))?;
    Ok(lines.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Starts the old and the new cluster. The old one has the topics `a` and `b`, and a group that consumes `a`.
fn clusters() -> Result<(Broker, Broker)> {
    let (old, new) = (Broker::start(&FEW)?, Broker::start(&FEW)?);
    typed(&old, "topics create a b")?;
    typed(&old, "produce a 0 1 2 3 4")?;
    typed(&old, "groups reset readers --topic a --to 3 --yes")?;
    Ok((old, new))
}

fn hasty() -> Result<()> {
    let (old, new) = clusters()?;
    // A client that connected too early has created the topic.
    typed(&new, "topics create b")?;
    link(&new, &format!("create old --from {}", old.address))?;
    refused(&new, "promote old", "topic b is not mirrored")?;
    refused(&new, "promote old --group nobody", "group nobody")?;
    typed(&new, "topics delete b")?;
    typed(&old, "groups reset readers --topic a --to 2 --yes")?;
    let promoted = link(&new, "promote old")?;
    ensure!(promoted.contains("b is promoted"), "{promoted}");
    ensure!(values(&new, "a")? == "0 1 2 3 4");
    // The reset shows the group's previous offsets. Reset the new cluster first, because the link copies changes from the old one.
    let position = |broker| typed(broker, "groups reset readers --to end --json --yes");
    let (here, there) = (position(&new)?, position(&old)?);
    ensure!(
        there == here && here.contains('2'),
        "{there} has become {here}"
    );
    Ok(())
}

fn foreign_record() -> Result<()> {
    let (old, new) = clusters()?;
    link(&new, &format!("create old --from {}", old.address))?;
    link(&new, "promote old")?;
    typed(&new, "produce a 5")?;
    link(&new, "reverse old --finish")?;
    typed(&old, "produce a stray")?;
    shows(
        &new,
        "a-0: the source cluster has records from offset 6 onward",
    )?;
    typed(&new, "produce a 6 7")?;
    typed(&new, "produce b 0")?;
    link(&new, "reverse old")?;
    wait::soon("one is named, and the other goes on", || {
        let is_named = link(&new, "status")?.contains("cannot copy a-0 back");
        Ok(is_named && values(&old, "b")? == "0")
    })?;
    ensure!(values(&old, "a")? == "0 1 2 3 4 5 stray");
    refused(&new, "delete old", "still has an active reverse link")
}

fn stray_during_failback() -> Result<()> {
    let (old, new) = clusters()?;
    link(&new, &format!("create old --from {}", old.address))?;
    link(&new, "promote old")?;
    typed(&old, "produce b stray")?;
    typed(&new, "produce a 5 6")?;
    spoken::commit(&new.address, "readers", "a", 6)?;
    link(&new, "reverse old --finish")?;
    ensure!(committed(&old, "readers", "a")? == 6);

    // Now both clusters have new records in `b`.
    typed(&new, "produce b own")?;
    typed(&new, "produce a 7")?;
    spoken::commit(&new.address, "readers", "a", 8)?;
    refused(&new, "reverse old --finish", "cannot copy b-0 back")?;
    ensure!(committed(&old, "readers", "a")? == 8);
    ensure!(values(&old, "a")? == "0 1 2 3 4 5 6 7" && values(&old, "b")? == "stray");
    Ok(())
}

/// Only the source cluster advances a mirror topic's log start offset, and a group's offset cannot exceed the mirror topic's log end offset.
fn log_bounds() -> Result<()> {
    let (old, new) = clusters()?;
    spoken::commit(&old.address, "ahead", "a", 500)?;
    link(&new, &format!("create old --from {}", old.address))?;
    link(&new, "promote old --group ahead")?;
    ensure!(committed(&new, "ahead", "a")? == 5);
    let trim = ["log", "trim", "a", "--before", "2"];
    ensure!(new.client_command(&trim).is_err());
    ensure!(spoken::start(&new.address, "a")? == 0);
    old.client_command(&trim)?;
    comes("the log start", &2, || spoken::start(&new.address, "a"))
}

pub(super) fn shows(broker: &Broker, what: &str) -> Result<()> {
    let mut last = String::new();
    let shown = wait::soon(what, || {
        last = link(broker, "status")?;
        Ok(last.contains(what))
    });
    shown.map_err(|error| error.context(last))
}

fn comes<T: PartialEq>(what: &str, wanted: &T, found: impl Fn() -> Result<T>) -> Result<()> {
    wait::soon(what, || Ok(found()? == *wanted))
}

/// The previous leader fetched a different record for this offset, and its batch arrives after the next leader has started.
fn late_batch() -> Result<()> {
    let (old, new) = clusters()?;
    typed(&old, "topics create c --config cleanup.policy=compact")?;
    link(&new, &format!("create old --from {}", old.address))?;
    link(&new, "promote old")?;
    link(&new, "reverse old")?;
    comes("it has begun", &0, || {
        committed(&old, "dohle-link-old", "c")
    })?;
    let cluster: serde_json::Value = serde_json::from_str(&new.http_get("/ensemble")?)?;
    let mark = format!("{} 0 ", cluster["cluster_id"].as_str().unwrap_or_default());
    let producer = dohle_links_logic::reverse_link::producer(&mark, 0);
    let record = json!({"key": "k", "value": "late", "timestamp": "now"});
    let batch = json!({"records": [record], "producer_id": producer.0});
    let topic = json!({"name": "c", "partition_data": [{"records": batch}]});
    let request = json!({"acks": -1, "timeout_ms": 30_000, "topic_data": [topic]});
    settled(&old.address, "Produce", 9, &request)?;
    typed(&new, "produce c --key k newest")?;
    link(&new, "reverse old --finish")?;
    let found = values(&old, "c")?;
    ensure!(found == "late newest", "{found}");
    Ok(())
}

/// A record that is written directly to the old cluster shifts the offsets of the records that the reverse link copies afterwards.
fn behind_a_stray() -> Result<()> {
    let (old, new) = clusters()?;
    typed(&old, "topics create c --config cleanup.policy=compact")?;
    link(&new, &format!("create old --from {}", old.address))?;
    link(&new, "promote old")?;
    typed(&new, "produce c --key 0 0")?;
    link(&new, "reverse old --finish")?;
    typed(&old, "produce c --key stray stray")?;
    typed(&new, "produce c --key 1 1 2")?;
    link(&new, "reverse old")?;
    comes("they arrive", &4, || spoken::end(&old.address, "c"))?;
    // This record arrives while the reverse link is running.
    typed(&old, "produce c --key stray stray")?;
    typed(&new, "produce c --key 3 3")?;
    link(&new, "reverse old --finish")?;
    let found = values(&old, "c")?;
    ensure!(found == "0 stray 1 2 stray 3", "{found}");
    shows(
        &new,
        "c-0: the source cluster may have records from offset 1 onward",
    )?;
    // Offset 3 points to record 2 in the old cluster, but past it in the new one.
    spoken::commit(&old.address, "late", "c", 3)?;
    comes("it skips nothing", &1, || committed(&new, "late", "c"))
}

fn throttle() -> Result<()> {
    const RATE: u32 = 20_000;
    let (old, new) = clusters()?;
    let kilobyte = "x".repeat(1000);
    spoken::write(&old.address, "b", -1, &vec![kilobyte.clone(); 600])?;
    let set = format!("configs set broker link.throttled.rate={RATE}");
    typed(&new, &set)?;
    let started = Instant::now();
    link(&new, &format!("create old --from {}", old.address))?;
    wait::soon("it goes on bit by bit", || {
        let copied = spoken::end(&new.address, "b")?;
        // The link fetches one second's worth of data at a time.
        let most = (started.elapsed().as_secs_f64() + 1.5) * f64::from(RATE);
        ensure!(copied as f64 * 1000.0 <= most, "{copied} records");
        Ok(copied > 40)
    })?;
    // At this rate, the next record would throttle the link for 15 minutes.
    typed(&new, "configs set broker link.throttled.rate=1")?;
    typed(&old, &format!("produce a {kilobyte}"))?;
    link(&new, "status")?;
    typed(&new, "configs reset broker link.throttled.rate")?;
    comes("the rest comes", &600, || spoken::end(&new.address, "b"))
}

fn committed(broker: &Broker, group: &str, topic: &str) -> Result<i64> {
    spoken::coordinator(&broker.address, 0, group)?;
    let fetch = spoken::offset_fetch(group, topic);
    let response = settled(&broker.address, "OffsetFetch", 7, &fetch)?;
    Ok(spoken::committed_in(&response))
}

/// A user who deletes offsets expects the group to start over.
fn deleted_groups() -> Result<()> {
    let (old, new) = clusters()?;
    for (group, topic) in [("half", "a"), ("half", "b"), ("late", "a")] {
        spoken::commit(&old.address, group, topic, 0)?;
    }
    link(&new, &format!("create old --from {}", old.address))?;
    let is_at = |group: &str, topic: &str, offset: i64| {
        comes(group, &offset, || committed(&new, group, topic))
    };
    for (group, topic, offset) in [("readers", "a", 3), ("half", "a", 0), ("half", "b", 0)] {
        is_at(group, topic, offset)?;
    }
    spoken::commit(&new.address, "only-here", "a", 1)?;
    typed(&old, "groups delete readers")?;
    let topics = json!([{"name": "a", "partitions": [{"partition_index": 0}]}]);
    let request = json!({"group_id": "half", "topics": topics});
    settled(&old.address, "OffsetDelete", 0, &request)?;
    is_at("readers", "a", -1)?;
    is_at("half", "a", -1)?;

    link(&new, "promote old")?;
    typed(&new, "groups delete late")?;
    // Wait for two more polls of the source cluster.
    for offset in [1, 2] {
        spoken::commit(&old.address, "witness", "a", offset)?;
        is_at("witness", "a", offset)?;
    }
    let left = [("late", "a"), ("half", "b"), ("only-here", "a")];
    let left = left.map(|(group, topic)| committed(&new, group, topic).ok());
    ensure!(left == [Some(-1), Some(0), Some(1)], "{left:?}");
    Ok(())
}

/// Sets a share group's start offset on a single-node cluster.
pub(super) fn share_at(address: &str, group: &str, topic: &str, offset: i64) -> Result<()> {
    spoken::coordinator(address, 0, group)?;
    let topics = json!([{"topic_name": topic, "partitions": [{"start_offset": offset}]}]);
    let request = json!({"group_id": group, "topics": topics});
    settled(address, "AlterShareGroupOffsets", 0, &request).map(drop)
}

/// A share group's start offset in each topic that it consumes.
pub(super) fn shared(address: &str, group: &str) -> Result<Vec<i64>> {
    spoken::coordinator(address, 0, group)?;
    let request = json!({"groups": [{"group_id": group, "topics": null}]});
    let response = settled(address, "DescribeShareGroupOffsets", 0, &request)?;
    let partitions =
        each(&response["groups"][0]["topics"]).flat_map(|one| each(&one["partitions"]));
    Ok(partitions
        .map(|partition| number(&partition["start_offset"]))
        .collect())
}

/// A share group that lost its offsets would skip its whole backlog.
fn share_groups() -> Result<()> {
    let (old, new) = clusters()?;
    for (group, topic) in [
        ("workers", "a"),
        ("workers", "b"),
        ("gone", "a"),
        ("early", "a"),
    ] {
        share_at(&old.address, group, topic, 0)?;
    }
    typed(
        &old,
        "configs set group/workers share.auto.offset.reset=earliest",
    )?;
    link(&new, &format!("create old --from {}", old.address))?;
    let is_at = |group: &str, offsets: &[i64]| {
        comes(group, &offsets.to_vec(), || shared(&new.address, group))
    };
    is_at("workers", &[0, 0])?;
    is_at("gone", &[0])?;
    let by_hand = link(&new, "access old")?;
    ensure!(by_hand.contains("configs set group/workers"), "{by_hand}");
    typed(&old, "groups delete gone")?;
    let request = json!({"group_id": "workers", "topics": [{"topic_name": "b"}]});
    settled(&old.address, "DeleteShareGroupOffsets", 0, &request)?;
    is_at("gone", &[])?;
    is_at("workers", &[0])?;

    share_at(&old.address, "early", "a", 1)?;
    link(&new, "promote old --group early")?;
    ensure!(shared(&new.address, "early")? == [1]);
    share_at(&old.address, "workers", "a", 4)?;
    link(&new, "promote old")?;
    ensure!(shared(&new.address, "workers")? == [4]);
    typed(&new, "produce a 5 6 7")?;
    share_at(&new.address, "workers", "a", 7)?;
    link(&new, "reverse old --finish")?;
    ensure!(shared(&old.address, "workers")? == [7]);
    Ok(())
}

/// The link's user has only the permissions that the manual lists, and must re-authenticate frequently.
fn secured() -> Result<()> {
    const PASSWORD: &str = "hush-hush";
    let dir = tempfile::tempdir()?;
    let (ca, store) = certificates(dir.path())?;
    let (old, secured) = Broker::start_secured(&[
        FEW[0],
        &format!("ssl.keystore.location={}", store.display()),
        "sasl.enabled.mechanisms=SCRAM-SHA-512",
        &format!("scram.first.users=SCRAM-SHA-512=[name=mover,password={PASSWORD}]"),
        "connections.max.reauth.ms=2000",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS",
    ])?;
    let new = Broker::start(&[FEW[0], FEW[1], "super.users=User:ANONYMOUS"])?;
    for words in [
        "topics create a",
        "produce a 0 1 2",
        "groups reset readers --topic a --to 2 --yes",
        "acls allow User:mover read,write,describe-configs topic/*",
        "acls allow User:mover read group/*",
        "acls allow User:mover describe,describe-configs cluster",
    ] {
        typed(&old, words)?;
    }
    let file = dir.path().join("old.properties");
    let keep = |password: &str| {
        let text = format!(
            "bootstrap.servers={secured}\nsecurity.protocol=SASL_SSL\nssl.truststore.location={}\n\
             sasl.mechanism=SCRAM-SHA-512\nsasl.username=mover\nsasl.password={password}\n",
            ca.display()
        );
        fs::write(&file, text)
    };
    keep(&format!("{PASSWORD}-once"))?;
    let create = format!(
        "create old --from {secured} --command-config {}",
        file.display()
    );
    let mut said = link(&new, &create)?;
    ensure!(said.contains("authentication failed for"), "{said}");
    keep(PASSWORD)?;
    comes("it is copied", &3, || spoken::end(&new.address, "a"))?;
    comes("the group comes", &2, || committed(&new, "readers", "a"))?;
    comes("every part is in", &false, || {
        Ok(link(&new, "status")?.contains("authentication failed for"))
    })?;
    let started = Instant::now();
    wait::soon("all logins have run out once", || {
        Ok(started.elapsed() > Duration::from_millis(2500))
    })?;
    link(&new, "promote old")?;
    typed(&new, "produce a 3")?;
    spoken::commit(&new.address, "readers", "a", 4)?;
    link(&new, "reverse old --finish")?;
    ensure!(values(&old, "a")? == "0 1 2 3" && committed(&old, "readers", "a")? == 4);

    typed(&old, "acls remove User:mover write topic/*")?;
    said += &link(&new, "access old")?;
    typed(&old, "topics create b")?;
    comes("a new topic comes", &0, || spoken::end(&new.address, "b"))?;
    typed(&old, "acls deny User:mover read topic/b")?;
    shows(&new, "cannot mirror b:")?;
    typed(&old, "produce b 0 1")?;
    comes("a metric has the lag", &true, || {
        let metrics = new.http_get("/metrics")?;
        Ok(metrics.contains("dohle_link_lag{link=\"old\",topic=\"b\",partition=\"0\"} 2"))
    })?;
    for wanted in [
        "set mover --mechanism SCRAM-SHA-512",
        "exists on this cluster but not on",
    ] {
        ensure!(said.contains(wanted), "{said}");
    }
    said += &(new.http_get("/links")? + &fs::read_to_string(new.log())?);
    ensure!(!said.contains("closed the connection"), "{said}");
    ensure!(!said.contains(PASSWORD), "{said}");
    Ok(())
}

/// After a migration, the old host name is often pointed at the new cluster.
fn own_source() -> Result<()> {
    let (mut old, mut new) = clusters()?;
    let itself = format!("create me --from {}", new.address);
    refused(&new, &itself, "this cluster itself")?;
    // This node was started with the old cluster's config file.
    let hidden = Broker::start(&[&format!("advertised.listeners=PLAINTEXT://{}", old.address)])?;
    let create = format!("create old --from {}", old.address);
    refused(&hidden, &create, "change advertised.listeners")?;
    link(&new, &format!("create old --from {}", old.address))?;
    link(&new, "promote old")?;
    old.end(Signal::KILL)?;
    new.end(Signal::TERM)?;
    let (first, second) = (&new.address, &old.address);
    new.set(&format!("listeners=PLAINTEXT://{first},OLD://{second}"));
    new.set("listener.security.protocol.map=PLAINTEXT:PLAINTEXT,OLD:PLAINTEXT");
    new.launch()?;
    link(&new, "reverse old")?;
    typed(&new, "produce a 5")?;
    shows(&new, "this cluster itself")?;
    ensure!(values(&new, "a")? == "0 1 2 3 4 5");
    Ok(())
}
