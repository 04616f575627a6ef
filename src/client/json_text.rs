//! Reformats JSON without parsing it, so that numbers keep their digits and objects keep their key order and duplicate keys.

/// Deeper levels get no further indentation, so that deeply nested input does not produce huge output.
const DEEPEST: usize = 16;

/// Formats valid JSON on one line, or with one line per item.
pub fn laid_out(json: &str, is_pretty: bool) -> String {
    let (mut text, mut depth) = (String::with_capacity(json.len()), 0_usize);
    let new_line = |text: &mut String, depth: usize| {
        if is_pretty {
            text.push('\n');
            text.push_str(&"  ".repeat(depth.min(DEEPEST)));
        }
    };
    let (mut is_string, mut is_escaped, mut has_opened) = (false, false, false);
    for letter in json.chars() {
        if is_string {
            is_string = is_escaped || letter != '"';
            is_escaped = !is_escaped && letter == '\\';
            text.push(letter);
            continue;
        }
        if letter.is_ascii_whitespace() {
            continue;
        }
        let closes = matches!(letter, ']' | '}');
        depth = depth.saturating_sub(usize::from(closes));
        // Empty objects and arrays stay on one line.
        if has_opened != closes {
            new_line(&mut text, depth);
        }
        text.push(letter);
        has_opened = matches!(letter, '[' | '{');
        depth += usize::from(has_opened);
        match letter {
            '"' => is_string = true,
            ',' => new_line(&mut text, depth),
            ':' if is_pretty => text.push(' '),
            _ => {}
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_blanks_change() {
        let json = r#"{ "a": [1.10, 1e3, {}], "a": "\\\" ,\\" }"#;
        assert_eq!(
            laid_out(json, false),
            r#"{"a":[1.10,1e3,{}],"a":"\\\" ,\\"}"#
        );
        assert_eq!(laid_out("[1,[]]", true), "[\n  1,\n  []\n]");
    }
}
