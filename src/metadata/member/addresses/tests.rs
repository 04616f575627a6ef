//! A node whose log has the voters 1, 3 and 4, while its `ensemble.voters` still lists node 2.

use std::sync::Arc;

use uuid::Uuid;

use super::*;
use crate::{MemberOptions, Now, Stored};
use dohle_base::types::Zxid;
use dohle_controller::command::{Command, RegisterBroker};
use dohle_controller::placement::BrokerWeights;
use dohle_controller::testing::{CLUSTER_ID, SETTINGS, TwoKeys, cluster_of, registration, run};
use dohle_controller::{ConfigSchema, MetadataImage};
use dohle_zab::message::Notification;
use dohle_zab::{Recovered, Voters};

const FORMER: NodeId = NodeId(2);

struct FixedHost;

impl Host for FixedHost {
    type Waiter = ();

    fn random(&self) -> u64 {
        7
    }

    fn new_id(&self) -> Uuid {
        Uuid::from_u128(7)
    }

    fn schema(&self) -> &dyn ConfigSchema {
        &TwoKeys
    }

    fn broker_weights(&self) -> Arc<BrokerWeights> {
        Arc::default()
    }
}

fn voters(ids: [i32; 3]) -> Voters {
    Voters::new(ids.map(|id| (NodeId(id), Voter::at("host", id as u16))))
}

fn at(ms: u64) -> Now {
    Now {
        tick: Tick(ms),
        ..Now::default()
    }
}

fn started() -> Member<FixedHost> {
    started_with(&cluster_of(&[]))
}

fn started_with(image: &MetadataImage) -> Member<FixedHost> {
    let options = MemberOptions {
        node: NodeId(1),
        incarnation: Uuid::from_u128(1),
        voters: voters([1, 2, 3]),
        directory: None,
        wanted_cluster: None,
        cluster_id: None,
        has_peers: true,
        listens_as_named: true,
        settings: SETTINGS,
        zab: Default::default(),
        open: Default::default(),
        mutation_windows: Default::default(),
        snapshot_after_bytes: u64::MAX,
        first_format: Default::default(),
    };
    let stored = Stored {
        recovered: Recovered {
            accepted_epoch: 1,
            current_epoch: 1,
            snapshot: Zxid::new(1, 9),
            voters: Some(voters([1, 3, 4])),
            ..Recovered::default()
        },
        snapshot: Some(image.to_snapshot().into()),
        suspected_loss: None,
        earlier_digests: Vec::new(),
    };
    let mut member = Member::recover(options, stored, FixedHost).unwrap();
    member.start(at(0));
    member
}

fn advance(member: &mut Member<FixedHost>, ms: u64) -> Vec<Output<()>> {
    let mut outputs = Vec::new();
    member.advance(|| at(ms), |it| outputs.push(it)).unwrap();
    outputs
}

fn hello(member: &Member<FixedHost>, cluster_id: Option<&str>, is_new: bool) -> Hello {
    Hello {
        node: FORMER,
        cluster_id: cluster_id.map(str::to_owned),
        is_new,
        ..member.identity().hello
    }
}

#[test]
fn a_former_voter_is_dialed_only_after_a_timeout_and_only_as_a_member_of_this_cluster() {
    for (cluster_id, is_new, is_dialed) in [
        (Some(CLUSTER_ID), false, true),
        (Some(CLUSTER_ID), true, false),
        (Some("another"), false, false),
        (None, true, false),
    ] {
        let mut member = started();
        for (ms, expected) in [(0, false), (1999, false), (2000, true), (2001, false)] {
            let outputs = advance(&mut member, ms);
            let has_probed = outputs.iter().any(|it| matches!(it, Output::Probe(_)));
            assert_eq!(has_probed, expected, "at {ms}");
            assert!(!member.dialing.targets.contains_key(&FORMER));
        }
        member.on_probed(&hello(&member, cluster_id, is_new));
        advance(&mut member, 2002);
        assert_eq!(member.dialing.targets.contains_key(&FORMER), is_dialed);
    }
}

#[test]
fn a_former_voter_that_runs_standalone_overrules_nobody() {
    for (epoch, is_followed) in [(3, true), (1 << 16, false)] {
        let mut member = started();
        advance(&mut member, 0);
        advance(&mut member, 2000);
        let hello = hello(&member, Some(CLUSTER_ID), false);
        member.on_probed(&hello);
        advance(&mut member, 2000);
        member.on_connected(hello, at(2000)).unwrap();
        let (round, standing) = (1, Standing::Leading { epoch });
        let message = Message::Notification(Notification { round, standing });
        member.on_message(FORMER, message, at(2000));
        let outputs = [2000, 4000].map(|ms| advance(&mut member, ms));
        let is_closed = (outputs.iter().flatten()).any(|it| matches!(it, Output::Close(FORMER, _)));
        assert_eq!(member.peer().leader() == Some(FORMER), is_followed);
        assert_eq!(member.dialing.targets.contains_key(&FORMER), is_followed);
        assert_eq!(is_closed, !is_followed);
    }
}

#[test]
fn an_unsupported_peer_is_rejected_until_it_restarts_with_another_release() {
    let (mut image, incarnation) = (cluster_of(&[]), Uuid::from_u128(4));
    let broker = RegisterBroker {
        reads: Some(10),
        incarnation,
        ..registration(FORMER.0, None)
    };
    run(&mut image, Command::RegisterBroker(broker));
    let mut member = started_with(&image);
    advance(&mut member, 0);
    let restarted = hello(&member, Some(CLUSTER_ID), false);
    let old = Hello {
        incarnation,
        ..restarted.clone()
    };
    let reason = member.on_connected(old, at(0)).unwrap_err();
    assert!(reason.contains("through 0.6.0") && reason.contains("stop all nodes"));
    advance(&mut member, 0);
    assert_eq!(member.on_connected(restarted, at(0)), Ok(()));
}
