//! Damages files, and follows the manual until `dohle log verify` finds nothing.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, ensure};
use dohle_protocol::record_batch::{Batches, Records};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use regex::Regex;
use rustix::process::Signal;

use super::{Applied, Operator};
use crate::ensemble::Nodes as _;
use crate::swarm::checks::{self, eventually};
use crate::swarm::client::LAST_TIERED;
use crate::swarm::model::{Place, Violation};
use crate::swarm::node::files;
use crate::swarm::plan::Feature;
use crate::swarm::topics::{BULK, EXPIRING, MIRRORED};
use crate::swarm::traffic::RepairMeter;

/// The checksum of a batch covers the bytes from here on.
const CHECKSUMMED_FROM: u64 = 21;

struct StoredBatch {
    file: PathBuf,
    bytes: Range<u64>,
    base_offset: i64,
    /// `commit` or `abort`, for a transaction marker.
    outcome: Option<&'static str>,
}

fn outcome(marker: &[u8]) -> Option<&'static str> {
    let records = Records::new(marker, marker.len()).ok()?;
    let is_abort = records.iter().next()?.ok()?.key?.last()? == &0;
    Some(if is_abort { "abort" } else { "commit" })
}

fn batches(file: &Path) -> Vec<StoredBatch> {
    let (bytes, mut position, mut found) = (fs::read(file).unwrap_or_default(), 0, Vec::new());
    let mut batches = Batches::new(&bytes);
    while let Some(Ok((header, batch))) = batches.next() {
        let bytes = position..position + batch.len() as u64;
        position = bytes.end;
        found.push(StoredBatch {
            file: file.to_owned(),
            bytes,
            base_offset: header.base_offset.0,
            outcome: header.is_control().then(|| outcome(batch)).flatten(),
        });
    }
    found
}

impl Operator<'_> {
    /// A replica's segments that have records, without the last one: damage at the end of a log looks like an interrupted write.
    pub(super) fn closed_segments(
        &self,
        node: u16,
        (topic, partition): (&str, i32),
    ) -> Vec<PathBuf> {
        let dirs = self
            .cluster
            .log_dirs(node)
            .into_iter()
            .map(|dir| dir.join(format!("{topic}-{partition}")));
        let mut segments: Vec<_> = dirs.flat_map(|dir| files(&dir)).collect();
        segments.retain(|file| {
            file.extension().is_some_and(|extension| extension == "log")
                && !batches(file).is_empty()
        });
        segments.pop();
        segments
    }

    /// A running broker may have deleted the file, so errors are ignored.
    fn flip_bit(&mut self, file: &Path, within: Range<u64>) {
        let (position, bit) = (
            self.random.random_range(within),
            self.random.random_range(0..8),
        );
        let _ = File::options()
            .read(true)
            .write(true)
            .open(file)
            .and_then(|file| {
                let mut byte = [0];
                file.read_exact_at(&mut byte, position)?;
                file.write_all_at(&[byte[0] ^ (1 << bit)], position)
            });
        self.cluster.note(&format!(
            "flipped a bit at {position} of {}",
            file.display()
        ));
    }

    fn flip_any_bit(&mut self, file: &Path) {
        if let Ok(length @ 1..) = fs::metadata(file).map(|file| file.len()) {
            self.flip_bit(file, 0..length);
        }
    }

    /// Damages one segment in most partitions of a broker. The other replicas, or the store, have the records.
    pub(super) fn damage_replica(&mut self) -> Result<Applied> {
        // Broker 1 has the most active cleaner.
        let node = if self.random.random() {
            1
        } else {
            self.any_data_broker()?
        };
        let mut repairable = Vec::new();
        for ((topic, partition), state) in self.client.metadata()?.partitions.clone() {
            let tiered = self
                .shared
                .topic(&topic)
                .filter(|topic| topic.is_tiered && topic.name != EXPIRING);
            let copied_to = match (state.in_sync.len(), tiered) {
                (2.., _) => i64::MAX,
                (_, Some(topic)) => {
                    self.client
                        .offset((topic.name, partition), LAST_TIERED, false)?
                }
                (_, None) => -1,
            };
            repairable.push((topic, partition, copied_to));
        }
        let meter = RepairMeter::start(self.shared, node);
        // Only a stopped broker gets damage that needs a large repair.
        let is_stopped = self.random.random_bool(if self.shared.has(Feature::Bulk) {
            0.8
        } else {
            0.4
        });
        if is_stopped {
            let signal = self.pick(&[Signal::TERM, Signal::KILL])?;
            self.cluster.stop(node, signal)?;
        }
        let mut is_damaged = false;
        for (topic, partition, copied_to) in repairable {
            let mut segments = self.closed_segments(node, (&topic, partition));
            segments.retain(|file| {
                batches(file)
                    .last()
                    .is_some_and(|last| last.base_offset <= copied_to)
            });
            let mut all: Vec<_> = segments.iter().flat_map(|file| batches(file)).collect();
            // Prefer the newest segments, on which compaction and uploads are still working.
            if self.random.random_bool(0.7) && topic != BULK {
                all.drain(..all.len().saturating_sub(12));
            }
            let Some(batch) = all.choose(&mut self.random) else {
                continue;
            };
            is_damaged = true;
            // A running broker trusts the page cache, so at first only a consumer's checksum reveals the damage.
            let kinds = match is_stopped {
                false => 0..1,
                // Mostly lose the whole segment, so that the repair is large.
                true if topic == BULK => 1..9,
                true => 0..6,
            };
            match self.random.random_range(kinds) {
                0 | 1 => self.flip_bit(
                    &batch.file,
                    batch.bytes.start + CHECKSUMMED_FROM..batch.bytes.end,
                ),
                2 => self.flip_bit(
                    &batch.file,
                    batch.bytes.start..batch.bytes.start + CHECKSUMMED_FROM,
                ),
                3 => self.flip_any_bit(&batch.file.with_extension("txnindex")),
                4 => {
                    File::options()
                        .write(true)
                        .open(&batch.file)?
                        .set_len(batch.bytes.start + 5)?;
                    self.cluster.note(&format!(
                        "truncated {} at {}",
                        batch.file.display(),
                        batch.bytes.start + 5
                    ));
                }
                _ => {
                    fs::remove_file(&batch.file)?;
                    self.cluster
                        .note(&format!("deleted {}", batch.file.display()));
                }
            }
        }
        self.cluster.restart(node)?;
        if self.shared.has(Feature::NoScrubber) && self.shared.has(Feature::TwoLogDirs) {
            // The operator empties the failing disk, so a move is the first to read most of the damage.
            self.swap_log_dirs(node)?;
        } else if self.shared.has(Feature::Interruptions) {
            self.cluster.wait_until_ready(node)?;
            let cluster = self.cluster;
            std::thread::scope(|scope| {
                // The verification finds the damage, and starts the repairs.
                scope.spawn(|| cluster.node_command(node, "log verify"));
                self.interrupt(node)
            })?;
        }
        self.wait_until_repaired(node)?;
        // A replaced log has no damage while it is still being copied.
        checks::wait_until_in_sync(self.shared, &mut self.client)?;
        meter.check(self.shared)?;
        Ok(is_damaged)
    }

    fn wait_until_repaired(&mut self, node: u16) -> Result<()> {
        eventually(self.shared, "damage not repaired", || {
            let output = self.cluster.node_command(node, "log verify")?;
            ensure!(
                output.succeeded && !output.text.contains("the stopped broker"),
                output.text
            );
            Ok(())
        })?;
        self.shared.damage_count.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Damages the same batch on every replica. Only the offsets that `dohle log skip` announces may be lost.
    pub(super) fn damage_all_replicas(&mut self) -> Result<Applied> {
        let topics = self
            .shared
            .topics
            .iter()
            .filter(|topic| !topic.is_compacted && ![EXPIRING, MIRRORED].contains(&topic.name));
        let place = self.pick(&topics.flat_map(|topic| topic.places()).collect::<Vec<_>>())?;
        let last_tiered = self.client.offset(place, LAST_TIERED, false)?;
        let replicas = self.client.metadata()?.partition(place)?.replicas.clone();
        let leader = self
            .client
            .metadata()?
            .partition(place)?
            .leader
            .context("no leader")?;
        let deleted_below = self.shared.model().partition(place).deleted_below;
        self.cluster.kill_all()?;
        // Restart the clients, because the damaged batch may be the only trace of a producer's sequence number.
        self.shared.generation.fetch_add(1, Ordering::Relaxed);
        let mut all: Vec<_> = self
            .closed_segments(leader, place)
            .iter()
            .flat_map(|file| batches(file))
            .collect();
        let wants_marker =
            self.random.random_bool(0.7) && all.iter().any(|batch| batch.outcome.is_some());
        all.retain(|batch| {
            batch.outcome.is_some() == wants_marker && batch.base_offset >= deleted_below
        });
        let Some((offset, outcome)) = all
            .choose(&mut self.random)
            .map(|batch| (batch.base_offset, batch.outcome))
        else {
            return self.recover().map(|()| false);
        };
        // One wrong byte in a marker can be corrected without a copy.
        let flips = self.pick(&[1, 4])?;
        for node in 1..=self.cluster.nodes() {
            let stored = self
                .closed_segments(node, place)
                .into_iter()
                .flat_map(|file| batches(&file));
            for batch in stored.filter(|batch| batch.base_offset == offset) {
                for _ in 0..flips {
                    self.flip_bit(
                        &batch.file,
                        batch.bytes.start + CHECKSUMMED_FROM..batch.bytes.end,
                    );
                }
            }
        }
        self.cluster.restart_all()?;
        self.cluster.wait_until_whole()?;
        let scope = format!("--topic {} --partition {}", place.0, place.1);
        let mut is_advised = false;
        eventually(
            self.shared,
            "damage neither repaired nor declared lost",
            || {
                let output = self
                    .cluster
                    .node_command(leader, &format!("log verify {scope}"))?;
                is_advised = output.text.contains("dohle log skip");
                ensure!(output.succeeded || is_advised, output.text);
                Ok(())
            },
        )?;
        if is_advised {
            let detail = format!(
                "offset {offset} of {place:?}, although the store has the offsets up to {last_tiered}"
            );
            ensure!(
                offset > last_tiered,
                Violation::new("needless skip advised", detail)
            );
            self.skip(leader, place, &scope, outcome)?;
        }
        for node in replicas {
            self.wait_until_repaired(node)?;
        }
        checks::wait_until_in_sync(self.shared, &mut self.client)?;
        Ok(true)
    }

    /// Runs `dohle log skip`. `outcome` is the outcome of a damaged transaction marker, which an operator would learn from the application. It is
    /// passed only if dohle asks for it.
    fn skip(&mut self, node: u16, place: Place, scope: &str, outcome: Option<&str>) -> Result<()> {
        let line = format!("log skip {scope} --yes");
        let mut output = self.cluster.node_command(node, &line)?;
        if let Some(outcome) = outcome.filter(|_| output.text.contains("--transactions")) {
            output = self
                .cluster
                .node_command(node, &format!("{line} --transactions {outcome}"))?;
        }
        // Another replica may have supplied the records in the meantime, and the next verification shows whether it has.
        for announced in Regex::new(r"(?m)^  (\d+)(?:-(\d+))?  in ")?.captures_iter(&output.text) {
            let first = announced[1].parse()?;
            let last = announced
                .get(2)
                .map_or(Ok(first), |last| last.as_str().parse())?;
            self.shared
                .model()
                .partition(place)
                .skipped
                .push(first..=last);
        }
        Ok(())
    }

    /// Flips a bit in one node's metadata files.
    pub(super) fn damage_metadata(&mut self) -> Result<Applied> {
        if self.cluster.nodes() == 1 {
            return Ok(false);
        }
        let node = self.any_data_broker()?;
        self.cluster.stop(node, Signal::TERM)?;
        let file = self.pick(&files(&self.cluster.data_dir(node).join("zab")))?;
        self.flip_any_bit(&file);
        Ok(true)
    }
}
