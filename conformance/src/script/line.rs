//! A connection to one broker, for tests that address specific nodes. Requests and responses use the JSON format of scripts.
//!
//! Placeholders such as `uuid#1` have the same value on all connections in a process.

use std::collections::VecDeque;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dohle_protocol::schema::{self, Api};
use dohle_testkit::kafka::connect;
use serde_json::Value;

use super::names::Names;
use super::run::{CLIENT_ID, read_frame, write_frame};
use super::{ScriptError, decode, encode};

static NAMES: LazyLock<Mutex<Names>> = LazyLock::new(Mutex::default);

fn names() -> MutexGuard<'static, Names> {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug)]
pub struct Line {
    stream: TcpStream,
    client_id: &'static str,
    /// The requests in flight.
    waiting: VecDeque<(&'static Api, i16)>,
}

impl Line {
    /// Connects to a broker. `within` is the timeout for each response.
    pub fn to(address: &str, within: Duration) -> Result<Line, ScriptError> {
        Ok(Line {
            stream: connect(address, within)?,
            client_id: CLIENT_ID,
            waiting: VecDeque::new(),
        })
    }

    #[must_use]
    pub fn with_client_id(self, client_id: &'static str) -> Line {
        Line { client_id, ..self }
    }

    pub fn ask(&mut self, api: &str, version: i16, fields: &Value) -> Result<Value, ScriptError> {
        self.send(api, version, fields)?;
        self.receive()
    }

    /// Sends a request without waiting for the response.
    pub fn send(&mut self, api: &str, version: i16, fields: &Value) -> Result<(), ScriptError> {
        let known = schema::apis().iter().find(|known| known.name == api);
        let api = known.ok_or_else(|| ScriptError::syntax(format!("there is no {api}")))?;
        let api = schema::api_in_version(api.key, version).unwrap_or(api);
        let body = encode::body(&api.request, version, fields, &mut names())?;
        write_frame(&mut self.stream, self.client_id, 1, api, version, &body)?;
        self.waiting.push_back((api, version));
        Ok(())
    }

    /// Closes the connection, and waits until the broker has closed its side.
    pub fn close(mut self) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Write)?;
        io::copy(&mut self.stream, &mut io::sink()).map(drop)
    }

    /// Reads the next response. Fields with default values are omitted, except for error codes.
    pub fn receive(&mut self) -> Result<Value, ScriptError> {
        let asked = self.waiting.pop_front();
        let (api, version) = asked.ok_or_else(|| ScriptError::syntax("nothing was asked"))?;
        let Ok(frame) = read_frame(&mut self.stream)? else {
            return Err(io::Error::other(format!("no answer to {}", api.name)).into());
        };
        let header = match api.response_header_version(version) {
            0 => 4,
            _ => 5,
        };
        let body = frame.get(header..).unwrap_or_default();
        decode::body(&api.response, version, body, &mut names())
            .map(|response| response.to_value())
            .map_err(ScriptError::Syntax)
    }
}
