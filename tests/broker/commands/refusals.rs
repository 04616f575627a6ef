//! `dohle explain` for a partition whose leader refuses clients.

use dohle_base::types::{Offset, PartitionId};
use dohle_testkit::wait;

use super::User;

#[test]
fn explain_names_the_reason_of_a_leader_that_does_not_serve() {
    let user = User::new();
    user.text("topics create t -p 1");
    let node = &user.broker.broker(1).unwrap().node;
    let partition = wait::until("the broker leads t-0", wait::SOON, || {
        let partition = node.partition_by_name("t", PartitionId(0)).ok();
        Ok(partition.filter(|partition| partition.leader_epoch().is_ok()))
    })
    .unwrap();
    assert!(partition.pause_for_tier(Offset::ZERO));
    for line in ["explain", "explain t", "explain t-0"] {
        // A slow broker's reason is omitted.
        wait::soon(line, || {
            let expected = "t-0 is not served by its leader, broker 1\n  \
                clients get NOT_LEADER_OR_FOLLOWER: the leader is committing a change of the remote tier";
            Ok(user.text(line).contains(expected))
        })
        .unwrap();
    }
    partition.resume_after_tier();
    assert!(!user.text("explain t").contains("not served"));
}
