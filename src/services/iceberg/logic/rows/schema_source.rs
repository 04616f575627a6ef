//! The first stage of a conversion: finds where the schema of a key or value is.

use dohle_registry_formats::wire::{self, Framed};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::rows::SchemaId;

#[derive(Clone, Copy)]
pub(crate) enum SchemaSource<'a> {
    /// An id in the prefix or in a header.
    Id(Framed<'a>),
    /// The two members that Connect's `JsonConverter` writes.
    Embedded { schema: &'a str, payload: &'a [u8] },
    /// The subject's latest version, for data that names no schema.
    Latest { id: SchemaId, payload: &'a [u8] },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wrapper<'a> {
    #[serde(borrow)]
    schema: &'a RawValue,
    payload: &'a RawValue,
}

/// Whether the value is a tombstone that Connect's `JsonConverter` has wrapped without a schema.
pub(crate) fn is_wrapped_null(data: &[u8]) -> bool {
    const MAX_BYTES: usize = 64;
    data.len() <= MAX_BYTES
        && data.trim_ascii_start().starts_with(b"{")
        && serde_json::from_slice::<Wrapper<'_>>(data)
            .is_ok_and(|wrapper| wrapper.schema.get() == "null" && wrapper.payload.get() == "null")
}

impl<'a> SchemaSource<'a> {
    pub(crate) fn id(data: &'a [u8], header: Option<&'a [u8]>) -> Option<Self> {
        wire::parse(data, header).map(Self::Id)
    }

    pub(crate) fn embedded(data: &'a [u8]) -> Option<Self> {
        data.trim_ascii_start().strip_prefix(b"{")?;
        let wrapper: Wrapper<'a> = serde_json::from_slice(data).ok()?;
        let (schema, payload) = (wrapper.schema.get(), wrapper.payload.get().as_bytes());
        schema
            .starts_with('{')
            .then_some(Self::Embedded { schema, payload })
    }

    pub(crate) fn describe(self) -> String {
        match self {
            Self::Id(framed) => format!("schema {}", describe(framed.id)),
            Self::Embedded { .. } => "its embedded schema".to_owned(),
            Self::Latest { id, .. } => format!("the subject's latest schema, {}", describe(id)),
        }
    }
}

pub(crate) fn describe(id: SchemaId) -> String {
    match id {
        SchemaId::Id(id) => format!("id {id}"),
        SchemaId::Guid(guid) => {
            let mut text = format!("{:032x}", u128::from_be_bytes(guid));
            for position in [20, 16, 12, 8] {
                text.insert(position, '-');
            }
            format!("GUID {text}")
        }
    }
}
