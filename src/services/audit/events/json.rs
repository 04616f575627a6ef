//! JSON values with a limited encoded size. The encoding is safe to print: it contains no control or invisible formatting character.

use std::fmt::Write as _;

const MAX_TEXT_CHARS: usize = 1024;
/// Lists are truncated once the output reaches this size.
const MAX_OUTPUT_BYTES: usize = 32 << 10;

#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    Null,
    Bool(bool),
    Integer(i64),
    Real(f64),
    Text(String),
    List(Vec<Value>),
    /// Keys are static, so that users cannot add fields to the schema.
    Object(Vec<(&'static str, Value)>),
}

impl Value {
    pub fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }

    pub(crate) fn fields(&self) -> &[(&'static str, Value)] {
        match self {
            Self::Object(fields) => fields,
            _ => &[],
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        let field = self.fields().iter().find(|(name, _)| *name == key);
        field.map(|(_, value)| value)
    }

    pub(crate) fn get_text(&self, key: &str) -> Option<&str> {
        match self.get(key)? {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Removes the field `key`, and returns its elements.
    pub(crate) fn take_list(&mut self, key: &str) -> Vec<Value> {
        let Self::Object(fields) = self else {
            return Vec::new();
        };
        let index = fields.iter().position(|(name, _)| *name == key);
        match index.map(|index| fields.remove(index)) {
            Some((_, Self::List(elements))) => elements,
            _ => Vec::new(),
        }
    }
}

/// Truncates `text`, and marks the truncation with an ellipsis.
pub(crate) fn limited(text: &str) -> String {
    let end = text.char_indices().nth(MAX_TEXT_CHARS);
    match end.and_then(|(end, _)| text.get(..end)) {
        Some(head) => format!("{head}…"),
        None => text.to_owned(),
    }
}

/// Control characters, line separators, bidirectional controls and zero-width characters.
fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{ad}'
                | '\u{61c}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

#[derive(Default)]
pub(crate) struct Encoder {
    pub output: String,
    /// Whether list elements were left out.
    pub is_truncated: bool,
}

impl Encoder {
    pub fn value(&mut self, value: &Value) {
        match value {
            Value::Bool(value) => self.output.push_str(&value.to_string()),
            Value::Integer(value) => self.output.push_str(&value.to_string()),
            Value::Real(value) if value.is_finite() => self.output.push_str(&format!("{value:?}")),
            Value::Null | Value::Real(_) => self.output.push_str("null"),
            Value::Text(text) => self.text(text),
            Value::List(elements) => self.list(elements),
            Value::Object(fields) => {
                self.output.push('{');
                self.fields(fields);
                self.output.push('}');
            }
        }
    }

    /// Writes the members of an object without its braces.
    pub fn fields(&mut self, fields: &[(&'static str, Value)]) {
        for (index, (name, value)) in fields.iter().enumerate() {
            if index > 0 {
                self.output.push(',');
            }
            self.text(name);
            self.output.push(':');
            self.value(value);
        }
    }

    fn list(&mut self, elements: &[Value]) {
        self.output.push('[');
        for (index, element) in elements.iter().enumerate() {
            if index > 0 {
                if self.output.len() > MAX_OUTPUT_BYTES {
                    self.is_truncated = true;
                    break;
                }
                self.output.push(',');
            }
            self.value(element);
        }
        self.output.push(']');
    }

    fn text(&mut self, text: &str) {
        self.output.push('"');
        for c in limited(text).chars() {
            if c == '"' || c == '\\' {
                self.output.extend(['\\', c]);
            } else if is_invisible(c) {
                let mut units = [0; 2];
                for unit in c.encode_utf16(&mut units).iter() {
                    // Writing to a string cannot fail.
                    let _ = write!(self.output, "\\u{unit:04x}");
                }
            } else {
                self.output.push(c);
            }
        }
        self.output.push('"');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(value: &Value) -> Encoder {
        let mut encoder = Encoder::default();
        encoder.value(value);
        encoder
    }

    #[test]
    fn text_is_escaped_and_preserves_its_value() {
        for (text, expected) in [
            ("Größe", r#""Größe""#),
            ("a\"}\\", r#""a\"}\\""#),
            ("a\n{", r#""a\u000a{""#),
            ("\u{1b}[2J\u{7f}\u{9b}", r#""\u001b[2J\u007f\u009b""#),
            ("\u{202e}\u{2066}\u{2028}", r#""\u202e\u2066\u2028""#),
            ("\u{e0041}", r#""\udb40\udc41""#),
        ] {
            let output = encode(&Value::text(text)).output;
            assert_eq!(output, expected);
            assert_eq!(serde_json::from_str::<String>(&output).unwrap(), text);
        }
    }

    #[test]
    fn oversized_values_remain_valid_json() {
        let element = Value::Object(vec![
            ("text", Value::text(&"ö".repeat(5_000))),
            ("real", Value::Real(f64::NAN)),
        ]);
        let encoder = encode(&Value::List(vec![element; 100]));
        assert!(encoder.is_truncated && encoder.output.len() < 2 * MAX_OUTPUT_BYTES);
        let parsed: serde_json::Value = serde_json::from_str(&encoder.output).unwrap();
        let text = parsed[0]["text"].as_str().unwrap();
        assert_eq!(text, "ö".repeat(MAX_TEXT_CHARS) + "…");
    }
}
