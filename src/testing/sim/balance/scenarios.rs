//! One scenario for each rule of the rebalancer.

use super::runs::add_skewed_topics;
use super::world::{DAY, GIB, HOUR, Load, MIB, MINUTE, World};
use crate::chance::mix;
use crate::runner::{check_seeds, from_environment};
use dohle_base::types::NodeId;
use dohle_controller::balance::overview::Reason;
use dohle_controller::balance::rebalancer::Rebalancer;
use dohle_controller::balance::reports::NoReport;
use dohle_controller::command::{AlterReassignments, Command, MarkBrokers, Reassignment};
use dohle_controller::placement::Placer;
use dohle_controller::testing::fence;

pub(super) const DISK: f64 = 100.0 * GIB;
pub(super) const EVEN: Load = Load {
    bytes: GIB,
    traffic: MIB,
};

/// Three brokers that each lead twelve equal partitions.
fn even_cluster(replicas: i16) -> World {
    let mut world = World::new(1, &[DISK; 3], 0);
    world.add_topic(36, replicas, |_| EVEN);
    world
}

pub(super) fn has_note(world: &World, text: &str) -> bool {
    world
        .overview()
        .notes
        .iter()
        .any(|note| note.contains(text))
}

fn replica_counts(world: &World) -> Vec<u32> {
    world
        .image
        .loads
        .values()
        .map(|load| load.replicas)
        .collect()
}

#[test]
fn a_new_broker_gets_bytes_although_most_partitions_are_empty() {
    for traffic in [0.0, MIB / 10.0] {
        let mut world = World::new(1, &[DISK; 3], 0);
        for topic in 0..24 {
            world.add_topic(1, 3, |_| {
                if topic % 5 == 0 {
                    Load {
                        bytes: 900_000.0,
                        traffic,
                    }
                } else {
                    Load::default()
                }
            });
        }
        world.add_broker(DISK);
        world.settle(10 * MINUTE);
        assert_eq!(replica_counts(&world), [18; 4]);
        assert!(world.held()[&4].bytes >= 2_700_000.0);
    }
}

#[test]
fn uneven_traffic_changes_leaders_and_copies_nothing() {
    let mut world = World::new(1, &[DISK; 5], 0);
    world.add_topic(100, 3, |_| EVEN);
    world.change(&world.led_by(1), |load| load.traffic *= 3.0);
    assert_eq!(world.run_for(4 * MINUTE).plans, 0);
    assert!(has_note(&world, "traffic is uneven"));
    assert_eq!(world.settle(20 * MINUTE).copied_bytes, 0.0);
    assert!(world.deviation(|load| load.traffic) <= 0.1);
}

#[test]
fn uneven_bytes_are_corrected_with_few_copies() {
    let mut world = World::new(2, &[10.0 * DISK; 6], 0);
    add_skewed_topics(&mut world, 240, 2);
    world.change(&world.led_by(1), |load| load.bytes *= 4.0);
    let necessary = world.necessary_bytes();
    assert!(world.deviation(|load| load.bytes) > 0.3);
    assert!(world.settle(30 * MINUTE).copied_bytes <= 1.3 * necessary);
    assert!(world.deviation(|load| load.bytes) <= 0.1);
    assert!(world.deviation(|load| load.traffic) <= 0.1);
}

/// The partitions of each broker triple in size and traffic for eight hours a day.
fn reassignments_under_daily_load(cycle: &str, days: usize) -> usize {
    let mut world = even_cluster(1);
    world.set("auto.rebalance.cycle.ms", cycle);
    (world.now, world.step_ms) = (7 * DAY, 10 * MINUTE);
    world.step();
    let groups = [1, 2, 3].map(|id| world.led_by(id));
    let mut reassignments = 0;
    for _ in 0..days {
        for group in &groups {
            world.change(group, |load| {
                *load = Load {
                    bytes: 3.0 * GIB,
                    traffic: 3.0 * MIB,
                }
            });
            reassignments += world.run_for(8 * HOUR).reassignments;
            world.change(group, |load| *load = EVEN);
        }
    }
    reassignments
}

#[test]
fn daily_load_moves_nothing() {
    assert_eq!(reassignments_under_daily_load("86400000", 7), 0);
    assert!(reassignments_under_daily_load("3600000", 1) > 0);
}

/// Each topic of a new cluster peaks at its own time of day, and its size follows its traffic.
#[test]
fn a_skewed_cluster_with_daily_load_comes_to_rest() {
    let seeds: u64 = from_environment("DOHLE_SIM_SEEDS").unwrap_or(2);
    check_seeds(0..seeds, |seed| {
        let mut world = World::new(seed, &[DISK; 4], 0);
        add_skewed_topics(&mut world, 80, 1 + (seed % 3) as i16);
        world.step_ms = 30 * MINUTE;
        let means = world.loads.clone();
        let per_day: [usize; 10] = std::array::from_fn(|_| {
            let hours = (0..24).map(|hour| {
                for ((key, load), mean) in world.loads.iter_mut().zip(means.values()) {
                    let phase = (hour + mix(key.0.0.as_u128() as u64) % 24) as f64 / 24.0;
                    let wave = (phase * std::f64::consts::TAU).sin();
                    *load = Load {
                        bytes: mean.bytes * (1.0 + 0.5 * wave),
                        traffic: mean.traffic * (1.0 + 0.9 * wave),
                    };
                }
                world.run_for(HOUR).reassignments
            });
            hours.sum()
        });
        println!("seed {seed}: reassignments per day: {per_day:?}");
        assert_eq!(per_day[5..], [0; 5]);
    });
}

#[test]
fn bursts_move_nothing_but_a_lasting_change_does() {
    let mut world = even_cluster(2);
    for burst in 0..12 {
        let group = world.led_by(1 + burst / 4);
        world.change(&group, |load| load.traffic *= 20.0);
        assert_eq!(world.run_for(3 * MINUTE).plans, 0);
        world.change(&group, |load| *load = EVEN);
        assert_eq!(world.run_for(12 * MINUTE).plans, 0);
    }
    world.step_ms = 10 * MINUTE;
    world.run_for(2 * DAY);
    world.change(&world.led_by(1), |load| load.traffic *= 2.0);
    // A new controller learns from the reports that the cluster is not young.
    world.machine = Rebalancer::default();
    assert_eq!(world.run_for(20 * HOUR).plans, 0);
    assert_eq!(world.run_for(2 * DAY).plans, 1);
    assert!(world.deviation(|load| load.traffic) <= 0.1);
}

#[test]
fn a_filling_disk_is_relieved_before_it_is_full() {
    let mut world = even_cluster(1);
    (world.now, world.step_ms) = (7 * DAY, 20_000);
    world.broker(1).other_files_bytes = 50.0 * GIB;
    let growing = world.led_by(1);
    // Without relief, they would need 60 GiB, and `World` would report a full disk.
    for _ in 0..400 {
        world.change(&growing, |load| load.bytes += GIB / 100.0);
        world.step();
    }
    assert!(
        (15.0..31.0).contains(&(world.held()[&1].bytes / GIB)),
        "{:?}",
        world.held()
    );
    assert!(world.totals.plans <= 3, "{:?}", world.totals);
    // The other goals do not fill the disk again.
    world.step_ms = 10 * MINUTE;
    world.run_for(3 * DAY);
    assert_eq!(world.run_for(3 * DAY).reassignments, 0);
}

#[test]
fn brokers_that_share_a_full_file_system_do_not_relieve_each_other() {
    let mut world = even_cluster(1);
    let share = |world: &mut World| {
        for broker in world.brokers.values_mut() {
            (broker.file_system, broker.other_files_bytes) = (0, 55.0 * GIB);
        }
    };
    share(&mut world);
    assert_eq!(world.run_for(HOUR).plans, 0);
    world.add_broker(DISK);
    share(&mut world);
    assert_eq!(world.settle(20 * MINUTE).copied_bytes, 9.0 * GIB);
}

#[test]
fn a_drain_copies_only_the_drained_replicas_and_spreads_their_bytes() {
    let mut world = World::new(3, &[DISK; 5], 0);
    add_skewed_topics(&mut world, 240, 3);
    world.add_broker(DISK);
    world.settle(10 * MINUTE);
    world.set("auto.rebalance.enable", "false");
    let held = world.held()[&2].bytes;
    world.drain(2);
    assert!((world.settle(10 * MINUTE).copied_bytes - held).abs() < 1.0);
    assert_eq!(world.image.load(NodeId(2)).replicas, 0);
    assert!(world.deviation(|load| load.bytes) <= 0.1);
}

#[test]
fn a_requested_rebalance_hardly_changes_a_balanced_cluster() {
    let mut world = World::new(3, &[DISK; 4], 0);
    add_skewed_topics(&mut world, 200, 3);
    world.add_broker(DISK);
    let first = world.settle(10 * MINUTE);
    world.submit(Command::MarkBrokers(MarkBrokers {
        ids: vec![NodeId(1)],
        draining: None,
        unsettled: Some(true),
    }));
    let second = world.settle(10 * MINUTE);
    assert!(
        second.plans == 1 && second.reassignments <= first.reassignments / 20,
        "{second:?}"
    );
}

#[test]
fn a_drain_waits_for_disk_space() {
    let mut world = even_cluster(1);
    for id in [2, 3] {
        world.broker(id).other_files_bytes = 84.5 * GIB;
    }
    world.drain(1);
    world.settle(30 * MINUTE);
    assert_eq!(world.overview().replicas_without_space, 6);
    assert_eq!(world.run_for(HOUR).plans, 0);
    world.broker(2).other_files_bytes = 0.0;
    world.settle(10 * MINUTE);
    assert_eq!(world.image.load(NodeId(1)).replicas, 0);
    assert_eq!(world.overview().replicas_without_space, 0);
}

#[test]
fn manual_placements_last_until_a_broker_joins_and_excluded_topics_until_a_drain() {
    let mut world = even_cluster(1);
    world.set("auto.rebalance.partitions.at.once", "36");
    let partitions = world.loads.keys().map(|key| Reassignment {
        topic: "t0".to_owned(),
        partition: key.1,
        replicas: Some(vec![NodeId(1)]),
    });
    let partitions = partitions.collect();
    world.submit(Command::AlterReassignments(AlterReassignments {
        partitions,
        allow_replication_factor_change: false,
        throttled: None,
    }));
    assert_eq!(world.run_for(2 * HOUR).reassignments, 0);
    assert!(has_note(&world, "Broker 2 was emptied"));
    world.set("auto.rebalance.exclude.topics", "t0");
    world.add_broker(DISK);
    assert_eq!(world.settle(10 * MINUTE).reassignments, 0);
    world.set("auto.rebalance.exclude.topics", "other");
    world.add_broker(DISK);
    world.settle(10 * MINUTE);
    assert_eq!(replica_counts(&world), [8, 7, 7, 7, 7]);
    world.set("auto.rebalance.exclude.topics", "t0");
    world.drain(2);
    assert_eq!(world.settle(10 * MINUTE).reassignments, 7);
    let placements = Vec::from_iter(world.image.stored_service_records());
    assert_eq!(placements.len(), 1);
    world.submit(Command::DeleteTopics(vec![
        world.image.topic_id("t0").unwrap(),
    ]));
    // Only the record of the deleted topic id remains.
    let remaining = Vec::from_iter(world.image.stored_service_records());
    assert!(remaining.len() == 1 && remaining != placements);
}

#[test]
fn a_paused_balancer_shows_its_plan_and_moves_nothing() {
    let mut world = even_cluster(1);
    world.set("auto.rebalance.enable", "false");
    world.add_broker(DISK);
    let totals = world.run_for(HOUR);
    assert_eq!((totals.plans, totals.reassignments), (1, 0));
    let plan = world.overview().plan.unwrap();
    assert_eq!(
        (plan.is_preview, plan.total_bytes, plan.moves[0].reason),
        (true, 9 << 30, Reason::Bytes)
    );
    world.set("auto.rebalance.enable", "true");
    world.step_ms = 10_000;
    world.run_for(40_000);
    let plan = world.overview().plan.unwrap();
    assert!(
        plan.completed_moves == 0 && plan.copied_bytes > 0,
        "{plan:?}"
    );
    world.set("auto.rebalance.enable", "false");
    let totals = world.settle(10 * MINUTE);
    assert_eq!((totals.reassignments, totals.copied_bytes), (0, 5.0 * GIB));
}

#[test]
fn without_all_reports_only_counts_are_balanced() {
    for fault in [NoReport::Unsupported, NoReport::Unreachable] {
        let mut world = even_cluster(2);
        world.broker(2).fault = Some(fault);
        world.change(&world.led_by(1), |load| load.traffic *= 2.0);
        assert_eq!(world.run_for(HOUR).plans, 0);
        assert!(has_note(&world, "Broker 2"));
        world.add_broker(DISK);
        world.settle(10 * MINUTE);
        assert_eq!(replica_counts(&world), [18; 4]);
    }
}

#[test]
fn lost_reports_and_failovers_do_not_distort_the_traffic() {
    // `.` is a complete round, `q` a round that loses a request, `r` one that loses a response, and `F` a failover.
    for script in [
        ".q.", ".r.", ".qF.", ".rF.", ".Fq.", ".Fr.", ".qFq.", ".qF.r.", ".Fqr..",
    ] {
        let mut world = even_cluster(3);
        for event in script.chars() {
            world.broker(1).fault = (event == 'q').then_some(NoReport::Unreachable);
            world.broker(2).fault = (event == 'r').then_some(NoReport::Unreachable);
            match event {
                'F' => world.machine = Rebalancer::default(),
                _ => world.step(),
            }
        }
        let loads = world.overview().loads;
        assert_eq!(loads.len(), 3, "{script}");
        for load in loads {
            let ratio = load.traffic_bytes_per_second as f64 / (12.0 * EVEN.traffic);
            assert!((ratio - 1.0).abs() < 0.01, "{script}: {load:?}");
        }
    }
}

#[test]
fn a_stopped_broker_starts_no_rebalance() {
    let mut world = even_cluster(2);
    world.change(&world.led_by(1), |load| load.traffic *= 2.0);
    fence(&mut world.image, 3);
    assert_eq!(world.run_for(HOUR).plans, 0);
}

#[test]
fn a_partition_that_outruns_the_throttle_stays() {
    let mut world = even_cluster(1);
    let hot = world.led_by(1);
    world.change(&hot, |load| load.traffic = 300.0 * MIB);
    world.add_broker(DISK);
    world.settle(20 * MINUTE);
    assert_eq!(world.led_by(1), hot);
}

#[test]
fn an_idle_cluster_is_not_planned_repeatedly_even_if_it_cannot_be_balanced() {
    let mut world = World::new(1, &[DISK; 3], 0);
    world.add_topic(30, 1, |_| Load {
        bytes: MIB,
        traffic: 0.0,
    });
    let totals = world.run_for(HOUR);
    assert_eq!((totals.plans, totals.samples), (0, 12 * 30));
    world.add_topic(1, 1, |_| Load {
        bytes: 85.0 * GIB,
        traffic: 0.0,
    });
    assert_eq!(world.run_for(3 * HOUR).reassignments, 0);
    assert_eq!(world.run_for(12 * HOUR).plans, 0);
    assert!(has_note(&world, "no move can relieve it"));
}

fn placed(world: &mut World, partitions: usize, replicas: i32) -> Vec<usize> {
    world.step();
    let weights = world.machine.broker_weights(&world.image);
    let lists = Placer::new(&world.image, Some(&weights))
        .place(None, partitions, replicas, 7)
        .unwrap();
    world
        .brokers
        .keys()
        .map(|id| {
            lists
                .iter()
                .filter(|list| list.contains(&NodeId(*id)))
                .count()
        })
        .collect()
}

#[test]
fn new_partitions_follow_disk_sizes_and_avoid_loaded_brokers() {
    let mut world = World::new(1, &[DISK, DISK, 2.0 * DISK, 2.0 * DISK], 0);
    assert_eq!(placed(&mut world, 60, 1), [10, 10, 20, 20]);
    assert!(
        placed(&mut world, 60, 2)
            .iter()
            .zip([20, 20, 40, 40])
            .all(|(count, share)| count.abs_diff(share) <= 1)
    );
    world.broker(1).other_files_bytes = 90.0 * GIB;
    assert_eq!(placed(&mut world, 10, 3), [0, 10, 10, 10]);
    assert_eq!(placed(&mut world, 10, 4), [10; 4]);
    world.set("auto.rebalance.mode", "count");
    assert_eq!(placed(&mut world, 60, 1), [15; 4]);
    for (id, light) in [
        (1, Load { bytes: MIB, ..EVEN }),
        (2, Load { bytes: MIB, ..EVEN }),
        (
            2,
            Load {
                traffic: 0.0,
                ..EVEN
            },
        ),
        (
            3,
            Load {
                traffic: 0.0,
                ..EVEN
            },
        ),
    ] {
        let mut world = even_cluster(1);
        world.change(&world.led_by(id), |load| *load = light);
        assert_eq!(placed(&mut world, 1, 1)[id as usize - 1], 1);
    }
}

#[test]
fn uneven_load_moves_nothing_to_a_drained_broker() {
    let mut world = even_cluster(1);
    world.drain(3);
    world.settle(10 * MINUTE);
    world.change(&world.led_by(1), |load| load.traffic *= 3.0);
    let mut reassignments = 0;
    for _ in 0..120 {
        reassignments += world.run_for(MINUTE).reassignments;
        assert_eq!(world.image.load(NodeId(3)).replicas, 0);
    }
    assert!(reassignments > 0, "{:?}", world.overview());
}

#[test]
fn brokers_with_filling_disks_lead_partitions_that_they_must_store_anyway() {
    for (brokers, racks, filling) in [(3, 0, [1, 2]), (6, 3, [1, 4])] {
        let mut world = World::new(1, &[DISK; 6][..brokers], racks);
        for id in filling {
            world.broker(id).other_files_bytes = 81.0 * GIB;
        }
        world.step();
        let weights = world.machine.broker_weights(&world.image);
        let lists = Placer::new(&world.image, Some(&weights))
            .place(None, 12, 3, 7)
            .unwrap();
        let led = lists.iter().filter(|list| list[0] == NodeId(1));
        assert_eq!(led.count(), 12 / brokers);
    }
}

#[test]
fn a_move_that_cannot_catch_up_does_not_block_other_moves() {
    let mut world = even_cluster(1);
    world.change(&world.led_by(1)[..1], |load| load.traffic = 300.0 * MIB);
    for id in [1, 2] {
        world.drain(id);
        world.run_for(HOUR);
    }
    assert_eq!(world.led_by(3).len(), 35);
}

#[test]
fn a_move_is_canceled_before_its_destination_is_full() {
    let mut world = World::new(1, &[DISK; 2], 0);
    world.add_topic(2, 1, |_| Load {
        bytes: 30.0 * GIB,
        traffic: 0.0,
    });
    let key = world.led_by(1)[0];
    world.drain(1);
    world.run_for(2 * MINUTE);
    assert!(world.state(key).is_reassigned());
    world.broker(2).other_files_bytes = 45.0 * GIB;
    assert_eq!(world.run_for(HOUR).reassignments, 0);
    assert!(!world.state(key).is_reassigned());
    assert!(has_note(&world, "No broker has enough disk space"));
    world.broker(2).other_files_bytes = 0.0;
    world.settle(10 * MINUTE);
    assert!(world.led_by(1).is_empty());
}
