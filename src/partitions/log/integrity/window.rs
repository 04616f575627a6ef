//! Buffered reads of a segment file that may be short, missing or unreadable in places.
//!
//! A missing or unreadable byte is reported as a result, not as an error. Only errors that are unrelated to the file's condition are returned as
//! errors.

use std::io;
use std::ops::Range;

use dohle_base::disk::log_dir_storage::is_unreadable;
use dohle_base::disk::storage::{File, read_exact_at};
use dohle_protocol::record_batch::{BatchHeader, CRC_COVERS_FROM, HEADER_BYTES};

/// Small enough to stay in the CPU cache between the copy and the CRC.
pub(crate) const CHUNK_BYTES: u32 = 128 << 10;
pub(super) const PAGE_BYTES: u32 = 4 << 10;

pub(crate) struct Window<'a> {
    file: Option<&'a dyn File>,
    /// Nothing is read at or beyond this position.
    end: u32,
    read_ahead: u32,
    buffer: Vec<u8>,
    buffered: Range<u32>,
    /// Pages that returned a read error.
    unreadable: Vec<Range<u32>>,
}

impl<'a> Window<'a> {
    /// `file` is `None` if it does not exist.
    pub fn new(file: Option<&'a dyn File>, end: u32, read_ahead: u32) -> io::Result<Self> {
        let len = file.map_or(Ok(0), File::len)?;
        Ok(Self {
            file,
            end: u32::try_from(len).unwrap_or(u32::MAX).min(end),
            read_ahead,
            buffer: Vec::new(),
            buffered: 0..0,
            unreadable: Vec::new(),
        })
    }

    /// Where the readable bytes end.
    pub fn end(&self) -> u32 {
        self.end
    }

    /// `None` if one of the bytes is missing or unreadable.
    pub fn bytes(&mut self, position: u32, len: u32) -> io::Result<Option<&[u8]>> {
        let Some(end) = position.checked_add(len).filter(|end| *end <= self.end) else {
            return Ok(None);
        };
        if position < self.buffered.start || end > self.buffered.end {
            let ahead = position.saturating_add(self.read_ahead).min(self.end);
            self.fill(position..end.max(ahead))?;
        }
        let overlaps = |page: &Range<u32>| page.start < end && position < page.end;
        if self.unreadable.iter().any(overlaps) {
            return Ok(None);
        }
        let from = (position - self.buffered.start) as usize;
        Ok(self.buffer.get(from..from + len as usize))
    }

    fn fill(&mut self, range: Range<u32>) -> io::Result<()> {
        self.buffered = 0..0;
        self.unreadable.clear();
        if self.buffer.len() < range.len() {
            self.buffer.resize(range.len(), 0);
        }
        if !self.read(range.start, range.clone())? {
            let mut at = range.start;
            while at < range.end {
                let page = at..(at - at % PAGE_BYTES)
                    .saturating_add(PAGE_BYTES)
                    .min(range.end);
                at = page.end;
                if !self.read(range.start, page.clone())? {
                    self.unreadable.push(page);
                }
            }
        }
        self.buffered = range;
        Ok(())
    }

    /// Reads into the buffer, which begins at `origin`. Returns false if the disk does not deliver the bytes.
    fn read(&mut self, origin: u32, range: Range<u32>) -> io::Result<bool> {
        let from = (range.start - origin) as usize;
        let (Some(file), Some(into)) = (self.file, self.buffer.get_mut(from..from + range.len()))
        else {
            return Ok(false);
        };
        match read_exact_at(file, into, u64::from(range.start)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
            Err(error) if is_unreadable(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// `None` if there is no well-formed header.
    pub fn header(&mut self, position: u32) -> io::Result<Option<BatchHeader>> {
        let bytes = self.bytes(position, HEADER_BYTES as u32)?;
        Ok(bytes.and_then(|bytes| BatchHeader::parse(bytes).ok()))
    }

    /// Whether the batch at `position` is complete and matches its CRC.
    pub(crate) fn has_valid_crc(
        &mut self,
        position: u32,
        header: &BatchHeader,
    ) -> io::Result<bool> {
        let end = u64::from(position) + header.size_in_bytes() as u64;
        let Some(end) = u32::try_from(end).ok().filter(|end| *end <= self.end) else {
            return Ok(false);
        };
        let (mut at, mut crc) = (position + CRC_COVERS_FROM as u32, 0);
        while at < end {
            // Consume the buffer first, so that no byte is copied twice.
            let len = match self.buffered.contains(&at) {
                true => self.buffered.end - at,
                false => CHUNK_BYTES,
            };
            let len = len.min(end - at);
            let Some(bytes) = self.bytes(at, len)? else {
                return Ok(false);
            };
            crc = crc32c::crc32c_append(crc, bytes);
            at += len;
        }
        Ok(crc == header.crc)
    }
}
