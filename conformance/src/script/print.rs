//! Prints JSON on one line if it fits, and otherwise with one line per field or element.

use super::json::{Fields, Json};

const WIDTH: usize = 120;

/// `indent` is the column at which the text starts. The caller has already written that much of the first line.
pub fn print(value: &Json, indent: usize) -> String {
    let mut out = String::new();
    write(value, indent, 0, &mut out);
    out
}

fn inline(value: &Json) -> String {
    match value {
        Json::Object(Fields(fields)) => {
            let fields: Vec<String> = fields
                .iter()
                .map(|(name, value)| format!("{}: {}", Json::scalar(name.as_str()), inline(value)))
                .collect();
            format!("{{{}}}", fields.join(", "))
        }
        Json::Array(elements) => {
            let elements: Vec<String> = elements.iter().map(inline).collect();
            format!("[{}]", elements.join(", "))
        }
        plain => plain.to_string(),
    }
}

fn write(value: &Json, used: usize, depth: usize, out: &mut String) {
    let short = inline(value);
    if used + short.len() <= WIDTH {
        out.push_str(&short);
        return;
    }
    let margin = "  ".repeat(depth + 1);
    let mut parts = |parts: Vec<(String, &Json)>, open: char, close: char| {
        out.push(open);
        let count = parts.len();
        for (index, (head, part)) in parts.into_iter().enumerate() {
            out.push('\n');
            out.push_str(&margin);
            out.push_str(&head);
            write(part, margin.len() + head.len() + 1, depth + 1, out);
            if index + 1 < count {
                out.push(',');
            }
        }
        out.push('\n');
        out.push_str(&"  ".repeat(depth));
        out.push(close);
    };
    match value {
        Json::Object(Fields(fields)) => {
            let named = fields
                .iter()
                .map(|(name, value)| (format!("{}: ", Json::scalar(name.as_str())), value));
            parts(named.collect(), '{', '}');
        }
        Json::Array(elements) => {
            let plain = elements.iter().map(|element| (String::new(), element));
            parts(plain.collect(), '[', ']');
        }
        _ => out.push_str(&short),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_get_one_line_per_field() {
        let short =
            serde_json::from_value(serde_json::json!({"a": 1, "b": [true, null, "x\"y"]})).unwrap();
        assert_eq!(print(&short, 2), r#"{"a": 1, "b": [true, null, "x\"y"]}"#);
        let long =
            serde_json::from_value(serde_json::json!({"a": "x".repeat(100), "b": [1, 2], "c": []}))
                .unwrap();
        let expected = format!(
            "{{\n  \"a\": \"{}\",\n  \"b\": [1, 2],\n  \"c\": []\n}}",
            "x".repeat(100)
        );
        assert_eq!(print(&long, 2), expected);
        assert_eq!(
            serde_json::from_str::<Json>(&print(&long, 2)).ok(),
            Some(long)
        );
    }
}
