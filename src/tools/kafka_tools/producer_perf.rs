//! `kafka-producer-perf-test`: produces at a given rate, or as fast as possible, and reports throughput and latency.

use std::io::Write as _;
use std::time::{Duration, Instant};

use dohle_client::{Client, NewRecord, Producer, ProducerOptions};
use dohle_command::terminal::println_line;
use rand::Rng as _;

use super::console_producer::producer_options;
use super::flags::{Arity, ToolArgs};
use super::{ToolExit, client, properties, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("command-property", Arity::Many),
    ("producer.config", Arity::Value),
    ("producer-props", Arity::Many),
    ("topic", Arity::Value),
    ("num-records", Arity::Value),
    ("record-size", Arity::Value),
    ("payload-file", Arity::Value),
    ("payload-delimiter", Arity::Value),
    ("payload-monotonic", Arity::Nothing),
    ("throughput", Arity::Value),
    ("warmup-records", Arity::Value),
    ("reporting-interval", Arity::Value),
    ("print-metrics", Arity::Nothing),
    ("transactional-id", Arity::Value),
    ("transaction-duration-ms", Arity::Value),
];

/// The number of latencies to keep, sampled evenly over the test.
const SAMPLES: u64 = 500_000;
const MIB: f64 = (1 << 20) as f64;

fn usage(message: &str) -> ToolExit {
    ToolExit::usage(format!("kafka-producer-perf-test: error: {message}"))
}

/// The source of record values.
enum Payload {
    Random(usize),
    Lines(Vec<Vec<u8>>),
    /// Consecutive numbers: 0, 1, 2, …
    Numbers,
}

impl Payload {
    fn of(args: &ToolArgs) -> Result<Self, ToolExit> {
        let size = args.number::<usize>("record-size")?;
        match (
            size,
            args.text("payload-file"),
            args.has("payload-monotonic"),
        ) {
            (Some(0), ..) => Err(usage("--record-size should be greater than zero.")),
            (Some(size), None, false) => Ok(Self::Random(size)),
            (None, Some(path), false) => {
                println_line(&format!("Reading payloads from: {path}"));
                let text = std::fs::read(path).unwrap_or_default();
                if text.is_empty() {
                    return Err(ToolExit::failed(
                        "File does not exist or empty file provided.",
                    ));
                }
                let text = String::from_utf8_lossy(&text);
                let delimiter = args.text("payload-delimiter").unwrap_or("\\n");
                let delimiter = delimiter.replace("\\n", "\n");
                let lines = text.trim_end_matches(&delimiter).split(&delimiter);
                let lines: Vec<Vec<u8>> = lines.map(|line| line.as_bytes().to_vec()).collect();
                println_line(&format!("Number of records read: {}", lines.len()));
                Ok(Self::Lines(lines))
            }
            (None, None, true) => Ok(Self::Numbers),
            (None, None, false) => Err(usage(
                "one of the arguments --record-size --payload-file --payload-monotonic is required",
            )),
            _ => Err(usage(
                "--record-size, --payload-file and --payload-monotonic are mutually exclusive",
            )),
        }
    }

    fn fill(&self, at: u64, record: &mut Vec<u8>) {
        record.clear();
        match self {
            Self::Random(size) => {
                record.resize(*size, 0);
                rand::rng().fill_bytes(record);
                for byte in record {
                    // Map the byte evenly to the letters A to Z.
                    *byte = b'A' + ((u16::from(*byte) * 26) >> 8) as u8;
                }
            }
            Self::Lines(lines) => {
                let at = rand::rng().next_u64() % lines.len().max(1) as u64;
                record.extend(lines.get(at as usize).into_iter().flatten());
            }
            Self::Numbers => {
                let _ = write!(record, "{at}");
            }
        }
    }
}

/// Totals for the whole test, or for the current reporting interval.
#[derive(Debug, Clone, Copy)]
struct Sums {
    since: Instant,
    count: u64,
    bytes: u64,
    total_ms: u64,
    longest_ms: u64,
}

impl Sums {
    fn new(since: Instant) -> Self {
        Self {
            since,
            count: 0,
            bytes: 0,
            total_ms: 0,
            longest_ms: 0,
        }
    }

    fn add(&mut self, ms: u64, bytes: usize) {
        self.count += 1;
        self.bytes += bytes as u64;
        self.total_ms += ms;
        self.longest_ms = self.longest_ms.max(ms);
    }

    /// Records per second, MiB per second, and the mean latency.
    fn rates(&self, now: Instant) -> [f64; 3] {
        let seconds = now.duration_since(self.since).as_secs_f64().max(0.001);
        let mean = self.total_ms as f64 / self.count.max(1) as f64;
        [
            self.count as f64 / seconds,
            self.bytes as f64 / seconds / MIB,
            mean,
        ]
    }
}

struct Stats {
    all: Sums,
    window: Sums,
    every: Duration,
    latencies: Vec<u64>,
    /// The sampling interval: the latency of one in this many records is kept.
    sampling: u64,
    is_steady: bool,
    prints: bool,
}

impl Stats {
    fn new(records: u64, every: Duration, is_steady: bool) -> Self {
        let now = Instant::now();
        Self {
            all: Sums::new(now),
            window: Sums::new(now),
            every,
            latencies: Vec::new(),
            sampling: (records / SAMPLES).max(1),
            is_steady,
            prints: true,
        }
    }

    fn add(&mut self, ms: u64, bytes: usize, now: Instant) {
        if self.all.count.is_multiple_of(self.sampling) {
            self.latencies.push(ms);
        }
        self.all.add(ms, bytes);
        self.window.add(ms, bytes);
        if now.duration_since(self.window.since) < self.every {
            return;
        }
        if self.is_steady && self.all.count == self.window.count {
            println_line("In steady state.");
        }
        if self.prints {
            let [records, mib, mean] = self.window.rates(now);
            println_line(&format!(
                "{} records sent, {records:.1} records/sec ({mib:.2} MB/sec), {mean:.1} ms avg latency, {:.1} ms max latency.",
                self.window.count, self.window.longest_ms as f64
            ));
        }
        self.window = Sums::new(now);
    }

    fn total(&mut self, now: Instant) -> String {
        self.latencies.sort_unstable();
        let within = |permille: usize| {
            let at = self.latencies.len() * permille / 1000;
            let at = at.min(self.latencies.len().saturating_sub(1));
            self.latencies.get(at).copied().unwrap_or(0)
        };
        let [records, mib, mean] = self.all.rates(now);
        let steady = if self.is_steady { " steady state" } else { "" };
        format!(
            "{}{steady} records sent, {records:.6} records/sec ({mib:.2} MB/sec), {mean:.2} ms avg latency, {:.2} ms max latency, \
             {} ms 50th, {} ms 95th, {} ms 99th, {} ms 99.9th.",
            self.all.count,
            self.all.longest_ms as f64,
            within(500),
            within(950),
            within(990),
            within(999)
        )
    }
}

struct Test {
    topic: String,
    records: u64,
    warmup: u64,
    payload: Payload,
    /// Records per second.
    throughput: Option<f64>,
    /// The transactional id and the duration of each transaction.
    transactions: Option<(String, Duration)>,
    every: Duration,
}

impl Test {
    fn of(args: &ToolArgs) -> Result<Self, ToolExit> {
        for name in ["topic", "num-records", "throughput"] {
            if !args.has(name) {
                return Err(usage(&format!("argument --{name} is required")));
            }
        }
        let lasts_ms = args.number::<i64>("transaction-duration-ms")?;
        if lasts_ms.is_some_and(|ms| ms <= 0) {
            return Err(usage(
                "--transaction-duration-ms should be greater than zero.",
            ));
        }
        let id = args.text("transactional-id").map(str::to_owned);
        let id = id.or(properties(args)?.remove("transactional.id"));
        let unnamed = || format!("performance-producer-{:016x}", rand::rng().next_u64());
        let lasts = Duration::from_millis(lasts_ms.map_or(3_000, i64::unsigned_abs));
        let records = args.number::<i64>("num-records")?.unwrap_or(0);
        let records = u64::try_from(records).unwrap_or(0);
        let warmup = args.number::<i64>("warmup-records")?.unwrap_or(0);
        let warmup = u64::try_from(warmup).unwrap_or(0);
        let every = args.number("reporting-interval")?.unwrap_or(5_000);
        if records == 0 {
            return Err(usage("--num-records should be greater than zero."));
        }
        if warmup >= records {
            return Err(usage(
                "The value for --warmup-records must be strictly fewer than the number of records in the test, --num-records.",
            ));
        }
        if every == 0 {
            return Err(usage("--reporting-interval should be greater than zero."));
        }
        Ok(Self {
            topic: args.text("topic").unwrap_or_default().to_owned(),
            records,
            warmup,
            transactions: id.or(lasts_ms.map(|_| unnamed())).map(|id| (id, lasts)),
            payload: Payload::of(args)?,
            throughput: args.number("throughput")?.filter(|rate| *rate > 0.0),
            every: Duration::from_millis(every),
        })
    }

    /// When a record is due.
    fn due(&self, at: u64, started: Instant) -> Option<Instant> {
        let seconds = at as f64 / self.throughput?;
        Some(started + Duration::try_from_secs_f64(seconds).ok()?)
    }
}

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let test = Test::of(args)?;
    for (old, new) in [
        ("producer-props", "command-property"),
        ("producer.config", "command-config"),
    ] {
        if args.has(old) {
            println_line(&format!(
                "Option --{old} has been deprecated and will be removed in a future version. Use --{new} instead."
            ));
        }
    }
    let options = producer_options(args)?;
    let client = client(args)?;
    run_async(write(&client, &test, options))
}

async fn write(client: &Client, test: &Test, options: ProducerOptions) -> Result<(), ToolExit> {
    if test.warmup > 0 {
        println_line(&format!(
            "Warmup first {} records. Steady state results will print after the complete test summary.",
            test.warmup
        ));
    }
    let mut producer = Producer::new(client, &test.topic, options).await?;
    if let Some((id, _)) = &test.transactions {
        producer.in_transactions(id).await?;
    }
    let mut committed = Instant::now();
    let mut stats = Stats::new(test.records, test.every, false);
    let mut steady: Option<Stats> = None;
    let started = Instant::now();
    let mut record = Vec::new();
    // Each pending record's start time and size, and whether it counts toward the steady state.
    let mut waiting: Vec<(Instant, usize, bool)> = Vec::new();
    for at in 0..test.records {
        if test.warmup > 0 && at == test.warmup {
            steady = Some(Stats::new(test.records - test.warmup, test.every, true));
            stats.prints = false;
        }
        test.payload.fill(at, &mut record);
        let is_enough = producer.add(&NewRecord {
            value: Some(&record),
            ..NewRecord::default()
        })?;
        waiting.push((Instant::now(), record.len(), steady.is_some()));
        let due = test.due(at + 1, started);
        let is_early = due.is_some_and(|due| due > Instant::now());
        if is_enough || is_early || at + 1 == test.records {
            producer.flush(&mut Vec::new()).await?;
            let now = Instant::now();
            for (since, bytes, is_steady) in waiting.drain(..) {
                let ms = now.duration_since(since).as_millis();
                let ms = u64::try_from(ms).unwrap_or(u64::MAX);
                stats.add(ms, bytes, now);
                if let Some(steady) = steady.as_mut().filter(|_| is_steady) {
                    steady.add(ms, bytes, now);
                }
            }
        }
        let transactions = test.transactions.as_ref();
        let is_over = transactions.is_some_and(|(_, lasts)| committed.elapsed() >= *lasts);
        if waiting.is_empty() && (is_over || at + 1 == test.records) {
            producer.commit().await?;
            committed = Instant::now();
        }
        if let Some(due) = due.filter(|_| is_early) {
            tokio::time::sleep_until(due.into()).await;
        }
    }
    let now = Instant::now();
    println_line(&stats.total(now));
    if let Some(mut steady) = steady {
        println_line(&steady.total(now));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_written_as_by_kafka() {
        let mut stats = Stats::new(4, Duration::from_secs(5), false);
        let started = stats.all.since;
        for ms in [1, 2, 3, 10] {
            stats.add(ms, 1 << 20, started);
        }
        let total = stats.total(started + Duration::from_secs(2));
        assert_eq!(
            total,
            "4 records sent, 2.000000 records/sec (2.00 MB/sec), 4.00 ms avg latency, 10.00 ms max latency, \
             3 ms 50th, 10 ms 95th, 10 ms 99th, 10 ms 99.9th."
        );
    }

    #[test]
    fn records_are_due_at_an_even_pace() {
        let words = "--topic t --num-records 10 --record-size 5 --throughput 4";
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        let test = Test::of(&ToolArgs::parse(FLAGS, &words).unwrap());
        let test = test.unwrap_or_else(|ended| panic!("{}", ended.message));
        let started = Instant::now();
        assert_eq!(
            test.due(2, started),
            Some(started + Duration::from_millis(500))
        );
        let mut record = Vec::new();
        test.payload.fill(0, &mut record);
        assert!(record.len() == 5 && record.iter().all(u8::is_ascii_uppercase));
    }
}
