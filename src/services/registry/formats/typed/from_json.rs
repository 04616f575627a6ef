//! Decodes JSON according to a shape. Only types are checked, and a missing property is null.
//!
//! Validators do not enforce `format`, so a valid record can have any string as a time. Such a time is null, and its property is kept as undeclared.

use std::borrow::{Borrow, Cow};
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::logical::MAX_DECIMAL_BYTES;
use super::{Budget, Decoded, Kind, Logical, Member, Mismatch, Origin, Value};
use crate::json::{Decimal, excerpt, parse_integer, quote};

pub(super) fn decode<'a>(kind: &Kind, payload: &'a [u8]) -> Result<Decoded<'a>, Mismatch> {
    let text = crate::json_schema::payload_text(payload).map_err(|error| error.0)?;
    let json = serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
    let mut reader = Reader::default();
    let value = reader.value(kind, json)?;
    if let Some(error) = reader.invalid_time {
        return Err(error);
    }
    Ok(Decoded {
        value,
        has_undeclared: reader.has_undeclared,
    })
}

/// A string that is borrowed unless it has escapes.
#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl Borrow<str> for Text<'_> {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl<'a> Text<'a> {
    fn into_value(self) -> Value<'a> {
        Value::Bytes(match self.0 {
            Cow::Borrowed(text) => text.as_bytes().into(),
            Cow::Owned(text) => text.into_bytes().into(),
        })
    }
}

type Object<'a> = BTreeMap<Text<'a>, &'a RawValue>;

#[derive(Default)]
struct Reader {
    budget: Budget,
    has_undeclared: bool,
    /// Set until an enclosing object has kept the text of the time.
    invalid_time: Option<Mismatch>,
}

impl Reader {
    fn value<'a>(&mut self, kind: &Kind, json: &'a RawValue) -> Result<Value<'a>, Mismatch> {
        let text = json.get();
        // Jackson writes numbers that are not finite as strings.
        let number = || text.trim_matches('"');
        Ok(match kind {
            _ if text == "null" => Value::Null,
            Kind::Null => return Err(expected("null", text)),
            Kind::Boolean => Value::Boolean(parse(text, "a boolean")?),
            Kind::Int => Value::Int(
                integer(text)?
                    .try_into()
                    .map_err(|_| expected("a 32-bit integer", text))?,
            ),
            Kind::Long => Value::Long(integer(text)?),
            Kind::Float => Value::Float(number().parse().map_err(|_| expected("a number", text))?),
            Kind::Double => {
                Value::Double(number().parse().map_err(|_| expected("a number", text))?)
            }
            Kind::String => string(text)?.into_value(),
            Kind::Binary => binary(text)?,
            Kind::Json => Value::Bytes(text.as_bytes().into()),
            Kind::Logical(Logical::Decimal { .. } | Logical::DecimalText { .. }) => {
                decimal(text).ok_or_else(|| expected("a decimal", text))?
            }
            Kind::Logical(logical) if text.starts_with('"') => self.time(*logical, text)?,
            Kind::Logical(_) => Value::Long(integer(text)?),
            Kind::Struct(members) | Kind::Union(members) => self.object(members, text)?,
            Kind::List(element) => {
                let items: Vec<&RawValue> = parse(text, "an array")?;
                self.budget.spend(items.len())?;
                let mut values = Vec::with_capacity(items.len());
                for (index, item) in items.into_iter().enumerate() {
                    values.push(
                        self.value(element, item)
                            .map_err(|error| error.in_item(index))?,
                    );
                }
                Value::List(values)
            }
            Kind::Map(_, element) => {
                let object: Object = parse(text, "an object")?;
                self.budget.spend(2 * object.len())?;
                let mut entries = Vec::with_capacity(object.len());
                for (key, item) in object {
                    let value = self
                        .value(element, item)
                        .map_err(|error| error.in_field(&key.0))?;
                    entries.push((key.into_value(), value));
                }
                Value::Map(entries)
            }
        })
    }

    fn time<'a>(&mut self, logical: Logical, text: &'a str) -> Result<Value<'a>, Mismatch> {
        let value = string(text)?.into_value();
        if let Err(error) = logical.convert(&value, &mut self.budget) {
            self.invalid_time = Some(error);
            return Ok(Value::Null);
        }
        Ok(value)
    }

    fn object<'a>(&mut self, members: &[Member], text: &'a str) -> Result<Value<'a>, Mismatch> {
        let mut object: Object = parse(text, "an object")?;
        self.budget.spend(members.len())?;
        let mut values = Vec::with_capacity(members.len());
        for member in members {
            values.push(
                if member.origin == Origin::Undeclared && !object.is_empty() {
                    self.has_undeclared = true;
                    let properties: Vec<_> = object
                        .iter()
                        .map(|(name, json)| format!("{}:{json}", quote(&name.0)))
                        .collect();
                    self.budget.text(format!("{{{}}}", properties.join(",")))?
                } else if let Some((name, json)) = object.remove_entry(member.name.as_str()) {
                    let value = self
                        .value(&member.kind, json)
                        .map_err(|error| error.in_field(&member.name))?;
                    if self.invalid_time.take().is_some() {
                        object.insert(name, json);
                    }
                    value
                } else {
                    Value::Null
                },
            );
        }
        Ok(Value::Struct(values))
    }
}

fn expected(expectation: &str, text: &str) -> Mismatch {
    format!("expected {expectation}, but found {}", excerpt(text, 40)).into()
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str, expectation: &str) -> Result<T, Mismatch> {
    serde_json::from_str(text).map_err(|_| expected(expectation, text))
}

fn string(text: &str) -> Result<Text<'_>, Mismatch> {
    parse(text, "a valid string")
}

fn binary(text: &str) -> Result<Value<'static>, Mismatch> {
    let bytes = STANDARD.decode(string(text)?.0.as_bytes());
    Ok(Value::Bytes(
        bytes.map_err(|_| expected("base64", text))?.into(),
    ))
}

fn integer(text: &str) -> Result<i64, Mismatch> {
    parse_integer(text).ok_or_else(|| expected("a 64-bit integer", text))
}

/// Connect writes a decimal as base64 or as a number, and Debezium also as an object with a scale.
fn decimal(text: &str) -> Option<Value<'static>> {
    let (scale, bytes) = match text.as_bytes().first()? {
        b'"' => return binary(text).ok(),
        b'{' => {
            let object: Object = serde_json::from_str(text).ok()?;
            (
                object.get("scale")?.get().parse().ok()?,
                binary(object.get("value")?.get()).ok()?,
            )
        }
        _ => {
            let number = Decimal::parse(text)
                .filter(|number| number.digits.len() <= 2 * MAX_DECIMAL_BYTES)?;
            (
                number.scale.try_into().ok()?,
                Value::Bytes(number.to_bytes()?.into()),
            )
        }
    };
    Some(Value::Struct(vec![Value::Int(scale), bytes]))
}
