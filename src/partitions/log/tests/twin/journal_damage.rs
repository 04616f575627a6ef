//! Damage in records that are durable only in the journal. No other replica has them.

use std::io::IoSlice;
use std::sync::Arc;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::kinds::Kind;
use super::node::Node;
use super::operations::Run;
use crate::test_log::{all_batches, append, batch, config};
use dohle_base::disk::storage::{File, OpenMode, Storage, read_exact_at};
use dohle_base::types::Offset;

#[derive(Debug, Clone, Copy)]
enum Harm {
    FlippedByte,
    /// As after a lost write.
    Zeros,
    Garbage,
    ShortFile,
}

impl Run {
    /// Returns false if no record depends on the journal.
    pub fn damage_journaled(&mut self) -> bool {
        for _ in 0..self.random.random_range(1..4) {
            let kind = [Kind::Append, Kind::Commit, Kind::Abort].choose(&mut self.random);
            self.perform(*kind.unwrap());
            self.perform(Kind::Journal);
        }
        let crashes = self.random.random_ratio(1, 3);
        if !self.harm_journaled(crashes) {
            return false;
        }
        let end = self.history.end;
        if crashes {
            self.perform(Kind::Crash);
            assert_eq!(self.history.end, end);
        } else {
            self.restore_while_running();
        }
        let log = &self.node.log;
        log.scrub_now().unwrap();
        assert_eq!(log.damage(), []);
        true
    }

    fn restore_while_running(&mut self) {
        let log = &self.node.log;
        let is_scrubbed = self.random.random();
        if is_scrubbed {
            log.distrust_files();
            log.scrub_now().unwrap();
        } else {
            log.active().unwrap().evict_file();
        }
        let rolls = self.random.random_ratio(1, 3);
        self.trace
            .push(format!("  scrubbed: {is_scrubbed}, rolled: {rolls}"));
        if rolls {
            self.node.log.roll().unwrap();
        }
        let truncates = self.random.random() && self.perform(Kind::Truncate);
        if !truncates {
            self.node.log.flush_now().unwrap();
        }
    }

    fn harm_journaled(&mut self, crashes: bool) -> bool {
        let log = &self.node.log;
        let from = log.recovery_point().max(log.log_start_offset());
        // A truncation has voided the journal's entries, or a roll has ended them.
        if from >= log.durable_offset() || log.needs_first_flush() {
            return false;
        }
        log.write_tail().unwrap();
        let offset = Offset(self.random.random_range(from.0..log.durable_offset().0));
        let batch = log.read(offset, 0, self.history.end, true);
        let batch = batch.unwrap().unwrap();
        let path = log.active().unwrap().path(".log");
        let file = self.node.disk.open(&path, OpenMode::Write).unwrap();
        let mut bytes = vec![0; batch.len as usize];
        read_exact_at(&*file, &mut bytes, batch.position).unwrap();
        let harms = [
            Harm::FlippedByte,
            Harm::Zeros,
            Harm::Garbage,
            Harm::ShortFile,
        ];
        let harm = *harms.choose(&mut self.random).unwrap();
        // No CRC covers the offset and the epoch. After a crash, their checksums in memory are lost too.
        let first = [0, 16][usize::from(crashes)];
        let at = self.random.random_range(first..bytes.len());
        self.trace
            .push(format!("  {harm:?} at offset {offset}, byte {at}"));
        match harm {
            Harm::FlippedByte => bytes[at] ^= 1 << self.random.random_range(0..8),
            Harm::Zeros => bytes.fill(0),
            Harm::Garbage => bytes.fill(0xa5),
            Harm::ShortFile => return file.truncate(batch.position + at as u64).is_ok(),
        }
        file.write_at(&mut [IoSlice::new(&bytes)], batch.position)
            .is_ok()
    }
}

/// Batches of one record each. Offsets 0 and 1 are flushed, 2 to 4 are journaled, and 5 and 6 are only written.
fn partly_journaled() -> (Node, Arc<dyn File>, u64) {
    let (mut node, batch) = (Node::empty(&config()), batch(1, 1, 100));
    for offset in 0..7 {
        append(&mut node.log, &batch);
        match offset {
            0..2 => node.log.flush_now().unwrap(),
            2..5 => assert!(node.flush_to_journal()),
            _ => {}
        }
    }
    let path = node.log.active().unwrap().path(".log");
    let file = node.disk.open(&path, OpenMode::Write).unwrap();
    (node, file, batch.len() as u64)
}

fn write(file: &dyn File, position: u64, bytes: &[u8]) {
    file.write_at(&mut [IoSlice::new(bytes)], position).unwrap();
}

fn read(file: &dyn File, len: u64) -> Vec<u8> {
    let mut bytes = vec![0; len as usize];
    read_exact_at(file, &mut bytes, 0).unwrap();
    bytes
}

fn scrub_and_flush(node: &mut Node) {
    node.log.distrust_files();
    node.log.scrub_now().unwrap();
    node.log.flush_now().unwrap();
}

#[test]
fn no_flush_acknowledges_a_lost_write_that_the_journal_lacks() {
    let (mut node, file, size) = partly_journaled();
    write(&*file, 4 * size, &vec![0; 3 * size as usize]);
    node.log.active().unwrap().evict_file();
    for _attempt in 0..2 {
        assert!(node.log.flush_now().is_err());
        assert_eq!(node.log.durable_offset(), Offset(5));
    }
}

#[test]
fn a_damaged_length_in_the_journal_displaces_no_batch() {
    let (mut node, file, size) = partly_journaled();
    let intact = read(&*file, 7 * size);
    write(&*file, 6 * size + 11, &[intact[6 * size as usize + 11] - 1]);
    assert!(node.flush_to_journal());
    scrub_and_flush(&mut node);
    assert_eq!(read(&*file, 6 * size), intact[..6 * size as usize]);
    assert_eq!(node.log.log_end_offset(), Offset(7));
}

#[test]
fn appends_continue_in_a_file_that_has_replaced_the_segment() {
    let (mut node, file, size) = partly_journaled();
    assert!(node.flush_to_journal());
    let path = node.log.active().unwrap().path(".log");
    node.disk.remove_file(&path).unwrap();
    let old_copy = node.disk.open(&path, OpenMode::Create).unwrap();
    write(&*old_copy, 0, &read(&*file, 2 * size));
    scrub_and_flush(&mut node);
    assert_eq!(node.log.damage(), []);
    append(&mut node.log, &batch(1, 1, 100));
    node.log.flush_now().unwrap();
    let restarted = Node::start(node.disk.after_process_crash(), 0, &config());
    assert_eq!(all_batches(&restarted.log, 0).len(), 8);
}
