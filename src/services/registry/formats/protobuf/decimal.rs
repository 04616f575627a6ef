//! Converts between text and `confluent.type.Decimal`, which is a big-endian two's complement integer and a scale.

use crate::json;

/// The size limit for a decimal, because the conversion takes quadratic time. Larger values are shown as ordinary messages.
const MAX_BYTES: usize = 128;
const MAX_DIGITS: usize = 3 * MAX_BYTES;

pub(super) struct Decimal {
    pub(super) unscaled: Vec<u8>,
    pub(super) precision: u32,
    pub(super) scale: i32,
}

pub(super) fn format(unscaled: &[u8], scale: i32) -> Option<String> {
    if unscaled.len() > MAX_BYTES {
        return None;
    }
    let text = |scale| json::Decimal::from_bytes(unscaled, scale).to_plain_text();
    Some(match usize::try_from(scale) {
        Ok(0..MAX_DIGITS) => text(scale),
        _ => format!("{}E{:+}", text(0), -i64::from(scale)),
    })
}

pub(super) fn parse(text: &str) -> Option<Decimal> {
    // The exponent of the lowest scale needs more than 32 bits, so it is parsed separately.
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
    let number = json::Decimal::parse(mantissa).filter(|_| digits <= MAX_DIGITS)?;
    let scale = number.scale.checked_sub(exponent.parse().ok()?)?;
    Some(Decimal {
        unscaled: number.to_bytes()?,
        precision: u32::try_from(number.digits.len()).ok()?,
        scale: i32::try_from(scale).ok()?,
    })
}
