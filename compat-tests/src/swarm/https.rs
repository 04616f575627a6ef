//! Reads a status page from an HTTP port with TLS.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::certificates::trusting;
use dohle_testkit::{http, kafka};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

/// Returns the body. Fails unless the status is 200.
pub fn get(
    address: SocketAddr,
    ca: &Path,
    path: &str,
    headers: &str,
    within: Duration,
) -> Result<String> {
    let config = trusting(&CertificateDer::from_pem_file(ca)?).with_no_client_auth();
    let connection = ClientConnection::new(Arc::new(config), address.ip().into())?;
    let mut stream = StreamOwned::new(connection, kafka::connect(&address.to_string(), within)?);
    // HTTP/1.0 has no chunked responses.
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n{headers}\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    ensure!(http::status(head)? == 200, "GET {path}: {response}");
    Ok(body.to_owned())
}
