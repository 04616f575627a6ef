//! Measures the log directories and reports slow, hanging and full ones to the controller.
//!
//! One thread for each directory runs the probes, and may hang with its disk. One watchdog thread feeds the `StallDetector`s and sends the reports. The
//! watchdog touches no disk, takes no partition's lock and needs no worker thread: all of these may be stuck.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tokio::runtime::Handle;

use super::disk_status::DiskStatus;
use super::log_dirs::Place;
use super::maintenance::MaintenanceStop;
use crate::Replicas;
use crate::partitions::Partitions;
use dohle_base::disk::storage::{File, OpenMode};
use dohle_base::disk::{LogDir, Refused, is_disk_full};
use dohle_base::state_machine::Tick;
use dohle_controller::disk_health::{self, DiskReports, Room, Speed};
use dohle_controller::records::DirectoryId;
use dohle_explain::low_space::LowSpace;
use dohle_explain::stalled_disk::StalledDisk;
use dohle_host::monotonic_clock;
use dohle_host::task::boxed;
use dohle_partition_logic::stall_detector::{InProgress, StallDetector};

/// The probe file is unlinked as soon as it has been opened.
const PROBE_FILE: &str = "dohle-disk-probe.tmp";
/// No probe is written below this much free space, because a sync that fails for lack of space takes the directory offline.
const PROBE_MIN_FREE_BYTES: u64 = 16 << 20;
/// A report is sent again if the metadata does not reflect it within this time.
const RESEND_AFTER_MS: i64 = 2_000;
/// The watchdog's interval when `log.flush.timeout.ms` is 0 and only free space is reported.
const SPACE_ONLY_TICK_MS: u64 = 200;

fn timeout_ms(replicas: &Replicas) -> u64 {
    u64::try_from(replicas.cluster.config().log_flush_timeout_ms).unwrap_or(0)
}

fn in_ms(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}

/// The probe thread of one directory. A broker without peers probes only after its flusher has been slow.
pub fn run_probes(replicas: &Replicas, place: &Place, stop: &MaintenanceStop) {
    let (timeout_ms, monitor) = (timeout_ms(replicas), place.flusher.monitor());
    let (mut file, mut journal_file) = (None, None);
    let journal = place.flusher.journal().filter(|own| own.has_own_volume());
    let interval_ms = match timeout_ms {
        0 => SPACE_ONLY_TICK_MS,
        _ => StallDetector::probe_interval_ms(timeout_ms),
    };
    while !stop.wait_until(in_ms(interval_ms)) {
        let is_wanted = has_peers(replicas) || monitor.status().health.speed != Speed::Normal;
        if timeout_ms == 0 || !is_wanted || !place.dir.is_online() {
            continue;
        }
        let has_room = place.dir.space().usable() >= PROBE_MIN_FREE_BYTES;
        let started = Instant::now();
        // The storage layer handles errors that mean a broken disk.
        if has_room
            && let Err(error) = monitor
                .probes
                .during(|| probe(replicas, place.dir.path(), &mut file))
            && is_disk_full(&error)
        {
            monitor.on_no_space();
        }
        if let Some(journal) = journal {
            // Only the duration counts. The flusher handles the errors of this volume.
            let probe = || probe(replicas, journal.volume(), &mut journal_file);
            let _ = monitor.probes.during(probe);
        }
        let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        monitor.on_probe(took_ms);
    }
}

fn has_peers(replicas: &Replicas) -> bool {
    replicas
        .cluster
        .metadata()
        .brokers()
        .any(|broker| broker.id != replicas.cluster.id)
}

fn probe(replicas: &Replicas, dir: &Path, file: &mut Option<Arc<dyn File>>) -> io::Result<()> {
    let file = match file {
        Some(file) => file,
        None => {
            let (storage, path) = (replicas.partitions.logs().storage(), dir.join(PROBE_FILE));
            let opened = storage.open(&path, OpenMode::Create)?;
            storage.remove_file(&path)?;
            file.insert(opened)
        }
    };
    // Different bytes each time: some file systems skip a write that changes nothing.
    let bytes = monotonic_clock().0.to_be_bytes();
    file.write_at(&mut [IoSlice::new(&bytes)], 0)?;
    file.sync_data()
}

struct Watchdog<'a> {
    replicas: &'a Replicas,
    disconnect_clients: &'a dyn Fn() -> usize,
    timeout_ms: u64,
    detectors: Vec<StallDetector>,
    /// The free space state of each directory in the previous tick.
    last_rooms: Vec<Room>,
    /// The last report, and when it may be repeated.
    sent: Option<((Vec<DirectoryId>, DiskReports), Tick)>,
    /// When client connections are next closed. Set only while a stalled disk blocks this node.
    disconnect_at: Option<Tick>,
}

/// The watchdog thread. `disconnect_clients` closes all client connections, and returns their number.
pub fn run(
    replicas: &Replicas,
    disconnect_clients: &dyn Fn() -> usize,
    runtime: &Handle,
    stop: &MaintenanceStop,
) {
    let (timeout_ms, places) = (
        timeout_ms(replicas),
        replicas.partitions.log_dirs().places(),
    );
    let detectors = places.iter().map(|_| StallDetector::new(timeout_ms));
    let mut watchdog = Watchdog {
        replicas,
        disconnect_clients,
        timeout_ms,
        detectors: detectors.collect(),
        last_rooms: vec![Room::Exhausted; places.len()],
        sent: None,
        disconnect_at: None,
    };
    let tick_ms = match timeout_ms {
        0 => SPACE_ONLY_TICK_MS,
        _ => StallDetector::tick_ms(timeout_ms),
    };
    loop {
        let now = monotonic_clock();
        let worst = watchdog.measure(now);
        watchdog.report(now);
        watchdog.release_clients(now);
        if worst != Speed::Normal {
            // The worker thread that polled the sockets may be stuck in a write. Spawning an empty task wakes another worker.
            runtime.spawn(boxed(async {}));
        }
        if stop.wait_until(in_ms(tick_ms)) {
            return;
        }
    }
}

impl Watchdog<'_> {
    /// Updates the status of every directory, and returns the worst speed.
    fn measure(&mut self, now: Tick) -> Speed {
        let (replicas, mut worst) = (self.replicas, Speed::Normal);
        let places = replicas.partitions.log_dirs().places();
        let states = self.detectors.iter_mut().zip(&mut self.last_rooms);
        for (place, (detector, last_room)) in places.iter().zip(states) {
            let monitor = place.flusher.monitor();
            let before = monitor.status();
            let mut status = DiskStatus {
                stalls: before.stalls,
                ..DiskStatus::default()
            };
            if !place.dir.is_online() {
                // The directory is offline, so its partitions already have other leaders.
                *detector = StallDetector::new(self.timeout_ms);
                *monitor.status.lock() = status;
                continue;
            }
            // Report a full disk one tick late, so that produce requests appended before the disk filled up complete under this leader.
            let room = monitor.room(&place.dir, now);
            status.health.room = room.min(std::mem::replace(last_room, room));
            if self.timeout_ms > 0 {
                if let Some(took_ms) = monitor.finished_probe_ms.lock().take() {
                    detector.on_probe(took_ms, now);
                }
                let in_progress = InProgress {
                    probe: monitor.probes.in_progress(),
                    flush: monitor.flushes.in_progress(),
                };
                (status.health.speed, status.health.level) = detector.on_tick(in_progress, now);
                status.probe_ms = detector.probe_ms();
                status.is_degraded = match status.health.speed {
                    Speed::Stalled => detector.is_unresponsive() || is_outpaced(replicas),
                    // A recovering disk does not become degraded just because a peer is faster: equally slow disks do not recover at the same moment.
                    Speed::Recovering => before.is_degraded && is_outpaced(replicas),
                    Speed::Normal | Speed::Slow => false,
                };
            }
            status.stalls += u64::from(status.is_stalled() && !before.is_stalled());
            *monitor.status.lock() = status;
            log_change(&place.dir, before.health.speed, &status);
            worst = worst.max(status.health.speed);
        }
        worst
    }

    fn report(&mut self, now: Tick) {
        let (replicas, image) = (self.replicas, self.replicas.cluster.newest_metadata());
        let own = image.broker(replicas.cluster.id);
        let Some(broker) =
            own.filter(|node| node.incarnation == replicas.cluster.metadata.incarnation())
        else {
            return;
        };
        let dirs = replicas.partitions.log_dirs();
        let reports = reports(replicas);
        if reports.is_empty() && self.sent.is_none() {
            return;
        }
        let entries = (dirs.cordoned(), reports);
        let is_stored =
            (&broker.cordoned_directories, &broker.disk_health) == (&entries.0, &entries.1);
        let is_due = self
            .sent
            .as_ref()
            .is_none_or(|(sent, resend_at)| *sent != entries || now >= *resend_at && !is_stored);
        if is_due {
            // Poll only once, which queues the command. Waiting for the reply would need a worker thread, and the metadata image shows the outcome
            // anyway.
            let command = disk_health::report(broker, entries.0.clone(), entries.1.clone());
            let _ = replicas.cluster.metadata.submit(command).now_or_never();
            self.sent = Some((entries, now.plus_ms(RESEND_AFTER_MS)));
        }
    }

    /// Closes client connections while a write is stuck, so that clients move to the new leaders.
    ///
    /// The write blocks its connection, and the metadata thread too once that thread needs the same partition. The node then loses its lease and is fenced, but
    /// cannot tell its clients.
    fn release_clients(&mut self, now: Tick) {
        let replicas = self.replicas;
        let is_hanging = self.detectors.iter().any(StallDetector::is_hanging);
        let is_frozen = is_hanging
            && !replicas.cluster.metadata.lease().holds()
            && replicas.isolated.is_check_stuck(now);
        replicas.isolated.set_frozen(is_frozen);
        if !is_frozen {
            self.disconnect_at = None;
        } else if self.disconnect_at.is_none_or(|at| now >= at) {
            let timeout_ms = i64::try_from(self.timeout_ms).unwrap_or(i64::MAX);
            self.disconnect_at = Some(now.plus_ms(timeout_ms));
            let connections = (self.disconnect_clients)();
            if connections > 0 {
                dohle_base::warn!(
                    connections,
                    "closed client connections: a disk write is hanging, and this broker's leadership lease has expired"
                );
            }
        }
    }
}

/// Empty if all directories are healthy or no other broker could take over.
pub(crate) fn reports(replicas: &Replicas) -> DiskReports {
    let places = replicas.partitions.log_dirs().places();
    let health = |place: &Place| place.flusher.monitor().status().health;
    // The first directory holds the metadata, without which no partition is served reliably.
    let first = places.first().map(health).unwrap_or_default();
    let all = places
        .iter()
        .filter(|place| place.dir.is_online())
        .filter_map(|place| Some((place.id()?, health(place).with_slower_speed(first))));
    disk_health::unhealthy(all.filter(|_| has_peers(replicas)))
}

/// For `dohle explain`.
pub fn stalled_disks(replicas: &Replicas) -> Vec<StalledDisk> {
    let places = replicas.partitions.log_dirs().places().iter();
    let stalled = places.filter_map(|place| {
        let status = place.flusher.monitor().status();
        status.is_stalled().then(|| StalledDisk {
            path: place.dir.path().display().to_string(),
            probe_ms: status.probe_ms,
            is_recovering: status.health.speed == Speed::Recovering,
            is_degraded: status.is_degraded,
        })
    });
    stalled.collect()
}

/// For `dohle explain`.
pub fn low_space(partitions: &Partitions) -> Vec<LowSpace> {
    let mut postponed = partitions.upkeep.postponed.lock().clone();
    postponed.retain(|_, last| last.is_current(monotonic_clock()));
    let postponed: Vec<_> = (postponed.into_keys())
        .filter_map(|(topic, index)| Some(partitions.by_id(topic, index).ok()?.dir()))
        .collect();
    let dirs = partitions.log_dirs().places().iter();
    let low = dirs.map(|place| &place.dir).filter_map(|dir| {
        let space = dir.space();
        let low = LowSpace {
            path: dir.path().display().to_string(),
            free_bytes: space.usable(),
            min_free_bytes: space.floor(),
            low_inodes: space.low_inodes(),
            accepts_writes: space.refused() == Refused::Nobody,
            pauses_copies: space.has_paused_copy(),
            postponed_compactions: postponed.iter().filter(|of| Arc::ptr_eq(of, dir)).count(),
        };
        let has_effect = !low.accepts_writes || low.pauses_copies || low.postponed_compactions > 0;
        (dir.is_online() && has_effect).then_some(low)
    });
    low.collect()
}

pub(crate) fn any_slow(replicas: &Replicas) -> bool {
    let mut places = replicas.partitions.log_dirs().places().iter();
    places.any(|place| place.flusher.monitor().status().health.speed != Speed::Normal)
}

/// Whether another broker has a faster disk. Also true if the ensemble has lost contact with this node, because the stalled disk is then the likely
/// cause.
fn is_outpaced(replicas: &Replicas) -> bool {
    !replicas.cluster.metadata.lease().is_in_contact()
        || disk_health::has_faster_peer(&replicas.cluster.newest_metadata(), replicas.cluster.id)
}

fn log_change(dir: &LogDir, before: Speed, status: &DiskStatus) {
    let (dir, probe_ms) = (dir.path().display(), status.probe_ms);
    match (before, status.health.speed) {
        (before, now) if before == now => {}
        (_, Speed::Stalled) => dohle_base::error!(
            %dir, probe_ms,
            "log directory is stalled: flushes are too slow for log.flush.timeout.ms. In-sync replicas on faster disks take over its partitions. Check the disk"
        ),
        (Speed::Recovering, Speed::Normal) => {
            dohle_base::info!(%dir, "log directory has recovered")
        }
        _ => {}
    }
}
