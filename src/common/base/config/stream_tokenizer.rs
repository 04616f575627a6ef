//! Splits JAAS text into tokens the same way as Java's `StreamTokenizer` with Kafka's settings.
//!
//! A word consists of letters, digits, `.`, `-`, `_` and `$`, and does not begin with a digit, `.` or `-`. Quotes (`"` or `'`) enclose any
//! text on one line, with C escapes. A `/` starts a comment to the end of the line, and `/*` starts one that ends at `*/`.

use std::iter::Peekable;
use std::str::Chars;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Token {
    /// A word or a quoted string.
    Text(String),
    /// Java parses this as a number, not as a string.
    Number,
    Symbol(char),
}

pub(super) struct StreamTokenizer<'a>(Peekable<Chars<'a>>);

impl<'a> StreamTokenizer<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self(text.chars().peekable())
    }

    fn skip_while(&mut self, is_skipped: impl Fn(char) -> bool) {
        while self.0.next_if(|c| is_skipped(*c)).is_some() {}
    }

    fn number(&mut self, first: char) -> Token {
        let is_digit = |c: char| c.is_ascii_digit();
        if first == '-' && !self.0.peek().is_some_and(|c| is_digit(*c) || *c == '.') {
            return Token::Symbol('-');
        }
        self.skip_while(is_digit);
        if first != '.' && self.0.next_if_eq(&'.').is_some() {
            self.skip_while(is_digit);
        }
        Token::Number
    }

    fn word(&mut self, first: char) -> Token {
        let mut word = String::from(first);
        while let Some(c) = self.0.next_if(|c| is_letter(*c) || begins_number(*c)) {
            word.push(c);
        }
        Token::Text(word)
    }

    /// Reads up to the matching quote, or to the end of the line.
    fn quoted(&mut self, quote: char) -> Token {
        let mut text = String::new();
        while let Some(c) = self.0.next_if(|c| !['\n', '\r'].contains(c)) {
            match c {
                _ if c == quote => break,
                '\\' => text.extend(self.escaped()),
                _ => text.push(c),
            }
        }
        Token::Text(text)
    }

    fn escaped(&mut self) -> Option<char> {
        let c = self.0.next()?;
        Some(match c {
            '0'..='7' => {
                // Three octal digits, if the value fits in a byte.
                let max = if c <= '3' { 2 } else { 1 };
                let mut code = c.to_digit(8)?;
                for _ in 0..max {
                    let Some(digit) = self.0.next_if(|c| c.is_digit(8)) else {
                        break;
                    };
                    code = code * 8 + digit.to_digit(8)?;
                }
                char::from_u32(code)?
            }
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            other => other,
        })
    }

    /// Skips a comment, after its first slash.
    fn comment(&mut self) {
        // The character after a single slash is always skipped, even if it is a line break.
        if self.0.next() != Some('*') {
            self.skip_while(|c| !['\n', '\r'].contains(&c));
            return;
        }
        let mut before = ' ';
        for c in self.0.by_ref() {
            if (before, c) == ('*', '/') {
                return;
            }
            before = c;
        }
    }
}

fn begins_number(c: char) -> bool {
    c.is_ascii_digit() || c == '.' || c == '-'
}

/// The control characters between ASCII and printable Latin-1 are not word characters.
fn is_letter(c: char) -> bool {
    c.is_ascii_alphabetic() || c == '_' || c == '$' || c >= '\u{a0}'
}

impl Iterator for StreamTokenizer<'_> {
    type Item = Token;

    fn next(&mut self) -> Option<Token> {
        loop {
            self.skip_while(|c| c <= ' ');
            return Some(match self.0.next()? {
                '/' => {
                    self.comment();
                    continue;
                }
                quote @ ('"' | '\'') => self.quoted(quote),
                c if begins_number(c) => self.number(c),
                c if is_letter(c) => self.word(c),
                symbol => Token::Symbol(symbol),
            });
        }
    }
}
