//! Protobuf's wire format without a schema, and the message indexes of Confluent's framing.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use prost_reflect::prost::encoding::{
    WireType, decode_key, decode_varint, encode_key, encode_varint,
};

use crate::limits::MAX_DEPTH;

#[derive(Debug, Clone, Copy)]
pub(super) enum Raw<'a> {
    Varint(u64),
    Fixed32(u32),
    Fixed64(u64),
    Bytes(&'a [u8]),
    StartGroup,
    EndGroup,
}

/// The next field's number and value. `None` if the field is truncated or malformed.
pub(super) fn read_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, Raw<'a>)> {
    let (number, wire_type) = decode_key(rest).ok()?;
    Some((number, read_value(wire_type, rest)?))
}

pub(super) fn read_value<'a>(wire_type: WireType, rest: &mut &'a [u8]) -> Option<Raw<'a>> {
    Some(match wire_type {
        WireType::Varint => Raw::Varint(decode_varint(rest).ok()?),
        WireType::ThirtyTwoBit => {
            Raw::Fixed32(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?))
        }
        WireType::SixtyFourBit => {
            Raw::Fixed64(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?))
        }
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(rest).ok()?).ok()?;
            Raw::Bytes(rest.split_off(..length)?)
        }
        WireType::StartGroup => Raw::StartGroup,
        WireType::EndGroup => Raw::EndGroup,
    })
}

/// An encoded message.
#[derive(Debug, Default)]
pub(super) struct Buffer(pub(super) Vec<u8>);

impl Buffer {
    pub(super) fn raw(&mut self, number: u32, value: Raw<'_>) {
        let wire_type = match value {
            Raw::Varint(_) => WireType::Varint,
            Raw::Fixed32(_) => WireType::ThirtyTwoBit,
            Raw::Fixed64(_) => WireType::SixtyFourBit,
            Raw::Bytes(_) => WireType::LengthDelimited,
            Raw::StartGroup => WireType::StartGroup,
            Raw::EndGroup => WireType::EndGroup,
        };
        encode_key(number, wire_type, &mut self.0);
        match value {
            Raw::Varint(value) => encode_varint(value, &mut self.0),
            Raw::Fixed32(value) => self.0.extend(value.to_le_bytes()),
            Raw::Fixed64(value) => self.0.extend(value.to_le_bytes()),
            Raw::Bytes(bytes) => {
                encode_varint(bytes.len() as u64, &mut self.0);
                self.0.extend(bytes);
            }
            Raw::StartGroup | Raw::EndGroup => {}
        }
    }

    pub(super) fn int(&mut self, number: u32, value: i32) {
        self.raw(number, Raw::Varint(i64::from(value).cast_unsigned()));
    }

    pub(super) fn text(&mut self, number: u32, text: &str) {
        self.raw(number, Raw::Bytes(text.as_bytes()));
    }

    pub(super) fn message(&mut self, number: u32, message: &Self) {
        self.raw(number, Raw::Bytes(&message.0));
    }
}

/// Reads a count and that many indexes, all as zigzag varints. The count 0 stands for the first message.
pub(super) fn read_indexes(rest: &mut &[u8]) -> Option<Vec<usize>> {
    let mut next = || {
        let zigzag = decode_varint(rest).ok().filter(|zigzag| zigzag & 1 == 0)?;
        usize::try_from(zigzag >> 1).ok()
    };
    match next()? {
        0 => Some(vec![0]),
        count @ 1..=MAX_DEPTH => (0..count).map(|_| next()).collect(),
        _ => None,
    }
}

pub(super) fn write_indexes(indexes: &[usize]) -> Vec<u8> {
    if indexes == [0] {
        return vec![0];
    }
    let mut bytes = Vec::new();
    for number in [indexes.len()].iter().chain(indexes) {
        encode_varint((*number as u64) << 1, &mut bytes);
    }
    bytes
}

/// Accepts both alphabets, with or without padding.
pub(super) fn from_base64(text: &str) -> Option<Vec<u8>> {
    let text = text.trim_end_matches('=');
    let bytes = STANDARD_NO_PAD.decode(text);
    bytes.or_else(|_| URL_SAFE_NO_PAD.decode(text)).ok()
}
