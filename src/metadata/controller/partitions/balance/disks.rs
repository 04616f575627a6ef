//! The capacity and use of each broker's disks, and the rules for which disk may receive a replica.
//!
//! A broker's file systems count as one disk, because the broker balances them itself (`directories.rs`). Use includes other programs' files.

use super::reports::FileSystem;
use dohle_base::cold::ColdSort;
use dohle_base::config::BrokerConfig;
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;

/// Relief ends this far below the limit, so that the disk does not reach the limit again right away.
const RELIEF_MARGIN: f64 = 0.1;
/// If all disks are nearly full, relief requires a destination that remains this much emptier than the source.
const MIN_RELIEF_GAP: f64 = 0.05;
/// Disks whose use differs by less than this count as equally full.
const SAME_USE: f64 = 0.01;
/// The weight of the largest disk.
pub const FULL_WEIGHT: u32 = 32;

/// `auto.rebalance.disk.percent`, as a fraction.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct DiskLimit(f64);

impl DiskLimit {
    pub fn of(config: &BrokerConfig) -> Self {
        Self(f64::from(config.auto_rebalance_disk_percent) / 100.0)
    }

    fn target(self) -> f64 {
        (self.0 - RELIEF_MARGIN).max(self.0 / 2.0)
    }
}

/// All sizes are in bytes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Disk {
    /// Equal for brokers that use the same file systems. A move between them frees no space.
    pub(super) pool: usize,
    /// The broker's part of the total size.
    pub(super) size: f64,
    pub(super) capacity: f64,
    pub(super) used: f64,
    /// A replica must fit into one file system.
    largest_free: f64,
    limit: DiskLimit,
}

impl Disk {
    pub(super) fn new(pool: usize, file_systems: &[FileSystem], limit: DiskLimit) -> Self {
        let sum = |bytes: fn(&FileSystem) -> u64| -> f64 {
            file_systems.iter().map(|each| bytes(each) as f64).sum()
        };
        let capacity = sum(FileSystem::capacity_bytes).max(1.0);
        let largest_free = file_systems.iter().map(FileSystem::writable_bytes).max();
        Self {
            pool,
            size: sum(|each| each.total_bytes).max(1.0),
            capacity,
            used: capacity - sum(FileSystem::writable_bytes),
            largest_free: largest_free.unwrap_or(0) as f64,
            limit,
        }
    }

    /// 1 means that the disk rejects writes.
    pub fn used_fraction(&self) -> f64 {
        self.used_fraction_with(0.0)
    }

    pub(super) fn used_fraction_with(&self, bytes: f64) -> f64 {
        (self.used + bytes) / self.capacity
    }

    pub fn is_filling(&self) -> bool {
        self.used_fraction() >= self.limit.0
    }

    /// The bytes that relief should remove.
    pub(super) fn excess(&self) -> f64 {
        self.used - self.limit.target() * self.capacity
    }

    /// Whether the disk would still accept writes with another replica of this size.
    pub(super) fn fits(&self, bytes: f64) -> bool {
        bytes == 0.0 || bytes < self.largest_free && self.used_fraction_with(bytes) < 1.0
    }

    /// Whether an optional move may bring a replica here.
    pub(super) fn has_room(&self, bytes: f64, source: Option<&Disk>) -> bool {
        let after = self.used_fraction_with(bytes);
        let is_no_worse = source.is_some_and(|source| {
            source.pool == self.pool || after <= source.used_fraction() + SAME_USE
        });
        self.fits(bytes) && (after <= self.limit.target() || is_no_worse)
    }

    pub(super) fn can_relieve(&self, bytes: f64, source: &Disk) -> bool {
        let bound = self
            .limit
            .target()
            .max(source.used_fraction_with(-bytes) - MIN_RELIEF_GAP);
        self.pool != source.pool && self.fits(bytes) && self.used_fraction_with(bytes) <= bound
    }
}

/// Omits brokers without a usable file system.
pub(super) fn of_brokers(
    reported: &SmallMap<NodeId, Vec<FileSystem>>,
    limit: DiskLimit,
) -> SmallMap<NodeId, Disk> {
    let mut pools: SmallMap<Vec<&str>, Vec<(NodeId, &[FileSystem])>> = SmallMap::new();
    for (id, file_systems) in reported.iter().filter(|(_, all)| !all.is_empty()) {
        let mut ids: Vec<&str> = file_systems.iter().map(|each| each.id.as_str()).collect();
        ids.cold_sort();
        pools.entry(ids).or_default().push((*id, file_systems));
    }
    let mut disks = SmallMap::new();
    for (pool, brokers) in pools.values().enumerate() {
        for (id, file_systems) in brokers {
            let mut disk = Disk::new(pool, file_systems, limit);
            disk.size /= brokers.len() as f64;
            disks.insert(*id, disk);
        }
    }
    disks
}

/// A disk's weight when replicas are counted, from 1 to `FULL_WEIGHT`. Sizes within a tenth of the largest count as equal.
pub fn weight(size: f64, largest: f64) -> u32 {
    match size >= 0.9 * largest {
        true => FULL_WEIGHT,
        false => ((size / largest * f64::from(FULL_WEIGHT)).round() as u32).max(1),
    }
}
