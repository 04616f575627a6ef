//! ASN.1 elements and length-prefixed fields, for key stores, certificate names and Kerberos.
//!
//! `asn1-rs` parses and encodes the elements. Unlike the `der` crate, it accepts the non-minimal lengths that BER encoders write.

use x509_parser::asn1_rs::{Any, FromBer as _, FromDer as _, Length, ToDer as _};

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("the data is truncated")]
    Truncated,
    #[error("invalid DER length")]
    InvalidLength,
}

/// Encodes a DER element.
pub fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut encoded = vec![tag];
    // Writing to a vector cannot fail.
    let _ = Length::Definite(content.len()).write_der(&mut encoded);
    encoded.extend_from_slice(content);
    encoded
}

/// Splits off the first element, which must have a definite length. Returns its first tag byte, its content and the remaining bytes.
pub(crate) fn split(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (rest, element) = Any::from_der(bytes).ok()?;
    Some((*bytes.first()?, element.data, rest))
}

/// The remaining input.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], ReadError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(ReadError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn number(&mut self, bytes: usize) -> Result<usize, ReadError> {
        let taken = self.take(bytes)?.iter();
        Ok(taken.fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// Reads a field with a length prefix of `bytes` bytes.
    pub fn field(&mut self, bytes: usize) -> Result<&'a [u8], ReadError> {
        let len = self.number(bytes)?;
        self.take(len)
    }

    /// Reads the next DER or BER element, including its tag and length.
    pub fn element(&mut self) -> Result<&'a [u8], ReadError> {
        let before = self.0;
        self.der()?;
        let len = before.len() - self.0.len();
        before.get(..len).ok_or(ReadError::Truncated)
    }

    /// Reads the content of the next DER or BER element.
    pub fn der(&mut self) -> Result<&'a [u8], ReadError> {
        let (rest, element) =
            Any::from_ber(self.0).map_err(|error| match error.is_incomplete() {
                true => ReadError::Truncated,
                false => ReadError::InvalidLength,
            })?;
        self.0 = rest;
        Ok(element.data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_lengths_are_minimal() {
        assert_eq!(element(4, &[]), [4, 0]);
        assert!(element(4, &[7; 127]).starts_with(&[4, 127, 7]));
        assert!(element(4, &[7; 128]).starts_with(&[4, 0x81, 128, 7]));
        assert!(element(4, &[7; 256]).starts_with(&[4, 0x82, 1, 0, 7]));
    }

    #[test]
    fn ber_lengths_are_accepted() {
        let (padded, indefinite) = ([0x30, 0x84, 0, 0, 0, 2, 5, 0], [0x30, 0x80, 5, 0, 0, 0]);
        assert_eq!(split(&padded).unwrap().1, [5, 0]);
        assert_eq!(Reader(&padded).der().unwrap(), [5, 0]);
        assert_eq!(Reader(&indefinite).der().unwrap(), [5, 0]);
        assert_eq!(
            Reader(&padded[..7]).der().unwrap_err(),
            ReadError::Truncated
        );
    }
}
