//! Avro's binary encoding, for records and for Iceberg's manifests. Callers follow the schema, and limit depth and memory.

use crate::typed::{Mismatch, from_zigzag};

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("unexpected end of data")]
    Truncated,
    #[error("varint is too long")]
    LongVarint,
    #[error("negative length")]
    NegativeLength,
}

impl From<ReadError> for Mismatch {
    fn from(error: ReadError) -> Self {
        error.to_string().into()
    }
}

/// The unread bytes.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], ReadError> {
        self.0.split_off(..length).ok_or(ReadError::Truncated)
    }

    pub fn fixed<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        self.take(N)?.try_into().map_err(|_| ReadError::Truncated)
    }

    #[inline]
    pub fn long(&mut self) -> Result<i64, ReadError> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.fixed()?;
            if shift == 63 && byte > 1 {
                break;
            }
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(from_zigzag(zigzag));
            }
        }
        Err(ReadError::LongVarint)
    }

    pub fn length(&mut self) -> Result<usize, ReadError> {
        usize::try_from(self.long()?).map_err(|_| ReadError::NegativeLength)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], ReadError> {
        let length = self.length()?;
        self.take(length)
    }

    /// The item count of the next block of an array or a map, and the block's size if it declares one. The last block is empty.
    pub fn block(&mut self) -> Result<(u64, Option<usize>), ReadError> {
        let count = self.long()?;
        let size = (count < 0).then(|| self.length()).transpose()?;
        Ok((count.unsigned_abs(), size))
    }
}

#[derive(Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    pub fn long(&mut self, value: i64) {
        let mut rest = ((value << 1) ^ (value >> 63)) as u64;
        while rest >= 0x80 {
            self.0.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.0.push(rest as u8);
    }

    pub fn int(&mut self, value: i32) {
        self.long(value.into());
    }

    pub fn boolean(&mut self, value: bool) {
        self.0.push(value.into());
    }

    pub fn bytes(&mut self, value: &[u8]) {
        self.long(value.len() as i64);
        self.0.extend_from_slice(value);
    }

    pub fn string(&mut self, value: &str) {
        self.bytes(value.as_bytes());
    }

    pub fn optional<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.long(value.is_some().into());
        if let Some(value) = value {
            write(self, value);
        }
    }

    /// Starts the only block of an array or a map. A zero must follow its items.
    pub fn start_block(&mut self, count: usize) {
        if count > 0 {
            self.long(count as i64);
        }
    }

    pub fn array<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T),
    ) {
        self.start_block(items.len());
        for item in items {
            write(self, item);
        }
        self.long(0);
    }

    /// Writes null if there are no items.
    pub fn optional_array<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T),
    ) {
        self.optional((items.len() > 0).then_some(items), |out, items| {
            out.array(items, write)
        });
    }
}
