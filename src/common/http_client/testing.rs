//! A scripted HTTP server for tests.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, mpsc};

use rustls::{ServerConfig, ServerConnection, StreamOwned};

fn read_request(stream: impl Read) -> std::io::Result<String> {
    let (mut stream, mut request) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut request)? > 2 {}
    let head = request.to_lowercase();
    let mut lengths = head
        .lines()
        .filter_map(|l| l.strip_prefix("content-length: "));
    let length = lengths.next().map_or(0, |length| length.parse().unwrap());
    stream.take(length).read_to_string(&mut request)?;
    Ok(request)
}

/// Serves one connection per response on loopback. Returns the port and the received requests. A proxy first accepts a CONNECT request,
/// and then plays the target server itself.
pub fn serve(
    tls: Option<Arc<ServerConfig>>,
    is_proxy: bool,
    responses: &[&str],
) -> (u16, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let responses: Vec<String> = responses.iter().map(|r| format!("HTTP/1.0 {r}")).collect();
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || -> std::io::Result<()> {
        for response in responses {
            let (mut stream, _) = listener.accept()?;
            if is_proxy {
                let _ = sender.send(read_request(&mut stream)?);
                stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
            }
            let Some(tls) = &tls else {
                let _ = sender.send(read_request(&mut stream)?);
                stream.write_all(response.as_bytes())?;
                continue;
            };
            let session = ServerConnection::new(Arc::clone(tls)).unwrap();
            let mut stream = StreamOwned::new(session, stream);
            let _ = sender.send(read_request(&mut stream)?);
            stream.write_all(response.as_bytes())?;
        }
        Ok(())
    });
    (port, requests)
}
