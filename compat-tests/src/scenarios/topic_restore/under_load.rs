//! Restores of a topic that was deleted or emptied while a producer wrote to it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

use anyhow::{Result, anyhow, ensure};
use dohle_testkit::wait;
use rdkafka::producer::{BaseRecord, Producer as _};

use super::{
    commit, ensure_refused, ensure_values, run, transactional_producer, values, with_orders,
};
use crate::broker::Broker;
use crate::spoken;

/// Runs a command while a producer writes to `orders`, and returns all acknowledged values of that topic.
pub(super) fn while_producing(broker: &Broker, command: &str) -> Result<Vec<String>> {
    let (is_done, attempts) = (AtomicBool::new(false), AtomicUsize::new(0));
    let mut line = spoken::line(&broker.address)?;
    thread::scope(|scope| {
        let producer = scope.spawn(|| {
            let mut acknowledged = values("orders");
            while !is_done.load(Relaxed) {
                let value = [format!("late-{}", attempts.fetch_add(1, Relaxed))];
                let response = line.ask("Produce", 9, &spoken::produce("orders", -1, &value))?;
                if spoken::is_fine(&response) {
                    acknowledged.extend(value);
                }
            }
            Ok(acknowledged)
        });
        let ran = wait::soon("the producer writes", || Ok(attempts.load(Relaxed) > 3))
            .and_then(|()| run(broker, command));
        is_done.store(true, Relaxed);
        let acknowledged = producer.join().map_err(|_| anyhow!("producer panicked"))?;
        ran.and(acknowledged)
    })
}

pub(super) fn deletion(_shared: &str) -> Result<()> {
    // No regular backup runs before the deletion.
    let (_store, broker) = with_orders(&["remote.log.backup.interval.ms=300000"])?;
    let acknowledged = while_producing(&broker, "topics delete orders")?;
    run(&broker, "topics restore orders")?;
    ensure_acknowledged(&broker, "orders", &acknowledged)
}

/// The one request that has failed because of the deletion may have been stored, as after any failed request.
pub(super) fn ensure_acknowledged(broker: &Broker, topic: &str, values: &[String]) -> Result<()> {
    let read = run(broker, &format!("consume {topic} --raw"))?;
    let has_all = read.lines().take(values.len()).eq(values);
    ensure!(
        has_all && read.lines().count() <= values.len() + 1,
        "{topic} has {read}"
    );
    Ok(())
}

pub(super) fn truncation(_shared: &str) -> Result<()> {
    let (_store, broker) = with_orders(&[])?;
    let acknowledged = while_producing(&broker, "topics truncate orders --yes")?;
    run(&broker, "topics restore orders --as copy")?;
    ensure_values(&broker, "copy", &acknowledged)
}

pub(super) fn open_transaction(_shared: &str) -> Result<()> {
    let (_store, broker) = with_orders(&[])?;
    let producer = transactional_producer(&broker)?;
    producer.begin_transaction()?;
    let record = BaseRecord::<(), _>::to("orders").payload("debit");
    producer.send(record).map_err(|(error, _)| error)?;
    producer.flush(wait::SOON)?;
    run(&broker, "topics delete orders")?;
    ensure_refused(&broker, "topics restore orders", "is still open")?;
    producer.abort_transaction(wait::SOON)?;
    wait::eventually("the restore", || run(&broker, "topics restore orders"))?;
    commit(&producer, "next")?;
    let mut expected = values("orders");
    expected.push("next".to_owned());
    wait::eventually("the commit is visible", || {
        let read = run(&broker, "consume orders --committed --raw")?;
        ensure!(read.lines().eq(&expected), "orders has {read}");
        Ok(())
    })
}
