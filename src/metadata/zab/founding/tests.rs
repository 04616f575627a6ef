//! A table of startup cases: which nodes bootstrap, join, wait or refuse to start.

use super::*;
use crate::voters::Voter;

const NEW: Past = Past::New;

type Answers<'a> = &'a [(i32, Option<Past>)];

fn of(cluster: &str) -> Past {
    Past::Member(Some(cluster.to_owned()))
}

fn voters(nodes: &[i32]) -> Voters {
    Voters::of(nodes.iter().copied().map(NodeId))
}

/// Decides for node 1. `None` is an unreachable voter. Voters that are not in the list have not been contacted.
fn decide(own: Own<'_>, named: &[i32], answers: Answers) -> Decision {
    let answers = answers.iter().cloned().map(|(node, past)| {
        let answer = past.map_or(Answer::Away, Answer::Said);
        (NodeId(node), answer)
    });
    let situation = Situation {
        node: NodeId(1),
        own,
        named: &voters(named),
        wanted: None,
        rival: None,
        answers: &answers.collect(),
    };
    situation.decide()
}

#[test]
fn only_the_cluster_that_is_wanted_will_do() {
    let (alone, no_answers) = (voters(&[1]), BTreeMap::new());
    let member = |cluster| Own::Member {
        cluster: Some(cluster),
        voters: &alone,
    };
    let there = BTreeMap::from([(NodeId(2), Answer::Said(of("d")))]);
    let new = Own::New { remembers: None };
    for (own, answers, found) in [
        (new, &no_answers, None),
        (member("c"), &no_answers, None),
        (member("d"), &no_answers, Some("d")),
        (new, &there, Some("d")),
    ] {
        let situation = Situation {
            node: NodeId(1),
            own,
            named: &alone,
            wanted: Some("c"),
            rival: None,
            answers,
        };
        let refused = found.map(|found| Conflict::OtherId {
            wanted: "c".to_owned(),
            found: found.to_owned(),
        });
        let decision = situation.decide();
        match refused {
            Some(refused) => assert_eq!(decision, Decision::Refuse(refused)),
            None => assert!(!matches!(decision, Decision::Refuse(_)), "{decision:?}"),
        }
    }
}

fn wait(missing: &[(i32, Missing)]) -> Decision {
    Decision::Wait(
        missing
            .iter()
            .map(|(n, reason)| (NodeId(*n), *reason))
            .collect(),
    )
}

#[test]
fn a_new_disk_founds_only_when_every_voter_is_new() {
    use Decision::{Found, Join, Observe};
    use Missing::{Away, Unasked};
    let table: [(&str, &[i32], Answers, Decision); 14] = [
        ("a single server", &[1], &[], Found),
        (
            "all at once",
            &[1, 2, 3],
            &[(2, Some(NEW)), (3, Some(NEW))],
            Found,
        ),
        (
            "the first of three",
            &[1, 2, 3],
            &[],
            wait(&[(2, Unasked), (3, Unasked)]),
        ),
        (
            "two of three are no quorum here",
            &[1, 2, 3],
            &[(2, Some(NEW))],
            wait(&[(3, Unasked)]),
        ),
        (
            "the third may be all that is left",
            &[1, 2, 3],
            &[(2, Some(NEW)), (3, None)],
            wait(&[(3, Away)]),
        ),
        (
            "two disks were emptied",
            &[1, 2, 3],
            &[(2, Some(NEW)), (3, Some(of("c")))],
            Join,
        ),
        (
            "one disk was emptied",
            &[1, 2, 3],
            &[(2, Some(of("c"))), (3, Some(of("c")))],
            Join,
        ),
        (
            "one that knows it is enough",
            &[1, 2, 3],
            &[(2, Some(of("c"))), (3, None)],
            Join,
        ),
        (
            "it does not know the id yet",
            &[1, 2, 3],
            &[(2, Some(Past::Member(None)))],
            Join,
        ),
        (
            "the only other voter is in a cluster",
            &[1, 2],
            &[(2, Some(of("c")))],
            Join,
        ),
        ("no voter, and nobody there", &[2, 3], &[(2, None)], Observe),
        (
            "no voter, and voters that found",
            &[2, 3],
            &[(2, Some(NEW)), (3, Some(NEW))],
            Observe,
        ),
        (
            "no voter, and a cluster",
            &[2, 3],
            &[(2, Some(of("c")))],
            Join,
        ),
        (
            "an observer of the cluster knows it, too",
            &[1, 2],
            &[(2, None), (9, Some(of("c")))],
            Join,
        ),
    ];
    for (what, named, answers, expected) in table {
        let own = Own::New { remembers: None };
        assert_eq!(decide(own, named, answers), expected, "{what}");
    }
}

#[test]
fn a_server_whose_other_directories_know_a_cluster_never_founds_one() {
    let own = Own::New {
        remembers: Some("c"),
    };
    let lost = Decision::Refuse(Conflict::MetadataLost("c".to_owned()));
    assert_eq!(decide(own, &[1], &[]), lost);
    assert_eq!(decide(own, &[1, 2], &[(2, Some(NEW))]), lost);
    assert_eq!(
        decide(own, &[1, 2], &[(2, None)]),
        wait(&[(2, Missing::Away)])
    );
    assert_eq!(decide(own, &[1, 2], &[(2, Some(of("c")))]), Decision::Join);
    let other = Conflict::Disagreement("c".to_owned(), "d".to_owned());
    assert_eq!(
        decide(own, &[1, 2], &[(2, Some(of("d")))]),
        Decision::Refuse(other)
    );
}

#[test]
fn voters_of_two_clusters_are_a_conflict_that_needs_an_operator() {
    let own = Own::New { remembers: None };
    let answers = [(2, Some(of("c"))), (3, Some(of("d")))];
    let refused = Conflict::Disagreement("c".to_owned(), "d".to_owned());
    assert_eq!(decide(own, &[1, 2, 3], &answers), Decision::Refuse(refused));
}

#[test]
fn a_member_proceeds_and_a_standalone_node_waits_for_its_peers() {
    use Decision::Join;
    use Missing::Unasked;
    let refused = Decision::Refuse(Conflict::OtherCluster {
        node: NodeId(2),
        theirs: "d".to_owned(),
        ours: "c".to_owned(),
    });
    let (alone, three) = (voters(&[1]), voters(&[1, 2, 3]));
    let table: [(&str, &Voters, &[i32], Answers, Decision); 9] = [
        ("a single server starts again", &alone, &[1], &[], Join),
        ("one of three starts again", &three, &[1, 2, 3], &[], Join),
        (
            "one of three needs no word of anybody",
            &three,
            &[1, 2, 3],
            &[(2, None), (3, None)],
            Join,
        ),
        (
            "a stranger does not stop one of three",
            &three,
            &[1, 2, 3],
            &[(2, Some(of("d")))],
            Join,
        ),
        (
            "it grows: who are the others?",
            &alone,
            &[1, 2, 3],
            &[(2, Some(NEW))],
            wait(&[(3, Unasked)]),
        ),
        (
            "it grows",
            &alone,
            &[1, 2, 3],
            &[(2, Some(NEW)), (3, Some(NEW))],
            Join,
        ),
        (
            "it grows, and the others are not there yet",
            &alone,
            &[1, 2, 3],
            &[(2, None), (3, None)],
            Join,
        ),
        (
            "it has grown, and starts again",
            &alone,
            &[1, 2],
            &[(2, Some(of("c")))],
            Join,
        ),
        (
            "its disk is of another cluster",
            &alone,
            &[1, 2, 3],
            &[(2, Some(of("d"))), (3, None)],
            refused,
        ),
    ];
    for (what, voters, named, answers, expected) in table {
        let own = Own::Member {
            cluster: Some("c"),
            voters,
        };
        assert_eq!(decide(own, named, answers), expected, "{what}");
    }
}

#[test]
fn a_node_waits_for_its_rival_regardless_of_other_peers() {
    let three = voters(&[1, 2, 3]);
    for (answers, reason) in [
        (vec![], Missing::Unasked),
        (vec![(3, Answer::Away)], Missing::Away),
        (vec![(3, Answer::Said(of("c")))], Missing::Rival),
    ] {
        let there = (2, Answer::Said(of("c")));
        let answers = answers.into_iter().chain([there]);
        let situation = Situation {
            node: NodeId(1),
            own: Own::Member {
                cluster: Some("c"),
                voters: &three,
            },
            named: &three,
            wanted: None,
            rival: Some(NodeId(3)),
            answers: &answers
                .map(|(node, answer)| (NodeId(node), answer))
                .collect(),
        };
        assert_eq!(situation.decide(), wait(&[(3, reason)]));
    }
}

#[test]
fn the_disk_and_the_option_are_compared_before_peers_are_queried() {
    let at = |places: &[(i32, &str)]| {
        let voters = places.iter();
        Voters::new(voters.map(|(node, host)| (NodeId(*node), Voter::at(*host, 9093))))
    };
    assert_eq!(can_be_alone(NodeId(1), &voters(&[1])), Ok(()));
    let refused = can_be_alone(NodeId(1), &at(&[(1, "a"), (2, "b")])).unwrap_err();
    let refused = refused.to_string();
    assert!(refused.contains("with voters 1@a:9093,2@b:9093, but ensemble.voters is not set"));
    let observer = can_be_alone(NodeId(2), &voters(&[1]));
    assert_eq!(observer, Err(Conflict::NobodyNamed("1".to_owned())));

    let disk = at(&[(1, "a"), (2, "b"), (3, "c")]);
    for (what, named, expected) in [
        ("the same", disk.clone(), false),
        (
            "voters were replaced",
            at(&[(1, "a"), (4, "d"), (5, "e")]),
            false,
        ),
        ("another cluster", at(&[(1, "x"), (2, "y"), (3, "z")]), true),
        (
            "the same hosts in other places",
            at(&[(1, "c"), (2, "a"), (3, "b")]),
            true,
        ),
    ] {
        assert_eq!(are_strangers(&named, &disk), expected, "{what}");
    }
    assert!(!are_strangers(&disk, &voters(&[1])), "it began alone");

    // The configured voters reveal which cluster the disk belongs to.
    let named = at(&[(1, "x"), (2, "y"), (3, "z")]);
    let refused = Decision::Refuse(Conflict::OtherCluster {
        node: NodeId(3),
        theirs: "d".to_owned(),
        ours: "c".to_owned(),
    });
    let away = Answer::Away;
    for (what, answers, expected) in [
        (
            "nobody was asked",
            vec![],
            wait(&[(2, Missing::Unasked), (3, Missing::Unasked)]),
        ),
        (
            "they have another cluster",
            vec![(2, away.clone()), (3, Answer::Said(of("d")))],
            refused,
        ),
        (
            "the servers have other addresses now",
            vec![(2, Answer::Said(of("c"))), (3, Answer::Said(of("c")))],
            Decision::Join,
        ),
        (
            "nobody is there any more",
            vec![(2, away.clone()), (3, away)],
            Decision::Join,
        ),
    ] {
        let answers = answers.into_iter();
        let situation = Situation {
            node: NodeId(1),
            own: Own::Member {
                cluster: Some("c"),
                voters: &disk,
            },
            named: &named,
            wanted: None,
            rival: None,
            answers: &answers
                .map(|(node, answer)| (NodeId(node), answer))
                .collect(),
        };
        assert_eq!(situation.decide(), expected, "{what}");
    }
}
