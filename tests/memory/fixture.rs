//! A broker in this process, with blocking clients for Kafka's protocol and for HTTP.

use std::fmt::Debug;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use dohle::Embedded;
use dohle_client::{Client, ClientOptions, To, servers};
use dohle_controller::{Command, Reply};
use dohle_testkit::http;
use kafka_protocol::protocol::Request;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Builder, Runtime};

const OPTIONS: &[(&str, &str)] = &[
    ("http.listen", "127.0.0.1:0"),
    ("memory.budget.bytes", "268435456"),
    ("log.durable.acks", "false"),
    ("log.durable.journal.bytes", "1048576"),
    ("log.segment.delete.delay.ms", "0"),
    ("log.deletion.grace.ms", "0"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.share.assignment.interval.ms", "0"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
];

pub fn eventually<T, E: Debug>(mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error:?}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

pub fn connect(cluster: &Embedded, client_id: &str) -> Client {
    let options = ClientOptions {
        bootstrap: servers(&cluster.bootstrap_servers()).unwrap(),
        client_id: client_id.into(),
        ..ClientOptions::default()
    };
    Client::new(options, None)
}

pub struct Fixture {
    pub client: Client,
    pub runtime: Runtime,
    pub cluster: Embedded,
    pub name_bytes: usize,
    _turn: MutexGuard<'static, ()>,
}

impl Fixture {
    pub fn start(options: &[(&str, &str)]) -> Self {
        static TURN: Mutex<()> = Mutex::new(());
        let turn = TURN.lock();
        let builder = OPTIONS
            .iter()
            .chain(options)
            .fold(Embedded::builder(), |builder, (key, value)| {
                builder.set(*key, value)
            });
        let cluster = builder.ignore_members().start().unwrap();
        Self {
            client: connect(&cluster, "test"),
            runtime: Builder::new_current_thread().enable_all().build().unwrap(),
            cluster,
            name_bytes: 4000,
            _turn: turn,
        }
    }

    pub fn name(&self, number: usize) -> String {
        format!("{number:0width$}", width = self.name_bytes)
    }

    pub fn restart(&mut self) {
        self.cluster.restart(1).unwrap();
        self.client = connect(&self.cluster, "test");
    }

    pub fn call<R: Request>(&self, request: &R) -> R::Response {
        self.runtime
            .block_on(self.client.call(To::Any, request))
            .unwrap()
    }

    /// Retries until the response has no error code.
    pub fn succeed<R: Request>(
        &self,
        request: &R,
        error_code: fn(&R::Response) -> i16,
    ) -> R::Response {
        eventually(|| {
            let response = self.call(request);
            match error_code(&response) {
                0 => Ok(response),
                code => Err(format!("API {} returned error {code}", R::KEY)),
            }
        })
    }

    pub fn submit(&self, command: Command) -> Reply {
        self.runtime
            .block_on(self.cluster.broker(1).unwrap().node.submit(command))
            .unwrap()
    }

    pub fn send_http(&self, request: &str, body: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.cluster.broker(1).unwrap().http.unwrap()).unwrap();
        let text = http::encode(request, "", body);
        stream.write_all(text.as_bytes()).unwrap();
        stream
    }
}

/// Discards an HTTP response. Returns its length, or its status line after an error.
pub fn read_response(mut stream: TcpStream) -> Result<u64, String> {
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    match status.ends_with(b"200") {
        true => Ok(std::io::copy(&mut stream, &mut std::io::sink()).unwrap()),
        false => Err(String::from_utf8_lossy(&status).into_owned()),
    }
}
