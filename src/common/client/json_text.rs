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

/// Replaces escapes such as `\u00fc` and `\/` with their characters. The result is equivalent JSON: quotes, backslashes, unpaired surrogates,
/// and characters that control a terminal or the direction of text stay escaped.
pub fn unescaped(json: String) -> String {
    if !json.contains('\\') {
        return json;
    }
    let (mut text, mut rest) = (String::with_capacity(json.len()), json.as_str());
    while let Some(at) = rest.find('\\') {
        let (plain, escape) = rest.split_at(at);
        text.push_str(plain);
        if let Some((character, len)) = printable_escape(escape) {
            text.push(character);
            rest = escape.split_at(len).1;
        } else {
            let mut characters = escape.chars();
            text.extend(characters.by_ref().take(2));
            rest = characters.as_str();
        }
    }
    text + rest
}

/// The character that the escape at the start of `text` stands for, and the length of the escape.
fn printable_escape(text: &str) -> Option<(char, usize)> {
    if text.starts_with("\\/") {
        return Some(('/', 2));
    }
    let unit = |at: usize| u16::from_str_radix(text.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
    let character = char::decode_utf16([0, 6].into_iter().map_while(unit))
        .next()?
        .ok()?;
    let stays =
        character.is_control() || affects_layout(character) || matches!(character, '"' | '\\');
    (!stays).then_some((character, 6 * character.len_utf16()))
}

/// Whether the character changes the direction of text, or is a Unicode line separator.
pub fn affects_layout(character: char) -> bool {
    matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Whether `json` contains `text` in escaped form, for example with a backslash before each quote.
pub fn contains_escaped(json: &str, text: &str) -> bool {
    if !json.starts_with(['{', '[', '"']) || !json.contains('\\') {
        return false;
    }
    let quoted = serde_json::Value::from(text).to_string();
    quoted
        .get(1..quoted.len() - 1)
        .is_some_and(|escaped| unescaped(json.to_owned()).contains(escaped))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_printable_characters_are_unescaped() {
        assert_eq!(
            unescaped(r#""\u00fc\ud83d\ude00\/\u003c""#.to_owned()),
            "\"ü😀/<\""
        );
        let kept = r#""\\u00fc \u0022 \u005c \u001b \u009b \u202e \ud83d \n \u00"#;
        assert_eq!(unescaped(kept.to_owned()), kept);
        assert!(contains_escaped(r#"["a \"b\""]"#, "a \"b\""));
    }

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
