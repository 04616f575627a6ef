//! Hand-built requests, each sent to a specific node on a new connection. Client libraries are unsuitable for this because they choose
//! the node and retry automatically.
//!
//! An `Err` means that no response arrived, so the outcome is unknown. A response is returned as a Kafka error code.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

/// CreateTopics, version 2, of one topic with one partition.
pub fn create_topic(address: &str, name: &str, within: Duration) -> Result<i16> {
    let mut body = Vec::new();
    body.extend(1i32.to_be_bytes());
    put(&mut body, name);
    body.extend(1i32.to_be_bytes());
    body.extend(1i16.to_be_bytes());
    body.extend(0i32.to_be_bytes());
    body.extend(0i32.to_be_bytes());
    body.extend(i32::try_from(within.as_millis())?.to_be_bytes());
    body.push(0);
    let mut response = ask(address, 19, 2, &body, within)?;
    let (_throttle, _topics, _name) = (response.i32()?, response.i32()?, response.string()?);
    response.i16()
}

/// IncrementalAlterConfigs, version 0, of one topic option. Returns the error code and its message.
pub fn set_topic_option(
    address: &str,
    topic: &str,
    name: &str,
    value: &str,
    within: Duration,
) -> Result<(i16, Option<String>)> {
    const TOPIC: u8 = 2;
    const SET: u8 = 0;
    let mut body = 1i32.to_be_bytes().to_vec();
    body.push(TOPIC);
    put(&mut body, topic);
    body.extend(1i32.to_be_bytes());
    put(&mut body, name);
    body.push(SET);
    put(&mut body, value);
    body.push(0);
    let mut response = ask(address, 44, 0, &body, within)?;
    let (_throttle, _resources) = (response.i32()?, response.i32()?);
    Ok((response.i16()?, response.string()?))
}

/// DeleteTopics, version 1, of one topic.
pub fn delete_topic(address: &str, name: &str, within: Duration) -> Result<i16> {
    let mut body = Vec::new();
    body.extend(1i32.to_be_bytes());
    put(&mut body, name);
    body.extend(i32::try_from(within.as_millis())?.to_be_bytes());
    let mut response = ask(address, 20, 1, &body, within)?;
    let (_throttle, _topics, _name) = (response.i32()?, response.i32()?, response.string()?);
    response.i16()
}

/// Metadata, version 1, which creates missing topics. Returns each topic's error code.
pub fn look_up(address: &str, topics: &[&str], within: Duration) -> Result<BTreeMap<String, i16>> {
    let mut body = Vec::new();
    body.extend(i32::try_from(topics.len())?.to_be_bytes());
    for topic in topics {
        put(&mut body, topic);
    }
    let mut response = ask(address, 3, 1, &body, within)?;
    response.brokers()?;
    let mut errors = BTreeMap::new();
    for _topic in 0..response.i32()? {
        let (error, name, _internal) = (response.i16()?, response.string()?, response.u8()?);
        response.partitions()?;
        errors.insert(name.context("no name")?, error);
    }
    Ok(errors)
}

/// Metadata, version 1: the leader and the ISR of each partition of a topic.
pub fn leaders(address: &str, topic: &str, within: Duration) -> Result<Vec<(i32, Vec<i32>)>> {
    let mut body = 1i32.to_be_bytes().to_vec();
    put(&mut body, topic);
    let mut response = ask(address, 3, 1, &body, within)?;
    response.brokers()?;
    let (_topics, _error) = (response.i32()?, response.i16()?);
    let (_name, _internal) = (response.string()?, response.u8()?);
    response.partitions()
}

/// InitProducerId, version 0, of an idempotent producer.
pub fn init_producer_id(address: &str, within: Duration) -> Result<i16> {
    new_producer_id(address, within).map(|(error, _)| error)
}

/// Like `init_producer_id`, but returns both the error code and the producer id.
pub fn new_producer_id(address: &str, within: Duration) -> Result<(i16, i64)> {
    init_producer(address, None, within).map(|(error, id, _)| (error, id))
}

/// InitProducerId, version 0. Returns the error code, the producer id and the epoch.
pub fn init_producer(
    address: &str,
    transactional_id: Option<&str>,
    within: Duration,
) -> Result<(i16, i64, i16)> {
    let mut body = Vec::new();
    match transactional_id {
        Some(id) => put(&mut body, id),
        None => body.extend((-1i16).to_be_bytes()),
    }
    body.extend(60_000i32.to_be_bytes());
    let mut response = ask(address, 22, 0, &body, within)?;
    response.i32()?;
    let error = response.i16()?;
    let id = i64::from_be_bytes(response.take(8)?.try_into()?);
    Ok((error, id, response.i16()?))
}

/// FindCoordinator, version 1: the node that coordinates a group, if any does.
pub fn group_coordinator(address: &str, group: &str, within: Duration) -> Result<Option<u16>> {
    let mut body = Vec::new();
    put(&mut body, group);
    body.push(0);
    let mut response = ask(address, 10, 1, &body, within)?;
    let (_throttle, error, _message) = (response.i32()?, response.i16()?, response.string()?);
    let node = response.i32()?;
    Ok(u16::try_from(node).ok().filter(|_| error == 0))
}

const TOPIC: u8 = 2;
const BROKER: u8 = 4;

/// Sets one topic config.
pub fn set_topic_config(
    address: &str,
    topic: &str,
    option: &str,
    value: &str,
    within: Duration,
) -> Result<i16> {
    set_config(address, TOPIC, topic, option, value, within)
}

/// Sets one broker config.
pub fn set_broker_config(
    address: &str,
    broker: u16,
    option: &str,
    value: &str,
    within: Duration,
) -> Result<i16> {
    set_config(address, BROKER, &broker.to_string(), option, value, within)
}

/// IncrementalAlterConfigs, version 0.
fn set_config(
    address: &str,
    kind: u8,
    name: &str,
    option: &str,
    value: &str,
    within: Duration,
) -> Result<i16> {
    let mut body = Vec::new();
    body.extend(1i32.to_be_bytes());
    body.push(kind);
    put(&mut body, name);
    body.extend(1i32.to_be_bytes());
    put(&mut body, option);
    body.push(0);
    put(&mut body, value);
    body.push(0);
    let mut response = ask(address, 44, 0, &body, within)?;
    let (_throttle, _resources) = (response.i32()?, response.i32()?);
    response.i16()
}

/// Metadata, version 1: the names of all topics.
pub fn topics(address: &str, within: Duration) -> Result<BTreeSet<String>> {
    let mut response = ask(address, 3, 1, &(-1i32).to_be_bytes(), within)?;
    response.brokers()?;
    let mut names = BTreeSet::new();
    for _topic in 0..response.i32()? {
        let (error, name, _internal) = (response.i16()?, response.string()?, response.u8()?);
        ensure!(error == 0, "{name:?}: error {error}");
        response.partitions()?;
        names.insert(name.context("no name")?);
    }
    Ok(names)
}

/// DescribeConfigs, version 1: one option of each of some topics.
pub fn topic_configs(
    address: &str,
    topics: &[&str],
    option: &str,
    within: Duration,
) -> Result<BTreeMap<String, Option<String>>> {
    let mut body = Vec::new();
    body.extend(i32::try_from(topics.len())?.to_be_bytes());
    for topic in topics {
        body.push(TOPIC);
        put(&mut body, topic);
        body.extend(1i32.to_be_bytes());
        put(&mut body, option);
    }
    body.push(0);
    let mut response = ask(address, 32, 1, &body, within)?;
    let _throttle = response.i32()?;
    let mut values = BTreeMap::new();
    for _resource in 0..response.i32()? {
        let (error, reason, _type) = (response.i16()?, response.string()?, response.u8()?);
        let name = response.string()?.context("no name")?;
        ensure!(error == 0, "{name}: error {error}: {reason:?}");
        for _option in 0..response.i32()? {
            let (_name, value) = (response.string()?, response.string()?);
            let (_read_only, _source, _sensitive) =
                (response.u8()?, response.u8()?, response.u8()?);
            ensure!(response.i32()? == 0, "{name}: synonyms nobody asked for");
            values.insert(name.clone(), value);
        }
    }
    Ok(values)
}

/// Sends an HTTP request with a JSON body, such as `POST /subjects`. Each line of `headers` ends with CRLF. Returns the status and the body.
pub fn http(
    address: &str,
    request: &str,
    headers: &str,
    body: &str,
    within: Duration,
) -> Result<(u16, String)> {
    let mut stream = connect(address, within)?;
    stream.set_read_timeout(Some(within))?;
    let length = body.len();
    let head = format!(
        "Host: {address}\r\n{headers}Content-Type: application/json\r\nContent-Length: {length}"
    );
    stream.write_all(format!("{request} HTTP/1.0\r\n{head}\r\n\r\n{body}").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    let status = head.split(' ').nth(1).context("no status")?.parse()?;
    Ok((status, body.to_owned()))
}

/// Connects with a timeout.
pub fn connect(address: &str, within: Duration) -> Result<TcpStream> {
    let mut last = None;
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, within) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => last = Some(error),
        }
    }
    Err(last.map_or_else(|| anyhow::anyhow!("no address"), Into::into))
}

fn put(into: &mut Vec<u8>, text: &str) {
    into.extend((text.len() as u16).to_be_bytes());
    into.extend(text.as_bytes());
}

/// Sends one request, and returns the part of the response after the correlation id.
fn ask(address: &str, key: i16, version: i16, body: &[u8], within: Duration) -> Result<Answer> {
    let mut stream = connect(address, within)?;
    // The timeout is slightly longer than the time for which the node waits for the ensemble leader.
    let patience = within + Duration::from_secs(1);
    stream.set_read_timeout(Some(patience))?;
    stream.set_write_timeout(Some(patience))?;
    let mut request = Vec::new();
    request.extend(i32::try_from(body.len() + 10)?.to_be_bytes());
    request.extend(key.to_be_bytes());
    request.extend(version.to_be_bytes());
    request.extend(1i32.to_be_bytes());
    request.extend((-1i16).to_be_bytes());
    request.extend(body);
    stream.write_all(&request)?;
    let mut head = [0; 8];
    stream.read_exact(&mut head)?;
    let [a, b, c, d, ..] = head;
    let length = usize::try_from(i32::from_be_bytes([a, b, c, d]))?;
    let mut bytes = vec![0; length.checked_sub(4).context("short")?];
    stream.read_exact(&mut bytes)?;
    Ok(Answer { bytes, at: 0 })
}

/// A cursor over a response.
struct Answer {
    bytes: Vec<u8>,
    at: usize,
}

impl Answer {
    /// Skips the brokers and the controller id of a Metadata response, version 1.
    fn brokers(&mut self) -> Result<()> {
        for _broker in 0..self.i32()? {
            let (_id, _host, _port, _rack) =
                (self.i32()?, self.string()?, self.i32()?, self.string()?);
        }
        self.i32().map(drop)
    }

    /// Reads the leader and the ISR of each partition.
    fn partitions(&mut self) -> Result<Vec<(i32, Vec<i32>)>> {
        let mut all = Vec::new();
        for _partition in 0..self.i32()? {
            let (_error, _index, leader) = (self.i16()?, self.i32()?, self.i32()?);
            let (_replicas, isr) = (self.nodes()?, self.nodes()?);
            all.push((leader, isr));
        }
        Ok(all)
    }

    fn nodes(&mut self) -> Result<Vec<i32>> {
        (0..self.i32()?).map(|_| self.i32()).collect()
    }

    fn take(&mut self, count: usize) -> Result<&[u8]> {
        let bytes = self.bytes.get(self.at..self.at + count).context("short")?;
        self.at += count;
        Ok(bytes)
    }

    fn u8(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    fn i16(&mut self) -> Result<i16> {
        Ok(i16::from_be_bytes(self.take(2)?.try_into()?))
    }

    fn i32(&mut self) -> Result<i32> {
        Ok(i32::from_be_bytes(self.take(4)?.try_into()?))
    }

    fn string(&mut self) -> Result<Option<String>> {
        match usize::try_from(self.i16()?) {
            Ok(length) => Ok(Some(String::from_utf8(self.take(length)?.to_vec())?)),
            Err(_) => Ok(None),
        }
    }
}
