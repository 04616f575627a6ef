use super::*;
use dohle_zab::PROTOCOL_VERSION;
use dohle_zab::Voter;

fn terms(node: i32, to: i32) -> Terms {
    Terms {
        own: Opening {
            hello: Hello {
                version: PROTOCOL_VERSION,
                cluster_id: Some("cluster".to_owned()),
                is_new: node < 10,
                founding: None,
                node: NodeId(node),
                directory: Uuid::from_u128(node as u128),
                is_voter: node < 10,
                incarnation: Uuid::from_u128(100 + node as u128),
            },
            to: NodeId(to),
            ended: LinkId(node as u64),
            nonce: [node as u8; NONCE_LEN],
        },
        voters: Voters::of([1, 2].map(NodeId)),
        secret: Some(Secret::new(b"swordfish")),
        is_plaintext: false,
    }
}

/// The result of a handshake.
#[derive(Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a test has one at a time")]
enum Outcome {
    /// Each side's view of the other, and the connection number from the proof.
    Link(Opening, Opening, Option<LinkId>),
    AcceptorRefuses(Refusal),
    DialerRefuses(Refusal),
    ProofRefused(Refusal),
}

/// `tamper` can modify each frame in transit.
fn shake(dialer: &Terms, acceptor: &Terms, mut tamper: impl FnMut(&mut Vec<u8>)) -> Outcome {
    let (dialing, mut opening) = Dialer::new(dialer.clone());
    tamper(&mut opening);
    let of_dialer = match Acceptor::peek(&opening, acceptor) {
        Ok(theirs) => theirs,
        Err(refusal) => return Outcome::AcceptorRefuses(refusal),
    };
    let (accepting, mut answer) = Acceptor::new(&opening, acceptor);
    tamper(&mut answer);
    let introduced = match dialing.on_answer(&answer) {
        Ok(introduced) => introduced,
        Err(refusal) => return Outcome::DialerRefuses(refusal),
    };
    let mut proof = introduced.next.frame(LinkId(77));
    tamper(&mut proof);
    match accepting.on_proof(&proof) {
        Ok(link) => Outcome::Link(of_dialer, introduced.theirs, link),
        Err(refusal) => Outcome::ProofRefused(refusal),
    }
}

#[test]
fn clusters_with_the_same_id_are_distinguished_by_their_marks() {
    let of = |node, to, founding| {
        let mut terms = terms(node, to);
        terms.own.hello.founding = founding;
        terms
    };
    // A new node, or one of an earlier release, sends no cluster mark.
    for (founding, is_let_in) in [(Some(7), true), (None, true), (Some(8), false)] {
        let outcome = shake(&of(1, 2, founding), &of(2, 1, Some(7)), |_| {});
        assert_eq!(
            matches!(outcome, Outcome::Link(..)),
            is_let_in,
            "{outcome:?}"
        );
    }
}

#[test]
fn both_sides_learn_the_identity_of_the_peer() {
    let (one, two) = (terms(1, 2), terms(2, 1));
    let link = Outcome::Link(one.own.clone(), two.own.clone(), Some(LinkId(77)));
    assert_eq!(shake(&one, &two, |_| {}), link);
    // The same without a secret, and with a node that does not know its cluster id yet.
    let without = |mut terms: Terms| {
        terms.secret = None;
        terms.own.hello.cluster_id = None;
        terms
    };
    let (one, mut two) = (without(terms(1, 2)), without(terms(12, 1)));
    two.own.hello.cluster_id = Some("cluster".to_owned());
    let mut to_two = one.clone();
    to_two.own.to = NodeId(12);
    let link = Outcome::Link(to_two.own.clone(), two.own.clone(), Some(LinkId(77)));
    assert_eq!(shake(&to_two, &two, |_| {}), link);
    assert_eq!(
        read_welcome(&welcome_frame(LinkId(5))),
        Ok(LinkId(5)),
        "the other way to number a link"
    );
    assert!(read_welcome(&welcome_frame(LinkId(0))).is_err());
}

#[test]
fn a_dial_without_a_target_node_accepts_any_node() {
    let (requester, two) = (terms(12, NodeId::NONE.0), terms(2, 12));
    let met = Outcome::Link(requester.own.clone(), two.own.clone(), Some(LinkId(77)));
    assert_eq!(shake(&requester, &two, |_| {}), met);
    let mut stranger = requester;
    stranger.secret = Some(Secret::new(b"marlin"));
    let met = shake(&stranger, &two, |_| {});
    assert_eq!(met, Outcome::DialerRefuses(Refusal::Secret));
    let voters = Voters::new([(NodeId(2), Voter::at("two", 9093))]);
    assert_eq!(read_voters(&voters_frame(&voters)), Ok(voters));
    for frame in [&[VOTERS][..], &[VOTERS, 9, 9], &[WELCOME, 1], &[]] {
        assert!(read_voters(frame).is_err(), "{frame:?}");
    }
}

#[test]
fn incompatible_peers_receive_the_rejection_reason() {
    let changed = |node, to, change: fn(&mut Terms)| {
        let mut terms = terms(node, to);
        change(&mut terms);
        terms
    };
    let two = terms(2, 1);
    let refused = |dialer: &Terms| match shake(dialer, &two, |_| {}) {
        Outcome::AcceptorRefuses(refusal) => refusal,
        other => panic!("{other:?}"),
    };
    let other_version = changed(1, 2, |terms| terms.own.hello.version = 9);
    let version = admission::Refusal::Version {
        node: NodeId(1),
        version: 9,
    };
    assert_eq!(refused(&other_version), version.into());
    let own_id = admission::Refusal::SameNode(NodeId(2));
    assert_eq!(refused(&terms(2, 2)), own_id.into());
    let wrong = Refusal::WrongNode {
        wanted: NodeId(3),
        found: NodeId(2),
    };
    assert_eq!(refused(&terms(1, 3)), wrong);
    let of_other_cluster = changed(1, 2, |terms| {
        terms.own.hello.cluster_id = Some("another".to_owned());
    });
    // The other cluster id is reported only after the peer is authenticated.
    let refusal = match shake(&of_other_cluster, &two, |_| {}) {
        Outcome::DialerRefuses(refusal) => refusal,
        other => panic!("{other:?}"),
    };
    assert_eq!(refusal.other_cluster(), Some((NodeId(2), "cluster")));
    let reason = "node 2 belongs to cluster cluster, but this node belongs to cluster another";
    assert!(refusal.to_string().starts_with(reason), "{refusal}");
    let impostor = changed(1, 2, |terms| terms.secret = Some(Secret::new(b"marlin")));
    let mut of_other_cluster = terms(2, 1);
    of_other_cluster.own.hello.cluster_id = Some("another".to_owned());
    let unproven = shake(&impostor, &of_other_cluster, |_| {});
    assert_eq!(unproven, Outcome::DialerRefuses(Refusal::Secret));
    let copied = changed(1, 2, |terms| terms.own.hello.directory = Uuid::from_u128(3));
    let mut recorded = terms(2, 1);
    let voter = Voter::at("three", 1).with_directory(Uuid::from_u128(3));
    recorded.voters = recorded.voters.with(NodeId(3), voter);
    assert!(matches!(
        shake(&terms(1, 2), &recorded, |_| {}),
        Outcome::Link(..)
    ));
    match shake(&copied, &recorded, |_| {}) {
        Outcome::AcceptorRefuses(refusal) => assert_eq!(refusal.label(), "directory"),
        other => panic!("{other:?}"),
    }
    let without_secret = changed(1, 2, |terms| terms.secret = None);
    let on_one_side = Refusal::SecretOnOneSide { ours: true };
    assert_eq!(refused(&without_secret), on_one_side);

    // The dialer can parse the refusal.
    let (dialer, _) = Dialer::new(terms(1, 2));
    let error = dialer.on_answer(&refusal.frame(NodeId(2))).unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("rejected by the peer: node 2: {refusal}")
    );
    assert!(!error.is_duplicate());
    let crossed = read_welcome(&Refusal::Duplicate.frame(NodeId(2))).unwrap_err();
    assert!(crossed.is_duplicate());

    // A different node responds.
    let wrong = Refusal::WrongNode {
        wanted: NodeId(2),
        found: NodeId(3),
    };
    let (dialer, _) = Dialer::new(terms(1, 2));
    let (_, answer) = Acceptor::new(&[], &terms(3, 1));
    assert_eq!(dialer.on_answer(&answer).unwrap_err(), wrong);
}

#[test]
fn a_wrong_secret_is_rejected_on_both_sides() {
    let mut impostor = terms(2, 1);
    impostor.secret = Some(Secret::new(b"marlin"));
    let outcome = shake(&terms(1, 2), &impostor, |_| {});
    assert_eq!(outcome, Outcome::DialerRefuses(Refusal::Secret));

    // A dialer without the secret cannot authenticate with any proof that it could have seen.
    let two = terms(2, 1);
    let (mut guess, opening) = Dialer::new(terms(1, 2));
    guess.terms.secret = None;
    let (accepting, answer) = Acceptor::new(&opening, &two);
    let proof = answer[answer.len() - PROOF_LEN..].try_into().unwrap();
    for proof in [proof, [0; PROOF_LEN]] {
        let frame = [&[PROOF][..], &proof, &1_u64.to_be_bytes()].concat();
        let accepting = Acceptor {
            own: None,
            awaits_tls: false,
            secret: accepting.secret.clone(),
            transcript: accepting.transcript.clone(),
            refusal: None,
        };
        assert_eq!(accepting.on_proof(&frame), Err(Refusal::Secret));
    }
}

#[test]
fn an_old_conversation_cannot_be_played_again() {
    let (one, mut two) = (terms(1, 2), terms(2, 1));
    let (_, opening) = Dialer::new(one.clone());
    let (_, answer) = Acceptor::new(&opening, &two);
    let (dialing, _) = Dialer::new(one);
    let proof = dialing.on_answer(&answer).unwrap().next.frame(LinkId(1));
    two.own.nonce = [9; NONCE_LEN];
    let (accepting, _) = Acceptor::new(&opening, &two);
    assert_eq!(accepting.on_proof(&proof), Err(Refusal::Secret));
}

#[test]
fn whatever_is_changed_on_the_way_is_noticed() {
    let (one, two) = (terms(1, 2), terms(2, 1));
    let mut lens = Vec::new();
    shake(&one, &two, |frame| lens.push(frame.len()));
    let last = lens.len() - 1;
    for (at, len) in lens.into_iter().enumerate() {
        // The proof does not cover the connection number, which only distinguishes the connections of two nodes.
        let len = if at == last { len - 8 } else { len };
        for position in 0..len {
            for change in [1, 0x80] {
                let mut frames = 0;
                let outcome = shake(&one, &two, |frame| {
                    if frames == at {
                        frame[position] ^= change;
                    }
                    frames += 1;
                });
                let linked = matches!(outcome, Outcome::Link(..));
                assert!(!linked, "frame {at}, byte {position}");
            }
        }
    }
}

#[test]
fn a_frame_that_is_cut_short_is_refused() {
    let (one, two) = (terms(1, 2), terms(2, 1));
    for frame in 0..3 {
        for len in 0..40 {
            let mut frames = 0;
            let outcome = shake(&one, &two, |bytes| {
                if frames == frame {
                    bytes.truncate(len);
                }
                frames += 1;
            });
            assert!(!matches!(outcome, Outcome::Link(..)), "frame {frame}");
        }
    }
}

proptest::proptest! {
    #[test]
    fn garbage_is_refused_and_no_more(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..300), tag in 0u8..7) {
        let frame = [&[tag][..], &bytes].concat();
        let two = terms(2, 1);
        assert!(Acceptor::peek(&bytes, &two).is_err());
        assert!(Acceptor::peek(&frame, &two).is_err());
        assert!(Dialer::new(terms(1, 2)).0.on_answer(&frame).is_err());
        assert!(Acceptor::new(&frame, &two).0.on_proof(&frame).is_err());
        if let Err(refusal) = read_welcome(&frame) {
            // The reason is logged.
            assert!(!refusal.to_string().contains('\n'));
            assert!(refusal.to_string().len() < 6000);
        }
    }
}

#[test]
fn a_kafka_client_recognizes_a_refusal() {
    let frame = Refusal::OtherAccount(7).frame(NodeId(1));
    assert!(dohle_client::is_ensemble_rejection(&frame));
}

fn offering_tls(node: i32, to: i32) -> Terms {
    Terms {
        is_plaintext: true,
        ..terms(node, to)
    }
}

#[test]
fn the_proofs_hold_only_within_one_tls_session() {
    for (binding, expected) in [(b"same", Ok(())), (b"else", Err(Refusal::Secret))] {
        let (dialer, opening) = Dialer::new(offering_tls(1, 2));
        let (mut acceptor, answer) = Acceptor::new(&opening, &offering_tls(2, 1));
        let mut proven = dialer.on_answer(&answer).unwrap().next;
        assert!(proven.starts_tls && acceptor.awaits_tls());
        let frame = acceptor.bind(b"same");
        assert_eq!(proven.on_binding(binding, &frame), expected);
        let proof = proven.frame(LinkId(1));
        assert_eq!(acceptor.on_proof(&proof).map(drop), expected);
    }
}

#[test]
fn nodes_that_offer_tls_never_continue_in_plaintext() {
    let (one, two) = (offering_tls(1, 2), offering_tls(2, 1));
    let skipped = shake(&one, &two, |_| {});
    assert!(matches!(skipped, Outcome::ProofRefused(_)), "{skipped:?}");
    for tags in [&[OPENING][..], &[ANSWER], &[OPENING, ANSWER]] {
        let outcome = shake(&one, &two, |frame| {
            if tags.contains(&frame[0]) {
                frame[FLAGS_AT] &= !OFFERS_TLS;
            }
        });
        assert_eq!(outcome, Outcome::DialerRefuses(Refusal::Secret));
    }
}

#[test]
fn a_peer_that_does_not_offer_tls_connects_in_plaintext() {
    for (dialer, acceptor) in [
        (offering_tls(1, 2), terms(2, 1)),
        (terms(1, 2), offering_tls(2, 1)),
    ] {
        let outcome = shake(&dialer, &acceptor, |_| {});
        assert!(matches!(outcome, Outcome::Link(..)), "{outcome:?}");
    }
}
