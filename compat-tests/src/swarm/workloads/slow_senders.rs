//! Keeps the brokers short of memory, with connections that send only a part of a large request.

use std::collections::VecDeque;
use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, rngs::StdRng};

use super::{Client, Shared, Workload};
use crate::requests::connect;

const MAX_CONNECTIONS: usize = 24;

#[derive(Default)]
pub struct SlowSenders(VecDeque<TcpStream>);

impl Workload for SlowSenders {
    fn operate(&mut self, shared: &Shared, _: &mut Client, random: &mut StdRng) -> Result<()> {
        let addresses = shared.cluster.bootstrap();
        let mut stream = connect(
            addresses.choose(random).context("no broker")?,
            Duration::from_secs(1),
        )?;
        let len: u32 = 1 << random.random_range(14..22);
        let mut part = vec![0; random.random_range(8..len) as usize];
        part[..4].copy_from_slice(&len.to_be_bytes());
        // The API key of Produce or Fetch.
        part[5] = random.random_range(0..2);
        stream.set_write_timeout(Some(Duration::from_millis(100)))?;
        // The write times out if the request has to wait for memory.
        let _ = stream.write_all(&part);
        self.0.push_front(stream);
        self.0.truncate(MAX_CONNECTIONS);
        Ok(())
    }
}
