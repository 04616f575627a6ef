//! Flipped bits and lost ranges in the files of a directory.

use std::sync::Arc;

use super::*;
use crate::ZabLog;
use crate::tests::voters;
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::write_atomically;
use dohle_zab::{Snapshot, Write};

const DIR: &str = "/zab";
const BASE: Zxid = Zxid(1 << 32 | 7);
const SEGMENT: &str = "/zab/log.0000000100000008.00000001";
const SNAPSHOT: &str = "/zab/snapshot.0000000100000007.00000001";
const BATCH_BYTES: usize = 40;

/// An installed snapshot, and one batch for each of the returned proposals.
fn directory() -> (Arc<MemStorage>, Vec<Proposal>) {
    let storage = Arc::new(MemStorage::default());
    let mut opened = ZabLog::open(storage.clone(), Path::new(DIR), 7).unwrap();
    opened.log.preallocate(256);
    opened.log.track_extent(&opened.recovered).unwrap();
    let install = Write::Install(Snapshot {
        zxid: BASE,
        voters: voters(1),
        body: "the image".into(),
    });
    let zxids = [(1, 8), (1, 9), (2, 1), (2, 2)].map(|(epoch, counter)| Zxid::new(epoch, counter));
    let proposals = zxids.map(|zxid| Proposal::data(zxid, "payload"));
    let mut writes = vec![Write::AcceptedEpoch(2), install];
    writes.extend(
        proposals
            .iter()
            .map(|proposal| Write::Append(vec![proposal.clone()])),
    );
    opened.log.persist(&writes).unwrap();
    (storage, proposals.into())
}

fn after(storage: &MemStorage, path: &str, damage: impl FnOnce(&mut Vec<u8>)) -> Salvage {
    let path = Path::new(path);
    let intact = snapshot::read_file(storage, path).unwrap();
    let mut damaged = intact.clone();
    damage(&mut damaged);
    write_atomically(storage, path, &damaged).unwrap();
    let salvage = salvage(storage, Path::new(DIR)).unwrap();
    write_atomically(storage, path, &intact).unwrap();
    salvage
}

#[test]
fn one_flipped_bit_loses_nothing() {
    let (storage, proposals) = directory();
    let snapshot_bytes = snapshot::read_file(&*storage, Path::new(SNAPSHOT))
        .unwrap()
        .len();
    for (path, bytes) in [
        (SEGMENT, HEADER_LEN + 5 * BATCH_BYTES),
        (SNAPSHOT, snapshot_bytes),
    ] {
        for bit in 0..bytes * 8 {
            let salvage = after(&storage, path, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
            assert_eq!(salvage.proposals, proposals, "{path}, bit {bit}");
            assert_eq!(salvage.snapshots[0].body, "the image", "{path}, bit {bit}");
            assert!(salvage.is_complete_after(BASE), "{path}, bit {bit}");
        }
    }
}

#[test]
fn a_lost_batch_is_reported_and_the_others_are_read() {
    let (storage, proposals) = directory();
    for lost in 0..proposals.len() {
        let start = HEADER_LEN + lost * BATCH_BYTES;
        let salvage = after(&storage, SEGMENT, |bytes| {
            bytes[..HEADER_LEN].fill(0);
            bytes[start..start + BATCH_BYTES].fill(0);
        });
        let mut others = proposals.clone();
        others.remove(lost);
        assert_eq!(salvage.proposals, others);
        assert!(!salvage.is_complete_after(BASE), "{lost}");
    }
    let salvage = after(&storage, SNAPSHOT, |bytes| bytes[50..].fill(0));
    assert!(salvage.snapshots.is_empty() && !salvage.is_complete_after(Zxid::ZERO));
}
