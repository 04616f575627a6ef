//! Encodes a buffered column as a chunk of compressed pages. Every page starts with a new row.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use parquet::basic::{Compression, Encoding, Type as Physical, ZstdLevel};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::errors::Result;
use parquet::file::metadata::{ColumnChunkMetaData, ColumnChunkMetaDataBuilder};
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use zstd::bulk::Compressor;

use crate::columnar::buffer::{Buffer, Values, push_prefixed};

const ZSTD_LEVEL: i32 = 1;
const PAGE_BYTES: usize = 512 << 10;
const PAGE_LEVELS: usize = 20_000;
const MAX_DICTIONARY_VALUES: usize = 1024;
const MAX_DICTIONARY_BYTES: usize = 128 << 10;

/// Exists only while a row group is written, because the compressor is large.
pub(crate) struct ChunkEncoder<'a> {
    output: &'a mut Vec<u8>,
    compressor: Compressor<'static>,
    page: Vec<u8>,
}

impl<'a> ChunkEncoder<'a> {
    pub fn new(output: &'a mut Vec<u8>) -> Result<Self> {
        let mut compressor = Compressor::new(ZSTD_LEVEL)?;
        compressor.include_checksum(true)?;
        Ok(Self {
            output,
            compressor,
            page: Vec::new(),
        })
    }

    pub fn write(&mut self, buffer: &Buffer) -> Result<ColumnChunkMetaDataBuilder> {
        let start = self.output.len() as i64;
        let dictionary = Dictionary::of(buffer);
        let mut encoding = Encoding::PLAIN;
        let mut uncompressed_bytes = 0;
        if let Some(dictionary) = &dictionary {
            encoding = Encoding::PLAIN_DICTIONARY;
            self.page.extend_from_slice(&dictionary.plain);
            uncompressed_bytes += self.write_page(&|buf| Page::DictionaryPage {
                buf,
                num_values: dictionary.values.into(),
                encoding,
                is_sorted: false,
            })?;
        }
        let data_start = self.output.len() as i64;
        let mut values = buffer.values();
        let mut span = Span::default();
        while span.levels.end < buffer.definitions.len() {
            span = span.following(buffer, &mut values);
            span.encode(buffer, dictionary.as_ref(), &mut self.page);
            uncompressed_bytes += self.write_page(&|buf| Page::DataPage {
                buf,
                num_values: span.levels.len() as u32,
                encoding,
                def_level_encoding: Encoding::RLE,
                rep_level_encoding: Encoding::RLE,
                statistics: None,
            })?;
        }
        Ok(ColumnChunkMetaData::builder(buffer.column.clone())
            .set_compression(Compression::ZSTD(ZstdLevel::try_new(ZSTD_LEVEL)?))
            .set_encodings(vec![encoding, Encoding::RLE])
            .set_num_values(buffer.definitions.len() as i64)
            .set_dictionary_page_offset(dictionary.map(|_| start))
            .set_data_page_offset(data_start)
            .set_total_compressed_size(self.output.len() as i64 - start)
            .set_total_uncompressed_size(uncompressed_bytes as i64))
    }

    /// Returns the uncompressed size, including the header.
    fn write_page(&mut self, describe: &dyn Fn(Bytes) -> Page) -> Result<usize> {
        let page = describe(self.compressor.compress(&self.page)?.into());
        let page = CompressedPage::new(page, self.page.len());
        self.page.clear();
        let mut sink = TrackedWrite::new(&mut *self.output);
        let written = SerializedPageWriter::new(&mut sink).write_page(page)?;
        sink.into_inner()?;
        Ok(written.uncompressed_size)
    }
}

/// The part of a buffer that becomes one page.
#[derive(Default)]
struct Span<'a> {
    levels: Range<usize>,
    values: Range<usize>,
    plain: &'a [u8],
}

impl<'a> Span<'a> {
    fn following(&self, buffer: &Buffer, source: &mut Values<'a>) -> Self {
        let mut levels = self.levels.end..self.levels.end;
        let mut values = self.values.end..self.values.end;
        let present = buffer.column.max_def_level() as u8;
        let start = source.remaining;
        while let Some(definition) = buffer.definitions.get(levels.end) {
            let is_full =
                levels.len() >= PAGE_LEVELS || start.len() - source.remaining.len() >= PAGE_BYTES;
            if is_full && matches!(buffer.repetitions.get(levels.end), None | Some(0)) {
                break;
            }
            levels.end += 1;
            if *definition == present {
                source.next();
                values.end += 1;
            }
        }
        let (plain, _) = start.split_at(start.len() - source.remaining.len());
        Self {
            levels,
            values,
            plain,
        }
    }

    fn encode(&self, buffer: &Buffer, dictionary: Option<&Dictionary>, page: &mut Vec<u8>) {
        let column = &buffer.column;
        for (levels, max) in [
            (&buffer.repetitions, column.max_rep_level()),
            (&buffer.definitions, column.max_def_level()),
        ] {
            if max > 0 {
                let levels = levels.get(self.levels.clone()).unwrap_or_default();
                let mut encoded = Vec::new();
                encode_runs(levels, bit_width(max as u16), &mut encoded);
                push_prefixed(page, &encoded);
            }
        }
        if let Some(dictionary) = dictionary {
            let bits = bit_width(dictionary.values - 1);
            page.push(bits as u8);
            let indexes = dictionary.indexes.get(self.values.clone());
            encode_runs(indexes.unwrap_or_default(), bits, page);
        } else if column.physical_type() == Physical::BOOLEAN {
            pack(self.plain, 1, page);
        } else {
            page.extend_from_slice(self.plain);
        }
    }
}

#[derive(Default)]
struct Dictionary {
    plain: Vec<u8>,
    values: u16,
    indexes: Vec<u16>,
}

impl Dictionary {
    /// `None` unless the column has few distinct values, which repeat.
    fn of(buffer: &Buffer) -> Option<Self> {
        if buffer.column.physical_type() != Physical::BYTE_ARRAY {
            return None;
        }
        let mut dictionary = Self::default();
        let mut known = BTreeMap::new();
        for value in buffer.values() {
            let index = *known.entry(value).or_insert(dictionary.values);
            if index == dictionary.values {
                if known.len() > MAX_DICTIONARY_VALUES
                    || dictionary.plain.len() + value.len() > MAX_DICTIONARY_BYTES
                {
                    return None;
                }
                push_prefixed(&mut dictionary.plain, value);
                dictionary.values += 1;
            }
            dictionary.indexes.push(index);
        }
        (known.len() * 4 < dictionary.indexes.len()).then_some(dictionary)
    }
}

fn bit_width(max: u16) -> usize {
    max.max(1).ilog2() as usize + 1
}

/// Parquet's hybrid of run-length encoding and bit packing. Only the last packed group can be incomplete.
fn encode_runs<T: Copy + Eq + Into<u16>>(mut numbers: &[T], bits: usize, output: &mut Vec<u8>) {
    let varies = |group: &&[T]| group.iter().any(|number| Some(number) != group.first());
    while let Some(&first) = numbers.first() {
        // With up to 63 groups, the header is one byte.
        let groups = numbers.chunks(8).take(63).take_while(varies).count();
        if groups > 0 {
            let (packed, remaining) = numbers.split_at(numbers.len().min(groups * 8));
            output.push(groups as u8 * 2 + 1);
            pack(packed, bits, output);
            numbers = remaining;
            continue;
        }
        let count = numbers.iter().take_while(|next| **next == first).count();
        let mut header = count * 2;
        while header >= 0x80 {
            output.push(header as u8 | 0x80);
            header >>= 7;
        }
        output.push(header as u8);
        output.extend(first.into().to_le_bytes().iter().take(bits.div_ceil(8)));
        numbers = numbers.split_at(count).1;
    }
}

fn pack<T: Copy + Into<u16>>(numbers: &[T], bits: usize, output: &mut Vec<u8>) {
    for group in numbers.chunks(8) {
        let packed = group.iter().rfold(0, |packed: u128, &number| {
            (packed << bits) | u128::from(number.into())
        });
        output.extend(packed.to_le_bytes().iter().take(bits));
    }
}
