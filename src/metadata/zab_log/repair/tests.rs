//! Applies every kind of damage to every file of a directory.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::*;
use crate::inspection::inspect;
use crate::tests::voters;
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::write_atomically;
use dohle_base::types::Zxid;
use dohle_zab::lost_proposals::{Position, SuspectedLoss};
use dohle_zab::{Proposal, Recovered, Snapshot, Write};

const DIR: &str = "/zab";
const END: Position = Position {
    epoch: 3,
    last: Zxid(3 << 32 | 4),
};

/// One segment for each of three epochs, and a snapshot within the first.
fn directory() -> Arc<MemStorage> {
    let storage = Arc::new(MemStorage::default());
    let mut opened = ZabLog::open(storage.clone(), Path::new(DIR), 7).unwrap();
    let log = &mut opened.log;
    log.track_extent(&opened.recovered).unwrap();
    for epoch in 1..=3 {
        log.persist(&[Write::AcceptedEpoch(epoch), Write::CurrentEpoch(epoch)])
            .unwrap();
        for counter in 1..=4 {
            let proposal = Proposal::data(Zxid::new(epoch, counter), "payload");
            log.persist(&[Write::Append(vec![proposal])]).unwrap();
        }
        log.before_snapshot();
    }
    let snapshot = Snapshot {
        zxid: Zxid::new(1, 2),
        voters: voters(1),
        body: "body".into(),
    };
    log.snapshot_writer().write(&snapshot).unwrap();
    log.after_snapshot(snapshot.zxid).unwrap();
    storage
}

fn start(
    storage: &Arc<MemStorage>,
    source: Source,
) -> Result<(Recovered, Option<SuspectedLoss>), ZabLogError> {
    let dir = Path::new(DIR);
    repair(&**storage, dir, &inspect(&**storage, dir)?, source)?;
    let mut opened = ZabLog::open(storage.clone(), dir, 8)?;
    let suspected_loss = opened.log.track_extent(&opened.recovered)?;
    Ok((opened.recovered, suspected_loss))
}

fn read(storage: &MemStorage, name: &str) -> Vec<u8> {
    snapshot::read_file(storage, &Path::new(DIR).join(name)).unwrap()
}

/// `None` deletes the file.
fn replace(storage: &MemStorage, name: &str, bytes: Option<&[u8]>) {
    let path = Path::new(DIR).join(name);
    match bytes {
        Some(bytes) => write_atomically(storage, &path, bytes).unwrap(),
        None => storage.remove_file(&path).unwrap(),
    }
}

fn damaged_versions(intact: &[u8]) -> Vec<Option<Vec<u8>>> {
    let used = intact.iter().rposition(|byte| *byte != 0).unwrap();
    let mut versions = vec![None];
    for at in (0..=used).step_by(used / 24 + 1).chain([used]) {
        let (mut flipped, mut zeroed) = (intact.to_vec(), intact.to_vec());
        flipped[at] ^= 1 << (at % 8);
        zeroed[at..].fill(0);
        versions.extend([flipped, zeroed, intact[..at].to_vec()].map(Some));
    }
    versions
}

#[test]
fn damage_loses_nothing_or_is_covered_by_a_suspected_loss() {
    let entries = directory().list(Path::new(DIR)).unwrap();
    let names = entries.iter().filter(|entry| entry.len > 0);
    let names: Vec<&str> = names.map(|entry| entry.name.as_str()).collect();
    assert_eq!(names.len(), 7, "{names:?}");
    for name in names {
        for (case, bytes) in damaged_versions(&read(&directory(), name))
            .iter()
            .enumerate()
        {
            let storage = directory();
            replace(&storage, name, bytes.as_deref());
            let alone = start(&storage, Source::None).map_err(|error| error.to_string());
            let (recovered, suspected_loss) = start(&storage, Source::Peers).unwrap();
            let changes = recovered.proposals.len() + recovered.snapshot.counter() as usize;
            assert_eq!(recovered.accepted_epoch, 3, "{name} {case}");
            match suspected_loss {
                None => assert_eq!((changes, recovered.current_epoch), (12, 3), "{name} {case}"),
                Some(suspected_loss) => {
                    assert!(
                        suspected_loss.cause == Cause::Damage && suspected_loss.limit >= END,
                        "{name} {case}"
                    );
                    assert!(alone.unwrap_err().contains("/zab/log."), "{name} {case}");
                }
            }
            assert_eq!(
                start(&storage, Source::Peers).unwrap(),
                (recovered, suspected_loss)
            );
        }
    }
}

#[test]
fn an_invalid_batch_beyond_the_extent_is_a_torn_tail() {
    let (storage, name) = (directory(), "log.0000000300000001");
    let mut extent = Extent::decode(&read(&storage, EXTENT)).unwrap();
    extent.last = Zxid::new(3, 3);
    extent.store(&*storage, Path::new(DIR)).unwrap();
    let mut bytes = read(&storage, name);
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[used] = 0;
    replace(&storage, name, Some(&bytes));
    let (cause, limit) = (Cause::TornTail, END);
    for source in [Source::None, Source::Peers] {
        let (recovered, suspected_loss) = start(&storage, source).unwrap();
        assert_eq!(
            (recovered.last_zxid(), suspected_loss),
            (extent.last, Some(SuspectedLoss { cause, limit }))
        );
    }
}

#[test]
fn only_the_extent_distinguishes_an_interrupted_first_synchronization_from_a_lost_epoch() {
    let last = Zxid::new(3, 1);
    let files = |has_extent: bool, is_synchronized: bool| {
        let storage = Arc::new(MemStorage::default());
        let mut opened = ZabLog::open(storage.clone(), Path::new(DIR), 7).unwrap();
        if has_extent {
            opened.log.track_extent(&opened.recovered).unwrap();
        }
        let history = Write::Append(vec![Proposal::data(last, "payload")]);
        opened
            .log
            .persist(&[Write::AcceptedEpoch(4), history])
            .unwrap();
        if is_synchronized {
            opened.log.persist(&[Write::CurrentEpoch(4)]).unwrap();
            replace(&storage, CURRENT_EPOCH, None);
        }
        storage
    };
    let [interrupted, damaged] = [false, true].map(|is_synchronized| {
        let storage = files(false, is_synchronized);
        let entries = storage.list(Path::new(DIR)).unwrap().into_iter();
        BTreeSet::from_iter(entries.map(|entry| (read(&storage, &entry.name), entry.name)))
    });
    assert_eq!(interrupted, damaged);
    let loss = Some(SuspectedLoss {
        cause: Cause::Damage,
        limit: Position { epoch: 4, last },
    });
    for (has_extent, is_synchronized, expected) in [
        (false, false, loss),
        (true, false, None),
        (true, true, None),
    ] {
        let storage = files(has_extent, is_synchronized);
        let (recovered, suspected_loss) = start(&storage, Source::Peers).unwrap();
        assert_eq!((recovered.last_zxid(), suspected_loss), (last, expected));
        assert_eq!(recovered.current_epoch == 4, is_synchronized);
    }
}

#[test]
fn damaged_bytes_are_kept_within_a_limit() {
    let (storage, name) = (directory(), "log.0000000200000001");
    replace(&storage, name, Some(b"the only copy"));
    for _ in 0..10 {
        start(&storage, Source::Peers).unwrap();
        replace(&storage, CURRENT_EPOCH, Some(b"?"));
    }
    assert_eq!(
        read(&storage, &format!("damaged.1/{name}")),
        b"the only copy"
    );
    let entries = storage.list(Path::new(DIR)).unwrap();
    assert_eq!(
        entries.iter().filter(|entry| entry.is_dir).count(),
        MAX_QUARANTINES
    );
}

#[test]
fn a_node_that_lost_both_copies_of_its_promise_discards_its_history() {
    let storage = directory();
    replace(&storage, ACCEPTED_EPOCH, None);
    replace(&storage, EXTENT, None);
    assert_eq!(
        start(&storage, Source::Peers).unwrap(),
        (Recovered::default(), None)
    );
    assert!(!read(&storage, "damaged.1/log.0000000300000001").is_empty());
}
