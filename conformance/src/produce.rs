//! Produce test cases, each with the broker's response and the bytes that it stores. Apache Kafka's results are recorded once, and
//! every test run compares dohle's results with them.
//!
//! `golden/produce-4.4.0.tsv.gz` holds the cases and Kafka's results. To record it from a running Kafka 4.4.0 broker:
//!
//! ```text
//! cargo run -p conformance --example record_produce 127.0.0.1:9092 conformance/golden/produce-4.4.0.tsv.gz
//! ```
//!
//! Each case has its own topic, which already contains one valid record. Timestamps from the broker's clock are replaced with
//! placeholders, so that results from different runs can be compared.

pub mod cases;
pub mod client;

use std::io::Read;

use bytes::Bytes;

static GOLDEN: &[u8] = include_bytes!("../golden/produce-4.4.0.tsv.gz");

/// A Produce request for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Case {
    pub name: String,
    /// The topic configs.
    pub options: Vec<(String, String)>,
    pub version: i16,
    pub records: Option<Bytes>,
}

/// The broker's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub code: i16,
    pub base_offset: i64,
    /// `-1` or `now`.
    pub log_append_time: String,
    pub log_start_offset: i64,
    pub message: Option<String>,
    pub record_errors: Vec<(i32, Option<String>)>,
    /// The bytes that a later fetch returns after the topic's first record.
    pub stored: Bytes,
}

/// The cases that dohle rejects as invalid records but Kafka does not, as (name prefix, reason).
pub const STRICTER: &[(&str, &str)] = &[
    ("null-records", "Kafka fails and never responds"),
    ("deltas-", "offset deltas that are not consecutive"),
    (
        "payload-flipped-at-47-snappy",
        "offset deltas that are not consecutive",
    ),
    (
        "payload-flipped-at-35-zstd",
        "offset deltas that are not consecutive",
    ),
    ("size-0-", "a record whose declared size is wrong"),
    ("size-1-", "a record whose declared size is wrong"),
    ("size-one-", "a record whose declared size is wrong"),
    ("size-beyond-", "a record whose declared size is wrong"),
];

const NULL: &str = "null";
const BETWEEN_ERRORS: &str = " ;; ";

fn nullable(text: &Option<String>) -> &str {
    text.as_deref().unwrap_or(NULL)
}

fn from_nullable(text: &str) -> Option<String> {
    (text != NULL).then(|| text.to_owned())
}

/// A line of the golden file.
pub fn to_line(case: &Case, answer: &Answer) -> String {
    let options: Vec<String> = case
        .options
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let errors: Vec<String> = answer
        .record_errors
        .iter()
        .map(|(index, message)| format!("{index}={}", nullable(message)))
        .collect();
    [
        case.name.clone(),
        options.join(";"),
        case.version.to_string(),
        case.records.as_ref().map_or(NULL.to_owned(), hex::encode),
        answer.code.to_string(),
        answer.base_offset.to_string(),
        answer.log_append_time.clone(),
        answer.log_start_offset.to_string(),
        nullable(&answer.message).to_owned(),
        errors.join(BETWEEN_ERRORS),
        hex::encode(&answer.stored),
    ]
    .join("\t")
}

fn from_line(line: &str) -> Option<(Case, Answer)> {
    let columns: Vec<&str> = line.split('\t').collect();
    let &[
        name,
        options,
        version,
        records,
        code,
        base_offset,
        append_time,
        log_start,
        message,
        errors,
        stored,
    ] = columns.as_slice()
    else {
        return None;
    };
    let pair = |text: &str| {
        let (name, value) = text.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    };
    let case = Case {
        name: name.to_owned(),
        options: options.split(';').filter_map(pair).collect(),
        version: version.parse().ok()?,
        records: match records {
            NULL => None,
            hex => Some(crate::hex(hex).ok()?),
        },
    };
    let error = |text: &str| {
        let (index, message) = text.split_once('=')?;
        Some((index.parse().ok()?, from_nullable(message)))
    };
    let answer = Answer {
        code: code.parse().ok()?,
        base_offset: base_offset.parse().ok()?,
        log_append_time: append_time.to_owned(),
        log_start_offset: log_start.parse().ok()?,
        message: from_nullable(message),
        record_errors: errors.split(BETWEEN_ERRORS).filter_map(error).collect(),
        stored: crate::hex(stored).ok()?,
    };
    Some((case, answer))
}

/// The cases and Kafka's responses.
pub fn golden() -> Result<Vec<(Case, Answer)>, String> {
    let mut text = String::new();
    let read = flate2::read::GzDecoder::new(GOLDEN).read_to_string(&mut text);
    read.map_err(|error| error.to_string())?;
    text.lines()
        .map(|line| from_line(line).ok_or_else(|| format!("not a golden line: {line}")))
        .collect()
}
