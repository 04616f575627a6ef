//! Simulates applications that leak ids beside well-behaved ones, with restarts, failovers and expiry.
//!
//! Checks that a well-behaved application is admitted if one stable field distinguishes it from the leaks, and that the state stays bounded. The reserve is
//! finite, so there is one exception: several other small applications with the same user, client id and host have already used their common part of it.

use std::collections::BTreeSet;

use dohle_base::fairness::{Admission, Change, Client, Demand, Holder, Level, Slots, pattern};
use dohle_base::memory::Purpose;

use crate::chance::Chance;
use crate::runner::{Check, Simulation, check_seeds, count, soak_and_replay};

const POOL_BYTES: usize = 16 << 20;
/// The most that a small holder has: 1/32 of the reserve.
const SMALL_BYTES: usize = POOL_BYTES / 8 / 32;
/// Holders with the same client id and host stop at 2/3 of the reserve, and small ones at 4/5. It takes this many small ones to use the difference.
const MIN_SMALL_RIVALS: usize = 4;

fn holder(client_id: &str, id: &str, host: u8) -> Holder {
    let host = [10, 0, 0, host].into();
    Holder::new(
        Some(Client {
            user: "ANONYMOUS",
            client_id,
            host,
        }),
        &pattern(id),
    )
}

/// Letters in which `pattern` recognizes nothing.
fn random_word(chance: &mut Chance) -> String {
    (0..12)
        .map(|_| char::from(b'g' + chance.below(20) as u8))
        .collect()
}

/// The holder of a leaked id, and the most similar application that must not be affected.
fn neighbors(style: u64, chance: &mut Chance) -> (Holder, Holder) {
    let (job, word) = (format!("job-{}", chance.next()), random_word(chance));
    let shop = |client_id, host| holder(client_id, "shop", host);
    match style % 7 {
        0 => (holder("rdkafka", &job, 1), shop("rdkafka", 1)),
        1 => (
            holder(&format!("producer-{}", chance.next()), "shop", 1),
            shop("producer-1", 2),
        ),
        2 => (
            holder("rdkafka", &job, chance.next() as u8),
            shop("rdkafka", 1),
        ),
        3 => (holder(&word, &job, 1), shop("rdkafka", 1)),
        4 => (holder("jobs", &word, 1), shop("rdkafka", 1)),
        5 => (
            holder(&format!("consumer-{word}-1"), &word, 1),
            shop("consumer-shop-1", 2),
        ),
        // Twenty applications, which differ from their neighbor and from each other only in their ids.
        _ => (holder("rdkafka", &word[..1], 1), shop("rdkafka", 1)),
    }
}

#[derive(Default)]
struct Broker {
    admission: Admission,
    entries: Vec<(Holder, usize)>,
    /// The part of the pool that partitions have taken.
    lost_bytes: usize,
    /// The leaks that were admitted as small holders since the pool became full.
    small_leaks: BTreeSet<Vec<u8>>,
}

impl Broker {
    fn level(&self) -> Level {
        Level {
            used_bytes: self.admission.used_bytes(),
            size_bytes: POOL_BYTES - self.lost_bytes,
        }
    }

    fn add(&mut self, holder: &Holder, bytes: usize, change: Change) {
        let holder =
            self.admission
                .add(holder, (Purpose::Coordinators, bytes), change, self.level());
        self.entries.push((holder, bytes));
    }

    fn remove(&mut self, index: usize) {
        let (holder, bytes) = self.entries.swap_remove(index);
        self.admission
            .resize(&holder, (bytes, 0), Change::Requested, self.level());
    }

    fn create(&mut self, holder: &Holder, bytes: usize) -> bool {
        let is_admitted = self.admission.admits(
            holder,
            Demand {
                bytes,
                is_new: true,
            },
            self.level(),
        );
        if is_admitted {
            self.add(holder, bytes, Change::Requested);
        }
        is_admitted
    }

    fn leak(&mut self, leak: &Holder, bytes: usize) -> bool {
        let was_full = self.level().is_full();
        let is_admitted = self.create(leak, bytes);
        if !was_full {
            self.small_leaks.clear();
        } else if is_admitted {
            let holder = self.entries.last().unwrap().0.encode();
            let own = self.entries.iter().filter(|(it, _)| it.encode() == holder);
            if own.map(|(_, bytes)| bytes).sum::<usize>() < SMALL_BYTES {
                self.small_leaks.insert(holder.to_vec());
            }
        }
        is_admitted
    }

    fn admits(&mut self, holder: &Holder, is_new: bool) -> bool {
        let bytes = 1000;
        self.admission
            .admits(holder, Demand { bytes, is_new }, self.level())
    }

    /// Checks the exception for `shop`, which has been rejected. Its entries could still grow, and applications with another client id or host
    /// are admitted.
    fn check_rejection(&mut self, shop: &Holder) {
        assert!(self.small_leaks.len() >= MIN_SMALL_RIVALS);
        assert!(self.admits(shop, false));
        assert!(self.admits(&holder("web", "shop", 1), true));
        assert!(self.admits(&holder("rdkafka", "shop", 2), true));
        count("rejected neighbors", 1);
    }

    fn load(&mut self, entries: Vec<(Holder, usize)>, knows_clients: bool) {
        let unknown = Holder::new(None, "*");
        for (holder, bytes) in &entries {
            self.add(
                if knows_clients { holder } else { &unknown },
                *bytes,
                Change::Loaded,
            );
        }
    }
}

fn run(seed: u64) -> Check {
    let (mut chance, mut broker) = (Chance::new(seed), Broker::default());
    let mut peak = POOL_BYTES / 8 * 7;
    for _ in 0..4 {
        // A holder can regain what it has released, and both reserves are renewed after a load.
        let bound = peak.max(broker.level().used_bytes) + POOL_BYTES / 4;
        let mut rejections = 0;
        while rejections < 50 {
            let (leak, neighbor) = neighbors(seed, &mut chance);
            let bytes = chance.between(500, 60_000) as usize;
            rejections += usize::from(!broker.leak(&leak, bytes));
            if broker.create(&neighbor, 1000) {
                broker.remove(broker.entries.len() - 1);
            } else {
                assert_eq!(seed % 7, 6, "only this style has several applications");
                broker.check_rejection(&neighbor);
            }
            assert!(broker.level().used_bytes <= bound);
        }
        assert!(broker.level().is_full());
        peak = broker.level().used_bytes;
        assert!(
            (1..8).contains(
                &broker
                    .admission
                    .largest(Purpose::Coordinators, broker.level())()
                .len()
            )
        );
        let entries = broker.entries.clone();
        match chance.below(3) {
            0 => (0..entries.len() / 3).for_each(|index| broker.remove(index)),
            // This broker takes over from one that was equally full.
            1 => broker.load(entries, chance.permille(500)),
            _ => {
                broker = Broker::default();
                broker.load(entries, chance.permille(500));
            }
        }
    }
    (0..broker.entries.len()).for_each(|_| broker.remove(0));
    assert_eq!(broker.level().used_bytes, 0);
    Ok(())
}

static SIMULATION: Simulation = Simulation::new(&|seed, ()| run(seed));
soak_and_replay!(SIMULATION);

#[test]
fn small_holders_are_admitted_and_state_stays_bounded() {
    SIMULATION.cover(0..21, &[]);
}

#[test]
fn many_small_leaks_lock_out_only_their_own_client_id_and_host() {
    SIMULATION.cover([1886350950268966], &[("rejected neighbors", 1)]);
    let (mut broker, shop) = (Broker::default(), holder("rdkafka", "shop", 1));
    broker.load(vec![(shop.clone(), POOL_BYTES / 8 * 7)], false);
    // Two leaks reach 2/3 of the reserve, and each of the others adds 1/32.
    for id in ["g", "h", "i", "j", "k", "l", "m"] {
        assert!(broker.admits(&shop, true), "before {id}");
        while broker.leak(&holder("rdkafka", id, 1), 1000) {}
    }
    assert!(!broker.admits(&shop, true));
    broker.check_rejection(&shop);
}

#[test]
fn one_application_can_fill_the_pool_and_is_then_rejected_even_after_a_restart() {
    let (mut broker, leak) = (Broker::default(), holder("rdkafka", "job-1", 1));
    while broker.create(&leak, 10_000) {}
    assert!(broker.level().used_bytes.abs_diff(POOL_BYTES / 8 * 7) < 10_000);
    let mut restarted = Broker::default();
    restarted.load(broker.entries, true);
    assert!(!restarted.create(&leak, 10_000));
}

#[test]
fn a_holder_of_less_than_half_as_much_as_the_leak_continues() {
    for percent in [0, 6, 28] {
        let (mut broker, job) = (Broker::default(), holder("sink", "payments-1", 1));
        assert!(broker.create(&job, 1 + POOL_BYTES * percent / 100));
        while broker.create(&holder("rdkafka", "job-1", 1), 10_000) {}
        let created = (0..).take_while(|_| broker.create(&job, 10_000)).count();
        assert!(created * 10_000 > POOL_BYTES / 70, "{percent}: {created}");
        assert!(broker.create(&holder("sink", "shop", 1), 10_000));
    }
}

#[test]
fn any_holder_regains_what_it_has_released_however_much_was_loaded() {
    for (entries, other_bytes) in [(1500, 0), (300, 4 * POOL_BYTES), (4000, POOL_BYTES)] {
        let (mut broker, shop) = (Broker::default(), holder("shop", "shop", 1));
        broker.load(vec![(holder("report", "report", 1), 1 + other_bytes)], true);
        broker.load(vec![(shop.clone(), 10_000); entries], true);
        (0..200).for_each(|_| broker.remove(1));
        assert!((0..200).all(|_| broker.create(&shop, 10_000)), "{entries}");
        assert!((0..200).any(|_| !broker.create(&shop, 10_000)), "{entries}");
    }
}

#[test]
fn small_holders_are_admitted_after_the_limit_falls() {
    let (mut broker, leak) = (Broker::default(), holder("rdkafka", "job-1", 1));
    while broker.create(&leak, 10_000) {}
    broker.lost_bytes = POOL_BYTES / 8 * 7;
    assert!(!broker.create(&leak, 10_000));
    assert!(broker.create(&holder("rdkafka", "shop", 1), 10_000));
}

#[test]
fn a_running_application_repeats_its_transaction_after_leaks_have_used_the_reserve() {
    const TRANSACTION_BYTES: usize = POOL_BYTES / 20;
    let (mut broker, app) = (Broker::default(), holder("rdkafka", "shop", 1));
    assert!(broker.create(&app, 1000));
    for leak in ["job-1", "report-1", "test-1", "export-1"] {
        let demand = Demand {
            bytes: TRANSACTION_BYTES,
            is_new: false,
        };
        assert!(
            broker.admission.admits(&app, demand, broker.level()),
            "before {leak}"
        );
        for sizes in [
            (1000, 1000 + TRANSACTION_BYTES),
            (1000 + TRANSACTION_BYTES, 1000),
        ] {
            broker
                .admission
                .resize(&app, sizes, Change::Requested, broker.level());
        }
        while broker.create(&holder("rdkafka", leak, 1), 10_000) {}
    }
}

/// Leaks until the broker rejects ids. In the templates, `ID` and `OTHER` are random words, and `VARIED` also has a random length and separators.
fn leak_random_ids(broker: &mut Broker, chance: &mut Chance, templates: [&str; 2]) {
    let mut rejections = 0;
    while rejections < 50 {
        let [id, other, varied] = [(); 3].map(|()| random_word(chance));
        let varied = format!("x{}x", &varied[chance.below(4) as usize..])
            .replace(['g', 'h', 'i', 'j', 'k', 'l'], "_");
        let [client_id, id] = templates.map(|text| {
            text.replace("ID", &id)
                .replace("OTHER", &other)
                .replace("VARIED", &varied)
        });
        rejections += usize::from(!broker.create(&holder(&client_id, &id, 1), 20_000));
    }
}

#[test]
fn ids_of_random_letters_count_as_one_application() {
    for (templates, reported) in [
        (["consumer-ID-1", "ID"], "consumer-????????????-*"),
        (["producer-ID", "ID"], "producer-????????????"),
        (
            ["ID-7f9c-StreamThread-1", "ID"],
            "????????????-*-StreamThread-*",
        ),
        (["rdkafka", "ID"], "rdkafka"),
        (["ID", "ID"], "????????????"),
        (["OTHER", "shop"], "????????????"),
        (["OTHER", "ID"], "????????????"),
    ] {
        let (mut chance, mut broker) = (Chance::new(1), Broker::default());
        leak_random_ids(&mut broker, &mut chance, templates);
        assert_eq!(
            broker
                .admission
                .largest(Purpose::Coordinators, broker.level())()[0]
                .client_id,
            reported
        );
        for client_id in ["web", "shop", "rdkafka", "consumer-shop-1", "producer-shop"] {
            assert!(
                broker.create(&holder(client_id, "shop", 1), 20_000),
                "{client_id} beside {templates:?}"
            );
        }
        let (count, mut restarted) = (broker.entries.len(), Broker::default());
        restarted.load(broker.entries, true);
        leak_random_ids(&mut restarted, &mut chance, templates);
        assert_eq!(restarted.entries.len(), count, "{templates:?}");
    }
}

#[test]
fn a_leak_without_a_mask_spares_other_client_ids_and_existing_groups() {
    let (mut chance, mut broker) = (Chance::new(1), Broker::default());
    let existing = holder("consumer-billing-1", "billing", 1);
    assert!(broker.create(&existing, 200_000));
    leak_random_ids(&mut broker, &mut chance, ["consumer-VARIED-1", "VARIED"]);
    assert_eq!(
        broker
            .admission
            .largest(Purpose::Coordinators, broker.level())()[0]
            .client_id,
        "consumer-*-*"
    );
    assert!(broker.create(&holder("web", "shop", 1), 20_000));
    let member = Demand {
        bytes: 20_000,
        is_new: false,
    };
    assert!(broker.admission.admits(&existing, member, broker.level()));

    leak_random_ids(&mut broker, &mut chance, ["OTHERVARIED", "VARIED"]);
    let level = broker.level();
    assert!(
        broker
            .admission
            .admits(&holder("web", "shop", 1), member, level)
    );
}

#[test]
fn a_full_table_evicts_only_leaked_entries() {
    const LEAKED: u64 = 500;
    check_seeds(0..21, |seed| {
        let (mut chance, mut slots) = (Chance::new(seed), Slots::default());
        for key in 0..LEAKED {
            slots.insert(key, neighbors(seed, &mut chance).0, 1);
        }
        for key in LEAKED..LEAKED + 5 {
            let (leak, neighbor) = neighbors(seed, &mut chance);
            let victim = slots.victim_for(&neighbor, 1).unwrap();
            assert!(victim < LEAKED);
            slots.remove(&victim);
            slots.insert(key, neighbor, 1);
            assert!(slots.victim_for(&leak, 1) < Some(LEAKED));
        }
        (0..LEAKED + 5).for_each(|key| slots.remove(&key));
        assert_eq!((slots.victim(), slots.largest()), (None, Vec::new()));
    });
}
