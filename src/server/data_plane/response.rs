//! An outgoing response: a complete frame, made up of encoded bytes and ranges of log files that the connection sends without reading.

use std::sync::Arc;

use bytes::Bytes;

use dohle_base::disk::storage::File;

/// A range of a log file. It stays readable after the file is unlinked.
#[derive(Debug, Clone)]
pub struct FileRange {
    pub file: Arc<dyn File>,
    pub position: u64,
    pub len: usize,
    /// The range may not be in the page cache.
    pub maybe_cold: bool,
}

#[derive(Debug, Clone)]
pub enum ResponsePart {
    Bytes(Bytes),
    File(FileRange),
}

impl ResponsePart {
    pub fn len(&self) -> usize {
        match self {
            ResponsePart::Bytes(bytes) => bytes.len(),
            ResponsePart::File(range) => range.len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A complete response frame, including its four-byte length prefix.
#[derive(Debug, Default)]
pub struct Response {
    pub parts: Vec<ResponsePart>,
    /// The throttle time of a client that exceeded a quota. No request is read from it for this long.
    pub rest_ms: u64,
    /// The response is for a replica, not a consumer.
    pub to_follower: bool,
}

impl Response {
    pub fn new(parts: Vec<ResponsePart>) -> Self {
        Self {
            parts,
            rest_ms: 0,
            to_follower: false,
        }
    }

    /// The size in bytes, including the length prefix.
    pub fn len(&self) -> usize {
        self.parts.iter().map(ResponsePart::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl From<Bytes> for Response {
    fn from(frame: Bytes) -> Self {
        Self::new(vec![ResponsePart::Bytes(frame)])
    }
}
