//! Tests how `dohle explain` diagnoses consumer lag. Several librdkafka groups run concurrently on one broker, each with a different
//! problem. Each group reads the topic with the same name.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use dohle_testkit::wait;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use super::explain::{Asker, dated, first_sentence};
use crate::broker::Broker;

const STEP: Duration = Duration::from_millis(100);

type Cause = fn(&Group<'_>) -> Result<()>;

const CAUSES: &[(&str, Cause)] = &[
    ("healthy", healthy),
    ("unread", unread),
    ("slow", slow),
    ("skewed", skewed),
    ("crowded", crowded),
    ("paused", paused),
    ("throttled", throttled),
    ("rebalancing", rebalancing),
    ("held", held),
];

pub fn causes() -> Result<()> {
    let broker = Broker::start(&["group.initial.rebalance.delay.ms=0"])?;
    let asker = &Asker {
        address: broker.address.clone(),
    };
    thread::scope(|scope| {
        let made = CAUSES
            .iter()
            .map(|&(name, cause)| scope.spawn(move || cause(&Group::new(asker, name)?)));
        let made: Vec<_> = made.collect();
        made.into_iter().try_for_each(|one| one.join().unwrap())
    })?;
    let told = first_sentence(&broker.http_get("/explain/group/unread")?)?;
    ensure!(told.starts_with("unread has a lag of 300"), "{told}");
    held_producer(&broker, asker)
}

struct Group<'a> {
    asker: &'a Asker,
    name: &'static str,
}

impl<'a> Group<'a> {
    /// Creates a group that has committed the start offsets of both partitions.
    fn new(asker: &'a Asker, name: &'static str) -> Result<Self> {
        // Some records have ancient timestamps, and a slow run reaches the first retention check.
        asker.types(&format!(
            "topics create {name} --partitions 2 --config retention.ms=-1"
        ))?;
        let reset = format!("groups reset {name} --topic {name} --to start --yes");
        wait::until("the coordinator is there", wait::SOON, || {
            Ok(asker.types(&reset).ok())
        })?;
        Ok(Self { asker, name })
    }

    /// Writes one-minute-old records to partition 0.
    fn backlog(&self, bytes: usize) -> Result<()> {
        let lines = dated(&"x".repeat(bytes), 60_000)?.repeat(300);
        let words = format!("produce {} --json --partition 0", self.name);
        self.asker.types_with(&words, &lines).map(drop)
    }

    fn config(&self, client: &str) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.asker.address);
        config.set("client.id", format!("{}-{client}", self.name));
        config
    }

    /// A member with the default auto-commit interval of five seconds.
    fn member(&self, client: &str) -> Result<BaseConsumer> {
        let mut config = self.config(client);
        config.set("max.partition.fetch.bytes", "10000");
        config.set("topic.metadata.refresh.interval.ms", "2000");
        let member: BaseConsumer = config.set("group.id", self.name).create()?;
        member.subscribe(&[self.name])?;
        Ok(member)
    }

    fn assigned(&self, client: &str) -> Result<BaseConsumer> {
        let member = self.member(client)?;
        wait::soon("it has partitions", || {
            member.poll(STEP);
            Ok(member.assignment()?.count() > 0)
        })?;
        Ok(member)
    }

    fn write(&self, producer: &BaseProducer, partition: i32, count: usize) -> Result<()> {
        for _ in 0..count {
            let record = BaseRecord::<(), _>::to(self.name)
                .partition(partition)
                .payload("v");
            producer.send(record).map_err(|(error, _)| error)?;
        }
        producer.poll(Duration::ZERO);
        Ok(())
    }

    fn hears(&self, cause: &str) -> Result<()> {
        self.asker.hears(&format!("group {}", self.name), cause)
    }
}

/// Calls `step` ten times per second while `ask` runs.
fn meanwhile(step: impl Fn() -> Result<()> + Sync, ask: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let stepping = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                step()?;
                thread::sleep(STEP);
            }
            anyhow::Ok(())
        });
        let asked = ask();
        is_over.store(true, Ordering::Relaxed);
        stepping.join().unwrap().and(asked)
    })
}

/// Reads one record and commits it immediately.
fn read_one(member: &BaseConsumer) -> Result<()> {
    if let Some(Ok(record)) = member.poll(Duration::ZERO) {
        member.commit_message(&record, CommitMode::Async)?;
    }
    Ok(())
}

/// The normal lag between two commits is never reported as a problem.
fn healthy(group: &Group<'_>) -> Result<()> {
    let (member, producer) = (group.assigned("1")?, group.config("writer").create()?);
    let step = || {
        while member.poll(Duration::ZERO).is_some() {}
        group.write(&producer, 0, 10)
    };
    meanwhile(step, || {
        for _ in 0..6 {
            thread::sleep(Duration::from_secs(1));
            let told = group.asker.types("explain group healthy --json")?;
            ensure!(told.is_empty(), "{told}");
        }
        let clients = group.asker.types("explain clients --topic healthy")?;
        let names = [
            "healthy-1 ",
            "healthy-writer ",
            "User:ANONYMOUS",
            "127.0.0.1",
            "librdkafka",
        ];
        ensure!(names.iter().all(|name| clients.contains(name)), "{clients}");
        Ok(())
    })
}

fn unread(group: &Group<'_>) -> Result<()> {
    group.backlog(1)?;
    group.hears("unread has a lag of 300 because it has no members")
}

fn slow(group: &Group<'_>) -> Result<()> {
    group.backlog(1)?;
    let (member, producer) = (group.assigned("1")?, group.config("writer").create()?);
    let step = || {
        group.write(&producer, 0, 2)?;
        group.write(&producer, 1, 3)?;
        read_one(&member)
    };
    meanwhile(step, || {
        group.hears("slow-1 on 127.0.0.1…consumes records more slowly than they are produced")
    })
}

fn skewed(group: &Group<'_>) -> Result<()> {
    group.backlog(1)?;
    let members = [group.member("1")?, group.member("2")?];
    let producer = group.config("writer").create()?;
    let step = || {
        group.write(&producer, 0, 4)?;
        members.iter().try_for_each(read_one)
    };
    meanwhile(step, || {
        group.hears("most records go to skewed-0…the keys are skewed")
    })
}

/// Three slow members share two partitions.
fn crowded(group: &Group<'_>) -> Result<()> {
    group.backlog(1)?;
    let members = [group.member("1")?, group.member("2")?, group.member("3")?];
    let producer = group.config("writer").create()?;
    let step = || {
        (0..2).try_for_each(|partition| group.write(&producer, partition, 4))?;
        members.iter().try_for_each(read_one)
    };
    meanwhile(step, || {
        let (asker, cause) = (group.asker, "fewer partitions than members");
        let command = asker.advised("group crowded", cause, "topics alter")?;
        asker.types(
            &command
                .replace("TOPIC", "crowded")
                .replace("COUNT", "3 --yes"),
        )?;
        wait::soon("every member has a partition", || {
            let has_one =
                |member: &BaseConsumer| member.assignment().is_ok_and(|own| own.count() == 1);
            Ok(members.iter().all(has_one))
        })?;
        asker.await_end("group crowded", cause)
    })?;
    leave(&members)
}

/// librdkafka can hang if a consumer is closed with a rebalance event in its queue.
fn leave(members: &[BaseConsumer]) -> Result<()> {
    members.iter().for_each(BaseConsumer::unsubscribe);
    wait::soon("the members have left", || {
        let mut count = 0;
        for member in members {
            member.poll(STEP).transpose()?;
            count += member.assignment()?.count();
        }
        Ok(count == 0)
    })
}

fn paused(group: &Group<'_>) -> Result<()> {
    let member = group.assigned("1")?;
    member.pause(&member.assignment()?)?;
    group.backlog(1)?;
    meanwhile(
        || read_one(&member),
        || {
            group.hears("paused-0 is stuck at offset 0, whose record is…paused-1 on 127.0.0.1…receives no records: it is paused")
        },
    )
}

fn throttled(group: &Group<'_>) -> Result<()> {
    group
        .asker
        .types("quotas set --client throttled-1 consume=10000")?;
    group.backlog(10_000)?;
    let member = group.assigned("1")?;
    meanwhile(
        || read_one(&member),
        || {
            group.hears("throttled-1 on 127.0.0.1…is throttled by a quota")?;
            let (asker, cause) = (group.asker, "throttled-1 is throttled by a quota");
            let command = asker.advised("client throttled-1", cause, "quotas set")?;
            asker.types(&format!("{command} --client throttled-1 consume=1GiB"))?;
            asker.await_end("client throttled-1", cause)
        },
    )
}

/// The first member is busy and does not poll when the second one joins.
fn rebalancing(group: &Group<'_>) -> Result<()> {
    let busy = group.assigned("1")?;
    group.backlog(1)?;
    let second = group.member("2")?;
    meanwhile(
        || read_one(&second),
        || {
            group.hears("because it is rebalancing: rebalancing-2 on 127.0.0.1 joined, … ago")?;
            let told = group.asker.types("explain group rebalancing")?;
            ensure!(told.contains("waiting for rebalancing-1 on"), "{told}");
            Ok(())
        },
    )?;
    // librdkafka can hang if a consumer is closed with a rebalance event in its queue.
    let wait_for_partitions = |count: usize| {
        wait::soon("the rebalance is complete", || {
            let mut is_complete = true;
            for member in [&busy, &second] {
                member.poll(STEP).transpose()?;
                is_complete &= member.assignment()?.count() == count;
            }
            Ok(is_complete)
        })
    };
    wait_for_partitions(1)?;
    busy.unsubscribe();
    second.unsubscribe();
    wait_for_partitions(0)
}

fn held(group: &Group<'_>) -> Result<()> {
    let member = group.assigned("1")?;
    let mut config = group.config("writer");
    config.set("transaction.timeout.ms", "300000");
    let producer: BaseProducer = config.set("transactional.id", "payments-7").create()?;
    producer.init_transactions(wait::SOON)?;
    producer.begin_transaction()?;
    let open = BaseRecord::<(), _>::to("held").partition(0).payload("v");
    producer
        .send(open.timestamp(1))
        .map_err(|(error, _)| error)?;
    producer.flush(wait::SOON)?;
    group.backlog(1)?;
    let cause = "held is blocked by the open transaction of payments-7: later records";
    meanwhile(|| read_one(&member), || group.hears(cause))
}

/// A slow producer spends most of its time throttled by a quota.
fn held_producer(broker: &Broker, asker: &Asker) -> Result<()> {
    let group = Group::new(asker, "greedy")?;
    asker.types("quotas set --client greedy-writer produce=1000")?;
    let producer: BaseProducer = group.config("writer").create()?;
    let value = vec![0_u8; 900_000];
    let record = BaseRecord::<(), _>::to("greedy").payload(&value);
    producer.send(record).map_err(|(error, _)| error)?;
    asker.hears(
        "broker 1",
        "produce requests take…throttled by producer quotas",
    )?;
    asker.hears(
        "client greedy-writer",
        "greedy-writer is throttled by a quota",
    )?;
    let page = broker.http_get("/console/clients")?;
    ensure!(
        page.contains("greedy-writer is throttled by a quota"),
        "{page}"
    );
    Ok(())
}
