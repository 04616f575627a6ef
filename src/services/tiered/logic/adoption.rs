//! Adopts the remote tier that Kafka wrote with Aiven's plugin. Kafka's objects stay where they are; dohle writes only a segment table for each of them.
//!
//! `remote_metadata` replays `__remote_log_metadata`, `selection` chooses a partition's segments, and `manifest` and `indexes` turn the plugin's
//! description of a segment into a table. `source` reads the batches, and `inventory` deletes Kafka's objects when the operator allows it.

pub mod indexes;
pub mod inventory;
pub mod manifest;
pub mod remote_metadata;
pub mod selection;
pub mod source;

#[cfg(test)]
mod tests;

/// Reads big-endian fields. Every method returns `None` if the input is too short.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn i32(&mut self) -> Option<i32> {
        self.array().map(i32::from_be_bytes)
    }

    fn i64(&mut self) -> Option<i64> {
        self.array().map(i64::from_be_bytes)
    }

    fn varint(&mut self) -> Option<u32> {
        let (value, size) = dohle_protocol::varint::read_u32(self.0)?;
        self.take(size).map(|_| value)
    }

    /// Compact bytes or a compact string. Null is returned as empty.
    fn compact(&mut self) -> Option<&'a [u8]> {
        let length = self.varint()?.saturating_sub(1);
        self.take(length as usize)
    }

    fn text(&mut self) -> Option<String> {
        String::from_utf8(self.compact()?.to_vec()).ok()
    }

    fn tags(&mut self) -> Option<Vec<(u32, Fields<'a>)>> {
        let mut tags = Vec::new();
        for _ in 0..self.varint()? {
            let (tag, size) = (self.varint()?, self.varint()?);
            tags.push((tag, Fields(self.take(size as usize)?)));
        }
        Some(tags)
    }
}
