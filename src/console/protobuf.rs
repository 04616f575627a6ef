//! Decodes Protobuf messages to JSON for display, using the text of their `.proto` file. Fields and enum values that the file does not
//! define are shown by number.
//!
//! Pure. Options, services, extensions and reserved names do not affect decoding and are skipped.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

const DEEPEST: usize = 64;
/// Fields in one message.
const MOST_VALUES: usize = 100_000;

#[derive(Debug, Clone, PartialEq)]
struct Field {
    name: String,
    /// As the file writes it.
    kind: String,
    is_repeated: bool,
    /// Of a map: the types of its keys and values.
    map: Option<(String, String)>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Message {
    fields: BTreeMap<u64, Field>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Schema {
    /// By their full names: `shop.Order.Line`.
    messages: BTreeMap<String, Message>,
    enums: BTreeMap<String, BTreeMap<i64, String>>,
    /// The messages of the file itself and of each message, in the file's order: `[1, 0]` is the first one within the second.
    order: BTreeMap<String, Vec<String>>,
    package: String,
}

/// Words, numbers, texts and single signs.
fn tokens(text: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let mut token = String::from(c);
        match c {
            c if c.is_whitespace() => continue,
            '/' if chars.peek() == Some(&'/') => {
                chars.by_ref().take_while(|c| *c != '\n').for_each(drop);
                continue;
            }
            '/' if chars.peek() == Some(&'*') => {
                let mut last = ' ';
                chars
                    .by_ref()
                    .take_while(|c| !(std::mem::replace(&mut last, *c) == '*' && *c == '/'))
                    .for_each(drop);
                continue;
            }
            '"' | '\'' => {
                while let Some(next) = chars.next() {
                    token.push(next);
                    match next {
                        '\\' => token.extend(chars.next()),
                        next if next == c => break,
                        _ => {}
                    }
                }
            }
            c if is_word(c) => {
                while let Some(next) = chars.next_if(|next| is_word(*next)) {
                    token.push(next);
                }
            }
            _ => {}
        }
        tokens.push(token);
    }
    tokens
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || ['_', '.', '-', '+'].contains(&c)
}

/// `7`, `-7`, `0x07`.
fn number(word: &str) -> Option<i64> {
    match word.strip_prefix("0x") {
        Some(hex) => i64::from_str_radix(hex, 16).ok(),
        None => word.parse().ok(),
    }
}

struct Parser<'a> {
    rest: std::iter::Peekable<std::slice::Iter<'a, String>>,
    schema: Schema,
}

impl Parser<'_> {
    fn next(&mut self) -> &str {
        self.rest.next().map_or("", String::as_str)
    }

    /// Up to the end of a statement, with all that is in its braces.
    fn skip(&mut self) {
        let mut depth = 0;
        for token in self.rest.by_ref() {
            match token.as_str() {
                "{" => depth += 1,
                "}" if depth <= 1 => return,
                "}" => depth -= 1,
                ";" if depth == 0 => return,
                _ => {}
            }
        }
    }

    /// The statements of a file or a message. `scope` is its full name.
    fn body(&mut self, scope: &str, depth: usize) -> Result<Message, String> {
        let mut message = Message::default();
        if depth > DEEPEST {
            return Err("the schema is nested too deeply".to_owned());
        }
        while let Some(word) = self.rest.next() {
            match word.as_str() {
                "}" => break,
                ";" => {}
                "package" => {
                    self.schema.package = self.next().to_owned();
                    self.skip();
                    // All that follows is in it.
                    let package = self.schema.package.clone();
                    return self.body(&package, depth + 1);
                }
                "message" => {
                    let name = join(scope, self.next());
                    self.next();
                    let order = self.schema.order.entry(scope.to_owned()).or_default();
                    order.push(name.clone());
                    let inner = self.body(&name, depth + 1)?;
                    self.schema.messages.insert(name, inner);
                }
                "enum" => self.one_enum(scope),
                "oneof" => {
                    self.next();
                    self.next();
                    let inner = self.body(scope, depth + 1)?;
                    message.fields.extend(inner.fields);
                }
                "syntax" | "edition" | "import" | "option" | "extend" | "service" | "reserved"
                | "extensions" => self.skip(),
                first => {
                    if let Some((number, field)) = self.field(first) {
                        message.fields.insert(number, field);
                    }
                }
            }
        }
        Ok(message)
    }

    fn one_enum(&mut self, scope: &str) {
        let name = join(scope, self.next());
        self.next();
        let mut values = BTreeMap::new();
        while let Some(word) = self.rest.next() {
            match word.as_str() {
                "}" => break,
                ";" => {}
                "option" | "reserved" => self.skip(),
                value => {
                    self.next();
                    if let Some(number) = number(self.next()) {
                        values.entry(number).or_insert_with(|| value.to_owned());
                    }
                    self.skip();
                }
            }
        }
        self.schema.enums.insert(name, values);
    }

    /// `repeated Line lines = 3 [packed = true];`
    fn field(&mut self, first: &str) -> Option<(u64, Field)> {
        let is_repeated = first == "repeated";
        let kind = match first {
            "repeated" | "optional" | "required" => self.next().to_owned(),
            kind => kind.to_owned(),
        };
        let map = (kind == "map").then(|| {
            self.next();
            let key = self.next().to_owned();
            self.next();
            let value = self.next().to_owned();
            self.next();
            (key, value)
        });
        let name = self.next().to_owned();
        self.next();
        let number = number(self.next());
        self.skip();
        let field = Field {
            name,
            kind,
            is_repeated: is_repeated || map.is_some(),
            map,
        };
        Some((u64::try_from(number?).ok()?, field))
    }
}

fn join(scope: &str, name: &str) -> String {
    match scope {
        "" => name.to_owned(),
        scope => format!("{scope}.{name}"),
    }
}

impl Schema {
    /// `others`: texts of the files that this one imports.
    pub(crate) fn parse(text: &str, others: &[String]) -> Result<Self, String> {
        let mut all = Self::default();
        for text in others.iter().map(String::as_str).chain([text]) {
            let tokens = tokens(text);
            let mut parser = Parser {
                rest: tokens.iter().peekable(),
                schema: Self::default(),
            };
            parser.body("", 0)?;
            let Self {
                messages,
                enums,
                order,
                package,
            } = parser.schema;
            all.messages.extend(messages);
            all.enums.extend(enums);
            // Only those of the file itself can be chosen.
            (all.order, all.package) = (order, package);
        }
        Ok(all)
    }

    /// As a registry's clients write it: which message it is, then the message.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<Value, String> {
        let mut reader = Reader {
            rest: bytes,
            schema: self,
            values: 0,
        };
        let name = reader.message_name()?;
        reader.message(&name, 0)
    }

    /// From the inside out, as Protobuf looks a name up.
    fn resolve<T>(&self, of: &BTreeMap<String, T>, scope: &str, name: &str) -> Option<String> {
        if let Some(name) = name.strip_prefix('.') {
            return of.contains_key(name).then(|| name.to_owned());
        }
        let mut scope = scope;
        loop {
            let full = join(scope, name);
            if of.contains_key(&full) {
                return Some(full);
            }
            scope = match scope.rsplit_once('.') {
                Some((above, _)) => above,
                None if scope.is_empty() => return None,
                None => "",
            };
        }
    }
}

/// What a field's number says of its bytes.
enum Wire<'a> {
    Number(u64),
    Eight([u8; 8]),
    Four([u8; 4]),
    Bytes(&'a [u8]),
}

struct Reader<'a> {
    rest: &'a [u8],
    schema: &'a Schema,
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

    fn varint(&mut self) -> Result<u64, String> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err("varint is too long".to_owned())
    }

    /// Zigzag numbers: how many, then the place at each depth. A single 0 stands for the first message.
    fn message_name(&mut self) -> Result<String, String> {
        let number = |value: u64| usize::try_from(unzigzag(value)).unwrap_or(usize::MAX);
        let mut places = Vec::new();
        let depth = number(self.varint()?);
        for _ in 0..depth.min(DEEPEST) {
            places.push(number(self.varint()?));
        }
        if places.is_empty() {
            places.push(0);
        }
        let mut name = self.schema.package.clone();
        for place in places {
            let inner = self
                .schema
                .order
                .get(&name)
                .and_then(|order| order.get(place));
            name = inner.ok_or("the schema has no such message type")?.clone();
        }
        Ok(name)
    }

    fn wire(&mut self, kind: u64) -> Result<Wire<'a>, String> {
        Ok(match kind {
            0 => Wire::Number(self.varint()?),
            1 => Wire::Eight(self.array()?),
            2 => {
                let len = usize::try_from(self.varint()?).map_err(|_| "length out of range")?;
                Wire::Bytes(self.take(len)?)
            }
            5 => Wire::Four(self.array()?),
            _ => return Err("invalid Protobuf wire type".to_owned()),
        })
    }

    fn count(&mut self, depth: usize) -> Result<(), String> {
        self.values += 1;
        match depth > DEEPEST || self.values > MOST_VALUES {
            true => Err("the value is too large or too deeply nested to display".to_owned()),
            false => Ok(()),
        }
    }

    fn message(&mut self, name: &str, depth: usize) -> Result<Value, String> {
        let message = self.schema.messages.get(name);
        let mut shown = Map::new();
        while !self.rest.is_empty() {
            self.count(depth)?;
            let tag = self.varint()?;
            let wire = self.wire(tag & 7)?;
            let field = message.and_then(|message| message.fields.get(&(tag >> 3)));
            let Some(field) = field else {
                shown.insert(format!("#{}", tag >> 3), raw(&wire));
                continue;
            };
            if let Some((key, value)) = &field.map {
                let (key, value) = self.entry((name, key, value), &wire, depth)?;
                let map = shown.entry(field.name.clone()).or_insert_with(|| json!({}));
                if let Some(map) = map.as_object_mut() {
                    map.insert(key, value);
                }
                continue;
            }
            let mut values = self.field((name, &field.kind), wire, depth)?;
            if !field.is_repeated {
                shown.insert(field.name.clone(), values.pop().unwrap_or(Value::Null));
                continue;
            }
            let all = shown.entry(field.name.clone()).or_insert_with(|| json!([]));
            if let Some(all) = all.as_array_mut() {
                all.append(&mut values);
            }
        }
        Ok(Value::Object(shown))
    }

    /// A map is a list of messages with a key and a value.
    fn entry(
        &mut self,
        (scope, key, value): (&str, &str, &str),
        wire: &Wire<'a>,
        depth: usize,
    ) -> Result<(String, Value), String> {
        let Wire::Bytes(bytes) = wire else {
            return Err("a map field has the wrong wire type".to_owned());
        };
        let outer = std::mem::replace(&mut self.rest, bytes);
        let mut found = (String::new(), Value::Null);
        while !self.rest.is_empty() {
            let tag = self.varint()?;
            let wire = self.wire(tag & 7)?;
            let kind = if tag >> 3 == 1 { key } else { value };
            let shown = self
                .field((scope, kind), wire, depth + 1)?
                .pop()
                .unwrap_or(Value::Null);
            match tag >> 3 {
                1 => {
                    found.0 = shown
                        .as_str()
                        .map_or_else(|| shown.to_string(), str::to_owned)
                }
                _ => found.1 = shown,
            }
        }
        self.rest = outer;
        Ok(found)
    }

    /// Numbers that are repeated come in one piece, too.
    fn field(
        &mut self,
        (scope, kind): (&str, &str),
        wire: Wire<'a>,
        depth: usize,
    ) -> Result<Vec<Value>, String> {
        let bytes = match wire {
            Wire::Bytes(bytes) => bytes,
            wire => return Ok(vec![self.scalar((scope, kind), &wire)]),
        };
        match kind {
            "string" => return Ok(vec![Value::from(String::from_utf8_lossy(bytes))]),
            "bytes" => return Ok(vec![raw(&Wire::Bytes(bytes))]),
            _ => {}
        }
        let packed = match kind {
            "double" | "fixed64" | "sfixed64" => Some(1),
            "float" | "fixed32" | "sfixed32" => Some(5),
            "int32" | "int64" | "uint32" | "uint64" | "sint32" | "sint64" | "bool" => Some(0),
            kind => {
                let is_enum = self.schema.resolve(&self.schema.enums, scope, kind);
                is_enum.map(|_| 0)
            }
        };
        let outer = std::mem::replace(&mut self.rest, bytes);
        let mut values = Vec::new();
        match packed {
            Some(each) => {
                while !self.rest.is_empty() {
                    self.count(depth)?;
                    let wire = self.wire(each)?;
                    values.push(self.scalar((scope, kind), &wire));
                }
            }
            None => match self.schema.resolve(&self.schema.messages, scope, kind) {
                Some(name) => values.push(self.message(&name, depth + 1)?),
                // Of a file that is not here.
                None => values.push(self.message(kind, depth + 1)?),
            },
        }
        self.rest = outer;
        Ok(values)
    }

    fn scalar(&self, (scope, kind): (&str, &str), wire: &Wire<'_>) -> Value {
        match (kind, wire) {
            ("double", Wire::Eight(bytes)) => Value::from(f64::from_le_bytes(*bytes)),
            ("float", Wire::Four(bytes)) => Value::from(f64::from(f32::from_le_bytes(*bytes))),
            ("sfixed64", Wire::Eight(bytes)) => Value::from(i64::from_le_bytes(*bytes)),
            ("sfixed32", Wire::Four(bytes)) => Value::from(i32::from_le_bytes(*bytes)),
            ("bool", Wire::Number(number)) => Value::from(*number != 0),
            ("uint32" | "uint64", Wire::Number(number)) => Value::from(*number),
            ("sint32" | "sint64", Wire::Number(number)) => Value::from(unzigzag(*number)),
            ("int32" | "int64", Wire::Number(number)) => Value::from(number.cast_signed()),
            (kind, Wire::Number(number)) => {
                let name = self.schema.resolve(&self.schema.enums, scope, kind);
                let values = name.and_then(|name| self.schema.enums.get(&name));
                let value = values.and_then(|values| values.get(&number.cast_signed()));
                value.map_or_else(|| Value::from(*number), |value| Value::from(value.as_str()))
            }
            (_, wire) => raw(wire),
        }
    }
}

fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -((value & 1).cast_signed())
}

fn raw(wire: &Wire<'_>) -> Value {
    match wire {
        Wire::Number(number) => Value::from(*number),
        Wire::Eight(bytes) => Value::from(u64::from_le_bytes(*bytes)),
        Wire::Four(bytes) => Value::from(u32::from_le_bytes(*bytes)),
        Wire::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => Value::from(text),
            Err(_) => json!(
                bytes
                    .iter()
                    .map(|byte| format!("{byte:02x}"))
                    .collect::<String>()
            ),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = r#"
        syntax = "proto3";
        // An order; "of" somebody /*
        package shop;
        import "google/protobuf/timestamp.proto";
        option java_package = "x;}";
        enum Size { option allow_alias = true; SMALL = 0; LARGE = 1 [deprecated = true]; }
        message Other { string a = 1; }
        message Order {
          reserved 2, 15 to 17;
          message Line { string what = 1; sint32 count = 2; }
          int64 id = 1 [json_name = "x"];
          repeated Line lines = 3;
          map<string, double> prices = 4;
          oneof way { bool by_post = 5; string by_hand = 6; }
          repeated int32 codes = 7;
          Size size = 8;
          google.protobuf.Timestamp at = 9;
        }"#;

    fn decoded(bytes: &[u8]) -> Result<Value, String> {
        Schema::parse(SHOP, &[])?.decode(bytes)
    }

    #[test]
    fn messages_are_read_with_the_names_of_their_file() {
        // Which message: one number, 1.
        let order = |bytes: &[u8]| decoded(&[&[0x02, 0x02], bytes].concat());
        let table: [(&[u8], Value); 10] = [
            (&[0x08, 0x96, 0x01], json!({"id": 150})),
            (
                &[
                    0x08, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01,
                ],
                json!({"id": -1}),
            ),
            (
                &[0x1a, 0x05, 0x0a, 0x01, 0x61, 0x10, 0x03],
                json!({"lines": [{"what": "a", "count": -2}]}),
            ),
            (
                &[
                    0x22, 0x0c, 0x0a, 0x01, 0x61, 0x11, 0, 0, 0, 0, 0, 0, 0xf8, 0x3f,
                ],
                json!({"prices": {"a": 1.5}}),
            ),
            (&[0x28, 0x01], json!({"by_post": true})),
            (
                &[0x3a, 0x02, 0x01, 0x02, 0x38, 0x03],
                json!({"codes": [1, 2, 3]}),
            ),
            (&[0x40, 0x01], json!({"size": "LARGE"})),
            (&[0x40, 0x09], json!({"size": 9})),
            (&[0x4a, 0x02, 0x08, 0x05], json!({"at": {"#1": 5}})),
            (&[0xa2, 0x06, 0x01, 0x62], json!({"#100": "b"})),
        ];
        for (bytes, expected) in table {
            assert_eq!(order(bytes), Ok(expected), "{bytes:02x?}");
        }
        assert_eq!(
            decoded(&[0x00, 0x0a, 0x01, 0x61]),
            Ok(json!({"a": "a"})),
            "the first message"
        );
        let line = decoded(&[0x04, 0x02, 0x00, 0x0a, 0x01, 0x61]);
        assert_eq!(
            line,
            Ok(json!({"what": "a"})),
            "the first one within the second"
        );
    }

    #[test]
    fn what_does_not_fit_is_an_error() {
        for (bytes, expected) in [
            (&[][..], "unexpected end of data"),
            (&[0x02, 0x08], "no such message"),
            (&[0x00, 0x0a, 0x05, 0x61], "unexpected end of data"),
            (&[0x00, 0x0f], "invalid Protobuf"),
        ] {
            let error = decoded(bytes).unwrap_err();
            assert!(error.contains(expected), "{bytes:02x?}: {error}");
        }
        for text in [
            "message",
            "message A { message A {",
            "enum",
            "}}}",
            "map<",
            "/*",
            "\"",
        ] {
            let _ = Schema::parse(text, &[]);
        }
    }
}
