//! A broker in its own process, for tests that need a separate memory budget.

use std::process::Command;

use anyhow::{Result, ensure};
use dohle_testkit::ports::free_port;
use dohle_testkit::process::{Process, printed};
use dohle_testkit::{http, wait};
use rustix::process::Signal;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_dohle");

pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port().unwrap())
}

pub(crate) struct BrokerProcess {
    pub(crate) kafka: String,
    pub(crate) http: String,
    process: Option<Process>,
    pub(crate) dir: tempfile::TempDir,
}

impl BrokerProcess {
    /// Returns when the broker is ready. `options` are separated by spaces.
    pub(crate) fn start(options: &str) -> Self {
        let broker = Self::spawn(options);
        broker.wait_for("/health/ready", " 200 ");
        broker
    }

    /// Does not wait until the broker is ready.
    pub(crate) fn spawn(options: &str) -> Self {
        let mut broker = Self::stopped();
        broker.restart(options);
        broker
    }

    /// `restart` starts it, with the log directory `data` in `dir`.
    pub(crate) fn stopped() -> Self {
        Self {
            kafka: free_address(),
            http: free_address(),
            process: None,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Kills the broker, and starts it with the same data. Does not wait until it is ready.
    pub(crate) fn restart(&mut self, options: &str) {
        self.kill();
        let (kafka, http, dir) = (&self.kafka, &self.http, self.dir.path());
        let all =
            format!("listeners=PLAINTEXT://{kafka} http.listen={http} log.dirs=data {options}");
        let mut command = Command::new(BINARY);
        command.args(all.split(' ').flat_map(|option| ["--set", option]));
        self.process = Some(Process::start(command.current_dir(dir), &dir.join("log")).unwrap());
    }

    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    pub(crate) fn pause(&self) {
        self.process.as_ref().unwrap().signal(Signal::STOP).unwrap();
    }

    /// Returns whether the exit status reports a clean shutdown.
    pub(crate) fn stop(&mut self) -> bool {
        let mut process = self.process.take().unwrap();
        process.stop(Signal::TERM, wait::SOON).unwrap().success()
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    fn try_http(&self, request: &str, body: &str) -> Result<String> {
        http::exchange(&self.http, &http::encode(request, "", body), wait::SOON)
    }

    /// Returns the complete response.
    pub(crate) fn http(&self, request: &str, body: &str) -> String {
        self.try_http(request, body).unwrap()
    }

    pub(crate) fn wait_for(&self, path: &str, text: &str) {
        let found = wait::eventually(text, || {
            let response = self.try_http(&format!("GET {path}"), "")?;
            ensure!(response.contains(text), "{response}");
            Ok(())
        });
        found.unwrap();
    }

    /// Runs a `dohle` command against the broker, and checks that it prints `expected`.
    pub(crate) fn run(&self, line: &str, expected: &str) {
        let arguments = line.split(' ').chain(["-b", self.kafka.as_str()]);
        let text = printed(Command::new(BINARY).args(arguments));
        assert!(text.contains(expected), "{line}: {text}");
    }
}

#[test]
fn an_unoptimized_broker_reports_its_build_once() {
    let broker = BrokerProcess::start("log.level=info");
    let log = wait::eventually("the broker has started", || {
        let log = broker.log();
        ensure!(log.contains("Kafka Server started"), "{log}");
        Ok(log)
    });
    let log = log.unwrap();
    let notices = log.matches("unoptimized development build").count();
    assert_eq!(notices, usize::from(cfg!(debug_assertions)), "{log}");
}
