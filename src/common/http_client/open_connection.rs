//! Sends one HTTP request with `ureq` over a connection that the caller has opened.
//!
//! The command line uses this for a node's admin endpoints, whose trust rules (`server/net/https_client.rs`) depend on the socket's
//! addresses. Proxies and redirects are disabled, so credentials reach only the peer that the caller has verified.

use std::fmt::Debug;
use std::io::{self, ErrorKind, Read, Write};
use std::sync::Mutex;

use ureq::config::{AutoHeaderValue, Config};
use ureq::http::{Request, Uri, header};
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Agent, Error};

use crate::HttpResponse;

/// The content type and major version at the start of a TLS alert.
const TLS_ALERT: &[u8] = &[21, 3];

pub trait Stream: Read + Write + Debug + Send + Sync + 'static {}

impl<S: Read + Write + Debug + Send + Sync + 'static> Stream for S {}

/// `request` is a method and a path. Only the stream's own timeouts apply.
pub fn send(
    stream: Box<dyn Stream>,
    host: &str,
    request: &str,
    headers: &[(&str, &str)],
) -> io::Result<HttpResponse> {
    let (method, path) = request.split_once(' ').unwrap_or(("GET", request));
    // The URI's host is unused, and `host` may be only a port, which a URI does not allow.
    let mut request = Request::builder()
        .method(method)
        .uri(format!("http://localhost{path}"))
        .header(header::HOST, host)
        .header(header::CONNECTION, "close");
    for &(name, value) in headers {
        request = request.header(name, value.trim_end());
    }
    let config = Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .accept(AutoHeaderValue::None)
        .build();
    let agent = Agent::with_parts(config, Opened(Mutex::new(Some(stream))), NoLookup);
    // Without a body of known length, `ureq` would send PUT and POST in chunks.
    let response = match method {
        "PUT" | "POST" => agent.run(request.body("").map_err(io::Error::other)?),
        _ => agent.run(request.body(()).map_err(io::Error::other)?),
    };
    let mut response = response.map_err(|error| match error {
        Error::Protocol(_) | Error::LargeResponseHeader(..) => not_http(),
        error => error.into_io(),
    })?;
    let mut body = Vec::new();
    response.body_mut().as_reader().read_to_end(&mut body)?;
    let body = String::from_utf8(body).map_err(|_| not_http())?;
    let status = response.status().as_u16();
    Ok(HttpResponse { status, body })
}

fn not_http() -> io::Error {
    io::Error::other("not an HTTP server")
}

#[derive(Debug)]
struct NoLookup;

impl Resolver for NoLookup {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        Ok(self.empty())
    }
}

/// A `ureq` connector that returns an already open stream for the first request.
#[derive(Debug)]
struct Opened(Mutex<Option<Box<dyn Stream>>>);

impl Connector for Opened {
    type Out = Connection;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Connection>, Error> {
        let stream = self.0.lock().ok().and_then(|mut stream| stream.take());
        let config = details.config;
        Ok(stream.map(|stream| Connection {
            stream,
            buffers: LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size()),
            has_received: false,
        }))
    }
}

#[derive(Debug)]
struct Connection {
    stream: Box<dyn Stream>,
    buffers: LazyBuffers,
    has_received: bool,
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), Error> {
        let output = self.buffers.output().get(..amount).unwrap_or_default();
        Ok(self.stream.write_all(output)?)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, Error> {
        let amount = loop {
            match self.stream.read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => break result?,
            }
        };
        self.buffers.input_appended(amount);
        let is_first = !std::mem::replace(&mut self.has_received, true);
        match self.buffers.input() {
            [] if is_first => Err(not_http().into()),
            input if is_first && input.starts_with(TLS_ALERT) => {
                Err(io::Error::other("the port requires TLS: set http.tls=true").into())
            }
            _ => Ok(amount > 0),
        }
    }

    /// A connection is never reused.
    fn is_open(&mut self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use super::*;

    /// Returns the request head that the server received, in lower case, and the client's result.
    fn exchange(request: &str, response: &[u8]) -> (String, io::Result<(u16, String)>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        std::thread::scope(|scope| {
            let server = scope.spawn(|| {
                let mut stream = BufReader::new(listener.accept().unwrap().0);
                let mut head = String::new();
                while stream.read_line(&mut head).unwrap() > 2 {}
                stream.get_mut().write_all(response).unwrap();
                head.to_lowercase()
            });
            let headers = [
                ("dohle-authenticated-reads", "true"),
                ("authorization", "Bearer secret\n"),
            ];
            let result = send(Box::new(stream), ":8080", request, &headers);
            let result = result.map(|response| (response.status, response.body));
            (server.join().unwrap(), result)
        })
    }

    #[test]
    fn requests_have_the_host_the_credentials_and_no_body() {
        for method in ["GET", "PUT", "POST", "DELETE"] {
            let request = format!("{method} /links/a%20b?on=true");
            let (head, result) = exchange(&request, b"HTTP/1.1 204 No Content\r\n\r\n");
            assert_eq!(result.unwrap(), (204, String::new()));
            assert!(head.starts_with(&request.to_lowercase()), "{head}");
            assert!(head.contains("\r\nhost: :8080\r\n"), "{head}");
            assert!(
                head.contains("\r\nauthorization: bearer secret\r\n"),
                "{head}"
            );
            assert!(
                head.contains("\r\ndohle-authenticated-reads: true\r\n"),
                "{head}"
            );
            assert!(!head.contains("transfer-encoding"), "{head}");
        }
    }

    #[test]
    fn responses_are_decoded_and_redirects_are_not_followed() {
        let table = [
            ("200 OK\r\n\r\nready", 200, "ready"),
            (
                "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nre\r\n3\r\nady\r\n0\r\n\r\n",
                200,
                "ready",
            ),
            ("401 Unauthorized\r\nContent-Length: 2\r\n\r\nno", 401, "no"),
            (
                "303 See Other\r\nLocation: /login\r\nContent-Length: 0\r\n\r\n",
                303,
                "",
            ),
        ];
        for (response, status, body) in table {
            let (_, result) = exchange("GET /", format!("HTTP/1.1 {response}").as_bytes());
            assert_eq!(result.unwrap(), (status, body.to_owned()));
        }
    }

    #[test]
    fn errors_name_their_cause() {
        let error = |response: &[u8]| exchange("GET /", response).1.unwrap_err();
        assert_eq!(error(b"").to_string(), "not an HTTP server");
        assert_eq!(error(b"\0\0\0\x01 200 ").to_string(), "not an HTTP server");
        assert_eq!(
            error(b"\x15\x03\x03\0\x02\x022").to_string(),
            "the port requires TLS: set http.tls=true"
        );
        let truncated = error(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nrea");
        assert_eq!(truncated.kind(), ErrorKind::UnexpectedEof);
    }

    #[test]
    fn the_read_timeout_of_the_stream_applies() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_millis(20)))
            .unwrap();
        let error = send(Box::new(stream), "localhost", "GET /", &[])
            .err()
            .unwrap();
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    }
}
