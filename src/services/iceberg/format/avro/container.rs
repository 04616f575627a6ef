//! Avro container files: the header, blocks and compression.

use std::io::{self, Read};

use bytes::Bytes;
use dohle_registry_formats::avro::Schema;
use dohle_registry_formats::avro::binary::{ReadError, Reader, Writer};

use super::record::Decoder;
use super::{Record, invalid};
use crate::{FormatError, Result};

const MAGIC: &[u8] = b"Obj\x01";
const SYNC_BYTES: usize = 16;
const TARGET_BLOCK_BYTES: usize = 64 << 10;
const MAX_SCHEMA_BYTES: usize = 128 << 10;
/// After decompression. Some engines write a whole manifest as one block.
const MAX_BLOCK_BYTES: usize = 128 << 20;
/// Limits on the estimated memory of decoded values. Java's manifests of 8 MiB need a few hundred MiB.
const MAX_RECORD_BYTES: usize = 32 << 20;
const MAX_FILE_BYTES: usize = 1 << 30;
const RECORD_OVERHEAD_BYTES: usize = 1024;

pub(crate) struct FileWriter {
    file: Writer,
    block: Writer,
    records: i64,
    sync: [u8; SYNC_BYTES],
}

impl FileWriter {
    pub fn new(schema: &serde_json::Value, metadata: &[(&str, String)]) -> Self {
        let mut header = vec![
            ("avro.schema", schema.to_string()),
            ("avro.codec", "deflate".to_owned()),
        ];
        header.extend_from_slice(metadata);
        let mut file = Writer(MAGIC.to_vec());
        file.array(header.iter(), |out, (key, value)| {
            out.string(key);
            out.string(value);
        });
        // A hash instead of random bytes keeps the output deterministic.
        let sync = murmur3::murmur3_x64_128_of_slice(&file.0, 0).to_le_bytes();
        file.0.extend(sync);
        Self {
            file,
            block: Writer::default(),
            records: 0,
            sync,
        }
    }

    /// Starts the next record.
    pub fn record(&mut self) -> &mut Writer {
        if self.block.0.len() >= TARGET_BLOCK_BYTES {
            self.flush();
        }
        self.records += 1;
        &mut self.block
    }

    pub fn finish(mut self) -> Bytes {
        if self.records > 0 {
            self.flush();
        }
        self.file.0.into()
    }

    #[expect(clippy::expect_used, reason = "the input and the output are in memory")]
    fn flush(&mut self) {
        let mut compressed = Vec::new();
        flate2::bufread::DeflateEncoder::new(
            self.block.0.as_slice(),
            flate2::Compression::default(),
        )
        .read_to_end(&mut compressed)
        .expect("compression succeeds");
        self.file.long(self.records);
        self.file.bytes(&compressed);
        self.file.0.extend(self.sync);
        self.block.0.clear();
        self.records = 0;
    }
}

/// Visits each record. Only one block and one record are decoded at a time.
pub(crate) fn read_file(
    file: &[u8],
    visit: &mut dyn FnMut(&Record<'_>) -> Result<()>,
) -> Result<()> {
    let rest = file
        .strip_prefix(MAGIC)
        .ok_or_else(|| invalid("not an Avro file"))?;
    let mut input = Reader(rest);
    let (mut schema, mut codec): (&[u8], &[u8]) = (b"", b"null");
    while let (count @ 1.., _) = input.block()? {
        for _ in 0..count {
            match (input.bytes()?, input.bytes()?) {
                (b"avro.schema", value) => schema = value,
                (b"avro.codec", value) => codec = value,
                _ => {}
            }
        }
    }
    if schema.len() > MAX_SCHEMA_BYTES {
        return Err(invalid("the Avro schema is too large"));
    }
    let layout =
        Schema::parse_layout(schema).ok_or_else(|| invalid("the Avro schema is invalid"))?;
    let sync = input.take(SYNC_BYTES)?;
    let mut used_bytes = 0;
    while !input.0.is_empty() {
        let (records, compressed) = (input.length()?, input.bytes()?);
        if input.take(SYNC_BYTES)? != sync {
            return Err(invalid("a block has the wrong sync marker"));
        }
        let block = decompress(codec, compressed)
            .map_err(|error| FormatError(format!("cannot decompress a block: {error}")))?;
        let mut rest = block.as_slice();
        for _ in 0..records {
            let mut decoder = Decoder {
                layout: &layout,
                data: Reader(rest),
                budget_bytes: MAX_RECORD_BYTES,
            };
            let node = decoder.value(layout.root, 0)?;
            rest = decoder.data.0;
            used_bytes += RECORD_OVERHEAD_BYTES + MAX_RECORD_BYTES - decoder.budget_bytes;
            if used_bytes > MAX_FILE_BYTES {
                return Err(invalid(
                    "the file is too large; rewrite the table's manifests",
                ));
            }
            visit(
                node.record()
                    .ok_or_else(|| invalid("the Avro schema is not a record"))?,
            )?;
        }
        if !rest.is_empty() {
            return Err(invalid("a block has trailing bytes"));
        }
    }
    Ok(())
}

fn decompress(codec: &[u8], block: &[u8]) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other("the block is too large");
    let reader: &mut dyn Read = match codec {
        b"null" => &mut { block },
        b"deflate" => &mut flate2::bufread::DeflateDecoder::new(block),
        b"zstandard" | b"zstd" => &mut zstd::Decoder::with_buffer(block)?,
        b"snappy" => {
            let (body, checksum) = block
                .split_last_chunk()
                .ok_or_else(|| io::Error::other(FormatError::from(ReadError::Truncated)))?;
            if snap::raw::decompress_len(body)? > MAX_BLOCK_BYTES {
                return Err(too_large());
            }
            let plain = snap::raw::Decoder::new().decompress_vec(body)?;
            let mut crc = flate2::Crc::new();
            crc.update(&plain);
            if crc.sum() != u32::from_be_bytes(*checksum) {
                return Err(io::Error::other("checksum mismatch"));
            }
            return Ok(plain);
        }
        other => {
            return Err(io::Error::other(format!(
                "unsupported codec {:.40}",
                String::from_utf8_lossy(other)
            )));
        }
    };
    let mut plain = Vec::new();
    if reader
        .take(MAX_BLOCK_BYTES as u64)
        .read_to_end(&mut plain)?
        == MAX_BLOCK_BYTES
    {
        return Err(too_large());
    }
    Ok(plain)
}
