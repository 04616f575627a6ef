//! Highlights the syntax of JSON and of Protobuf schemas.
//!
//! The input may be truncated or invalid. Every token is escaped, and the tokens add up to the input, so a lexer can only get a color wrong.

use maud::{Html, html};

use crate::formats::{one_line, visible};

/// Longer text is not highlighted, because each highlighted token needs its own HTML element.
const MAX_HIGHLIGHTED_BYTES: usize = 256 << 10;

const PROTOBUF_KEYWORDS: &str = "edition enum extend extensions false import map max message oneof option optional package public repeated required \
    reserved returns rpc service stream syntax to true weak";
const PROTOBUF_TYPES: &str = "bool bytes double fixed32 fixed64 float int32 int64 sfixed32 sfixed64 sint32 sint64 string uint32 uint64";

/// A CSS class and its text.
type Token<'a> = (Option<&'static str>, &'a str);

/// Also for Avro and JSON schemas.
pub fn json(text: &str) -> Html {
    render(text, json_tokens, visible)
}

/// Like `json`, for a table cell.
pub fn json_line(text: &str) -> Html {
    render(text, json_tokens, one_line)
}

pub fn protobuf(text: &str) -> Html {
    render(text, protobuf_tokens, visible)
}

fn render(text: &str, tokens: fn(&str) -> Vec<Token<'_>>, escape: fn(&str) -> String) -> Html {
    if text.len() > MAX_HIGHLIGHTED_BYTES {
        return html! { (escape(text)) };
    }
    html! {
        @for (class, token) in tokens(text) {
            @if let Some(class) = class { span class=(class) { (escape(token)) } } @else { (escape(token)) }
        }
    }
}

/// The length of the string literal at the start of `text`, whose first character is its quote. `None` if the literal is not closed.
fn quoted_length(text: &str) -> Option<usize> {
    let (mut bytes, mut is_escaped) = (text.bytes(), false);
    let quote = bytes.next()?;
    let closing = bytes.position(|byte| {
        let closes = byte == quote && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        closes
    });
    closing.map(|index| index + 2)
}

/// Splits JSON, which may be truncated, into tokens with their CSS classes.
fn json_tokens(json: &str) -> Vec<Token<'_>> {
    let is_punctuation = |character: char| " \n{}[],:".contains(character);
    let (mut tokens, mut rest) = (Vec::new(), json);
    while let Some(first) = rest.chars().next() {
        let end = if first == '"' {
            quoted_length(rest)
        } else {
            rest.find(|next: char| is_punctuation(next) != is_punctuation(first))
        };
        let (token, following) = rest.split_at(end.unwrap_or(rest.len()));
        let class = match first {
            '"' if following.starts_with(':') => Some("syntax-name"),
            '"' => Some("syntax-string"),
            't' | 'f' | 'n' => Some("syntax-keyword"),
            _ if is_punctuation(first) => None,
            _ => Some("syntax-number"),
        };
        tokens.push((class, token));
        rest = following;
    }
    tokens
}

fn protobuf_tokens(schema: &str) -> Vec<Token<'_>> {
    let is_word = |character: char| character.is_alphanumeric() || "_.".contains(character);
    let (mut tokens, mut rest) = (Vec::new(), schema);
    while let Some(first) = rest.chars().next() {
        let end = match (first, rest.strip_prefix("/*")) {
            (_, Some(comment)) => comment.find("*/").map(|index| index + 4),
            ('/', _) if rest.starts_with("//") => rest.find('\n'),
            ('"' | '\'', _) => quoted_length(rest),
            _ if is_word(first) => rest.find(|next| !is_word(next)),
            _ => Some(first.len_utf8()),
        };
        let (token, following) = rest.split_at(end.unwrap_or(rest.len()));
        let is_among = |words: &str| words.split(' ').any(|word| word == token);
        let class = match first {
            '/' if token.len() > 1 => Some("syntax-comment"),
            '"' | '\'' => Some("syntax-string"),
            '0'..='9' => Some("syntax-number"),
            // A keyword can be the name of a field.
            'a'..='z' if following.trim_start().starts_with('=') => {
                matches!(token, "syntax" | "edition").then_some("syntax-keyword")
            }
            'a'..='z' if is_among(PROTOBUF_KEYWORDS) => Some("syntax-keyword"),
            'a'..='z' if is_among(PROTOBUF_TYPES) => Some("syntax-name"),
            _ => None,
        };
        tokens.push((class, token));
        rest = following;
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classified(tokens: &[Token<'_>]) -> Vec<String> {
        let labeled = tokens.iter().filter_map(|(class, text)| {
            Some(format!("{} {text}", (*class)?.strip_prefix("syntax-")?))
        });
        labeled.collect()
    }

    #[test]
    fn json_is_classified_up_to_its_truncation() {
        let tokens = json_tokens(r#"{"a\"": [1.10, null, "b", "cut"#);
        let expected = [
            r#"name "a\"""#,
            "number 1.10",
            "keyword null",
            r#"string "b""#,
            r#"string "cut"#,
        ];
        assert_eq!(classified(&tokens), expected);
    }

    #[test]
    fn protobuf_keywords_count_only_outside_comments_strings_and_names() {
        let schema = "import 'enum'; // map\nmessage A { string message = 1; } /* \"to */ /*/";
        let expected = [
            "keyword import",
            "string 'enum'",
            "comment // map",
            "keyword message",
            "name string",
            "number 1",
            "comment /* \"to */",
            "comment /*/",
        ];
        assert_eq!(classified(&protobuf_tokens(schema)), expected);
    }

    #[test]
    fn every_prefix_of_a_text_stays_complete_and_escaped() {
        let text = "{\"<i>ö\\\"\": <i>\u{202e}} /* <i> */ '<i>\u{202e}' // <i>\n€/";
        for (end, _) in text.char_indices() {
            let prefix = text.split_at(end).0;
            for tokens in [json_tokens(prefix), protobuf_tokens(prefix)] {
                assert_eq!(
                    String::from_iter(tokens.iter().map(|token| token.1)),
                    prefix
                );
            }
            for markup in [json(prefix), json_line(prefix), protobuf(prefix)] {
                let html = markup.into_string();
                assert!(!html.contains("<i") && !html.contains('\u{202e}'), "{html}");
            }
        }
    }
}
