//! An outgoing response: a complete frame, made up of encoded bytes and ranges of log files that the connection sends without reading.

use std::sync::Arc;

use bytes::Bytes;

use dohle_base::disk::storage::File;

/// A range of a log file. The file stays readable when its name is gone.
#[derive(Debug, Clone)]
pub struct FileRange {
    pub file: Arc<dyn File>,
    pub position: u64,
    pub len: usize,
    /// It may have to come from the disk first.
    pub maybe_cold: bool,
}

/// A piece of a reply.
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

/// One reply, from its four bytes of length to its end.
#[derive(Debug, Default)]
pub struct Response {
    pub parts: Vec<ResponsePart>,
    /// The client went beyond a quota: nothing more is heard of it for so long.
    pub rest_ms: u64,
    /// A replica has fetched, and no consumer.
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

    /// In bytes, the length in front included.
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
