//! Compares decimal numbers of any size exactly. A conversion to `f64` would make neighboring 64-bit ids equal.

use std::cmp::Ordering;

/// `sign * 0.digits * 10^exponent`, without leading or trailing zeros in `digits`.
struct Decimal {
    sign: i8,
    exponent: i64,
    digits: String,
}

impl Decimal {
    fn parse(text: &str) -> Option<Self> {
        let (sign, unsigned) = match text.strip_prefix('-') {
            Some(unsigned) => (-1, unsigned),
            None => (1, text),
        };
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = format!("{whole}{fraction}");
        if whole.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let significant = all.trim_start_matches('0');
        let shift = i64::try_from(significant.len()).ok()? - i64::try_from(fraction.len()).ok()?;
        Some(Self {
            sign: if significant.is_empty() { 0 } else { sign },
            exponent: exponent.parse::<i64>().ok()?.checked_add(shift)?,
            digits: significant.trim_end_matches('0').to_owned(),
        })
    }
}

pub(super) fn is_number(text: &str) -> bool {
    Decimal::parse(text).is_some()
}

/// Returns `None` unless both texts are numbers.
pub(super) fn compare(left: &str, right: &str) -> Option<Ordering> {
    let (left, right) = (Decimal::parse(left)?, Decimal::parse(right)?);
    let magnitude = (left.exponent, &left.digits).cmp(&(right.exponent, &right.digits));
    Some(left.sign.cmp(&right.sign).then(match left.sign {
        0 => Ordering::Equal,
        1 => magnitude,
        _ => magnitude.reverse(),
    }))
}
