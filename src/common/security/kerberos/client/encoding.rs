//! The DER encoding of the parts that requests to the KDC and to a broker share (RFC 4120 sections 5.2 and 5.5.1).

use x509_parser::asn1_rs::Integer;
use x509_parser::time::ASN1Time;

use super::{Error, Inputs, TICKET_GRANTING_SERVICE, Ticket};
use crate::der::element;
use crate::kerberos::crypto::{Key, Usage};
use crate::kerberos::messages::{
    AP_REQUEST, AUTHENTICATOR, BIT_STRING, GENERAL_STRING, GENERALIZED_TIME, INTEGER, Name,
    OCTET_STRING, SEQUENCE, encode_key, sequence, small_integer,
};

pub(super) fn integer(value: u32) -> Vec<u8> {
    element(INTEGER, Integer::from_u32(value).as_ref())
}

pub(super) fn flags(bits: u32) -> Vec<u8> {
    let [a, b, c, d] = bits.to_be_bytes();
    element(BIT_STRING, &[0, a, b, c, d])
}

pub(super) fn text(text: &str) -> Vec<u8> {
    element(GENERAL_STRING, text.as_bytes())
}

pub(super) fn list(items: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    element(SEQUENCE, &items.into_iter().flatten().collect::<Vec<u8>>())
}

/// Encodes a name without its realm.
pub(super) fn name(name: &Name) -> Vec<u8> {
    const PRINCIPAL: u8 = 1;
    const SERVICE_INSTANCE: u8 = 2;
    const HOST_SERVICE: u8 = 3;
    let name_type = match name.components.as_slice() {
        [service, _] if service == TICKET_GRANTING_SERVICE => SERVICE_INSTANCE,
        [_, _] => HOST_SERVICE,
        _ => PRINCIPAL,
    };
    let components = list(name.components.iter().map(|component| text(component)));
    sequence(&[(0, small_integer(name_type)), (1, components)])
}

pub(super) fn time(seconds: i64) -> Result<Vec<u8>, Error> {
    let time = ASN1Time::from_timestamp(seconds)
        .map_err(|_| Error::Malformed)?
        .to_datetime();
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    let (hour, minute, second) = time.to_hms();
    let digits = format!("{year:04}{month:02}{day:02}{hour:02}{minute:02}{second:02}Z");
    Ok(element(GENERALIZED_TIME, digits.as_bytes()))
}

pub(super) fn encrypted(
    key: &Key,
    usage: Usage,
    plaintext: &[u8],
    inputs: &Inputs,
) -> Result<Vec<u8>, Error> {
    let ciphertext = key.encrypt(usage, &inputs.random.confounder, plaintext);
    Ok(sequence(&[
        (0, small_integer(key.encryption_type() as u8)),
        (
            2,
            element(OCTET_STRING, &ciphertext.ok_or(Error::Malformed)?),
        ),
    ]))
}

/// An AP-REQ, which proves that the client has a ticket's session key.
pub(super) struct Proof<'a> {
    pub(super) options: u32,
    pub(super) usage: Usage,
    pub(super) checksum_type: u32,
    pub(super) checksum: &'a [u8],
    /// The key and the first sequence number for later tokens.
    pub(super) context: Option<(&'a Key, u32)>,
}

impl Proof<'_> {
    pub(super) fn encode(&self, ticket: &Ticket, inputs: &Inputs) -> Result<Vec<u8>, Error> {
        let checksum = [
            (0, integer(self.checksum_type)),
            (1, element(OCTET_STRING, self.checksum)),
        ];
        let mut fields = vec![
            (0, small_integer(5)),
            (1, text(&ticket.client.realm)),
            (2, name(&ticket.client)),
            (3, sequence(&checksum)),
            (4, integer(inputs.microseconds)),
            (5, time(inputs.now)?),
        ];
        if let Some((subkey, number)) = self.context {
            fields.extend([(6, encode_key(subkey)), (7, integer(number))]);
        }
        let authenticator = element(AUTHENTICATOR, &sequence(&fields));
        let request = [
            (0, small_integer(5)),
            (1, small_integer(14)),
            (2, flags(self.options)),
            (3, ticket.encoded.clone()),
            (
                4,
                encrypted(&ticket.session_key, self.usage, &authenticator, inputs)?,
            ),
        ];
        Ok(element(AP_REQUEST, &sequence(&request)))
    }
}
