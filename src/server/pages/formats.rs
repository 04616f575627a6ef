//! Renders user data safely as text: escapes for control characters, hex dumps and highlighted JSON.

use maud::{Markup, html};

use dohle_client::json_text::affects_layout;

/// Longer JSON is not highlighted, because each highlighted token needs its own HTML element.
const MAX_HIGHLIGHTED_BYTES: usize = 256 << 10;

/// Escapes control characters other than whitespace, and the characters that change the direction of text.
pub fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match affects_layout(character)
            || character.is_control() && !character.is_ascii_whitespace()
        {
            true => shown.extend(character.escape_unicode()),
            false => shown.push(character),
        }
    }
    shown
}

/// Like `visible`, and also escapes line breaks and tabs.
pub fn one_line(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in visible(text).chars() {
        match character.is_control() {
            true => shown.extend(character.escape_default()),
            false => shown.push(character),
        }
    }
    shown
}

/// Returns up to about `max_bytes` of the text, and whether the rest was cut off.
pub fn truncated(text: &str, max_bytes: usize) -> (&str, bool) {
    let (start, rest) = text.split_at(text.ceil_char_boundary(max_bytes.min(text.len())));
    (start, !rest.is_empty())
}

/// One line for every 16 bytes: the position, the bytes in hexadecimal, and the printable characters.
pub fn hex_dump(bytes: &[u8]) -> String {
    let lines = bytes.chunks(16).enumerate().map(|(line, chunk)| {
        let codes: Vec<String> = chunk.iter().map(|byte| format!("{byte:02x}")).collect();
        let characters = chunk.iter().map(|byte| match byte {
            b' '..=b'~' => char::from(*byte),
            _ => '.',
        });
        let characters: String = characters.collect();
        format!("{:06x}  {:<47}  {characters}", line * 16, codes.join(" "))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Splits JSON, which may be truncated, into tokens with their CSS classes.
fn tokens(json: &str) -> Vec<(Option<&'static str>, &str)> {
    let is_punctuation = |character: char| " \n{}[],:".contains(character);
    let (mut tokens, mut rest) = (Vec::new(), json);
    while let Some(first) = rest.chars().next() {
        let end = if first == '"' {
            let mut is_escaped = false;
            let closing = rest.bytes().skip(1).position(|byte| {
                let closes = byte == b'"' && !is_escaped;
                is_escaped = byte == b'\\' && !is_escaped;
                closes
            });
            closing.map(|index| index + 2)
        } else {
            rest.find(|next: char| is_punctuation(next) != is_punctuation(first))
        };
        let (token, following) = rest.split_at(end.unwrap_or(rest.len()));
        let class = match first {
            '"' if following.starts_with(':') => Some("json-name"),
            '"' => Some("json-string"),
            't' | 'f' | 'n' => Some("json-keyword"),
            _ if is_punctuation(first) => None,
            _ => Some("json-number"),
        };
        tokens.push((class, token));
        rest = following;
    }
    tokens
}

pub fn highlighted(json: &str) -> Markup {
    if json.len() > MAX_HIGHLIGHTED_BYTES {
        return html! { (visible(json)) };
    }
    html! {
        @for (class, token) in tokens(json) {
            @if let Some(class) = class { span class=(class) { (visible(token)) } } @else { (token) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_direction_characters_are_escaped() {
        assert_eq!(visible("a\n\u{202e}\0"), "a\n\\u{202e}\\u{0}");
        assert_eq!(one_line("a\r\n\tö"), "a\\r\\n\\tö");
        assert_eq!(truncated("öö", 1), ("ö", true));
        assert!(hex_dump(b"a\xff").starts_with("000000  61 ff  "));
    }

    #[test]
    fn highlighting_keeps_the_text() {
        let json = r#"{"a\"": [1.10, null, "<b>", "cut"#;
        let all = tokens(json);
        assert_eq!(all.iter().map(|token| token.1).collect::<String>(), json);
        let classes: Vec<&str> = all.iter().filter_map(|token| token.0).collect();
        let expected = ["name", "number", "keyword", "string", "string"];
        assert_eq!(classes, expected.map(|name| format!("json-{name}")));
        assert!(highlighted(json).into_string().contains("&lt;b&gt;"));
    }
}
