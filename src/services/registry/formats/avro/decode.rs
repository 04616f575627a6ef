//! Reads Avro's binary encoding, to print it as JSON or only to validate it. Validation does not allocate.

mod typed;

use std::fmt::{Debug, Write as _};

use super::binary::Reader;
use super::{Field, Mismatch, Schema, Shape, Type, TypeId, logical};
use crate::ValueError;
use crate::json::{self, separator};
use crate::limits::{MAX_DECODED_BYTES, MAX_DEPTH, MAX_STEPS};

pub(super) fn decode(schema: &Schema, payload: &[u8]) -> Result<String, ValueError> {
    Ok(read(schema, payload, Some(String::new()))?.unwrap_or_default())
}

pub(super) fn validate(schema: &Schema, payload: &[u8]) -> Result<(), ValueError> {
    read(schema, payload, None)?;
    Ok(())
}

fn read(schema: &Schema, payload: &[u8], out: Option<String>) -> Result<Option<String>, Mismatch> {
    let mut decoder = Decoder {
        schema,
        data: Reader(payload),
        steps: 0,
        out,
    };
    if schema.is_bare_bytes() {
        decoder.binary(schema.get(schema.root), payload.len())?;
    } else {
        decoder.value(schema.root, 0)?;
    }
    decoder.check_output(0)?;
    match decoder.data.0.len() {
        0 => Ok(decoder.out),
        count => Err(format!("trailing bytes after the value: {count}").into()),
    }
}

struct Decoder<'s, 'a> {
    schema: &'s Schema,
    data: Reader<'a>,
    steps: usize,
    /// Absent during validation.
    out: Option<String>,
}

impl<'a> Decoder<'_, 'a> {
    fn value(&mut self, id: TypeId, depth: usize) -> Result<(), Mismatch> {
        self.steps += 1;
        if self.steps > MAX_STEPS {
            return Err(format!("the value exceeds the limit of {MAX_STEPS} elements").into());
        }
        self.check_output(0)?;
        let read = self.schema.get(id);
        match &read.shape {
            Shape::Array(_) | Shape::Map(_) | Shape::Record { .. } if depth >= MAX_DEPTH => {
                Err(json::too_deep().into())
            }
            Shape::Array(items) => self.collection(*items, false, depth + 1),
            Shape::Map(values) => self.collection(*values, true, depth + 1),
            Shape::Record { fields, .. } => self.record(fields, depth + 1),
            Shape::Union(branches) => {
                let branch = self.choice(branches, "union")?;
                self.value(*branch, depth)
            }
            _ => self.scalar(read),
        }
    }

    fn scalar(&mut self, read: &Type) -> Result<(), Mismatch> {
        match &read.shape {
            Shape::Boolean => match self.data.fixed()? {
                [0] => self.push("false"),
                [1] => self.push("true"),
                [other] => return Err(format!("invalid boolean: {other}").into()),
            },
            Shape::Int | Shape::Long => {
                let value = self.data.long()?;
                if matches!(read.shape, Shape::Int) && i32::try_from(value).is_err() {
                    return Err(format!("{value} is out of range for an int").into());
                }
                if let Some(out) = &mut self.out {
                    match read
                        .logical
                        .and_then(|logical| logical.format_integer(value))
                    {
                        Some(text) => out.push_str(&text),
                        None => _ = write!(out, "{value}"),
                    }
                }
            }
            Shape::Float => {
                let value = f32::from_le_bytes(self.data.fixed()?);
                self.push_float(value.into(), &value);
            }
            Shape::Double => {
                let value = f64::from_le_bytes(self.data.fixed()?);
                self.push_float(value, &value);
            }
            Shape::String => _ = self.string()?,
            Shape::Bytes => {
                let len = self.data.length()?;
                self.binary(read, len)?;
            }
            Shape::Fixed(size) => self.binary(read, *size)?,
            Shape::Enum { symbols, .. } => {
                let symbol = self.choice(symbols, "enum")?;
                self.push_string(symbol);
            }
            _ => self.push("null"),
        }
        Ok(())
    }

    fn record(&mut self, fields: &[Field], depth: usize) -> Result<(), Mismatch> {
        self.push("{");
        for (index, field) in fields.iter().enumerate() {
            self.push(separator(index));
            self.push_string(&field.name);
            self.push(":");
            self.value(field.type_id, depth)
                .map_err(|error| error.in_field(&field.name))?;
        }
        self.push("}");
        Ok(())
    }

    fn collection(&mut self, id: TypeId, is_map: bool, depth: usize) -> Result<(), Mismatch> {
        self.push(if is_map { "{" } else { "[" });
        let mut index = 0;
        while let (count @ 1.., size) = self.data.block()? {
            let end = size.map(|size| self.data.0.len().checked_sub(size));
            for _ in 0..count {
                self.push(separator(index));
                if is_map {
                    let key = self.string()?;
                    self.push(":");
                    self.value(id, depth)
                        .map_err(|error| error.in_field(&String::from_utf8_lossy(key)))?;
                } else {
                    self.value(id, depth)
                        .map_err(|error| error.in_item(index))?;
                }
                index += 1;
            }
            if end.is_some_and(|end| end != Some(self.data.0.len())) {
                return Err("the size of a block does not match its items".into());
            }
        }
        self.push(if is_map { "}" } else { "]" });
        Ok(())
    }

    /// Invalid UTF-8 fails validation, but is shown with replacement characters.
    fn string(&mut self) -> Result<&'a [u8], Mismatch> {
        let len = self.data.length()?;
        let bytes = self.data.take(len)?;
        self.check_output(len)?;
        match &mut self.out {
            Some(out) => json::write_string(&String::from_utf8_lossy(bytes), out),
            None => _ = std::str::from_utf8(bytes).map_err(|_| "the string is not valid UTF-8")?,
        }
        Ok(bytes)
    }

    fn binary(&mut self, read: &Type, len: usize) -> Result<(), Mismatch> {
        let bytes = self.data.take(len)?;
        self.check_output(len)?;
        if let Some(out) = &mut self.out {
            out.push_str(&match read.logical {
                Some(logical) => logical.format_bytes(bytes),
                None => logical::format_bytes(bytes, matches!(read.shape, Shape::Fixed(_))),
            });
        }
        Ok(())
    }

    fn choice<'c, T>(&mut self, choices: &'c [T], kind: &str) -> Result<&'c T, Mismatch> {
        let index = self.data.long()?;
        let chosen = usize::try_from(index)
            .ok()
            .and_then(|index| choices.get(index));
        chosen.ok_or_else(|| format!("{kind} index {index} is out of range").into())
    }

    fn check_output(&self, additional: usize) -> Result<(), Mismatch> {
        if self
            .out
            .as_ref()
            .is_some_and(|out| out.len() + additional > MAX_DECODED_BYTES)
        {
            return Err(format!(
                "the decoded value exceeds the limit of {MAX_DECODED_BYTES} bytes"
            )
            .into());
        }
        Ok(())
    }

    fn push(&mut self, text: &str) {
        if let Some(out) = &mut self.out {
            out.push_str(text);
        }
    }

    fn push_string(&mut self, text: &str) {
        if let Some(out) = &mut self.out {
            json::write_string(text, out);
        }
    }

    /// `original` has the precision of the Avro type, so it prints with the fewest digits.
    fn push_float(&mut self, value: f64, original: &dyn Debug) {
        match (&mut self.out, json::non_finite_name(value)) {
            (Some(out), Some(name)) => json::write_string(name, out),
            (Some(out), None) => _ = write!(out, "{original:?}"),
            (None, _) => {}
        }
    }
}
