//! Kafka's request framing, and a blocking connection to one node. The test chooses each version, and nothing is retried.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use dohle_base::error::ErrorCode;
use kafka_protocol::messages::{ApiVersionsRequest, ResponseHeader};
use kafka_protocol::protocol::{Decodable as _, HeaderVersion as _, Request};

const CORRELATION_ID: i32 = 7;

/// Converts a Kafka error code to a result.
pub fn succeeded(code: i16) -> Result<()> {
    match ErrorCode::ALL.iter().find(|known| known.code() == code) {
        Some(ErrorCode::None) => Ok(()),
        Some(known) => bail!("{}", known.name()),
        None => bail!("error code {code}"),
    }
}

/// `timeout` applies to the connection attempt, and to each read and write.
pub fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut stream = Err(io::Error::other(format!("{address} has no IP address")));
    for address in address.to_socket_addrs()? {
        stream = stream.or_else(|_| TcpStream::connect_timeout(&address, timeout));
    }
    let stream = stream?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// Adds a four-byte length prefix.
pub fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}

/// Returns the next frame without its length prefix.
pub fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame)?;
    Ok(frame)
}

pub struct Header<'a> {
    pub key: i16,
    pub version: i16,
    pub correlation_id: i32,
    pub client_id: Option<&'a str>,
    pub is_flexible: bool,
}

impl Header<'_> {
    /// A header without a client id or tagged fields.
    pub fn new(key: i16, version: i16) -> Self {
        Self {
            key,
            version,
            correlation_id: CORRELATION_ID,
            client_id: None,
            is_flexible: false,
        }
    }

    /// The length prefix, this header and `body`.
    pub fn frame(&self, body: &[u8]) -> Vec<u8> {
        let mut frame = [self.key, self.version].map(i16::to_be_bytes).concat();
        frame.extend(self.correlation_id.to_be_bytes());
        let id_length: i16 = self.client_id.map_or(-1, |id| id.len() as i16);
        frame.extend(id_length.to_be_bytes());
        frame.extend_from_slice(self.client_id.unwrap_or_default().as_bytes());
        frame.extend(self.is_flexible.then_some(0_u8));
        frame.extend_from_slice(body);
        sized(&frame)
    }

    fn encode<R: Request>(mut self, request: &R) -> Result<Vec<u8>> {
        let mut body = BytesMut::new();
        request.encode(&mut body, self.version)?;
        self.is_flexible = R::header_version(self.version) >= 2;
        Ok(self.frame(&body))
    }
}

/// A request frame with its length prefix. Panics if the version cannot express the request.
pub fn frame<R: Request>(version: i16, correlation_id: i32, request: &R) -> Vec<u8> {
    let mut header = Header::new(R::KEY, version);
    header.correlation_id = correlation_id;
    header.encode(request).unwrap()
}

/// The methods that return no `Result` panic on a timeout.
#[derive(Debug)]
pub struct Connection {
    pub stream: TcpStream,
    pub client_id: Option<String>,
}

impl Connection {
    pub fn open(address: &str, timeout: Duration) -> io::Result<Self> {
        Ok(Self {
            stream: connect(address, timeout)?,
            client_id: None,
        })
    }

    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let frame = self.header(R::KEY, version).encode(request)?;
        let mut body = self.exchange(&frame, R::Response::header_version(version))?;
        R::Response::decode(&mut body, version)
    }

    /// Like `call`, with encoded bodies. The version must not be a flexible one.
    pub fn call_raw(&mut self, key: i16, version: i16, body: &[u8]) -> Result<Bytes> {
        let frame = self.header(key, version).frame(body);
        self.exchange(&frame, 0)
    }

    fn header(&self, key: i16, version: i16) -> Header<'_> {
        Header {
            client_id: self.client_id.as_deref(),
            ..Header::new(key, version)
        }
    }

    fn exchange(&mut self, frame: &[u8], header_version: i16) -> Result<Bytes> {
        self.stream.write_all(frame)?;
        let mut response = Bytes::from(read_frame(&mut self.stream)?);
        let id = ResponseHeader::decode(&mut response, header_version)?.correlation_id;
        ensure!(id == CORRELATION_ID, "unexpected correlation id {id}");
        Ok(response)
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    /// Returns `None` if the broker has closed the connection.
    pub fn next_frame(&mut self) -> Option<Vec<u8>> {
        unless_closed(read_frame(&mut self.stream))
    }

    /// The next response's correlation id and remaining bytes.
    pub fn response(&mut self) -> (i32, Bytes) {
        let mut frame = Bytes::from(self.next_frame().expect("the connection closed"));
        (frame.get_i32(), frame)
    }

    /// Whether the broker closes the connection without sending more bytes. A reset counts as a close.
    pub fn is_closed(&mut self) -> bool {
        unless_closed(self.stream.read_to_end(&mut Vec::new())).is_none_or(|bytes| bytes == 0)
    }

    /// Like `call_raw`, but returns `None` if the broker closes the connection.
    pub fn try_raw(&mut self, key: i16, version: i16, body: &[u8]) -> Option<Vec<u8>> {
        let frame = self.header(key, version).frame(body);
        unless_closed(self.stream.write_all(&frame))?;
        Some(self.next_frame()?.split_off(4))
    }

    /// Like `try_raw`, for a response that starts with an error code.
    pub fn error_code(&mut self, key: i16, version: i16, body: &[u8]) -> Option<i16> {
        Some(self.try_raw(key, version, body)?.as_slice().get_i16())
    }

    /// Sends SaslHandshake.
    pub fn handshake(&mut self, version: i16, mechanism: &str) -> Option<i16> {
        // A string has a two-byte length prefix.
        self.error_code(17, version, &sized(mechanism.as_bytes())[2..])
    }

    /// Sends SaslAuthenticate.
    pub fn authenticate(&mut self, token: &[u8]) -> Option<i16> {
        self.error_code(36, 1, &sized(token))
    }

    /// Whether a Metadata request gets a response.
    pub fn is_served(&mut self) -> bool {
        self.try_raw(3, 1, &[0; 4]).is_some()
    }
}

fn unless_closed<T>(result: io::Result<T>) -> Option<T> {
    match result.map_err(|error| error.kind()) {
        Err(ErrorKind::WouldBlock | ErrorKind::TimedOut) => panic!("the connection timed out"),
        result => result.ok(),
    }
}

/// Whether an ApiVersions request succeeds.
pub fn responds(address: &str) -> bool {
    Connection::open(address, Duration::from_secs(5)).is_ok_and(|mut connection| {
        let body = connection.call_raw(ApiVersionsRequest::KEY, 0, &[]);
        body.is_ok_and(|body| body.starts_with(&[0, 0]))
    })
}
