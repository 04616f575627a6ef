//! Pattern elements that match a single character: bracketed classes, and the escapes that are also valid inside them.

use super::{HORIZONTAL, PatternError, SPACE, Translator, VERTICAL, WORD};

impl Translator {
    /// Translates a character class after its `[`. The result includes the brackets.
    pub(super) fn class(&mut self) -> Result<String, PatternError> {
        let mut class = String::from("[");
        if self.consume_if('^') {
            class.push('^');
        }
        let mut is_empty = true;
        loop {
            self.skip_comments();
            let c = self.next().ok_or(PatternError::Missing(']'))?;
            match c {
                ']' if !is_empty => break,
                '[' => class.push_str(&self.class()?),
                '&' if self.consume_if('&') => {
                    while self.consume_if('&') {}
                    // An intersection with an empty operand is ignored.
                    if !is_empty && self.rest.peek() != Some(&']') {
                        class.push_str("&&");
                    }
                    continue;
                }
                '\\' if !self.begins_character() => class.push_str(&self.escaped_class()?),
                _ => {
                    let first = self.character(c)?;
                    let last = self.end_of_range(first)?;
                    class.push_str(&self.range_with_case_folding(first, last));
                }
            }
            is_empty = false;
        }
        class.push(']');
        Ok(class)
    }

    /// Reads the end of a range. Returns `first` if no range follows.
    fn end_of_range(&mut self, first: char) -> Result<char, PatternError> {
        if self.rest.peek() != Some(&'-') {
            return Ok(first);
        }
        let mut ahead = self.rest.clone();
        ahead.next();
        if matches!(ahead.peek(), None | Some(']' | '[')) {
            return Ok(first);
        }
        self.next();
        let c = self.next().ok_or(PatternError::Missing(']'))?;
        if c == '\\' && !self.begins_character() {
            return Err(PatternError::InvalidRangeEnd(first));
        }
        let last = self.character(c)?;
        match first <= last {
            true => Ok(last),
            false => Err(PatternError::ReversedRange(first, last)),
        }
    }

    /// Whether the escape after a backslash stands for a single character.
    fn begins_character(&mut self) -> bool {
        self.rest
            .peek()
            .is_some_and(|c| !c.is_ascii_alphanumeric() || "0xutnrfaec".contains(*c))
    }

    /// Reads a character, which may be escaped.
    fn character(&mut self, c: char) -> Result<char, PatternError> {
        if c != '\\' {
            return Ok(c);
        }
        let c = self.next().ok_or(PatternError::TrailingBackslash)?;
        let code = match c {
            't' => 0x09,
            'n' => 0x0a,
            'r' => 0x0d,
            'f' => 0x0c,
            'a' => 0x07,
            'e' => 0x1b,
            'c' => u32::from(self.next().ok_or(PatternError::IncompleteControl)?) ^ 0x40,
            '0' => self.octal()?,
            'x' if self.consume_if('{') => {
                let code = self.digits(16, usize::MAX);
                self.expect('}')?;
                code?
            }
            'x' => self.exactly(2)?,
            'u' => self.exactly(4)?,
            other => return Ok(other),
        };
        char::from_u32(code).ok_or(PatternError::InvalidCodePoint(code))
    }

    fn digits(&mut self, radix: u32, max: usize) -> Result<u32, PatternError> {
        let mut code: Option<u32> = None;
        for _ in 0..max {
            let Some(c) = self.rest.next_if(|c| c.is_digit(radix)) else {
                break;
            };
            let digit = c.to_digit(radix).unwrap_or(0);
            let longer = code.unwrap_or(0).checked_mul(radix);
            code = Some(longer.ok_or(PatternError::CodePointOverflow)? + digit);
        }
        code.ok_or(PatternError::NoDigits)
    }

    fn exactly(&mut self, count: usize) -> Result<u32, PatternError> {
        let ahead = self.rest.clone().take(count);
        match ahead.filter(char::is_ascii_hexdigit).count() == count {
            true => self.digits(16, count),
            false => Err(PatternError::TooFewDigits),
        }
    }

    /// Reads three digits only if the value fits in a byte.
    fn octal(&mut self) -> Result<u32, PatternError> {
        let is_small = self.rest.peek().is_some_and(|c| *c <= '3');
        self.digits(8, if is_small { 3 } else { 2 })
    }

    /// Translates the escape after a backslash into a bracketed class.
    pub(super) fn escaped_class(&mut self) -> Result<String, PatternError> {
        if self.begins_character() {
            let c = self.character('\\')?;
            return Ok(format!("[{}]", self.range_with_case_folding(c, c)));
        }
        let c = self.next().ok_or(PatternError::TrailingBackslash)?;
        let class = match c.to_ascii_lowercase() {
            'w' => WORD,
            'd' => "0-9",
            's' => SPACE,
            'h' => HORIZONTAL,
            'v' => VERTICAL,
            'p' => {
                let property = self.property()?;
                let not = if c == 'P' { "^" } else { "" };
                return Ok(format!("[{not}{property}]"));
            }
            _ => return Err(PatternError::UnsupportedEscape(c)),
        };
        let not = if c.is_ascii_uppercase() { "^" } else { "" };
        Ok(format!("[{not}{class}]"))
    }

    /// Translates a Unicode property after `\p`.
    fn property(&mut self) -> Result<String, PatternError> {
        let mut name = String::new();
        if self.consume_if('{') {
            while let Some(c) = self.rest.next_if(|c| *c != '}') {
                name.push(c);
            }
            self.expect('}')?;
        } else {
            name.extend(self.next());
        }
        let any_case = self.flags.any_case;
        let class = match name.as_str() {
            "Lower" | "Upper" if any_case => "a-zA-Z",
            "Lower" => "a-z",
            "Upper" => "A-Z",
            "ASCII" => r"\x00-\x7F",
            "Alpha" => "a-zA-Z",
            "Digit" => "0-9",
            "Alnum" => "a-zA-Z0-9",
            "Punct" => r"\x21-\x2F\x3A-\x40\x5B-\x60\x7B-\x7E",
            "Graph" => r"\x21-\x7E",
            "Print" => r"\x20-\x7E",
            "Blank" => r" \t",
            "Cntrl" => r"\x00-\x1F\x7F",
            "XDigit" => "0-9a-fA-F",
            "Space" => SPACE,
            "Lu" | "Ll" | "Lt" | "IsLu" | "IsLl" | "IsLt" if any_case => r"\p{Lu}\p{Ll}\p{Lt}",
            "javaLowerCase" => r"\p{Lowercase}",
            "javaUpperCase" => r"\p{Uppercase}",
            _ => {
                // A category, a script or a binary property.
                let name = name.strip_prefix("Is").unwrap_or(&name);
                let is_name = |c: char| c.is_ascii_alphanumeric() || "_=".contains(c);
                return match !name.is_empty() && name.chars().all(is_name) {
                    true => Ok(format!(r"\p{{{name}}}")),
                    false => Err(PatternError::UnsupportedProperty(name.to_owned())),
                };
            }
        };
        Ok(class.to_owned())
    }
}
