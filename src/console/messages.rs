//! Reads one page of a topic's records: the newest ones, or those starting at an offset or time. Count, size and duration are limited.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use tokio::time::Instant;

use dohle_client::log_position::Moment;
use dohle_client::record_json;
use dohle_client::{Client, ClientError, Range, Read, Reader, each_record};
use dohle_protocol::record::Record;

const DEFAULT_COUNT: usize = 50;
const MOST_COUNT: usize = 500;
/// What one page may hold in memory, and how long it may look.
const MOST_BYTES: usize = 16 << 20;
const ANSWER_BYTES: i32 = 1 << 20;
const LOOK_FOR: Duration = Duration::from_secs(3);

/// What somebody wants to see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// None named: all.
    partitions: Vec<i32>,
    /// Those that are left out, since they have no leader.
    leaderless: Vec<i32>,
    /// `None`: the newest ones.
    from: Option<Moment>,
    pub(crate) count: usize,
    /// Texts that the key and the value contain.
    key: String,
    value: String,
}

impl Wanted {
    pub(crate) fn parse(asked: &BTreeMap<String, String>) -> Result<Self, String> {
        let word = |name: &str| asked.get(name).map_or("", |word| word.trim());
        fn number<T: std::str::FromStr>(name: &str, word: &str) -> Result<Option<T>, String> {
            match word {
                "" => Ok(None),
                word => word
                    .parse()
                    .map(Some)
                    .map_err(|_| format!("{name}: {word} is not a number")),
            }
        }
        let from = match word("from") {
            "" | "newest" => None,
            word => Some(
                word.parse::<Moment>()
                    .map_err(|why| format!("from: {why}"))?,
            ),
        };
        let count = number("count", word("count"))?.unwrap_or(DEFAULT_COUNT);
        Ok(Self {
            partitions: number("partition", word("partition"))?
                .into_iter()
                .collect(),
            leaderless: Vec::new(),
            from,
            count: count.clamp(1, MOST_COUNT),
            key: word("key").to_owned(),
            value: word("value").to_owned(),
        })
    }

    /// Of all partitions, each with whether it has a leader: one without does not hide the others.
    pub(crate) fn pass_over_leaderless(&mut self, all: impl Iterator<Item = (i32, bool)>) {
        let (led, leaderless): (Vec<_>, Vec<_>) = all.partition(|(_, is_led)| *is_led);
        if self.partitions.is_empty() && !leaderless.is_empty() {
            self.partitions = led.into_iter().map(|(index, _)| index).collect();
            self.leaderless = leaderless.into_iter().map(|(index, _)| index).collect();
        }
    }

    /// The newest ones are looked for from the end of each partition.
    fn range(&self) -> Range {
        // Where few of them fit, some more have to be looked at.
        let looks_for = !self.key.is_empty() || !self.value.is_empty();
        let last = self.count * if looks_for { 100 } else { 1 };
        let last = i64::try_from(last).unwrap_or(i64::MAX);
        Range {
            from: self.from.unwrap_or(Moment::Last(last)),
            to: Some(Moment::End),
            partitions: self.partitions.clone(),
            committed: false,
        }
    }

    /// For a search that takes as long as it takes: all there is, from the moment on that was named.
    pub(crate) fn whole_range(&self) -> Range {
        Range {
            from: self.from.unwrap_or(Moment::Start),
            ..self.range()
        }
    }

    pub(crate) fn fits(&self, record: &Record<'_>) -> bool {
        let contains = |wanted: &str, found: Option<&[u8]>| {
            let wanted = wanted.as_bytes();
            let mut places = found.unwrap_or_default().windows(wanted.len().max(1));
            wanted.is_empty() || places.any(|place| place == wanted)
        };
        contains(&self.key, record.key) && contains(&self.value, record.value)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Message {
    pub(crate) fn of(partition: i32, record: &Record<'_>) -> Self {
        let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
        Self {
            partition,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key: owned(record.key),
            value: owned(record.value),
            headers: record
                .headers
                .map(|header| (header.key.to_vec(), owned(header.value)))
                .collect(),
        }
    }

    fn bytes(&self) -> usize {
        let len = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let headers = self.headers.iter();
        let headers: usize = headers.map(|(name, value)| name.len() + len(value)).sum();
        len(&self.key) + len(&self.value) + headers
    }

    pub(crate) fn to_json(&self, topic: &str) -> String {
        let headers = self.headers.iter();
        let headers = headers.map(|(name, value)| (name.as_slice(), value.as_deref()));
        let place = (topic, self.partition, self.offset, self.timestamp);
        let content = (self.key.as_deref(), self.value.as_deref());
        let line = record_json::write_parts(place, content, headers);
        format!("{line}\n")
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Messages {
    /// The newest first, or in their order from a moment on.
    pub(crate) messages: Vec<Message>,
    /// Not everything was looked at: it took too long, or was too much.
    pub(crate) is_cut: bool,
    /// As many were found as were asked for: there may be more.
    pub(crate) is_full: bool,
    pub(crate) leaderless: Vec<i32>,
}

pub(crate) async fn read(
    client: &Client,
    topic: &str,
    wanted: &Wanted,
) -> Result<Messages, ClientError> {
    let positions = client.positions(&[topic], &wanted.range()).await?;
    // From a moment on, each partition may have the earliest ones.
    let mut found: BTreeMap<i32, usize> = BTreeMap::new();
    let mut reader = Reader::new(client, positions, false).with_max_bytes(ANSWER_BYTES);
    let deadline = Instant::now() + LOOK_FOR;
    let (mut messages, mut bytes) = (Vec::new(), 0);
    let mut is_cut = false;
    while !reader.is_done() && !is_cut {
        let Ok(read) = tokio::time::timeout_at(deadline, reader.next()).await else {
            is_cut = true;
            break;
        };
        for read in read? {
            let Read::Records(fetched) = read else {
                continue;
            };
            let partition = fetched.partition.partition.0;
            let found = found.entry(partition).or_default();
            let is_enough = |found: usize| wanted.from.is_some() && found >= wanted.count;
            let next = each_record(&fetched, |_, record| {
                if wanted.fits(record) {
                    let message = Message::of(partition, record);
                    bytes += message.bytes();
                    messages.push(message);
                    *found += 1;
                }
                is_cut |= bytes > MOST_BYTES;
                match is_cut || is_enough(*found) {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            });
            let next = next.map_err(|error| ClientError::Other(error.to_string()))?;
            let next = if is_enough(*found) { i64::MAX } else { next };
            reader.seen(&fetched.partition, next);
        }
        // Only so many are shown: the others need not be held.
        arrange(&mut messages, wanted);
        bytes = messages.iter().map(Message::bytes).sum();
    }
    Ok(Messages {
        is_full: messages.len() >= wanted.count,
        messages,
        is_cut,
        leaderless: wanted.leaderless.clone(),
    })
}

fn arrange(messages: &mut Vec<Message>, wanted: &Wanted) {
    messages.sort_by_key(|message| (message.timestamp, message.partition, message.offset));
    if wanted.from.is_none() {
        messages.reverse();
    }
    messages.truncate(wanted.count);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(text: &str) -> Result<Wanted, String> {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Wanted::parse(&pairs.collect())
    }

    #[test]
    fn a_page_shows_the_newest_or_goes_on_from_a_moment() {
        let message = |timestamp, offset| Message {
            partition: 0,
            offset,
            timestamp,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        let table = [("count=2", [9, 8]), ("count=2&from=start", [7, 8])];
        for (text, expected) in table {
            let mut messages = vec![message(8, 1), message(7, 0), message(9, 2)];
            arrange(&mut messages, &asked(text).unwrap());
            let times: Vec<i64> = messages.iter().map(|message| message.timestamp).collect();
            assert_eq!(times, expected, "{text}");
        }
    }

    #[test]
    fn what_is_asked_for_is_read_or_refused() {
        assert_eq!(asked("").unwrap().range().from, Moment::Last(50));
        assert_eq!(asked("value=x").unwrap().range().from, Moment::Last(5000));
        assert_eq!(asked("count=9999").unwrap().count, MOST_COUNT);
        assert_eq!(asked("partition=3").unwrap().range().partitions, [3]);
        let mut some = asked("").unwrap();
        some.pass_over_leaderless([(0, true), (1, false)].into_iter());
        assert_eq!(
            (some.range().partitions, some.leaderless),
            (vec![0], vec![1])
        );
        for bad in ["partition=x", "count=-1", "from=soon"] {
            let name = bad.split('=').next().unwrap();
            assert!(asked(bad).unwrap_err().starts_with(name), "{bad}");
        }
    }
}
