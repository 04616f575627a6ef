//! Reads the intact groups of a journal file, and distinguishes damage from the end of the file.
//!
//! A group is written only after its predecessor is durable. An invalid group is therefore an unfinished write if it is the last of its generation, and
//! damage otherwise. The search for a later group passes over producers' records, which could imitate one. It is safe because generations start at a
//! random number. A file whose generations count from 1 is read only up to the first invalid group.

use std::io;
use std::sync::Arc;

use super::journal::{CRC_FROM, GROUP_HEADER_BYTES, LENGTH_FROM, MAGIC, RANDOM_GENERATIONS};
use super::required_files::GroupId;
use dohle_base::disk::block_writer::BLOCK_BYTES;
use dohle_base::disk::log_dir_storage::is_unreadable;
use dohle_base::disk::storage::{File, read_exact_at};

type Header = [u8; GROUP_HEADER_BYTES];

pub(super) struct Group {
    pub generation: u64,
    pub number: u32,
    pub entries: u32,
    /// The position after the header.
    pub position: u64,
    pub bytes: Vec<u8>,
}

impl Group {
    pub fn id(&self) -> GroupId {
        GroupId {
            generation: self.generation,
            number: self.number,
        }
    }
}

pub(super) struct Groups {
    pub file: Arc<dyn File>,
    len: u64,
    position: u64,
    /// The generations that the next group may have.
    generations: Vec<u64>,
    accepts_any_generation: bool,
    next_number: u32,
    /// The number of invalid groups before the last intact one.
    pub skipped: u32,
    /// The first group is intact.
    pub has_start: bool,
}

impl Groups {
    pub fn new(file: Arc<dyn File>) -> io::Result<Self> {
        let mut groups = Self {
            len: file.len()?,
            file,
            position: 0,
            generations: Vec::new(),
            accepts_any_generation: false,
            next_number: 0,
            skipped: 0,
            has_start: false,
        };
        groups
            .generations
            .extend(groups.header_at(0)?.as_ref().map(generation_of));
        Ok(groups)
    }

    /// The generation in the file's first header, which is not verified.
    pub fn generation(&self) -> Option<u64> {
        self.generations.first().copied()
    }

    /// The group that the bytes at `position` claim to start, which is not verified.
    pub fn id_at(&self, position: u64) -> io::Result<Option<GroupId>> {
        Ok(self.header_at(position)?.map(|header| GroupId {
            generation: generation_of(&header),
            number: u32_at(&header, 20),
        }))
    }

    /// Supplies the other file's generation, in case this file's first header is damaged.
    pub fn expect_next_to(&mut self, other: u64) {
        self.generations
            .extend([other.wrapping_sub(1), other.wrapping_add(1)]);
    }

    pub fn next(&mut self) -> io::Result<Option<Group>> {
        let found = match self.group_at(self.position)? {
            Some(group) if group.number == self.next_number => Some(group),
            _ => self.search()?,
        };
        if let Some(group) = &found {
            self.has_start |= group.number == 0;
            self.skipped += group.number - self.next_number;
            self.next_number = group.number.saturating_add(1);
            self.generations = vec![group.generation];
            self.position = group.position + group.bytes.len() as u64;
        }
        Ok(found)
    }

    /// Whether a file from which `next` returned nothing has groups after its first. They cannot be replayed, because their generation is unconfirmed.
    pub fn has_later_groups(mut self) -> io::Result<bool> {
        (self.accepts_any_generation, self.next_number) = (true, 1);
        Ok(self.search()?.is_some())
    }

    fn search(&mut self) -> io::Result<Option<Group>> {
        self.generations
            .retain(|generation| *generation >= RANDOM_GENERATIONS.start);
        if self.generations.is_empty() && !self.accepts_any_generation {
            return Ok(None);
        }
        let magic = MAGIC.to_be_bytes();
        let mut buffer = [0; BLOCK_BYTES + 3];
        for start in (self.position..self.len).step_by(BLOCK_BYTES) {
            let len = buffer.len().min((self.len - start) as usize);
            let block = buffer.split_at_mut(len).0;
            if !self.read(block, start)? || !block.contains(&magic[0]) {
                continue;
            }
            for (position, _) in (start..)
                .zip(block.windows(4))
                .filter(|(_, bytes)| *bytes == magic)
            {
                if let Some(group) = self.group_at(position)? {
                    return Ok(Some(group));
                }
            }
        }
        Ok(None)
    }

    /// Returns false if the disk cannot read the bytes.
    fn read(&self, into: &mut [u8], position: u64) -> io::Result<bool> {
        match read_exact_at(&*self.file, into, position) {
            Err(error) if is_unreadable(&error) => Ok(false),
            read => read.map(|()| true),
        }
    }

    fn header_at(&self, position: u64) -> io::Result<Option<Header>> {
        let mut header = [0; GROUP_HEADER_BYTES];
        let is_read =
            position + GROUP_HEADER_BYTES as u64 <= self.len && self.read(&mut header, position)?;
        Ok(is_read.then_some(header))
    }

    /// The group at `start`, if it is intact and was written after the previous one.
    fn group_at(&self, start: u64) -> io::Result<Option<Group>> {
        let Some(header) = self.header_at(start)? else {
            return Ok(None);
        };
        let (generation, number) = (generation_of(&header), u32_at(&header, 20));
        let position = start + GROUP_HEADER_BYTES as u64;
        let end = start + LENGTH_FROM as u64 + u64::from(u32_at(&header, CRC_FROM));
        let is_expected = (self.accepts_any_generation || self.generations.contains(&generation))
            && number >= self.next_number;
        if u32_at(&header, 0) != MAGIC || !is_expected || !(position..=self.len).contains(&end) {
            return Ok(None);
        }
        let mut bytes = vec![0; (end - position) as usize];
        let crc = crc32c::crc32c(header.split_at(CRC_FROM).1);
        let is_intact = self.read(&mut bytes, position)?
            && crc32c::crc32c_append(crc, &bytes) == u32_at(&header, 4);
        Ok(is_intact.then_some(Group {
            generation,
            number,
            entries: u32_at(&header, 24),
            position,
            bytes,
        }))
    }
}

fn generation_of(header: &Header) -> u64 {
    u64::from(u32_at(header, 12)) << 32 | u64::from(u32_at(header, 16))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes
        .get(at..at + 4)
        .and_then(|bytes| bytes.try_into().ok())
        .map_or(0, u32::from_be_bytes)
}
