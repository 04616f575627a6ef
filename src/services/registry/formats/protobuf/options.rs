//! Normalizes options, so that the different spellings of a value give the same text.

use std::collections::BTreeMap;

use super::ast::{Constant, Setting};
use super::types::{Definition, Types};

/// Qualifies and sorts the names, turns `(a).b = 1` into `(a) = { b: 1 }`, and merges the parts of one option.
pub(super) fn normalize(options: &[Setting], types: &Types, scope: &str) -> Vec<Setting> {
    let mut by_name: BTreeMap<_, Vec<Constant>> = BTreeMap::new();
    for option in options {
        let extension = option
            .is_custom
            .then(|| types.resolve_extension(scope, &option.name));
        let (name, is_repeated) = match extension.flatten() {
            Some((name, symbol)) => (
                name,
                matches!(
                    symbol.definition,
                    Definition::Extension { is_repeated: true }
                ),
            ),
            None => (option.name.as_str(), false),
        };
        let values = by_name.entry((name, option.is_custom, is_repeated));
        values.or_default().push(nest(option));
    }
    let mut normalized = Vec::new();
    for ((name, is_custom, is_repeated), values) in by_name {
        let values = if is_repeated {
            values
        } else {
            merge_maps(values)
        };
        normalized.extend(values.into_iter().map(|value| Setting {
            is_custom,
            ..Setting::standard(name, normalize_value(value))
        }));
    }
    normalized
}

/// Wraps the option's value in one map for each part of its path.
pub(super) fn nest(option: &Setting) -> Constant {
    option
        .path
        .iter()
        .rev()
        .fold(option.value.clone(), |value, key| {
            Constant::Map(vec![(key.replace('(', "[").replace(')', "]"), value)])
        })
}

fn merge_maps(values: Vec<Constant>) -> Vec<Constant> {
    if !values.iter().all(|value| matches!(value, Constant::Map(_))) {
        return values;
    }
    let entries = values.into_iter().flat_map(|value| match value {
        Constant::Map(entries) => entries,
        _ => Vec::new(),
    });
    vec![Constant::Map(entries.collect())]
}

fn normalize_value(value: Constant) -> Constant {
    match value {
        Constant::Text(_) => value,
        Constant::Word(word) => Constant::Word(normalize_number(&word).unwrap_or(word)),
        Constant::List(items) => Constant::List(items.into_iter().map(normalize_value).collect()),
        Constant::Map(entries) => {
            let mut by_key: BTreeMap<String, Vec<Constant>> = BTreeMap::new();
            for (key, value) in entries {
                by_key.entry(key).or_default().push(value);
            }
            let mut normalized = Vec::new();
            for (key, values) in by_key {
                let items = merge_maps(values)
                    .into_iter()
                    .flat_map(Constant::into_items);
                let mut items: Vec<_> = items.map(normalize_value).collect();
                match items.len() {
                    0 | 1 => normalized.extend(items.pop().map(|item| (key, item))),
                    _ => normalized.push((key, Constant::List(items))),
                }
            }
            Constant::Map(normalized)
        }
    }
}

/// Writes numbers in decimal without trailing zeros, as Confluent's registry does. That registry also rounds to three decimals, which this function
/// does not, because rounding changes a default and gives different schemas one id.
pub(super) fn normalize_number(word: &str) -> Option<String> {
    let (sign, digits) = word
        .strip_prefix('-')
        .map_or(("", word), |digits| ("-", digits));
    if !digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let integer = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => Some((digits.get(2..)?, 16)),
        bytes if !bytes.iter().all(u8::is_ascii_digit) => None,
        [b'0', ..] => Some((digits, 8)),
        _ => Some((digits, 10)),
    };
    if let Some((digits, radix)) = integer {
        let number = i128::from_str_radix(&format!("{sign}{digits}"), radix).ok()?;
        return Some(number.to_string());
    }
    let number: f64 = word.trim_end_matches(['f', 'F']).parse().ok()?;
    if number == 0.0 || (1e-3..=f64::MAX).contains(&number.abs()) {
        return Some(number.to_string());
    }
    let scientific = format!("{number:E}");
    let (mantissa, exponent) = scientific.split_once('E')?;
    let fraction = if mantissa.contains('.') { "" } else { ".0" };
    Some(format!("{mantissa}{fraction}E{exponent}"))
}
