//! `kafka-consumer-perf-test`: consumes as fast as possible and reports the throughput. It joins a group only if one is specified.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use dohle_client::{Client, each_record};
use dohle_command::consumer::Consumer;
use dohle_command::terminal::println_line;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::console_consumer::ReadOptions;
use super::flags::{Arity, ToolArgs};
use super::{ToolExit, client, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("command-property", Arity::Value),
    ("consumer.config", Arity::Value),
    ("topic", Arity::Value),
    ("include", Arity::Value),
    ("group", Arity::Value),
    ("num-records", Arity::Value),
    ("messages", Arity::Value),
    ("from-latest", Arity::Nothing),
    ("timeout", Arity::OptionalValue),
    ("fetch-size", Arity::Value),
    ("socket-buffer-size", Arity::Value),
    ("reporting-interval", Arity::Value),
    ("show-detailed-stats", Arity::Nothing),
    ("date-format", Arity::Value),
    ("hide-header", Arity::Nothing),
    ("print-metrics", Arity::Nothing),
];

const MIB: f64 = (1 << 20) as f64;

fn one_of(args: &ToolArgs, names: &[&str]) -> Result<(), ToolExit> {
    match names.iter().filter(|name| args.has(name)).count() {
        1 => Ok(()),
        _ => {
            let names: Vec<String> = names.iter().map(|name| format!("[{name}]")).collect();
            Err(ToolExit::usage(format!(
                "Exactly one of the following arguments is required: {}",
                names.join(", ")
            )))
        }
    }
}

struct Test {
    wanted: ReadOptions,
    every: Duration,
    is_detailed: bool,
    date_format: String,
}

impl Test {
    fn of(args: &ToolArgs) -> Result<Self, ToolExit> {
        args.needs(&["bootstrap-server"])?;
        one_of(args, &["topic", "include"])?;
        one_of(args, &["messages", "num-records"])?;
        args.check_exclusive("consumer.config", &["command-config"])?;
        let count = match args.number::<u64>("num-records")? {
            Some(count) => count,
            None => args.number("messages")?.unwrap_or(0),
        };
        let silence = args.text("timeout").filter(|text| !text.is_empty());
        let silence = match silence {
            Some(_) => args.number("timeout")?.unwrap_or(0),
            None => 10_000,
        };
        let every = args.number("reporting-interval")?.unwrap_or(5_000);
        if every == 0 {
            return Err(ToolExit::failed(
                "Reporting interval must be greater than 0.",
            ));
        }
        Ok(Self {
            wanted: ReadOptions::of_test(args, count, Duration::from_millis(silence))?,
            every: Duration::from_millis(every),
            is_detailed: args.has("show-detailed-stats"),
            date_format: args
                .text("date-format")
                .unwrap_or("yyyy-MM-dd HH:mm:ss:SSS")
                .to_owned(),
        })
    }

    fn date(&self, time: Timestamp) -> String {
        date(&self.date_format, TimeZone::system().to_datetime(time))
    }
}

/// Formats a time using the numeric pattern letters of Java's `SimpleDateFormat`.
fn date(format: &str, time: DateTime) -> String {
    let mut text = String::new();
    let mut letters = format.chars().peekable();
    while let Some(letter) = letters.next() {
        let mut width = 1;
        while letters.next_if_eq(&letter).is_some() {
            width += 1;
        }
        let number = match letter {
            'y' => i32::from(time.year()),
            'M' => i32::from(time.month()),
            'd' => i32::from(time.day()),
            'H' => i32::from(time.hour()),
            'm' => i32::from(time.minute()),
            's' => i32::from(time.second()),
            'S' => i32::from(time.millisecond()),
            other => {
                text.extend(std::iter::repeat_n(other, width));
                continue;
            }
        };
        text += &format!("{number:0width$}");
    }
    text
}

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let test = Test::of(args)?;
    for (old, new) in [
        ("messages", "num-records"),
        ("consumer.config", "command-config"),
    ] {
        if args.has(old) {
            println_line(&format!(
                "Warning: --{old} is deprecated. Use --{new} instead."
            ));
        }
    }
    let client = client(args)?;
    if !args.has("hide-header") {
        let front = match test.is_detailed {
            true => "time, threadId",
            false => "start.time, end.time",
        };
        println_line(&format!(
            "{front}, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec"
        ));
    }
    run_async(read(&client, &test))
}

/// The totals consumed up to a point in time.
#[derive(Debug, Clone, Copy)]
struct Progress {
    at: Instant,
    bytes: u64,
    records: u64,
}

/// Returns MiB/s and records/s over the whole interval, followed by the same two rates excluding `joined`, the time spent before the first fetch.
fn rates(from: Progress, to: Progress, joined: Duration) -> [f64; 4] {
    let all = to.at.duration_since(from.at).as_secs_f64();
    let fetched = all - joined.as_secs_f64();
    let mib = (to.bytes - from.bytes) as f64 / MIB;
    let records = (to.records - from.records) as f64;
    let per = |count: f64, seconds: f64| if seconds > 0.0 { count / seconds } else { 0.0 };
    [
        per(mib, all),
        per(records, all),
        per(mib, fetched),
        per(records, fetched),
    ]
}

async fn read(client: &Client, test: &Test) -> Result<(), ToolExit> {
    let since = Timestamp::now();
    let begin = Progress {
        at: Instant::now(),
        bytes: 0,
        records: 0,
    };
    let mut consumer = Consumer::new(client, &test.wanted.subscription).await?;
    let joined = begin.at.elapsed();
    let (mut now, mut reported, mut last_received) = (begin, begin, Instant::now());
    while now.records < test.wanted.most {
        let left = test.wanted.silence.saturating_sub(last_received.elapsed());
        let Ok(read) = tokio::time::timeout(left, consumer.fetch()).await else {
            println_line(&format!(
                "WARNING: Exiting before consuming the expected number of records: timeout ({} ms) exceeded. You can use the --timeout option to increase the timeout.",
                test.wanted.silence.as_millis()
            ));
            break;
        };
        for fetched in read? {
            let seen = each_record(&fetched, |_, record| {
                let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len) as u64;
                now.bytes += length(record.key) + length(record.value);
                now.records += 1;
                ControlFlow::Continue(())
            });
            let seen = seen.map_err(|error| ToolExit::failed(error.to_string()))?;
            last_received = Instant::now();
            consumer.advance(&fetched.partition, seen);
        }
        now.at = Instant::now();
        if now.at.duration_since(reported.at) >= test.every {
            if test.is_detailed {
                println_line(&detail(test, reported, now));
            }
            reported = now;
        }
    }
    now.at = Instant::now();
    if !test.is_detailed {
        let [mib, records, fetched_mib, fetched_records] = rates(begin, now, joined);
        let took = now.at.duration_since(begin.at).as_millis();
        println_line(&format!(
            "{}, {}, {:.4}, {mib:.4}, {}, {records:.4}, {}, {}, {fetched_mib:.4}, {fetched_records:.4}",
            test.date(since),
            test.date(Timestamp::now()),
            now.bytes as f64 / MIB,
            now.records,
            joined.as_millis(),
            took.saturating_sub(joined.as_millis())
        ));
    }
    Ok(consumer.close().await?)
}

fn detail(test: &Test, from: Progress, to: Progress) -> String {
    let [mib, records, fetched_mib, fetched_records] = rates(from, to, Duration::ZERO);
    format!(
        "{}, 0, {:.4}, {mib:.4}, {}, {records:.4}, 0, {}, {fetched_mib:.4}, {fetched_records:.4}",
        test.date(Timestamp::now()),
        to.bytes as f64 / MIB,
        to.records,
        to.at.duration_since(from.at).as_millis()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_written_by_javas_letters() {
        let time = "2026-12-23T06:05:04.042".parse().unwrap();
        assert_eq!(
            date("yyyy-MM-dd HH:mm:ss:SSS", time),
            "2026-12-23 06:05:04:042"
        );
        assert_eq!(date("d.M. H", time), "23.12. 6");
    }

    #[test]
    fn rates_leave_out_what_went_before_the_first_fetch() {
        let begin = Progress {
            at: Instant::now(),
            bytes: 0,
            records: 0,
        };
        let end = Progress {
            at: begin.at + Duration::from_secs(4),
            bytes: 8 << 20,
            records: 400,
        };
        assert_eq!(
            rates(begin, end, Duration::from_secs(2)),
            [2.0, 100.0, 4.0, 200.0]
        );
    }
}
