//! Parses the `.rsm-manifest` object of Aiven's plugin. The plugin compresses only the log, never the indexes.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::Fields;
use super::source::{Blocks, MAX_CHUNK_BYTES};
use dohle_protocol::compression::{Compression, decompress};

/// The plugin's limit for the decompressed list of chunk sizes.
const MAX_SIZES_BYTES: usize = 10 << 20;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error(
        "the segment is encrypted by Aiven's plugin (encryption.enabled), which dohle does not support; use dohle link instead"
    )]
    Encrypted,
    #[error(
        "the segment's chunks are larger than 256 MiB, which dohle does not support; use dohle link instead"
    )]
    ChunksTooLarge,
    #[error(
        "not a valid version 1 manifest of Aiven's plugin; restore the object, or use dohle link instead"
    )]
    Invalid,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// The size of the segment before compression.
    pub bytes: u64,
    /// `None` if the `.log` object is the unchanged segment.
    pub blocks: Option<Blocks>,
    /// Positions in the `.indexes` object.
    pub offset_index: Range<u64>,
    pub time_index: Range<u64>,
    pub transaction_index: Range<u64>,
}

fn number(object: &Value, name: &str) -> Option<u32> {
    object.get(name)?.as_u64()?.try_into().ok()
}

fn place(index: &Value) -> Option<Range<u64>> {
    let position = u64::from(number(index, "position")?);
    Some(position..position + u64::from(number(index, "size")?))
}

/// Decodes `count` sizes. All but the last are stored as differences from a base, in a fixed number of bytes.
fn decode_sizes(text: &str, count: u32) -> Option<Vec<u32>> {
    let compressed = STANDARD.decode(text).ok()?;
    let bytes = decompress(Compression::Zstd, &compressed, MAX_SIZES_BYTES).ok()?;
    let (mut fields, mut sizes) = (Fields(&bytes), Vec::new());
    fields.u32().filter(|stored| *stored == count)?;
    if count > 1 {
        let base = fields.u32()?;
        let width = fields.u8().filter(|width| (1..=4).contains(width))?;
        for _ in 1..count {
            let digits = fields.take(usize::from(width))?.iter();
            let difference = digits.fold(0, |sum: u32, byte| (sum << 8) | u32::from(*byte));
            sizes.push(base.checked_add(difference)?);
        }
    }
    if count > 0 {
        sizes.push(fields.u32()?);
    }
    Some(sizes)
}

fn parse_blocks(index: &Value, bytes: u32) -> Option<Blocks> {
    let block_bytes = number(index, "originalChunkSize").filter(|size| *size > 0)?;
    let count = bytes.div_ceil(block_bytes);
    let sizes = match index.get("type")?.as_str()? {
        "variable" => decode_sizes(index.get("transformedChunks")?.as_str()?, count)?,
        "fixed" if count as usize <= MAX_SIZES_BYTES => {
            let mut sizes = vec![number(index, "transformedChunkSize")?; count as usize];
            if let Some(last) = sizes.last_mut() {
                *last = number(index, "finalTransformedChunkSize")?;
            }
            sizes
        }
        _ => return None,
    };
    Some(Blocks { block_bytes, sizes })
}

impl Manifest {
    pub fn parse(bytes: &[u8]) -> Result<Self, ManifestError> {
        let json: Value = serde_json::from_slice(bytes).map_err(|_| ManifestError::Invalid)?;
        if json.get("encryption").is_some_and(|value| !value.is_null()) {
            return Err(ManifestError::Encrypted);
        }
        let manifest = Self::from_json(&json).ok_or(ManifestError::Invalid)?;
        let blocks = manifest.blocks.as_ref();
        let largest = blocks.map_or(0, |blocks| u64::from(blocks.block_bytes));
        match largest.min(manifest.bytes) > MAX_CHUNK_BYTES {
            true => Err(ManifestError::ChunksTooLarge),
            false => Ok(manifest),
        }
    }

    fn from_json(json: &Value) -> Option<Self> {
        json.get("version")?.as_str().filter(|text| *text == "1")?;
        let (chunks, indexes) = (json.get("chunkIndex")?, json.get("segmentIndexes")?);
        let bytes = number(chunks, "originalFileSize")?;
        Some(Self {
            bytes: u64::from(bytes),
            blocks: match json.get("compression")?.as_bool()? {
                true => Some(parse_blocks(chunks, bytes)?),
                false => None,
            },
            offset_index: place(indexes.get("offset")?)?,
            time_index: place(indexes.get("timestamp")?)?,
            transaction_index: match indexes.get("transaction") {
                None | Some(Value::Null) => 0..0,
                Some(index) => place(index)?,
            },
        })
    }

    /// The size of the `.log` object.
    pub fn stored_bytes(&self) -> u64 {
        let blocks = self.blocks.as_ref();
        blocks.map_or(self.bytes, |blocks| blocks.position(blocks.sizes.len()))
    }
}
