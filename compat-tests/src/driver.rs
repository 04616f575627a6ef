//! A driver process, which reads one request per line and writes one response per line.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::paths;

/// The default timeout of one operation.
const LONGEST: Duration = Duration::from_secs(120);

/// A child process that reads requests and writes responses, one per line. Its other output goes to a log file.
pub struct LineProcess {
    child: Child,
    stdin: Option<ChildStdin>,
    answers: Receiver<String>,
    log: PathBuf,
    timeout: Duration,
    broken: bool,
}

impl LineProcess {
    pub fn start(name: &str, mut command: Command) -> Result<Self> {
        let log = paths::work_dir().join("log").join(format!("{name}.log"));
        fs::create_dir_all(log.parent().context("no directory for logs")?)?;
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?)
            .spawn()
            .with_context(|| format!("{command:?}"))?;
        let stdin = child.stdin.take();
        let stdout = child.stdout.take().context("no standard output")?;
        let (sender, answers) = channel();
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Ok(Self {
            child,
            stdin,
            answers,
            log,
            timeout: LONGEST,
            broken: false,
        })
    }

    /// Sends one request and waits for the response. After an error, the process must be restarted.
    pub fn ask(&mut self, request: &Value) -> Result<String> {
        self.exchange(request).map_err(|error| {
            self.broken = true;
            error.context(format!("the driver broke; its log: {}", self.log.display()))
        })
    }

    fn exchange(&mut self, request: &Value) -> Result<String> {
        // A late response would be taken for the response to this request.
        ensure!(!self.broken, "an earlier request got no response");
        let stdin = self.stdin.as_mut().context("the driver is closed")?;
        stdin.write_all(format!("{request}\n").as_bytes())?;
        stdin.flush()?;
        match self.answers.recv_timeout(self.timeout) {
            Ok(response) => Ok(response),
            Err(RecvTimeoutError::Timeout) => bail!("no answer within {:?}", self.timeout),
            Err(RecvTimeoutError::Disconnected) => bail!("it ended: {:?}", self.child.try_wait()?),
        }
    }

    pub fn is_broken(&self) -> bool {
        self.broken
    }

    pub fn log(&self) -> &PathBuf {
        &self.log
    }
}

impl Drop for LineProcess {
    fn drop(&mut self) {
        // Closing stdin asks the driver to exit. It is killed if it does not.
        self.stdin = None;
        for _ in 0..100 {
            if self.broken || !matches!(self.child.try_wait(), Ok(None)) {
                break;
            }
            thread::sleep(Duration::from_millis(100));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A client's driver.
pub struct Driver {
    process: LineProcess,
}

#[derive(Deserialize)]
struct Answer {
    ok: bool,
    #[serde(default)]
    result: Value,
    #[serde(default)]
    error: String,
}

impl Driver {
    pub fn start(name: &str, command: Command) -> Result<Self> {
        let mut driver = Self {
            process: LineProcess::start(name, command)?,
        };
        driver.call("info", json!({}))?;
        Ok(driver)
    }

    pub fn is_broken(&self) -> bool {
        self.process.is_broken()
    }

    /// For a driver whose operations have many steps, each with its own timeout.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.process.timeout = timeout;
        self
    }

    /// Kills the process immediately.
    pub fn kill(mut self) {
        self.process.broken = true;
    }

    /// Performs `op`, and fails if the client reports an error.
    pub fn call(&mut self, op: &str, mut arguments: Value) -> Result<Value> {
        let fields = arguments
            .as_object_mut()
            .context("arguments must be an object")?;
        fields.insert("op".to_owned(), json!(op));
        let response = self.process.ask(&arguments)?;
        let response: Answer =
            serde_json::from_str(&response).with_context(|| format!("{op}: {response}"))?;
        if response.ok {
            Ok(response.result)
        } else {
            Err(anyhow!(
                "{op}: {} (log: {})",
                response.error,
                self.process.log().display()
            ))
        }
    }

    /// Performs `op` and returns one field of the response.
    pub fn get<T: DeserializeOwned>(
        &mut self,
        op: &str,
        arguments: Value,
        field: &str,
    ) -> Result<T> {
        let mut response = self.call(op, arguments)?;
        let value = response
            .get_mut(field)
            .with_context(|| format!("{op} answered no {field}"))?
            .take();
        serde_json::from_value(value).with_context(|| format!("{op}: {field}"))
    }
}
