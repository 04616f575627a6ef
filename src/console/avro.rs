//! Decodes Avro binary data to JSON for display. Writing, schema resolution and container files are not supported.
//!
//! Pure. The memory and time spent on one value are bounded for any input.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use dohle_client::log_position;

/// A record within a record within …
const DEEPEST: usize = 64;
/// Values in one message: an array of nulls takes no bytes.
const MOST_VALUES: usize = 100_000;

#[derive(Debug, Clone, PartialEq)]
enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    Text,
    Fixed(usize),
    Enum(Vec<String>),
    Array(Box<Type>),
    Map(Box<Type>),
    Union(Vec<Type>),
    Record(Vec<(String, Type)>),
    /// One that was defined before, or that this one is part of.
    Named(String),
    /// What an `int`, a `long` or bytes stand for.
    Logical(Logical, Box<Type>),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Logical {
    Date,
    /// In ticks of so many a millisecond.
    Timestamp(i64),
    Decimal(usize),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Schema {
    root: Type,
    names: BTreeMap<String, Type>,
}

impl Schema {
    /// `others`: texts of the schemas that this one refers to, what they refer to first.
    pub(crate) fn parse(text: &str, others: &[String]) -> Result<Self, String> {
        let mut names = BTreeMap::new();
        for other in others {
            read_schema(other, &mut names)?;
        }
        let root = read_schema(text, &mut names)?;
        Ok(Self { root, names })
    }

    /// A whole value; what is left behind it is a fault, too.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<Value, String> {
        let mut reader = Reader {
            rest: bytes,
            names: &self.names,
            values: 0,
        };
        let value = reader.value(&self.root, 0)?;
        match reader.rest.len() {
            0 => Ok(value),
            left => Err(format!("trailing bytes after the value: {left}")),
        }
    }
}

fn read_schema(text: &str, names: &mut BTreeMap<String, Type>) -> Result<Type, String> {
    // A name alone is a schema, and need not be in quotes.
    let json = serde_json::from_str(text).unwrap_or_else(|_| Value::from(text.trim()));
    parse(&json, "", names, 0)
}

/// A name without a dot is of the namespace around it.
fn full_name(name: &str, namespace: &str) -> String {
    match name.contains('.') || namespace.is_empty() {
        true => name.to_owned(),
        false => format!("{namespace}.{name}"),
    }
}

fn parse(
    json: &Value,
    namespace: &str,
    names: &mut BTreeMap<String, Type>,
    depth: usize,
) -> Result<Type, String> {
    if depth > DEEPEST {
        return Err("the schema is nested too deeply".to_owned());
    }
    match json {
        Value::String(name) => Ok(named(name, namespace)),
        Value::Array(branches) => {
            let branches = branches.iter();
            let branches = branches.map(|branch| parse(branch, namespace, names, depth + 1));
            Ok(Type::Union(branches.collect::<Result<_, _>>()?))
        }
        Value::Object(object) => parse_object(object, namespace, names, depth),
        other => Err(format!("{other} is not a valid schema")),
    }
}

fn named(name: &str, namespace: &str) -> Type {
    match name {
        "null" => Type::Null,
        "boolean" => Type::Boolean,
        "int" => Type::Int,
        "long" => Type::Long,
        "float" => Type::Float,
        "double" => Type::Double,
        "bytes" => Type::Bytes,
        "string" => Type::Text,
        name => Type::Named(full_name(name, namespace)),
    }
}

fn parse_object(
    object: &Map<String, Value>,
    namespace: &str,
    names: &mut BTreeMap<String, Type>,
    depth: usize,
) -> Result<Type, String> {
    let text = |field: &str| object.get(field).and_then(Value::as_str);
    let of = |field: &str| {
        object
            .get(field)
            .ok_or_else(|| format!("the schema is missing the attribute {field}"))
    };
    let kind = of("type")?;
    let Some(kind) = kind.as_str() else {
        return parse(kind, namespace, names, depth + 1);
    };
    let name = full_name(
        text("name").unwrap_or_default(),
        text("namespace").unwrap_or(namespace),
    );
    let inner = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
    let defined = match kind {
        "array" => {
            return Ok(Type::Array(Box::new(parse(
                of("items")?,
                namespace,
                names,
                depth + 1,
            )?)));
        }
        "map" => {
            return Ok(Type::Map(Box::new(parse(
                of("values")?,
                namespace,
                names,
                depth + 1,
            )?)));
        }
        "fixed" => {
            let size = of("size")?
                .as_u64()
                .and_then(|size| usize::try_from(size).ok());
            Type::Fixed(size.ok_or("a fixed type has an invalid size")?)
        }
        "enum" => {
            let symbols = of("symbols")?.as_array().into_iter().flatten();
            Type::Enum(
                symbols
                    .filter_map(Value::as_str)
                    .map(str::to_owned)
                    .collect(),
            )
        }
        "record" | "error" => {
            let mut fields = Vec::new();
            for field in of("fields")?.as_array().into_iter().flatten() {
                let name = field["name"].as_str().unwrap_or_default().to_owned();
                fields.push((name, parse(&field["type"], inner, names, depth + 1)?));
            }
            Type::Record(fields)
        }
        simple => return Ok(logical(named(simple, namespace), object)),
    };
    let shown = logical(defined, object);
    names.insert(name.clone(), shown);
    Ok(Type::Named(name))
}

fn logical(of: Type, object: &Map<String, Value>) -> Type {
    let scale = object.get("scale").and_then(Value::as_u64).unwrap_or(0);
    let logical = match object.get("logicalType").and_then(Value::as_str) {
        Some("date") => Logical::Date,
        Some("timestamp-millis" | "local-timestamp-millis") => Logical::Timestamp(1),
        Some("timestamp-micros" | "local-timestamp-micros") => Logical::Timestamp(1_000),
        Some("decimal") => Logical::Decimal(usize::try_from(scale).unwrap_or(0)),
        _ => return of,
    };
    Type::Logical(logical, Box::new(of))
}

struct Reader<'a> {
    rest: &'a [u8],
    names: &'a BTreeMap<String, Type>,
    values: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], String> {
        let (taken, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or("unexpected end of data")?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let taken = self.take(N)?;
        taken.try_into().map_err(|_| String::new())
    }

    /// Zigzag, seven bits a byte.
    fn long(&mut self) -> Result<i64, String> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok((value >> 1).cast_signed() ^ -((value & 1).cast_signed()));
            }
        }
        Err("varint is too long".to_owned())
    }

    fn bytes(&mut self) -> Result<&'a [u8], String> {
        let len = usize::try_from(self.long()?).map_err(|_| "negative length")?;
        self.take(len)
    }

    fn text(&mut self) -> Result<String, String> {
        Ok(String::from_utf8_lossy(self.bytes()?).into_owned())
    }

    /// Calls for each item of an array or a map.
    fn blocks(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        loop {
            let count = self.long()?;
            if count == 0 {
                return Ok(());
            }
            if count < 0 {
                // The bytes of the block: of use to who leaves it out.
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                item(self)?;
            }
        }
    }

    fn value(&mut self, of: &Type, depth: usize) -> Result<Value, String> {
        self.values += 1;
        if depth > DEEPEST || self.values > MOST_VALUES {
            return Err("the value is too large or too deeply nested to display".to_owned());
        }
        Ok(match of {
            Type::Null => Value::Null,
            Type::Boolean => Value::from(self.array::<1>()? != [0]),
            Type::Int | Type::Long => Value::from(self.long()?),
            Type::Float => Value::from(f64::from(f32::from_le_bytes(self.array()?))),
            Type::Double => Value::from(f64::from_le_bytes(self.array()?)),
            Type::Text => Value::from(self.text()?),
            Type::Bytes => shown(self.bytes()?),
            Type::Fixed(size) => shown(self.take(*size)?),
            Type::Enum(symbols) => {
                let at = usize::try_from(self.long()?).ok();
                let symbol = at.and_then(|at| symbols.get(at));
                Value::from(symbol.ok_or("enum index out of range")?.as_str())
            }
            Type::Array(items) => {
                let mut values = Vec::new();
                self.blocks(|reader| {
                    values.push(reader.value(items, depth + 1)?);
                    Ok(())
                })?;
                Value::Array(values)
            }
            Type::Map(of) => {
                let mut values = Map::new();
                self.blocks(|reader| {
                    let key = reader.text()?;
                    values.insert(key, reader.value(of, depth + 1)?);
                    Ok(())
                })?;
                Value::Object(values)
            }
            Type::Union(branches) => {
                let at = usize::try_from(self.long()?).ok();
                let branch = at.and_then(|at| branches.get(at));
                self.value(branch.ok_or("union index out of range")?, depth + 1)?
            }
            Type::Record(fields) => {
                let mut values = Map::new();
                for (name, of) in fields {
                    values.insert(name.clone(), self.value(of, depth + 1)?);
                }
                Value::Object(values)
            }
            Type::Named(name) => {
                let named = self.names.get(name);
                let named = named.ok_or_else(|| format!("the schema has no type {name}"))?;
                self.value(named, depth + 1)?
            }
            Type::Logical(logical, of) => self.logical(*logical, of, depth)?,
        })
    }

    fn logical(&mut self, logical: Logical, of: &Type, depth: usize) -> Result<Value, String> {
        const DAY_MS: i64 = 86_400_000;
        Ok(match (logical, of) {
            (Logical::Date, Type::Int) => {
                let time = log_position::show(self.long()?.saturating_mul(DAY_MS));
                Value::from(time.split('T').next().unwrap_or_default())
            }
            (Logical::Timestamp(ticks), Type::Long) => {
                Value::from(log_position::show(self.long()? / ticks))
            }
            (Logical::Decimal(scale), Type::Bytes) => decimal(self.bytes()?, scale),
            (Logical::Decimal(scale), Type::Fixed(size)) => decimal(self.take(*size)?, scale),
            (_, of) => self.value(of, depth + 1)?,
        })
    }
}

/// Bytes that are no text in hex.
fn shown(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => json!(
            bytes
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
        ),
    }
}

/// A whole number in two's complement, of which the last `scale` digits are behind the point.
fn decimal(bytes: &[u8], scale: usize) -> Value {
    let mut wide = match bytes.first() {
        Some(0x80..) => [0xff; 16],
        _ => [0; 16],
    };
    let room = wide.len().checked_sub(bytes.len());
    let Some(place) = room.and_then(|at| wide.get_mut(at..)) else {
        return shown(bytes);
    };
    place.copy_from_slice(bytes);
    let number = i128::from_be_bytes(wide);
    let digits = format!("{:0>width$}", number.unsigned_abs(), width = scale + 1);
    let (whole, part) = digits
        .split_at_checked(digits.len() - scale)
        .unwrap_or((&digits, ""));
    let sign = if number < 0 { "-" } else { "" };
    let point = if scale > 0 { "." } else { "" };
    Value::from(format!("{sign}{whole}{point}{part}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(schema: &str, bytes: &[u8]) -> Result<Value, String> {
        Schema::parse(schema, &[])?.decode(bytes)
    }

    /// Bytes as the specification gives them, and by the rules of its examples.
    #[test]
    fn values_are_read_as_the_specification_writes_them() {
        let list = r#"{"type": "record", "name": "LongList", "fields": [{"name": "value", "type": "long"}, {"name": "next", "type": ["null", "LongList"]}]}"#;
        let table: [(&str, &[u8], Value); 17] = [
            ("\"long\"", &[0x01], json!(-1)),
            ("long", &[0x80, 0x01], json!(64)),
            ("\"string\"", &[0x06, 0x66, 0x6f, 0x6f], json!("foo")),
            (
                r#"{"type": "record", "name": "test", "fields": [{"name": "a", "type": "long"}, {"name": "b", "type": "string"}]}"#,
                &[0x36, 0x06, 0x66, 0x6f, 0x6f],
                json!({"a": 27, "b": "foo"}),
            ),
            (
                r#"{"type": "array", "items": "long"}"#,
                &[0x04, 0x06, 0x36, 0x00],
                json!([3, 27]),
            ),
            (
                r#"{"type": "array", "items": "long"}"#,
                &[0x03, 0x04, 0x06, 0x36, 0x00],
                json!([3, 27]),
            ),
            (r#"["null", "string"]"#, &[0x00], Value::Null),
            (r#"["null", "string"]"#, &[0x02, 0x02, 0x61], json!("a")),
            (
                r#"{"type": "map", "values": "boolean"}"#,
                &[0x02, 0x02, 0x61, 0x01, 0x00],
                json!({"a": true}),
            ),
            (
                r#"{"type": "enum", "name": "e", "symbols": ["A", "B"]}"#,
                &[0x02],
                json!("B"),
            ),
            (
                r#"{"type": "fixed", "name": "f", "size": 2}"#,
                &[0xff, 0x00],
                json!("ff00"),
            ),
            ("\"double\"", &[0, 0, 0, 0, 0, 0, 0xf8, 0x3f], json!(1.5)),
            (
                list,
                &[0x02, 0x02, 0x04, 0x00],
                json!({"value": 1, "next": {"value": 2, "next": null}}),
            ),
            (
                r#"{"type": "int", "logicalType": "date"}"#,
                &[0x02],
                json!("1970-01-02"),
            ),
            (
                r#"{"type": "long", "logicalType": "timestamp-micros"}"#,
                &[0x80, 0xfa, 0x01],
                json!("1970-01-01T00:00:00.016Z"),
            ),
            (
                r#"{"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}"#,
                &[0x04, 0x04, 0xd2],
                json!("12.34"),
            ),
            (
                r#"{"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}"#,
                &[0x02, 0xfb],
                json!("-0.05"),
            ),
        ];
        for (schema, bytes, expected) in table {
            assert_eq!(
                decoded(schema, bytes),
                Ok(expected),
                "{schema} {bytes:02x?}"
            );
        }
    }

    #[test]
    fn types_of_other_schemas_are_found_by_their_namespace() {
        let address = r#"{"type": "record", "name": "Address", "namespace": "a.b", "fields": [{"name": "city", "type": "string"}]}"#;
        let person = r#"{"type": "record", "name": "Person", "namespace": "a.b", "fields": [{"name": "lives", "type": "Address"}]}"#;
        let schema = Schema::parse(person, &[address.to_owned()]).unwrap();
        let expected = json!({"lives": {"city": "X"}});
        assert_eq!(schema.decode(&[0x02, 0x58]), Ok(expected));
    }

    #[test]
    fn what_does_not_fit_is_an_error_and_takes_no_memory() {
        let nulls = r#"{"type": "array", "items": "null"}"#;
        let itself = r#"{"type": "record", "name": "r", "fields": [{"name": "r", "type": "r"}]}"#;
        let many = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];
        let table: [(&str, &[u8], &str); 7] = [
            ("\"string\"", &[0x06, 0x66], "unexpected end of data"),
            ("\"string\"", &many, "unexpected end of data"),
            (
                "\"long\"",
                &[0x02, 0x02],
                "trailing bytes after the value: 1",
            ),
            ("\"long\"", &[0xff; 11], "varint is too long"),
            (nulls, &many, "too large or too deeply nested"),
            (itself, &[], "too large or too deeply nested"),
            ("\"unknown\"", &[], "no type unknown"),
        ];
        for (schema, bytes, expected) in table {
            let error = decoded(schema, bytes).unwrap_err();
            assert!(error.contains(expected), "{schema}: {error}");
        }
        assert!(Schema::parse("{\"type\": 3}", &[]).is_err());
    }
}
