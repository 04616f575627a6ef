//! A blocking HTTP client that sends one request per connection, so that a test controls every header.
//!
//! `request` is a method and a path, such as `POST /subjects`. Each line of `headers` ends with CRLF.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::kafka::connect;

/// An HTTP/1.1 request. The host is `localhost`, unless `headers` names another.
pub fn encode(request: &str, headers: &str, body: &str) -> String {
    encode_line(&format!("{request} HTTP/1.1"), headers, body)
}

fn encode_line(line: &str, headers: &str, body: &str) -> String {
    let host = match headers.contains("Host:") {
        true => "",
        false => "Host: localhost\r\n",
    };
    let length = body.len();
    format!("{line}\r\n{host}{headers}Connection: close\r\nContent-Length: {length}\r\n\r\n{body}")
}

/// A console page without the elements that highlight syntax, and with plain quotes, so that a test can look for JSON in it.
pub fn without_highlighting(page: &str) -> String {
    let mut parts = page.split("<span class=\"syntax-");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.split_once('>').map_or(part, |(_, rest)| rest);
        plain += &rest.replacen("</span>", "", 1);
    }
    plain.replace("&quot;", "\"")
}

pub fn status(response: &str) -> Result<u16> {
    let status = response.split(' ').nth(1).context("no HTTP status")?;
    Ok(status.parse()?)
}

/// Sends an encoded request, and returns the complete response.
pub fn exchange(address: &str, encoded: &str, within: Duration) -> Result<String> {
    // An unreachable node fails sooner than a slow one.
    let mut stream = connect(address, (within / 5).max(Duration::from_secs(2)))?;
    stream.set_read_timeout(Some(within))?;
    stream.set_write_timeout(Some(within))?;
    let mut response = String::new();
    stream.write_all(encoded.as_bytes())?;
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Sends a JSON body, and returns the status and the response's body. It uses HTTP/1.0, which has no chunked responses.
pub fn call(
    address: &str,
    request: &str,
    headers: &str,
    body: &str,
    within: Duration,
) -> Result<(u16, String)> {
    let headers = format!("Host: {address}\r\n{headers}Content-Type: application/json\r\n");
    let encoded = encode_line(&format!("{request} HTTP/1.0"), &headers, body);
    let response = exchange(address, &encoded, within)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    Ok((status(head)?, body.to_owned()))
}

/// Returns the body. Fails unless the status is 200.
pub fn get(address: &str, path: &str, within: Duration) -> Result<String> {
    get_with(address, path, "", within)
}

/// The header with which the owner of a data directory reads `/metrics`. Empty for any other path, so that a test sees what a stranger sees.
pub fn metrics_login(data_dir: &Path, path: &str) -> String {
    let token = (path == "/metrics").then(|| fs::read_to_string(data_dir.join("zab/http.token")));
    match token {
        Some(Ok(token)) => format!("Authorization: Bearer {token}\r\n"),
        Some(Err(_)) | None => String::new(),
    }
}

/// Like `get`, with additional header lines.
pub fn get_with(address: &str, path: &str, headers: &str, within: Duration) -> Result<String> {
    let (status, body) = call(address, &format!("GET {path}"), headers, "", within)?;
    ensure!(status == 200, "GET {path}: {status} {body}");
    Ok(body)
}
