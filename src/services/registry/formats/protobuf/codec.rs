//! Validates payloads, and converts them to and from JSON with `prost-reflect`.
//!
//! That library builds the whole value in memory, has no limit on work, and does not name the field in its errors. Every payload therefore first
//! passes through `Checker`, which does not copy it. Validation uses only `Checker`. Unknown fields are valid, because a producer may be newer than
//! the schema.

use std::collections::BTreeMap;

use prost_reflect::bytes::Bytes;
use prost_reflect::prost::encoding::WireType;
use prost_reflect::{
    DescriptorPool, DynamicMessage, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor,
};

use super::binary::{Raw, read_field, read_value};
use super::types::Types;
use super::{deterministic, from_json, to_descriptor, to_json};
use crate::ValueError;
use crate::limits::{MAX_DECODED_BYTES, MAX_DEPTH, MAX_STEPS};
use crate::tree_claim;

/// The number of declarations whose scan counts as one step.
const SCANNED_PER_STEP: usize = 32;
/// The measured memory of a field in a `DynamicMessage`, and of an item of a packed list.
const FIELD_BYTES: usize = 400;
const ITEM_BYTES: usize = 100;

#[derive(Debug)]
pub(super) struct Codec {
    pool: DescriptorPool,
    /// The required fields of each message that has any.
    required: BTreeMap<String, Vec<FieldDescriptor>>,
}

impl Codec {
    pub(super) fn new(types: &Types) -> Result<Self, ValueError> {
        // The library's rules for proto3 names are stricter than those of current compilers.
        let compile = |is_relaxed| {
            DescriptorPool::decode(to_descriptor::for_codec(types, is_relaxed).as_slice())
        };
        let pool = compile(false)
            .or_else(|_| compile(true))
            .map_err(|cause| ValueError(format!("the schema does not compile: {cause}")))?;
        let mut required: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for message in pool.all_messages() {
            for field in message.fields().filter(FieldDescriptor::is_required) {
                required
                    .entry(message.full_name().to_owned())
                    .or_default()
                    .push(field);
            }
        }
        Ok(Self { pool, required })
    }

    fn message(&self, name: &str) -> Result<MessageDescriptor, ValueError> {
        let message = self.pool.get_message_by_name(name);
        message
            .ok_or_else(|| ValueError(format!("the schema does not define the message {name:?}")))
    }

    pub(super) fn validate(&self, name: &str, mut payload: &[u8]) -> Result<(), ValueError> {
        let mut checker = Checker {
            required: Some(&self.required),
            ..Checker::default()
        };
        checker.message(Some(&self.message(name)?), &mut payload, None, 1)
    }

    /// A missing required field is not an error here, so that the remaining fields can be shown.
    pub(super) fn decode(&self, name: &str, payload: &[u8]) -> Result<String, ValueError> {
        check_size(payload.len())?;
        let mut checker = Checker::default();
        let message = checker.decode(self.message(name)?, Bytes::copy_from_slice(payload), 1)?;
        to_json::write(&message, checker)
    }

    pub(super) fn encode(&self, name: &str, json: &str) -> Result<Vec<u8>, ValueError> {
        check_size(json.len())?;
        let payload = deterministic::encode(&from_json::read(&self.message(name)?, json)?)?;
        self.validate(name, &payload)?;
        Ok(payload)
    }
}

pub(super) fn check_size(bytes: usize) -> Result<(), ValueError> {
    check_limit(bytes, MAX_DECODED_BYTES, "bytes")
}

pub(super) fn check_depth(depth: usize) -> Result<(), ValueError> {
    check_limit(depth, MAX_DEPTH, "levels of nesting")
}

pub(super) fn check_steps(steps: usize) -> Result<(), ValueError> {
    check_limit(steps, MAX_STEPS, "fields and items")
}

fn check_limit(found: usize, limit: usize, unit: &str) -> Result<(), ValueError> {
    match found > limit {
        true => Err(ValueError(format!(
            "the value exceeds the limit of {limit} {unit}"
        ))),
        false => Ok(()),
    }
}

/// A field or an extension.
pub(super) enum Member {
    Field(FieldDescriptor),
    Extension(ExtensionDescriptor),
}

impl Member {
    pub(super) fn by_number(message: &MessageDescriptor, number: u32) -> Option<Self> {
        let field = message.get_field(number).map(Self::Field);
        field.or_else(|| message.get_extension(number).map(Self::Extension))
    }

    pub(super) fn full_name(&self) -> &str {
        match self {
            Self::Field(field) => field.full_name(),
            Self::Extension(extension) => extension.full_name(),
        }
    }

    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Field(field) => field.kind(),
            Self::Extension(extension) => extension.kind(),
        }
    }

    pub(super) fn is_list(&self) -> bool {
        match self {
            Self::Field(field) => field.is_list(),
            Self::Extension(extension) => extension.is_list(),
        }
    }

    pub(super) fn is_map(&self) -> bool {
        match self {
            Self::Field(field) => field.is_map(),
            Self::Extension(extension) => extension.is_map(),
        }
    }

    fn is_group(&self) -> bool {
        match self {
            Self::Field(field) => field.is_group(),
            Self::Extension(extension) => extension.is_group(),
        }
    }

    pub(super) fn error(&self, cause: &str) -> ValueError {
        ValueError(format!("the field '{}' {cause}", self.full_name()))
    }
}

#[derive(Default)]
pub(super) struct Checker<'a> {
    required: Option<&'a BTreeMap<String, Vec<FieldDescriptor>>>,
    steps: usize,
    /// The steps that were items of packed lists.
    packed_items: usize,
}

impl Checker<'_> {
    pub(super) fn decode(
        &mut self,
        descriptor: MessageDescriptor,
        payload: Bytes,
        depth: usize,
    ) -> Result<DynamicMessage, ValueError> {
        self.message(Some(&descriptor), &mut payload.as_ref(), None, depth)?;
        let fields = self.steps - self.packed_items;
        tree_claim::claim(fields * FIELD_BYTES + self.packed_items * ITEM_BYTES)?;
        DynamicMessage::decode(descriptor, payload).map_err(|cause| ValueError(cause.to_string()))
    }

    fn step(&mut self, count: usize) -> Result<(), ValueError> {
        self.steps += count;
        check_steps(self.steps)
    }

    /// Reads to the end of `rest`, or to the end of the group with the given number. An unknown group has no descriptor.
    fn message(
        &mut self,
        descriptor: Option<&MessageDescriptor>,
        rest: &mut &[u8],
        group: Option<u32>,
        depth: usize,
    ) -> Result<(), ValueError> {
        check_depth(depth)?;
        let name = descriptor.map_or("unknown group", MessageDescriptor::full_name);
        let malformed = || {
            ValueError(format!(
                "the message '{name}' is truncated or is not Protobuf"
            ))
        };
        let required = self.required.and_then(|required| required.get(name));
        let mut present = Vec::new();
        while group.is_some() || !rest.is_empty() {
            let (number, value) = read_field(rest).ok_or_else(malformed)?;
            present.extend(required.map(|_| number));
            let member = descriptor.and_then(|message| Member::by_number(message, number));
            // The library scans all fields of a oneof, and all extensions of a message.
            let scanned = match &member {
                Some(Member::Field(field)) => {
                    field.containing_oneof().map(|oneof| oneof.fields().len())
                }
                _ => descriptor.map(|message| message.extensions().len()),
            };
            self.step(1 + scanned.unwrap_or(0) / SCANNED_PER_STEP)?;
            match (member, value) {
                (_, Raw::EndGroup) if group == Some(number) => break,
                (_, Raw::EndGroup) => return Err(malformed()),
                (None, Raw::StartGroup) => self.message(None, rest, Some(number), depth + 1)?,
                (None, _) => {}
                (Some(member), Raw::StartGroup) if member.is_group() => {
                    self.message(member.kind().as_message(), rest, Some(number), depth + 1)?;
                }
                (Some(member), _) => self.value(&member, value, depth)?,
            }
        }
        present.sort_unstable();
        match required
            .into_iter()
            .flatten()
            .find(|field| present.binary_search(&field.number()).is_err())
        {
            Some(field) => Err(ValueError(format!(
                "the required field '{}' is missing",
                field.full_name()
            ))),
            None => Ok(()),
        }
    }

    fn value(&mut self, member: &Member, value: Raw<'_>, depth: usize) -> Result<(), ValueError> {
        let kind = member.kind();
        let wire_type = kind.wire_type();
        match (value, wire_type) {
            (Raw::Varint(_), WireType::Varint)
            | (Raw::Fixed32(_), WireType::ThirtyTwoBit)
            | (Raw::Fixed64(_), WireType::SixtyFourBit) => Ok(()),
            (Raw::Bytes(mut bytes), WireType::LengthDelimited) if !member.is_group() => {
                match kind {
                    Kind::Message(nested) => {
                        self.message(Some(&nested), &mut bytes, None, depth + 1)
                    }
                    Kind::String if str::from_utf8(bytes).is_err() => {
                        Err(member.error("is not valid UTF-8"))
                    }
                    _ => Ok(()),
                }
            }
            (Raw::Bytes(mut packed), _) if member.is_list() && !member.is_group() => {
                while !packed.is_empty() {
                    self.step(1)?;
                    self.packed_items += 1;
                    read_value(wire_type, &mut packed)
                        .ok_or_else(|| member.error("has a truncated item"))?;
                }
                Ok(())
            }
            _ => Err(member.error("was written with another type")),
        }
    }
}
