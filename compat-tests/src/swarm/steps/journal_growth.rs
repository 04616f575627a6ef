//! With `growing-journal`, crashes and write errors strike while a single node appends beyond its journal file's initial size.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dohle_testkit::wait;

use super::{Applied, Operator};
use crate::ensemble::Nodes as _;
use crate::swarm::checks::eventually;
use crate::swarm::client::Client;
use crate::swarm::plan::Feature;
use crate::swarm::workloads::{Shared, churn};

/// The default of `log.durable.journal.bytes`.
const INITIAL_FILE_BYTES: u64 = 32 << 20;
/// With this many busy logs, the journal grows if a file fills within 4 s.
const PARTITIONS: i32 = 1024;
const PARTITIONS_PER_REQUEST: i32 = 64;
/// Small enough to use the journal even on a busy disk.
const BURST_RECORD_BYTES: usize = 24_000;
/// Limits the burst to 400 MB.
const MAX_BURST_REQUESTS: i32 = 256;
/// During the fault, records are small, so that the grown file stays active.
const FAULT_RECORD_BYTES: usize = 200;
const FAULT_INTERVAL: Duration = Duration::from_millis(50);

struct Writer<'a> {
    shared: &'a Shared,
    topic: &'a str,
    requests: i32,
    acknowledged: Vec<u64>,
}

impl Writer<'_> {
    fn write(&mut self, client: &mut Client, record_bytes: usize) {
        let first = self.requests * PARTITIONS_PER_REQUEST % PARTITIONS;
        self.requests += 1;
        let target = churn::Target {
            leader: &self.shared.cluster.address(1),
            topic: self.topic,
            partitions: &Vec::from_iter(first..first + PARTITIONS_PER_REQUEST),
        };
        // Requests fail during the fault, and only acknowledged records are checked.
        let _ = churn::write(self.shared, client, &target, &[record_bytes], |_, id| {
            self.acknowledged.push(id)
        });
    }

    /// Returns false if this machine is too slow to make the journal grow.
    fn burst(&mut self, client: &mut Client) -> bool {
        let (dir, started) = (self.shared.cluster.data_dir(1), Instant::now());
        let files = [0, 1].map(|index| dir.join(format!("durable-{index}.journal")));
        while self.requests < MAX_BURST_REQUESTS && started.elapsed() < wait::SOON {
            self.write(client, BURST_RECORD_BYTES);
            let mut found = files.iter().filter_map(|file| file.metadata().ok());
            if found.any(|file| file.len() > INITIAL_FILE_BYTES) {
                return true;
            }
        }
        false
    }

    fn write_during<T>(&mut self, fault: impl FnOnce() -> T) -> T {
        let (is_over, started) = (AtomicBool::new(false), Instant::now());
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut client = self.shared.cluster.client();
                while !is_over.load(Ordering::Relaxed) && started.elapsed() < wait::SOON {
                    self.write(&mut client, FAULT_RECORD_BYTES);
                    thread::sleep(FAULT_INTERVAL);
                }
            });
            let outcome = fault();
            is_over.store(true, Ordering::Relaxed);
            outcome
        })
    }
}

impl Operator<'_> {
    /// Every restart shrinks the journal, so each step needs its own burst.
    pub(super) fn with_grown_journal(
        &mut self,
        fault: impl FnOnce(&mut Self) -> Result<Applied>,
    ) -> Result<Applied> {
        let shared = self.shared;
        if !shared.has(Feature::GrowingJournal) || self.cluster.nodes() > 1 {
            return fault(self);
        }
        let topic = format!("journal-{}", shared.model().new_id());
        self.command(&format!(
            "topics create {topic} --partitions {PARTITIONS} --config segment.ms=600000"
        ))?;
        let mut writer = Writer {
            shared,
            topic: &topic,
            requests: 0,
            acknowledged: Vec::new(),
        };
        let has_grown = writer.burst(&mut self.client);
        self.cluster
            .note(&format!("the journal has grown: {has_grown}"));
        let applied = has_grown && writer.write_during(|| fault(self))?;
        self.recover()?;
        eventually(shared, "acknowledged records lost", || {
            self.client.refresh();
            let found = churn::read(&mut self.client, &topic)?;
            let lost = writer
                .acknowledged
                .iter()
                .filter(|id| !found.contains(*id))
                .count();
            ensure!(lost == 0, "{topic} lacks {lost} records");
            Ok(())
        })?;
        self.command(&format!("topics delete {topic}"))?;
        Ok(applied)
    }
}
