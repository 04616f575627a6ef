//! `kafka-console-consumer`: prints records in the format of Kafka's `DefaultMessageFormatter`.
//!
//! Without `--group` it does not join a group, so it leaves no temporary group behind.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use dohle_base::config;
use dohle_base::units::duration_ms;
use dohle_client::log_position::Moment;
use dohle_client::{Client, Range, each_record};
use dohle_command::consumer::{Consumer, Dialect, Subscription};
use dohle_command::terminal::{DataOutput, Notation, println_line};
use dohle_protocol::record::Record;
use dohle_protocol::record_batch::{BatchHeader, TimestampType};
use regex::Regex;
use tokio::signal::unix::{SignalKind, signal};

use super::flags::{Arity, ToolArgs};
use super::{Properties, ToolExit, client, print_plain_error, properties, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("consumer.config", Arity::Value),
    ("command-property", Arity::Value),
    ("consumer-property", Arity::Value),
    ("topic", Arity::Value),
    ("include", Arity::Value),
    ("partition", Arity::Value),
    ("offset", Arity::Value),
    ("from-beginning", Arity::Nothing),
    ("max-messages", Arity::Value),
    ("timeout-ms", Arity::Value),
    ("group", Arity::Value),
    ("isolation-level", Arity::Value),
    ("formatter", Arity::Value),
    ("formatter-property", Arity::Value),
    ("formatter-config", Arity::Value),
    ("property", Arity::Value),
    ("key-deserializer", Arity::Value),
    ("value-deserializer", Arity::Value),
    ("skip-message-on-error", Arity::Nothing),
    ("enable-systest-events", Arity::Nothing),
];

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    args.once(&["topic", "include", "group", "partition", "offset"])?;
    args.either("consumer-property", "command-property")?;
    args.either("consumer.config", "command-config")?;
    args.either("property", "formatter-property")?;
    let options = ReadOptions::of(args)?;
    for (old, new) in [
        ("consumer-property", "command-property"),
        ("consumer.config", "command-config"),
        ("property", "formatter-property"),
    ] {
        if args.has(old) {
            println_line(&format!(
                "Option --{old} is deprecated and will be removed in a future version. Use --{new} instead."
            ));
        }
    }
    let format = Format::of(args)?;
    let client = client(args)?;
    let mut count = 0;
    let done = run_async(read(&client, &options, &format, &mut count));
    print_plain_error(&format!("Processed a total of {count} messages"));
    done
}

/// Returns `--partition`, if given, and rejects conflicting options.
fn partition(args: &ToolArgs, group: Option<&String>) -> Result<Option<i32>, ToolExit> {
    let partition = args.number("partition")?;
    let (topic, offset) = (args.has("topic"), args.has("offset"));
    let together = "cannot be specified together.";
    let faults = [
        (
            topic == args.has("include"),
            "Exactly one of the following arguments is required: [topic], [include]".to_owned(),
        ),
        (
            partition.is_some() && !topic,
            "The topic is required when partition is specified.".to_owned(),
        ),
        (
            partition.is_none() && offset,
            "The partition is required when offset is specified.".to_owned(),
        ),
        (
            args.has("from-beginning") && offset,
            format!("Options from-beginning and offset {together}"),
        ),
        (
            group.is_some() && partition.is_some(),
            format!("Options group and partition {together}"),
        ),
    ];
    match faults.into_iter().find(|(is_fault, _)| *is_fault) {
        Some((_, message)) => Err(ToolExit::usage(message)),
        None => Ok(partition),
    }
}

fn include(args: &ToolArgs) -> Result<Option<Regex>, ToolExit> {
    let include = args.text("include").map(|include| {
        let pattern = Regex::new(&format!("^(?:{include})$"));
        pattern.map_err(|error| ToolExit::failed(error.to_string()))
    });
    include.transpose()
}

/// Returns the group id. If both an option and a property set it, they must agree.
pub fn group(args: &ToolArgs, properties: &Properties) -> Result<Option<String>, ToolExit> {
    let named = [
        args.text("group"),
        properties.get("group.id").map(String::as_str),
    ];
    let named: BTreeSet<&str> = named.into_iter().flatten().collect();
    if named.len() > 1 {
        return Err(ToolExit::usage(format!(
            "The group ids provided in different places (directly using '--group', via '--consumer-property', or via '--consumer.config') do not match. Detected group ids: '{}'",
            super::joined(named, "', '")
        )));
    }
    Ok(named.first().map(|group| (*group).to_owned()))
}

/// The starting position for partitions without a committed offset.
fn beginning(args: &ToolArgs, reset: Option<&str>) -> Result<Moment, ToolExit> {
    if let Some(reset) = reset.filter(|reset| args.has("from-beginning") && *reset != "earliest") {
        return Err(ToolExit::failed(format!(
            "Can't simultaneously specify --from-beginning and 'auto.offset.reset={reset}', please remove one option"
        )));
    }
    let ago = reset.and_then(|reset| duration_ms(reset.strip_prefix("by_duration:")?));
    match args.text("offset").map(str::to_ascii_lowercase).as_deref() {
        Some("earliest") => Ok(Moment::Start),
        Some("latest") => Ok(Moment::End),
        Some(offset) => match offset.parse() {
            Ok(offset @ 0..) => Ok(Moment::Offset(offset)),
            _ => Err(ToolExit::usage(format!(
                "The provided offset value '{offset}' is incorrect. Valid values are 'earliest', 'latest', or a non-negative long."
            ))),
        },
        None if args.has("from-beginning") || reset == Some("earliest") => Ok(Moment::Start),
        None => Ok(ago.map_or(Moment::End, Moment::Ago)),
    }
}

/// Whether the isolation level is `read_committed`.
fn reads_committed(args: &ToolArgs, properties: &Properties) -> Result<bool, ToolExit> {
    let of_properties = properties.get("isolation.level").map(String::as_str);
    match args.text("isolation-level").or(of_properties) {
        None | Some("read_uncommitted") => Ok(false),
        Some("read_committed") => Ok(true),
        Some(other) => Err(ToolExit::failed(format!(
            "Invalid value {other} for configuration isolation.level: String must be one of: read_committed, read_uncommitted"
        ))),
    }
}

/// An invalid `--include` is reported before an error in `from`.
fn subscription(
    args: &ToolArgs,
    properties: &Properties,
    group: Option<String>,
    partition: Option<i32>,
    from: Result<Moment, ToolExit>,
) -> Result<Subscription, ToolExit> {
    let commits = properties.get("enable.auto.commit");
    Ok(Subscription {
        topics: Vec::from_iter(args.text("topic").map(str::to_owned)),
        dialect: Dialect::Kafka {
            include: include(args)?,
            commits: commits.is_none_or(|commits| !commits.trim().eq_ignore_ascii_case("false")),
        },
        range: Range {
            from: from?,
            to: None,
            partitions: Vec::from_iter(partition),
            committed: reads_committed(args, properties)?,
        },
        group,
    })
}

pub struct ReadOptions {
    pub subscription: Subscription,
    pub most: u64,
    /// Reading stops after this long without records.
    pub silence: Duration,
}

impl ReadOptions {
    /// The settings for `kafka-consumer-perf-test`, which reads from the beginning.
    pub fn of_test(args: &ToolArgs, most: u64, silence: Duration) -> Result<Self, ToolExit> {
        let group = args.text("group").map(str::to_owned);
        let from = match args.has("from-latest") {
            true => Moment::End,
            false => Moment::Start,
        };
        Ok(Self {
            subscription: subscription(args, &properties(args)?, group, None, Ok(from))?,
            most,
            silence,
        })
    }

    fn of(args: &ToolArgs) -> Result<Self, ToolExit> {
        let properties = properties(args)?;
        let group = group(args, &properties)?;
        let partition = partition(args, group.as_ref())?;
        args.needs(&["bootstrap-server"])?;
        let max = args.number::<i64>("max-messages")?;
        let silence = args.number::<i64>("timeout-ms")?;
        let reset = properties.get("auto.offset.reset").map(String::as_str);
        Ok(Self {
            subscription: subscription(
                args,
                &properties,
                group,
                partition,
                beginning(args, reset),
            )?,
            // A negative value means unlimited.
            most: max
                .and_then(|max| u64::try_from(max).ok())
                .unwrap_or(u64::MAX),
            silence: match silence.and_then(|ms| u64::try_from(ms).ok()) {
                Some(ms) => Duration::from_millis(ms),
                None => Duration::MAX,
            },
        })
    }
}

/// Commits the printed records on every exit path. After a signal, exits with the status that a shell would report.
async fn read(
    client: &Client,
    options: &ReadOptions,
    format: &Format,
    count: &mut u64,
) -> Result<(), ToolExit> {
    let mut consumer = Consumer::new(client, &options.subscription).await?;
    let caught = |kind| signal(kind).map_err(|error| ToolExit::failed(error.to_string()));
    let (mut interrupt, mut terminate) = (
        caught(SignalKind::interrupt())?,
        caught(SignalKind::terminate())?,
    );
    let shown = tokio::select! {
        shown = show(&mut consumer, options, format, count) => shown,
        _ = interrupt.recv() => Err(ToolExit::quietly(130)),
        _ = terminate.recv() => Err(ToolExit::quietly(143)),
    };
    let closed = consumer.close().await;
    shown.and(closed.map_err(ToolExit::from))
}

async fn show(
    consumer: &mut Consumer<'_>,
    options: &ReadOptions,
    format: &Format,
    count: &mut u64,
) -> Result<(), ToolExit> {
    let mut out = DataOutput::new(Notation::Text);
    let mut last_received = Instant::now();
    while *count < options.most {
        let left = options.silence.saturating_sub(last_received.elapsed());
        let Ok(read) = tokio::time::timeout(left, consumer.fetch()).await else {
            break;
        };
        for fetched in read? {
            let mut written = Ok(());
            let seen = each_record(&fetched, |batch, record| {
                written = format.write(&mut out, fetched.partition.partition.0, batch, record);
                *count += 1;
                match written.is_err() || *count >= options.most {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            });
            let seen = seen.map_err(|error| ToolExit::failed(error.to_string()))?;
            if written.and_then(|()| out.flush()).is_err() {
                print_plain_error("Unable to write to standard out, closing consumer.");
                return Ok(());
            }
            last_received = Instant::now();
            consumer.advance(&fetched.partition, seen);
            if *count >= options.most {
                break;
            }
        }
    }
    Ok(())
}

/// The parts of a record to print. The fields match Kafka's formatter properties.
#[derive(Debug)]
pub struct Format {
    timestamp: bool,
    partition: bool,
    offset: bool,
    delivery: bool,
    epoch: bool,
    headers: bool,
    key: bool,
    value: bool,
    key_separator: String,
    line_separator: String,
    headers_separator: String,
    null: String,
    key_type: Type,
    value_type: Type,
    header_type: Type,
}

/// The type to decode bytes as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Type {
    Text,
    Integer,
    Real,
}

impl Type {
    /// The type for a deserializer class, or for a decoder class of `kafka-dump-log`.
    pub fn of(class: &str) -> Result<Self, ToolExit> {
        let name = class.rsplit('.').next().unwrap_or_default();
        let name = name.strip_suffix("Deserializer").unwrap_or(name);
        match name.strip_suffix("Decoder").unwrap_or(name) {
            "" | "String" | "ByteArray" | "Bytes" | "Default" => Ok(Self::Text),
            "Long" | "Integer" | "Short" => Ok(Self::Integer),
            "Double" | "Float" => Ok(Self::Real),
            _ => Err(ToolExit::usage(format!(
                "{class}: dohle cannot load Java classes"
            ))),
        }
    }

    pub fn show(self, bytes: &[u8]) -> Vec<u8> {
        let integer = match (self, bytes) {
            (Self::Integer, [a, b]) => i64::from(i16::from_be_bytes([*a, *b])),
            (Self::Integer, [a, b, c, d]) => i64::from(i32::from_be_bytes([*a, *b, *c, *d])),
            (Self::Integer, bytes) => match bytes.try_into() {
                Ok(bytes) => i64::from_be_bytes(bytes),
                Err(_) => return bytes.to_vec(),
            },
            (Self::Real, [a, b, c, d]) => {
                return format!("{:?}", f32::from_be_bytes([*a, *b, *c, *d])).into_bytes();
            }
            (Self::Real, bytes) => match bytes.try_into() {
                Ok(bytes) => return format!("{:?}", f64::from_be_bytes(bytes)).into_bytes(),
                Err(_) => return bytes.to_vec(),
            },
            (Self::Text, bytes) => return bytes.to_vec(),
        };
        integer.to_string().into_bytes()
    }
}

impl Format {
    pub fn of(args: &ToolArgs) -> Result<Self, ToolExit> {
        let is_silent = match args.text("formatter") {
            None => false,
            Some(class) if class.ends_with(".DefaultMessageFormatter") => false,
            Some(class) if class.ends_with(".NoOpMessageFormatter") => true,
            Some(class) => {
                return Err(ToolExit::usage(format!(
                    "{class}: dohle cannot load Java classes"
                )));
            }
        };
        let mut properties: BTreeMap<String, String> = BTreeMap::new();
        if let Some(file) = args.text("formatter-config") {
            let read = config::client_options(file.as_ref());
            properties.extend(read.map_err(|error| ToolExit::failed(error.to_string()))?);
        }
        for (flag, name) in [
            ("key-deserializer", "key.deserializer"),
            ("value-deserializer", "value.deserializer"),
        ] {
            let class = args.text(flag).map(str::to_owned);
            properties.extend(class.map(|class| (name.to_owned(), class)));
        }
        for name in ["property", "formatter-property"] {
            let pairs = args.pairs(name).into_iter();
            properties.extend(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
        let is = |name: &str, default: bool| {
            let value = properties.get(name);
            !is_silent && value.map_or(default, |value| value.trim().eq_ignore_ascii_case("true"))
        };
        let text = |name: &str, default: &str| {
            let value = properties.get(name).cloned();
            value.unwrap_or_else(|| default.to_owned())
        };
        Ok(Self {
            timestamp: is("print.timestamp", false),
            partition: is("print.partition", false),
            offset: is("print.offset", false),
            delivery: is("print.delivery", false),
            epoch: is("print.epoch", false),
            headers: is("print.headers", false),
            key: is("print.key", false),
            value: is("print.value", true),
            key_separator: text("key.separator", "\t"),
            line_separator: text("line.separator", "\n"),
            headers_separator: text("headers.separator", ","),
            null: text("null.literal", "null"),
            key_type: Type::of(&text("key.deserializer", ""))?,
            value_type: Type::of(&text("value.deserializer", ""))?,
            header_type: Type::of(&text("headers.deserializer", ""))?,
        })
    }

    fn write(
        &self,
        out: &mut impl io::Write,
        partition: i32,
        batch: &BatchHeader,
        record: &Record<'_>,
    ) -> io::Result<()> {
        self.write_delivery(out, partition, None, batch, record)
    }

    /// Only a share group has a delivery count.
    pub fn write_delivery(
        &self,
        out: &mut impl io::Write,
        partition: i32,
        delivery_count: Option<i16>,
        batch: &BatchHeader,
        record: &Record<'_>,
    ) -> io::Result<()> {
        let or_null = |kind: Type, bytes: Option<&[u8]>| match bytes {
            Some(bytes) => kind.show(bytes),
            None => self.null.clone().into_bytes(),
        };
        let mut parts: Vec<Vec<u8>> = Vec::new();
        if self.timestamp {
            let kind = match batch.timestamp_type() {
                TimestampType::CreateTime => "CreateTime",
                TimestampType::LogAppendTime => "LogAppendTime",
            };
            parts.push(format!("{kind}:{}", record.timestamp.0).into_bytes());
        }
        if self.partition {
            parts.push(format!("Partition:{partition}").into_bytes());
        }
        if self.offset {
            parts.push(format!("Offset:{}", record.offset.0).into_bytes());
        }
        if self.delivery {
            parts.push(match delivery_count {
                Some(count) => format!("Delivery:{count}").into_bytes(),
                None => b"Delivery:NOT_PRESENT".to_vec(),
            });
        }
        if self.epoch {
            parts.push(b"Epoch:NOT_PRESENT".to_vec());
        }
        if self.headers {
            let headers = record.headers.map(|header| {
                let value = or_null(self.header_type, header.value);
                [header.key, b":", &value].concat()
            });
            let headers: Vec<Vec<u8>> = headers.collect();
            parts.push(match headers.is_empty() {
                true => b"NO_HEADERS".to_vec(),
                false => headers.join(self.headers_separator.as_bytes()),
            });
        }
        if self.key {
            parts.push(or_null(self.key_type, record.key));
        }
        if self.value {
            parts.push(or_null(self.value_type, record.value));
        }
        out.write_all(&parts.join(self.key_separator.as_bytes()))?;
        match parts.is_empty() {
            true => Ok(()),
            false => out.write_all(self.line_separator.as_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use dohle_base::types::{Offset, TimestampMs};
    use dohle_protocol::batch_builder::BatchBuilder;
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record::{Header, Records};

    use super::*;

    fn written(properties: &[&str], key: Option<&[u8]>, headers: &[Header<'_>]) -> String {
        let words = properties
            .iter()
            .flat_map(|pair| ["--formatter-property", pair]);
        let words: Vec<String> = words.map(str::to_owned).collect();
        let args = ToolArgs::parse(FLAGS, &words).unwrap();
        let format = Format::of(&args).unwrap();
        let mut batch = BatchBuilder::new(Offset(2), Compression::None);
        batch.append(TimestampMs(1000), key, Some(b"vv"), headers);
        let batch = batch.build();
        let records = Records::new(&batch, usize::MAX).unwrap();
        let record = records.iter().next().unwrap().unwrap();
        let mut out = Vec::new();
        format
            .write(&mut out, 0, records.header(), &record)
            .unwrap();
        String::from_utf8(out).unwrap()
    }

    /// The expected output is that of Kafka's tool with the same properties.
    #[test]
    fn records_are_written_as_by_kafka() {
        const ALL: [&str; 5] = [
            "print.key=true",
            "print.timestamp=true",
            "print.partition=true",
            "print.offset=true",
            "print.headers=true",
        ];
        let headers = [
            Header {
                key: b"h1",
                value: Some(b"v1"),
            },
            Header {
                key: b"h2",
                value: Some(b"v2"),
            },
        ];
        let all = written(&ALL, Some(b"kk"), &headers);
        assert_eq!(
            all,
            "CreateTime:1000\tPartition:0\tOffset:2\th1:v1,h2:v2\tkk\tvv\n"
        );
        let none = written(&ALL, None, &[]);
        assert_eq!(
            none,
            "CreateTime:1000\tPartition:0\tOffset:2\tNO_HEADERS\tnull\tvv\n"
        );
        assert_eq!(written(&[], None, &[]), "vv\n");
        let long = "key.deserializer=org.apache.kafka.common.serialization.LongDeserializer";
        let long = ["print.key=true", "key.separator=:", long];
        assert_eq!(
            written(&long, Some(&[0, 0, 0, 0, 0, 0, 1, 0]), &[]),
            "256:vv\n"
        );
    }

    #[test]
    fn options_that_do_not_go_together_are_refused() {
        for (words, part) in [
            ("--bootstrap-server a", "Exactly one of"),
            ("--include a --partition 0", "topic is required"),
            ("--topic a --offset 1", "partition is required"),
            ("--topic a --partition 0 --offset -1", "is incorrect"),
            (
                "--topic a --partition 0 --group g",
                "cannot be specified together",
            ),
        ] {
            let words = format!("{words} --bootstrap-server a");
            let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
            let args = ToolArgs::parse(FLAGS, &words).unwrap();
            let error_text = ReadOptions::of(&args).err().unwrap().message;
            assert!(error_text.contains(part), "{error_text}");
        }
    }
}
