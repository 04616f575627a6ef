//! `kafka-console-share-consumer`: prints records as a member of a share group. A record is acknowledged only after it was printed.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use dohle_base::types::TopicPartition;
use dohle_client::{ClientError, Fetched, each_record};
use dohle_command::terminal::{DataOutput, Notation, println_line};
use dohle_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgementBatch,
};
use dohle_protocol::messages::share_fetch_response::{AcquiredRecords, PartitionData};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::console_consumer::{self, Format};
use super::flags::{Arity, ToolArgs};
use super::share_member::ShareMember;
use super::{ToolExit, client, print_plain_error, properties, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("consumer-config", Arity::Value),
    ("command-property", Arity::Value),
    ("consumer-property", Arity::Value),
    ("topic", Arity::Value),
    ("group", Arity::Value),
    ("max-messages", Arity::Value),
    ("timeout-ms", Arity::Value),
    ("reject", Arity::Nothing),
    ("release", Arity::Nothing),
    ("reject-message-on-error", Arity::Nothing),
    ("formatter", Arity::Value),
    ("formatter-property", Arity::Value),
    ("formatter-config", Arity::Value),
    ("property", Arity::Value),
    ("key-deserializer", Arity::Value),
    ("value-deserializer", Arity::Value),
    ("enable-systest-events", Arity::Nothing),
];

const DEFAULT_GROUP: &str = "console-share-consumer";
/// The acknowledgement types of the protocol. A gap is an acquired offset without a record.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const MAX_POLL_RECORDS: i32 = 500;
const BACKOFF: Duration = Duration::from_millis(200);
/// How long requests may keep failing before the tool exits.
const RETRY_LIMIT: Duration = Duration::from_secs(60);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

struct Printer<'a> {
    topic: &'a str,
    format: Format,
    acknowledgement: i8,
    max_records: u64,
    idle_timeout: Duration,
    count: u64,
    last_record: Instant,
}

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    args.once(&["topic", "group"])?;
    args.needs(&["topic", "bootstrap-server"])?;
    args.either("reject", "release")?;
    for (old, new) in [
        ("consumer-property", "command-property"),
        ("consumer-config", "command-config"),
        ("property", "formatter-property"),
    ] {
        args.either(old, new)?;
        if args.has(old) {
            println_line(&format!(
                "Option --{old} is deprecated and will be removed in a future version. Use --{new} instead."
            ));
        }
    }
    let args = args.with_synonyms(&[("consumer-config", "command-config")]);
    let group = console_consumer::group(&args, &properties(&args)?)?;
    let group = group.as_deref().unwrap_or(DEFAULT_GROUP);
    // A negative limit means no limit.
    let limit = |option: &str| -> Result<Option<u64>, ToolExit> {
        let number = args.number::<i64>(option)?;
        Ok(number.and_then(|number| u64::try_from(number).ok()))
    };
    let topic = args.text("topic").unwrap_or_default();
    let mut printer = Printer {
        topic,
        format: Format::of(&args)?,
        acknowledgement: match (args.has("reject"), args.has("release")) {
            (true, _) => REJECT,
            (_, true) => RELEASE,
            _ => ACCEPT,
        },
        max_records: limit("max-messages")?.unwrap_or(u64::MAX),
        idle_timeout: limit("timeout-ms")?.map_or(Duration::MAX, Duration::from_millis),
        count: 0,
        last_record: Instant::now(),
    };
    let client = client(&args)?;
    let outcome = run_async(async {
        let mut member = ShareMember::new(&client, group, topic);
        let outcome = printer.consume(&mut member).await;
        let _ = timeout(LEAVE_TIMEOUT, member.leave()).await;
        outcome
    });
    print_plain_error(&format!("Processed a total of {} messages", printer.count));
    outcome
}

impl Printer<'_> {
    /// Signals are handled only between fetch rounds, so that the records already printed are still acknowledged.
    async fn consume(&mut self, member: &mut ShareMember<'_>) -> Result<(), ToolExit> {
        let catch = |kind| signal(kind).map_err(|error| ToolExit::failed(error.to_string()));
        let mut interrupt = catch(SignalKind::interrupt())?;
        let mut terminate = catch(SignalKind::terminate())?;
        let mut last_success: Option<Instant> = None;
        while self.count < self.max_records && self.last_record.elapsed() < self.idle_timeout {
            match self.round(member).await {
                Ok(()) => last_success = Some(Instant::now()),
                Err(error) if is_retried(&error, last_success, self.last_record) => {
                    sleep(BACKOFF).await;
                }
                Err(error) => return Err(error.into()),
            }
            tokio::select! {
                biased;
                _ = interrupt.recv() => return Err(ToolExit::quietly(130)),
                _ = terminate.recv() => return Err(ToolExit::quietly(143)),
                () = std::future::ready(()) => {}
            }
        }
        Ok(())
    }

    /// Fetches once from every leader. A failed leader does not hold up the others.
    async fn round(&mut self, member: &mut ShareMember<'_>) -> Result<(), ClientError> {
        let leaders = member.leaders().await?;
        if leaders.is_empty() {
            sleep(BACKOFF).await;
        }
        let mut outcome = Ok(());
        for leader in leaders {
            if self.count < self.max_records {
                outcome = outcome.and(self.read_from(member, leader).await);
            }
        }
        outcome
    }

    async fn read_from(
        &mut self,
        member: &mut ShareMember<'_>,
        leader: i32,
    ) -> Result<(), ClientError> {
        let remaining = i32::try_from(self.max_records - self.count).unwrap_or(i32::MAX);
        let fetched = member
            .fetch(leader, remaining.min(MAX_POLL_RECORDS))
            .await?;
        let (mut printed, mut outcome) = (Vec::new(), Ok(()));
        for partition in &fetched {
            let message = partition.error_message.as_deref();
            outcome = outcome.and(member.check(partition.error_code, message));
            if self.count < self.max_records && !partition.acquired_records.is_empty() {
                printed.push(self.print(partition)?);
            }
        }
        if !printed.is_empty() && !member.acknowledge(leader, printed).await? {
            print_plain_error("WARN: acknowledgement failed: some records may be delivered again");
        }
        outcome
    }

    /// Prints the acquired records, and returns their acknowledgements. The batches can also contain records of other members.
    fn print(&mut self, data: &PartitionData) -> Result<AcknowledgePartition, ClientError> {
        let (index, acquired) = (data.partition_index, &data.acquired_records);
        let fetched = Fetched {
            partition: TopicPartition::new(self.topic, index),
            from: 0,
            until: i64::MAX,
            committed: false,
            aborted: Vec::new(),
            records: data.records.clone(),
        };
        let mut out = DataOutput::new(Notation::Text);
        let (mut printed, mut written) = (BTreeSet::new(), Ok(()));
        let next = each_record(&fetched, |batch, record| {
            let offset = record.offset.0;
            let mut ranges = acquired.iter();
            let range = ranges.find(|acquired_range| {
                (acquired_range.first_offset..=acquired_range.last_offset).contains(&offset)
            });
            if let Some(range) = range {
                written = self.format.write_delivery(
                    &mut out,
                    index,
                    Some(range.delivery_count),
                    batch,
                    record,
                );
                printed.insert(offset);
                self.count += 1;
            }
            match written.is_err() || self.count >= self.max_records {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        let next = next.map_err(|error| ClientError::Other(error.to_string()))?;
        if written.and_then(|()| out.flush()).is_err() {
            let cause = "Unable to write to standard out, closing consumer.";
            return Err(ClientError::Other(cause.to_owned()));
        }
        self.last_record = Instant::now();
        let until = if self.count < self.max_records {
            i64::MAX
        } else {
            next
        };
        let runs = runs(acquired, &printed, until).into_iter();
        let batches = runs.map(
            |(first_offset, last_offset, is_printed)| AcknowledgementBatch {
                first_offset,
                last_offset,
                acknowledge_types: vec![if is_printed {
                    self.acknowledgement
                } else {
                    GAP
                }],
                ..AcknowledgementBatch::default()
            },
        );
        Ok(AcknowledgePartition {
            partition_index: index,
            acknowledgement_batches: batches.collect(),
            ..AcknowledgePartition::default()
        })
    }
}

/// Whether to retry after `error`. A broker that has never been reachable is reported at once, but a coordinator that is still loading is retried.
fn is_retried(error: &ClientError, last_success: Option<Instant>, started: Instant) -> bool {
    error.is_retriable()
        && (last_success.is_some() || error.code().is_some())
        && last_success.unwrap_or(started).elapsed() < RETRY_LIMIT
}

/// Splits the acquired offsets below `until` into runs of printed records and of gaps: `(first, last, is_printed)`.
fn runs(
    acquired: &[AcquiredRecords],
    printed: &BTreeSet<i64>,
    until: i64,
) -> Vec<(i64, i64, bool)> {
    let mut runs: Vec<(i64, i64, bool)> = Vec::new();
    for range in acquired {
        let (mut next, last) = (range.first_offset, range.last_offset.min(until - 1));
        if last < next {
            continue;
        }
        for &offset in printed.range(next..=last) {
            if next < offset {
                runs.push((next, offset - 1, false));
            }
            match runs.last_mut() {
                Some((_, end, true)) if *end + 1 == offset => *end = offset,
                _ => runs.push((offset, offset, true)),
            }
            next = offset + 1;
        }
        if next <= last {
            runs.push((next, last, false));
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_and_foreign_records_are_not_acknowledged() {
        let acquired = [(0, 5), (10, 12)].map(|(first_offset, last_offset)| AcquiredRecords {
            first_offset,
            last_offset,
            ..AcquiredRecords::default()
        });
        let printed = BTreeSet::from([1, 2, 4, 10]);
        let expected = [
            (0, 0, false),
            (1, 2, true),
            (3, 3, false),
            (4, 4, true),
            (5, 5, false),
            (10, 10, true),
        ];
        assert_eq!(runs(&acquired, &printed, 11), expected);
        assert_eq!(runs(&acquired, &printed, 3), expected[..2]);
    }
}
