use super::*;

const MIB: f64 = 1024.0 * 1024.0;
const RUN_MS: f64 = 120_000.0;

/// A lagging consumer, with a queue between its fetcher and its application. Rates are in records per millisecond.
#[derive(Debug, Clone, Copy)]
struct Client {
    record_bytes: f64,
    /// The size of each fetch from each broker.
    fetch_bytes: f64,
    unpacks: f64,
    consumes: f64,
    /// The fraction of `consumes` at which the application starts, and for how long.
    at_first: f64,
    first_ms: f64,
    run_ms: f64,
    backoff_ms: f64,
    queue_records: f64,
    brokers: usize,
    /// The number of records after which the application stalls, and for how long.
    stalls: Option<(f64, f64)>,
}

const LIBRDKAFKA: Client = Client {
    record_bytes: 110.0,
    fetch_bytes: MIB,
    unpacks: 4_000.0,
    consumes: 2_000.0,
    at_first: 1.0,
    first_ms: 1_000.0,
    run_ms: RUN_MS,
    backoff_ms: 1_000.0,
    queue_records: 100_000.0,
    brokers: 1,
    stalls: None,
};

#[derive(Debug, Default)]
struct Connection {
    pace: Pace,
    /// The time of the next step.
    at: f64,
    next: Step,
}

#[derive(Debug, Default, Clone, Copy)]
enum Step {
    #[default]
    Fetch,
    Reply(f64),
    Unpack(f64),
}

#[derive(Debug, Default)]
struct Outcome {
    /// Records per millisecond.
    rate: f64,
    paced_fetches: usize,
}

impl Client {
    fn run(self, with_pace: bool) -> Outcome {
        const STEP_MS: f64 = 0.25;
        let mut connections: Vec<Connection> = Vec::new();
        connections.resize_with(self.brokers, Connection::default);
        let (mut queued, mut consumed, mut stalled_until, mut stalled_at) =
            (0.0_f64, 0.0, 0.0, 0.0);
        let mut paced_fetches = 0;
        for step in 0..(self.run_ms / STEP_MS) as u64 {
            let now = step as f64 * STEP_MS;
            let tick = Tick(now as u64);
            if now >= stalled_until {
                let part = if now < self.first_ms {
                    self.at_first
                } else {
                    1.0
                };
                let taken = queued.min(self.consumes * part * STEP_MS);
                (queued, consumed) = (queued - taken, consumed + taken);
            }
            if let Some((after, ms)) = self.stalls
                && consumed - stalled_at >= after
            {
                (stalled_at, stalled_until) = (consumed, now + ms);
            }
            let is_full = queued >= self.queue_records || queued * self.record_bytes >= 64.0 * MIB;
            for connection in connections.iter_mut().filter(|one| one.at <= now) {
                match connection.next {
                    Step::Fetch if is_full => connection.at = now + self.backoff_ms,
                    Step::Fetch => {
                        let mut bytes = self.fetch_bytes;
                        if let Some(paced) = connection.pace.on_fetch(tick).filter(|_| with_pace) {
                            paced_fetches += 1;
                            bytes = bytes.min(paced.max_bytes as f64);
                            connection.at = now + paced.delay.as_millis() as f64;
                        }
                        connection.next = Step::Reply(bytes);
                    }
                    Step::Reply(bytes) => {
                        let records = bytes / self.record_bytes;
                        let sent = Sent {
                            bytes: bytes as u64,
                            records: records as u64,
                            left_behind: true,
                        };
                        connection.pace.on_reply(tick, sent);
                        connection.next = Step::Unpack(records);
                        connection.at = now + records / self.unpacks;
                    }
                    Step::Unpack(records) => {
                        queued += records;
                        connection.next = Step::Fetch;
                    }
                }
            }
        }
        Outcome {
            rate: consumed / self.run_ms,
            paced_fetches,
        }
    }
}

#[test]
fn a_client_that_pauses_reads_most_of_what_its_application_can() {
    let with = |change: fn(&mut Client)| {
        let mut client = LIBRDKAFKA;
        change(&mut client);
        client
    };
    let table = [
        ("defaults", LIBRDKAFKA),
        ("a slower application", with(|c| c.consumes = 400.0)),
        ("many partitions", with(|c| c.fetch_bytes = 50.0 * MIB)),
        ("a slow beginning", with(|c| c.at_first = 0.3)),
        ("three brokers", with(|c| c.brokers = 3)),
        ("a longer queue", with(|c| c.queue_records = 300_000.0)),
        (
            "records of 1 KiB",
            with(|c| (c.record_bytes, c.unpacks, c.consumes) = (1_040.0, 1_500.0, 500.0)),
        ),
    ];
    for (name, client) in table {
        let (alone, paced) = (client.run(false).rate, client.run(true).rate);
        assert!(alone < client.consumes * 0.4, "{name}: {alone} by itself");
        assert!(
            paced > client.consumes * 0.7,
            "{name}: {paced}, {alone} by itself"
        );
    }
}

#[test]
fn a_client_that_does_not_pause_is_never_held_back() {
    let with = |change: fn(&mut Client)| {
        let mut client = LIBRDKAFKA;
        change(&mut client);
        client
    };
    let table = [
        ("a short rest", with(|c| c.backoff_ms = 10.0)),
        ("a fast application", with(|c| c.consumes = 5_000.0)),
        ("one that rests for long", with(|c| c.backoff_ms = 2_500.0)),
        (
            "one that polls once a second",
            with(|c| (c.queue_records, c.fetch_bytes) = (500.0, MIB)),
        ),
    ];
    for (name, client) in table {
        assert_eq!(client.run(true).paced_fetches, 0, "{name}");
    }
}

#[test]
fn a_pause_with_another_cause_costs_next_to_nothing() {
    for consumes in [5.0, 30.0, 90.0, 150.0, 2_000.0, 5_000.0] {
        for stalls in [
            None,
            Some((200_000.0, 1_000.0)),
            Some((1e6, 1_000.0)),
            Some((5e6, 300.0)),
        ] {
            let client = Client {
                consumes,
                stalls,
                ..LIBRDKAFKA
            };
            let (alone, paced) = (client.run(false).rate, client.run(true).rate);
            assert!(
                paced >= alone * 0.9,
                "{client:?}: {paced}, {alone} by itself"
            );
        }
    }
}

/// The bytes that a client with very many partitions reads in two minutes. `gap_ms` gives its delay after a response of a given size.
fn read_with(gap_ms: fn(u64) -> u64, with_pace: bool) -> u64 {
    let (mut pace, mut now, mut read) = (Pace::default(), 0, 0);
    while now < RUN_MS as u64 {
        let paced = pace.on_fetch(Tick(now)).filter(|_| with_pace);
        let bytes = paced
            .map_or(u64::MAX, |paced| paced.max_bytes as u64)
            .min(50 << 20);
        now += paced.map_or(0, |paced| paced.delay.as_millis() as u64);
        let sent = Sent {
            bytes,
            records: bytes / 110,
            left_behind: true,
        };
        pace.on_reply(Tick(now), sent);
        (now, read) = (now + gap_ms(bytes), read + bytes);
    }
    read
}

#[test]
fn a_gap_that_is_no_full_queue_costs_next_to_nothing() {
    let far_away: fn(u64) -> u64 = |bytes| 100 + bytes / 50_000;
    for (name, gap_ms) in [("far away", far_away), ("a short queue", |_| 1_000)] {
        let (alone, paced) = (read_with(gap_ms, false), read_with(gap_ms, true));
        assert!(
            paced >= alone / 100 * 95,
            "{name}: {paced}, {alone} by itself"
        );
    }
}

#[test]
fn an_application_that_was_slow_for_a_while_is_not_kept_so() {
    for slow in [30.0, 40.0] {
        let client = Client {
            unpacks: 450.0,
            consumes: 350.0,
            at_first: slow / 350.0,
            first_ms: 4_000.0,
            run_ms: 20_000.0,
            ..LIBRDKAFKA
        };
        let (alone, paced) = (client.run(false).rate, client.run(true).rate);
        assert!(paced >= alone, "{slow}: {paced}, {alone} by itself");
    }
}

/// Twenty responses of 10,000 records within 40 ms, and a fetch one second later.
fn paused() -> Pace {
    let mut pace = Pace::default();
    for at in (0..40).step_by(2) {
        assert_eq!(pace.on_fetch(Tick(at)), None);
        pace.on_reply(Tick(at), behind(true));
    }
    assert!(pace.on_fetch(Tick(1_040)).is_some());
    pace
}

fn behind(left_behind: bool) -> Sent {
    Sent {
        bytes: 1_000_000,
        records: 10_000,
        left_behind,
    }
}

#[test]
fn replies_follow_the_rate_that_the_burst_has_shown() {
    let mut pace = paused();
    pace.on_reply(Tick(1_040), behind(true));
    // Half of the burst was consumed within its 40 ms. At 90% of that rate, 1 MB takes 4.4 ms.
    let paced = Paced {
        delay: Duration::from_millis(4),
        max_bytes: 1_000_000,
    };
    assert_eq!(pace.on_fetch(Tick(1_040)), Some(paced));
}

#[test]
fn a_caught_up_client_receives_new_records_immediately() {
    let mut pace = paused();
    pace.on_reply(Tick(1_040), behind(false));
    assert_eq!(pace.on_fetch(Tick(1_040)), None);
}
