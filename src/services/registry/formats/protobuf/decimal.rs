//! Converts between text and `confluent.type.Decimal`, which is a big-endian two's complement integer and a scale.

/// The size limit for a decimal, because the conversion takes quadratic time. Larger values are shown as ordinary messages.
const MAX_BYTES: usize = 128;
const MAX_DIGITS: usize = 3 * MAX_BYTES;

pub(super) struct Decimal {
    pub(super) unscaled: Vec<u8>,
    pub(super) precision: u32,
    pub(super) scale: i32,
}

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(u8::from(carry));
    }
}

pub(super) fn format(unscaled: &[u8], scale: i32) -> Option<String> {
    if unscaled.len() > MAX_BYTES {
        return None;
    }
    let mut magnitude = unscaled.to_vec();
    let is_negative = unscaled.first().is_some_and(|first| *first >= 0x80);
    if is_negative {
        negate(&mut magnitude);
    }
    let mut reversed = Vec::new();
    while reversed.is_empty() || magnitude.iter().any(|byte| *byte != 0) {
        let mut remainder = 0;
        for byte in &mut magnitude {
            let value = remainder * 256 + u32::from(*byte);
            (*byte, remainder) = ((value / 10) as u8, value % 10);
        }
        reversed.push(char::from_digit(remainder, 10)?);
    }
    let mut exponent = String::new();
    match usize::try_from(scale) {
        Ok(0) => {}
        Ok(places @ 1..MAX_DIGITS) => {
            reversed.resize(reversed.len().max(places + 1), '0');
            reversed.insert(places, '.');
        }
        _ => exponent = format!("E{:+}", -i64::from(scale)),
    }
    reversed.extend(is_negative.then_some('-'));
    Some(reversed.iter().rev().collect::<String>() + &exponent)
}

pub(super) fn parse(text: &str) -> Option<Decimal> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = mantissa.strip_prefix('-').unwrap_or(mantissa);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits = format!("{whole}{fraction}");
    if !(1..=MAX_DIGITS).contains(&digits.len()) {
        return None;
    }
    let mut bytes = vec![0; digits.len() / 2 + 1];
    for digit in digits.chars() {
        let mut carry = digit.to_digit(10)?;
        for byte in bytes.iter_mut().rev() {
            let value = u32::from(*byte) * 10 + carry;
            (*byte, carry) = (value as u8, value >> 8);
        }
    }
    if mantissa.starts_with('-') {
        negate(&mut bytes);
    }
    let mut shortest = bytes.as_slice();
    while let [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..] = shortest {
        shortest = shortest.get(1..)?;
    }
    let scale = i64::try_from(fraction.len())
        .ok()?
        .checked_sub(exponent.parse().ok()?)?;
    Some(Decimal {
        unscaled: shortest.to_vec(),
        precision: u32::try_from(digits.trim_start_matches('0').len().max(1)).ok()?,
        scale: i32::try_from(scale).ok()?,
    })
}
