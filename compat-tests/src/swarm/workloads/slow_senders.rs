//! Keeps the brokers short of memory, with connections that send only a part of a large request, stay idle, or read slowly.

use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use dohle_testkit::kafka::connect;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, rngs::StdRng};

use super::{Client, Shared, Workload};
use crate::memory_load::client::fetch_frame;
use crate::swarm::topics::PLAIN;

const TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CONNECTIONS: usize = 24;
/// With the smallest memory budget, this gives further connections small socket buffers.
const MAX_IDLE: usize = 120;
const MAX_READERS: usize = 6;
const FETCHES_PER_READER: usize = 8;

#[derive(Default)]
pub struct SlowSenders {
    senders: VecDeque<TcpStream>,
    idle: VecDeque<TcpStream>,
    readers: Vec<TcpStream>,
}

impl SlowSenders {
    /// A reader is replaced when it has nothing left to read.
    fn read_slowly(&mut self, address: &str) -> Result<()> {
        self.readers
            .retain_mut(|reader| reader.read(&mut [0; 512]).is_ok_and(|bytes| bytes > 0));
        if self.readers.len() < MAX_READERS {
            let mut reader = connect(address, TIMEOUT)?;
            reader.write_all(&fetch_frame(PLAIN, &[0])?.repeat(FETCHES_PER_READER))?;
            reader.set_nonblocking(true)?;
            self.readers.push(reader);
        }
        Ok(())
    }
}

impl Workload for SlowSenders {
    fn operate(&mut self, shared: &Shared, _: &mut Client, random: &mut StdRng) -> Result<()> {
        let addresses = shared.cluster.bootstrap();
        let address = addresses.choose(random).context("no broker")?;
        let mut stream = connect(address, TIMEOUT)?;
        let len: u32 = 1 << random.random_range(14..22);
        let mut part = vec![0; random.random_range(8..len) as usize];
        part[..4].copy_from_slice(&len.to_be_bytes());
        // The API key of Produce or Fetch.
        part[5] = random.random_range(0..2);
        stream.set_write_timeout(Some(Duration::from_millis(100)))?;
        // The write times out if the request has to wait for memory.
        let _ = stream.write_all(&part);
        self.senders.push_front(stream);
        self.senders.truncate(MAX_CONNECTIONS);
        for _ in 0..4 {
            self.idle.push_front(connect(address, TIMEOUT)?);
        }
        self.idle.truncate(MAX_IDLE);
        self.read_slowly(address)
    }
}
