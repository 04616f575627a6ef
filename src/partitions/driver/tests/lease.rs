//! What a leader may respond with and without its lease.

use std::sync::Arc;

use crate::isr_changes::IsrChanges;
use crate::partition::{Isolation, ReadRequest};
use crate::tests::read_committed::{ME, plain, undurable};
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, Offset};
use dohle_controller::PartitionState;
use dohle_controller::node_list::NodeList;
use dohle_metadata_driver::lease::HeldLease;

#[test]
fn without_a_lease_a_leader_gives_no_possibly_stale_response() {
    const EPOCH: LeaderEpoch = LeaderEpoch(0);
    let alone = NodeList::from([1]);
    let both = NodeList::from([1, 2]);
    for (isr, until, is_sure) in [
        (&both, Tick(u64::MAX), true),
        (&both, Tick(0), false),
        // No other replica has all committed records.
        (&alone, Tick(0), true),
    ] {
        let lease = Arc::new(HeldLease::none());
        lease.set(until);
        let changes = Arc::new(IsrChanges::new(30_000, false).with_lease(&lease));
        let partition = undurable();
        plain(&partition, 10);
        let state = PartitionState::new(both.clone(), isr.clone(), ME, EPOCH);
        partition.on_metadata(&state, ME, &changes);
        let read = |offset, isolation| {
            partition.read(ReadRequest {
                current_leader_epoch: EPOCH,
                any_replica: true,
                ..ReadRequest::new(Offset(offset), 100, isolation)
            })
        };
        let row = format!("{isr:?} {until:?}");
        assert!(read(0, Isolation::ReadUncommitted).is_ok(), "{row}");
        assert!(read(1, Isolation::LogEnd).is_ok(), "{row}: a follower");
        let end = read(1, Isolation::ReadUncommitted).unwrap();
        assert_eq!(!end.is_unsure, is_sure, "{row}");
        let looked = partition.with_leader_log(EPOCH, |view| view.high_watermark);
        assert_eq!(looked.is_ok(), is_sure, "{row}");
        // The possible successors have confirmed that they know no epoch later than `requested`.
        for (requested, is_certain) in [(EPOCH, true), (LeaderEpoch(1), is_sure)] {
            let looked = partition.with_certain_log(EPOCH, Some(requested), |_| ());
            assert_eq!(looked.is_ok(), is_certain, "{row}: {requested}");
        }
        assert_eq!(partition.committed_in(EPOCH).is_none(), is_sure, "{row}");
        assert_eq!(partition.led_alone_for(EPOCH).is_some(), is_sure, "{row}");
    }
}
