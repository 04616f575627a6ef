//! How a record identifies its schema, in Confluent's wire format.

pub const KEY_HEADER: &str = "__key_schema_id";
pub const VALUE_HEADER: &str = "__value_schema_id";

const MAGIC_ID: u8 = 0;
const MAGIC_GUID: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaId {
    Id(i32),
    Guid([u8; 16]),
}

/// A key or value, split into its schema id and the arguments of `Schema::decode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Framed<'a> {
    pub id: SchemaId,
    pub payload: &'a [u8],
    /// The rest of the header, if the id came from a header.
    pub message_indexes: Option<&'a [u8]>,
}

/// `header` is the record's last [`KEY_HEADER`] or [`VALUE_HEADER`]. It takes precedence over a prefix in `data`.
#[inline]
pub fn parse<'a>(data: &'a [u8], header: Option<&'a [u8]>) -> Option<Framed<'a>> {
    let (id, rest) = split_id(header.unwrap_or(data))?;
    Some(Framed {
        id,
        payload: if header.is_some() { data } else { rest },
        message_indexes: header.map(|_| rest),
    })
}

#[inline]
fn split_id(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    match bytes.split_first()? {
        (&MAGIC_ID, rest) => rest
            .split_first_chunk()
            .map(|(id, rest)| (SchemaId::Id(i32::from_be_bytes(*id)), rest)),
        (&MAGIC_GUID, rest) => rest
            .split_first_chunk()
            .map(|(guid, rest)| (SchemaId::Guid(*guid), rest)),
        _ => None,
    }
}

/// Prefixes the result of `Schema::encode` with the schema id.
pub fn frame(id: i32, payload: &[u8]) -> Vec<u8> {
    [&[MAGIC_ID][..], &id.to_be_bytes(), payload].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_split_from_the_payload() {
        let data = frame(7, b"abc");
        let framed = parse(&data, None).unwrap();
        assert_eq!((framed.id, framed.payload), (SchemaId::Id(7), &b"abc"[..]));
        assert_eq!(parse(&data[..4], None), None);
        assert_eq!(parse(b"plain text", None), None);
    }

    #[test]
    fn a_header_takes_precedence_and_carries_the_message_indexes() {
        let (data, header) = (frame(7, b"abc"), [&[1][..], &[9; 16], &[0]].concat());
        let expected = Framed {
            id: SchemaId::Guid([9; 16]),
            payload: &data,
            message_indexes: Some(&[0]),
        };
        assert_eq!(parse(&data, Some(&header)), Some(expected));
    }
}
