//! The model's restarts through the shutdown summary and through an earlier release, and its crashes during retention.

use super::*;
use crate::integrity::manifest_additions::ADDITIONS;
use crate::integrity::manifest_file::{MANIFEST, read_manifest};
use crate::partition::partition_log::remove_files;
use crate::startup::log_summary::get_owner;
use crate::startup::resume_point::RESUME_POINT;

/// Deletes the file that earlier releases do not read.
pub(super) fn roll_back(storage: &dyn Storage) {
    remove_files(storage, &[Path::new(DIR).join(ADDITIONS)]).unwrap();
}

impl Life {
    pub(super) fn summarize(&mut self, is_used: bool) {
        self.flush(false);
        self.log.close_for_summary().unwrap();
        self.storage
            .file_system(Path::new(DIR))
            .unwrap()
            .sync()
            .unwrap();
        assert!(self.log.can_be_summarized());
        let mut entry = Vec::new();
        self.log.summarize(&mut entry);
        let input = &mut entry.as_slice();
        assert_eq!(get_owner(input), Some(self.log.metadata()));
        let opened = open_log(small(), true, self.model.end);
        let restored = PartitionLog::from_summary(
            Arc::clone(&self.storage),
            Path::new(DIR).into(),
            opened,
            input,
        )
        .unwrap();
        self.start(true, is_used.then_some(restored));
    }

    /// Adds flushed segments with one aborted transaction each.
    fn add_segments(&mut self, count: usize) {
        for _ in 0..count {
            self.log.roll().unwrap();
            self.append(1, 10, 5, Who::Transactional(2));
            self.end_transaction(2, false, 5);
            self.flush(false);
        }
    }
}

#[test]
fn a_roll_rarely_rewrites_the_manifest() {
    let mut life = Life::new(Arc::new(MemStorage::default()));
    let mut sizes = Vec::new();
    life.add_segments(2);
    for count in 3..200 {
        life.add_segments(1);
        let manifest = read_manifest(&*life.storage, Path::new(DIR), true)
            .unwrap()
            .unwrap();
        assert_eq!(
            (manifest.segments.len(), manifest.end().0),
            (count, life.model.end)
        );
        sizes.push(
            life.storage
                .open(&Path::new(DIR).join(MANIFEST), OpenMode::Read)
                .unwrap()
                .len()
                .unwrap(),
        );
    }
    sizes.dedup();
    assert!(sizes.len() < 8, "{sizes:?}");
    // Only the additions list this segment.
    life.storage
        .remove_file(&life.log.segments[197].path(".log"))
        .unwrap();
    life.model.recovery_point = 0;
    life.reopen(false);
    assert_eq!(
        (life.log.damage().len(), life.log.log_end_offset().0),
        (1, life.model.end)
    );
}

#[test]
fn retention_takes_short_steps_and_survives_a_crash_in_each() {
    let disk = CrashStorage::default();
    let mut life = Life::new(Arc::new(disk.clone()));
    life.add_segments(12);
    life.act(&Action::DeleteBefore(18));
    let first_step = disk.steps();
    let mut deletion = life
        .log
        .begin_deletion(Offset(24), TimestampMs(0), true)
        .unwrap()
        .unwrap();
    assert_eq!(disk.steps(), first_step);
    let mut has_more = true;
    while has_more {
        deletion.sync().unwrap();
        let (steps, syncs) = (disk.steps(), disk.syncs());
        has_more = life.log.continue_deletion(&mut deletion).unwrap();
        assert!(disk.steps() - steps <= 10 && disk.syncs() == syncs);
        life.add_segments(1);
        life.high_watermark(life.model.end);
        life.check();
    }
    assert_eq!(life.log.first_base_offset(), Offset(18));
    assert!(
        disk.list(Path::new(DIR))
            .unwrap()
            .iter()
            .filter(|file| file.name != RESUME_POINT)
            .all(|file| file.name.ends_with(".deleted") || file.name >= format!("{:020}", 18))
    );
    for steps in first_step..=disk.steps() {
        for outcome in [
            CrashOutcome::Nothing,
            CrashOutcome::Everything,
            CrashOutcome::Seed(steps as u64),
        ] {
            let remaining: Arc<dyn Storage> = Arc::new(disk.after_crash(steps, outcome));
            if steps % 2 == 0 {
                roll_back(&*remaining);
            }
            let log = open(
                remaining,
                Path::new(DIR),
                open_log(small(), false, 0),
                &|_| {},
            )
            .unwrap();
            let start = log.log_start_offset().0;
            assert!([0, 18].contains(&start) && log.damage().is_empty());
            assert!(all_batches(&log, start).len() as i64 >= 24 - start);
            assert_eq!(aborted_in(&log, start, 24).len() as i64, (24 - start) / 2);
        }
    }
}

#[test]
fn a_deletion_does_not_touch_a_log_that_was_reset_meanwhile() {
    for steps_before in 0..6 {
        let mut life = Life::new(Arc::new(MemStorage::default()));
        life.add_segments(8);
        life.act(&Action::DeleteBefore(12));
        let mut deletion = life
            .log
            .begin_deletion(Offset(16), TimestampMs(0), true)
            .unwrap()
            .unwrap();
        for _ in 0..steps_before {
            life.log.continue_deletion(&mut deletion).unwrap();
            deletion.sync().unwrap();
        }
        life.act(&Action::StartOver(0));
        life.add_segments(8);
        deletion.sync().unwrap();
        assert!(!life.log.continue_deletion(&mut deletion).unwrap());
        deletion.into_files().remove(&*life.storage).unwrap();
        life.reopen(false);
        life.check();
    }
}
