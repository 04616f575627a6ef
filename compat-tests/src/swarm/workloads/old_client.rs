//! A client of Kafka 0.10: writes message sets, and reads all topics in message formats 0 and 1.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};
use dohle_base::types::TimestampMs;
use dohle_protocol::compression::Compression;
use dohle_protocol::legacy::message_set::Message;
use dohle_protocol::legacy::partitions;
use dohle_testkit::kafka::succeeded;
use dohle_testkit::messages::text;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, rngs::StdRng};

use super::{Shared, Workload};
use crate::swarm::client::{Client, EARLIEST, LATEST, id_in_value};
use crate::swarm::model::{Place, Violation, Write};
use crate::swarm::now_ms;
use crate::swarm::topics::{PLAIN, Topic};

pub struct OldClient;

/// Sends a request for one partition, and returns the body of the response.
fn send(
    client: &mut Client,
    place: Place,
    [key, version]: [i16; 2],
    head: &[u8],
    fields: &[u8],
) -> Result<Bytes> {
    let mut body = head.to_vec();
    partitions::write(
        &mut body,
        [(&(text(place.0), place.1), fields)],
        |out, fields| out.put_slice(fields),
    );
    let leader = client.leader(place)?;
    client.send_raw(&leader, key, version, &body)
}

fn produce(shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
    let topic = shared.topic(PLAIN).context("no such topic")?;
    let place = (PLAIN, random.random_range(0..topic.partitions));
    let (id, timestamp_ms) = (shared.model().new_id(), now_ms());
    let write = Write {
        key: None,
        is_tombstone: false,
        timestamp_ms,
        transaction: None,
        sent: Instant::now(),
        acknowledged: None,
    };
    shared.model().partition(place).writes.insert(id, write);
    let (value, mut messages) = (topic.value(id), Vec::new());
    let message = Message {
        offset: 0,
        magic: 1,
        codec: Compression::None,
        is_log_append_time: false,
        timestamp: TimestampMs(timestamp_ms),
        key: None,
        value: Some(&value),
    };
    message.write(&mut messages);
    let codec = Compression::ALL[random.random_range(0..4_usize)];
    if codec != Compression::None {
        let inner = std::mem::take(&mut messages);
        Message { codec, ..message }.write_wrapper(&inner, &mut messages)?;
    }
    let acks_and_timeout = [&(-1_i16).to_be_bytes()[..], &3000_i32.to_be_bytes()].concat();
    let fields = [&(messages.len() as i32).to_be_bytes()[..], &messages].concat();
    let mut response = send(
        client,
        place,
        [0, random.random_range(0..3)],
        &acks_and_timeout,
        &fields,
    )?;
    let mut offsets = partitions::read(&mut response, |input| {
        succeeded(input.try_get_i16()?)?;
        Ok(input.try_get_i64()?)
    })?;
    let offset = offsets.pop().context("empty response")?.1;
    shared
        .model()
        .acknowledge(place, id, offset, Instant::now())?;
    Ok(())
}

/// The offsets and values in a message set.
fn decode(mut messages: &[u8]) -> Result<Vec<(i64, Option<Vec<u8>>)>> {
    let mut records = Vec::new();
    while let Some(message) = Message::read(&mut messages)? {
        if message.codec == Compression::None {
            records.push((message.offset, message.value.map(<[u8]>::to_vec)));
            continue;
        }
        let inner = decode(&message.inner_messages(1 << 24)?)?;
        let base = message.offset - inner.last().context("empty wrapper")?.0;
        records.extend(
            inner
                .into_iter()
                .map(|(offset, value)| (base + offset, value)),
        );
    }
    Ok(records)
}

/// Reads from a random offset. These versions cannot filter transactions, so only other records are compared with the model.
fn consume(shared: &Shared, client: &mut Client, topic: &Topic, random: &mut StdRng) -> Result<()> {
    let place = (topic.name, random.random_range(0..topic.partitions));
    let start = client.offset(place, EARLIEST, false)?;
    let from = random.random_range(start..=start.max(client.offset(place, LATEST, false)?));
    let replica_wait_and_min_bytes = [-1, 100, 1].map(i32::to_be_bytes).concat();
    let fields = [&from.to_be_bytes()[..], &4096_i32.to_be_bytes()].concat();
    let mut response = send(
        client,
        place,
        [1, random.random_range(1..3)],
        &replica_wait_and_min_bytes,
        &fields,
    )?;
    let _throttle_time = response.try_get_i32()?;
    let mut sets = partitions::read(&mut response, |input| {
        succeeded(input.try_get_i16()?)?;
        let _high_watermark = input.try_get_i64()?;
        partitions::read_records(input)
    })?;
    let corrupt = || {
        Violation::new(
            "corrupt data served",
            format!("a converted fetch at offset {from} of {place:?}"),
        )
    };
    let records = decode(&sets.pop().context("empty response")?.1).map_err(|_| corrupt())?;
    ensure!(
        records.is_sorted_by(|left, right| left.0 < right.0),
        corrupt()
    );
    for (offset, value) in records {
        let Some(value) = value.filter(|_| offset >= from) else {
            continue;
        };
        let id = id_in_value(&value)
            .filter(|id| value == topic.value(*id))
            .ok_or_else(corrupt)?;
        let mut model = shared.model();
        if model
            .partition(place)
            .writes
            .get(&id)
            .is_none_or(|write| write.transaction.is_none())
        {
            model.consume(place, id, offset, Instant::now())?;
        }
    }
    Ok(())
}

impl Workload for OldClient {
    fn operate(&mut self, shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        produce(shared, client, random)?;
        let topic = shared.topics.choose(random).context("no topic")?;
        consume(shared, client, topic, random)
    }
}
