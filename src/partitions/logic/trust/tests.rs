use super::LogConfidence::{MaybeShort, Trusted, Unproven};
use super::*;
use dohle_base::types::LeaderEpoch;

const SHORT: LogConfidence = LogConfidence::Short(Offset(100));
const ME: NodeId = NodeId(1);

fn partition(leader: i32, isr: &[i32]) -> PartitionState {
    let isr = isr.iter().copied().map(NodeId).collect();
    PartitionState::new([1, 2, 3].into(), isr, NodeId(leader), LeaderEpoch(0))
}

fn started(confidence: LogConfidence, state: &PartitionState, is_durable: bool) -> Trust {
    let mut trust = Trust::new(confidence);
    trust.begin_term(state, ME, is_durable, Offset(1));
    trust.on_metadata(state, ME, is_durable);
    trust
}

fn reject_report(trust: &mut Trust) {
    trust.set_reported(Some(0));
    trust.on_response(0);
}

#[test]
fn leader_resigns_if_it_may_lack_committed_records() {
    let (certain, suspected) = (Some(Lack::Certain), Some(Lack::Suspected));
    let (shared, alone) = (partition(1, &[1, 2]), partition(1, &[1]));
    let mut unclean = alone.clone();
    unclean.recovering = true;
    // The expected result immediately, and after another replica turns out to be ahead.
    for (confidence, state, is_durable, expected) in [
        (SHORT, &shared, true, (certain, certain)),
        (SHORT, &alone, true, (certain, certain)),
        (SHORT, &shared, false, (certain, certain)),
        (SHORT, &alone, false, (certain, certain)),
        (SHORT, &unclean, true, (None, None)),
        (MaybeShort, &shared, true, (certain, certain)),
        (MaybeShort, &alone, true, (None, suspected)),
        (Unproven, &shared, true, (None, suspected)),
        (Unproven, &unclean, true, (None, None)),
        (Trusted, &shared, true, (None, None)),
    ] {
        let mut trust = started(confidence, state, is_durable);
        let yields_immediately = trust.yields();
        assert_eq!(trust.has_loss(), yields_immediately.is_some());
        trust.on_heir_ahead(Tick(0));
        assert_eq!(
            (yields_immediately, trust.yields()),
            expected,
            "{confidence:?} {is_durable} {state:?}"
        );
        trust.on_term(None);
        assert_eq!(trust.yields(), None);
    }
}

#[test]
fn suspicion_has_limits() {
    let state = partition(1, &[1, 2]);
    for (at, yields) in [(5_999, true), (6_000, false)] {
        let mut trust = started(Unproven, &state, true);
        trust.on_answered_alone(|| Tick(1_000));
        trust.on_answered_alone(|| Tick(5_000));
        trust.on_heir_ahead(Tick(at));
        assert_eq!(trust.yields().is_some(), yields, "{at}");
    }
    for (confidence, remains_leader) in [(Unproven, true), (SHORT, false)] {
        let mut trust = started(confidence, &state, true);
        for _ in 0..ATTEMPTS {
            trust.on_heir_ahead(Tick(0));
            assert!(trust.yields().is_some());
            trust.on_refused();
        }
        trust.on_heir_ahead(Tick(0));
        assert_eq!(trust.yields().is_none(), remains_leader, "{confidence:?}");
    }
}

#[test]
fn replica_that_has_caught_up_is_trusted_again() {
    // The log end, the leader's high watermark, and whether the response had records.
    for (confidence, (end, committed, has_got), is_trusted) in [
        (Unproven, (50, 60, true), false),
        (Unproven, (60, 60, true), true),
        (SHORT, (60, 0, true), false),
        (SHORT, (100, 0, true), true),
        (MaybeShort, (60, 60, true), true),
        // The leader has no more records.
        (SHORT, (60, 60, false), true),
    ] {
        let mut trust = Trust::new(confidence);
        trust.on_followed(Offset(end), Offset(committed), has_got);
        assert_eq!(
            trust.has_loss(),
            confidence.is_loss(),
            "the controller must be told"
        );
        reject_report(&mut trust);
        assert_eq!(!trust.is_unconfirmed(), is_trusted, "{confidence:?} {end}");
    }
}

#[test]
fn loss_is_remembered_until_the_recovered_records_are_durable() {
    let mut trust = Trust::new(SHORT);
    reject_report(&mut trust);
    trust.on_followed(Offset(120), Offset(120), true);
    let remembered = [119, 120].map(|durable| {
        trust.on_flushed(Offset(durable), Offset(130));
        trust.has_loss()
    });
    assert_eq!(remembered, [true, false]);
}

#[test]
fn follower_reports_its_loss_once_per_partition_epoch() {
    for isr in [&[1, 2][..], &[2]] {
        let mut trust = started(SHORT, &partition(2, isr), true);
        assert!(trust.is_report_due(0));
        trust.set_reported(Some(0));
        assert_eq!(
            [0, 1].map(|epoch| trust.is_report_due(epoch)),
            [false, true]
        );
    }
    // Without `durable.acks`, the last known leader must stay a candidate, and must not forget its loss either.
    let waiting = started(SHORT, &partition(-1, &[]), false);
    assert!(waiting.has_loss() && !waiting.is_report_due(0));
}

#[test]
fn in_sync_follower_below_the_high_watermark_has_a_loss() {
    for (isr, end, is_loss) in [
        (&[1, 2][..], 9, true),
        (&[1, 2], 10, false),
        (&[2], 9, false),
    ] {
        let state = partition(2, isr);
        let mut trust = started(Unproven, &state, true);
        let assignment = Assignment::of(&state, ME);
        assert_eq!(
            trust.detect_loss(&assignment, Offset(end), Offset(10)),
            is_loss
        );
        assert_eq!(trust.has_loss(), is_loss);
    }
}

#[test]
fn replica_without_its_log_accepts_an_unclean_election_only_as_the_last_one() {
    let mut state = partition(1, &[1]);
    state.recovering = true;
    let mut trust = Trust::new(SHORT);
    trust.begin_term(&state, ME, false, Offset::ZERO);
    trust.on_metadata(&state, ME, false);
    assert_eq!(trust.yields(), Some(Lack::Certain));
    for _ in 1..ATTEMPTS {
        reject_report(&mut trust);
        assert!(trust.prefers_longer_log() && trust.yields().is_none() && !trust.has_loss());
        trust.decline_election(Some(NodeId(3)));
    }
    reject_report(&mut trust);
    assert_eq!(trust, Trust::default());
}

#[test]
fn replica_with_a_short_log_hands_an_unclean_election_to_a_longer_log() {
    let mut state = partition(1, &[1]);
    state.recovering = true;
    assert!(!started(Unproven, &state, false).prefers_longer_log());
    let mut trust = started(SHORT, &state, false);
    assert!(trust.prefers_longer_log() && trust.yields().is_none());
    trust.decline_election(Some(NodeId(3)));
    assert_eq!(
        (trust.yields(), trust.successor()),
        (Some(Lack::Certain), Some(NodeId(3)))
    );
}
