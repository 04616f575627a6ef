//! Translates a regular expression from RE2/J, which Apache Kafka uses to match topics, to the syntax of the `regex` crate.
//!
//! The two differ in what they reject and in the meaning of some constructs. Only topic names are matched, so every character class is
//! reduced to the characters that are legal in a name, which keeps the compiled classes small. Greediness and multi-line anchors do not
//! affect whether a whole name matches.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use regex::bytes::Regex;

/// The maximum repetition count.
const MAX_REPEAT: u32 = 1000;

/// Two non-ASCII letters that case-fold to ASCII letters.
const LONG_S: u32 = 0x17f;
const KELVIN: u32 = 0x212a;

/// A syntax error, with the message of RE2/J.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Re2Error {
    #[error("invalid character class range")]
    ClassRange,
    #[error("invalid escape sequence")]
    Escape,
    #[error("invalid named capture")]
    CaptureName,
    #[error("duplicate capture group name")]
    CaptureNameTwice,
    #[error("invalid or unsupported Perl syntax")]
    PerlSyntax,
    #[error("invalid nested repetition operator")]
    NestedRepeat,
    #[error("invalid repeat count")]
    RepeatCount,
    #[error("missing argument to repetition operator")]
    NothingToRepeat,
    #[error("missing closing ]")]
    MissingBracket,
    #[error("missing closing )")]
    MissingParen,
    #[error("trailing backslash at end of expression")]
    TrailingBackslash,
}

/// The expression in the syntax of `regex::bytes`, without Unicode.
pub(super) fn translate(pattern: &str) -> Result<String, Re2Error> {
    let mut parser = Parser {
        rest: pattern,
        ..Parser::default()
    };
    while let Some(next) = parser.rest.chars().next() {
        let was_repeated = std::mem::take(&mut parser.follows_repetition);
        parser.read(next, was_repeated)?;
    }
    match parser.groups.is_empty() {
        true => Ok(parser.out),
        false => Err(Re2Error::MissingParen),
    }
}

/// A set of ASCII characters, with one bit for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Set(u128);

impl Set {
    const NONE: Set = Set(0);
    const DIGITS: Set = Set::range(b'0', b'9');
    const UPPER: Set = Set::range(b'A', b'Z');
    const LOWER: Set = Set::range(b'a', b'z');
    const LETTERS: Set = Set::UPPER.or(Set::LOWER);
    const WORD: Set = Set::LETTERS.or(Set::DIGITS).or(Set::range(b'_', b'_'));
    const SPACE: Set = Set::range(b'\t', b'\n')
        .or(Set::range(0xc, b'\r'))
        .or(Set::range(b' ', b' '));
    /// The characters allowed in topic names.
    const NAME: Set = Set::WORD.or(Set::range(b'-', b'.'));

    const fn range(first: u8, last: u8) -> Self {
        Self((u128::MAX >> (127 - last)) & (u128::MAX << first))
    }

    const fn or(self, other: Set) -> Set {
        Set(self.0 | other.0)
    }

    fn negate_if(self, is_negated: bool) -> Set {
        Set(if is_negated { !self.0 } else { self.0 })
    }

    /// The characters in a range. With `folds`, both cases are included.
    fn of(range: &RangeInclusive<u32>, folds: bool) -> Set {
        let ascii = (0..=127).filter(|code_point| range.contains(&u32::from(*code_point)));
        let plain = ascii.fold(Set::NONE, |all, code_point| {
            all.or(Set::range(code_point, code_point))
        });
        if !folds {
            return plain;
        }
        let alike = [(LONG_S, b's'), (KELVIN, b'k')];
        let alike = alike.iter().filter(|(other, _)| range.contains(other));
        alike
            .fold(plain, |all, (_, code_point)| {
                all.or(Set::range(*code_point, *code_point))
            })
            .folded(true)
    }

    fn folded(self, folds: bool) -> Set {
        if !folds {
            return self;
        }
        let (upper, lower) = (self.0 & Set::UPPER.0, self.0 & Set::LOWER.0);
        Set(self.0 | upper << 32 | lower >> 32)
    }

    fn write(self, out: &mut String) {
        let mut left = self.0 & Set::NAME.0;
        if left == 0 {
            // An empty set is written as a class that matches nothing.
            return out.push_str(r"[^\x00-\xFF]");
        }
        out.push('[');
        while left != 0 {
            let first = left.trailing_zeros();
            let last = first + (left >> first).trailing_ones() - 1;
            out.push_str(&format!(r"\x{first:02X}-\x{last:02X}"));
            left &= u128::MAX << last << 1;
        }
        out.push(']');
    }
}

#[derive(Debug, Default)]
struct Parser<'a> {
    rest: &'a str,
    out: String,
    /// Matching is case-insensitive.
    folds: bool,
    /// For each open group: the previous value of `folds`, and the group's start in `out`.
    groups: Vec<(bool, usize)>,
    names: BTreeSet<&'a str>,
    /// The start in `out` of the last repeatable item, and whether it already has a repetition.
    last: Option<(usize, bool)>,
    follows_repetition: bool,
}

impl<'a> Parser<'a> {
    fn read(&mut self, next: char, was_repeated: bool) -> Result<(), Re2Error> {
        match next {
            '(' if self.rest.starts_with("(?") => return self.flags_or_group(),
            '(' => self.open(),
            '|' => {
                self.out.push('|');
                self.last = None;
            }
            ')' => self.close()?,
            '^' => self.atom(r"\A"),
            '$' => self.atom(r"\z"),
            '.' => self.set(Set::NAME),
            '[' => return self.class(),
            '*' | '+' | '?' => {
                self.take(1);
                return self.repeat(&next.to_string(), was_repeated);
            }
            '{' => {
                if let Some((count, length)) = count(self.rest)? {
                    self.take(length);
                    return self.repeat(&count, was_repeated);
                }
                self.literal('{' as u32);
            }
            '\\' => return self.escape(),
            other => self.literal(other as u32),
        }
        self.take(next.len_utf8());
        Ok(())
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at_checked(bytes).unwrap_or((self.rest, ""));
        self.rest = rest;
        taken
    }

    fn take_char(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.take(next.len_utf8());
        Some(next)
    }

    fn atom(&mut self, written: &str) {
        self.last = Some((self.out.len(), false));
        self.out.push_str(written);
    }

    fn set(&mut self, set: Set) {
        self.last = Some((self.out.len(), false));
        set.write(&mut self.out);
    }

    fn literal(&mut self, code_point: u32) {
        self.set(Set::of(&(code_point..=code_point), self.folds));
    }

    fn open(&mut self) {
        self.groups.push((self.folds, self.out.len()));
        self.out.push_str("(?:");
        self.last = None;
    }

    fn close(&mut self) -> Result<(), Re2Error> {
        let (folds, begin) = self.groups.pop().ok_or(Re2Error::MissingParen)?;
        self.folds = folds;
        self.out.push(')');
        self.last = Some((begin, false));
        Ok(())
    }

    fn repeat(&mut self, how: &str, was_repeated: bool) -> Result<(), Re2Error> {
        if self.rest.starts_with('?') {
            self.take(1);
        }
        if was_repeated {
            return Err(Re2Error::NestedRepeat);
        }
        let (begin, is_repeated) = self.last.ok_or(Re2Error::NothingToRepeat)?;
        if is_repeated {
            // The item is repeated twice, with flags or an empty `\Q\E` between the operators. Wrap the first repetition in a group.
            self.out.insert_str(begin, "(?:");
            self.out.push(')');
        }
        self.out.push_str(how);
        self.last = Some((begin, true));
        self.follows_repetition = true;
        Ok(())
    }

    /// `(?P<name>`, `(?<name>`, `(?i)` or `(?i:`.
    fn flags_or_group(&mut self) -> Result<(), Re2Error> {
        for prefix in ["(?P<", "(?<"] {
            if let Some(named) = self.rest.strip_prefix(prefix) {
                let (name, _) = named.split_once('>').ok_or(Re2Error::CaptureName)?;
                let is_word = |c: char| c == '_' || c.is_ascii_alphanumeric();
                if name.is_empty() || !name.chars().all(is_word) {
                    return Err(Re2Error::CaptureName);
                }
                if !self.names.insert(name) {
                    return Err(Re2Error::CaptureNameTwice);
                }
                self.take(prefix.len() + name.len() + 1);
                self.open();
                return Ok(());
            }
        }
        self.take(2);
        let (mut folds, mut is_on, mut has_flag) = (self.folds, true, false);
        loop {
            let next = self.take_char().ok_or(Re2Error::PerlSyntax)?;
            match next {
                'i' => (folds, has_flag) = (is_on, true),
                'm' | 's' | 'U' => has_flag = true,
                '-' if is_on => (is_on, has_flag) = (false, false),
                ':' | ')' if is_on || has_flag => {
                    if next == ':' {
                        self.open();
                    }
                    self.folds = folds;
                    return Ok(());
                }
                _ => return Err(Re2Error::PerlSyntax),
            }
        }
    }

    fn escape(&mut self) -> Result<(), Re2Error> {
        let mut after = self.rest.chars().skip(1);
        match after.next() {
            Some('A') => self.atom(r"\A"),
            Some('z') => self.atom(r"\z"),
            Some('b') => self.atom(r"\b"),
            Some('B') => self.atom(r"\B"),
            Some('Q') => {
                self.take(2);
                let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
                self.rest = rest;
                quoted.chars().for_each(|c| self.literal(c as u32));
                return Ok(());
            }
            _ => {
                let set = match self.class_escape()? {
                    Some(set) => set,
                    None => {
                        let code_point = self.character_escape()?;
                        Set::of(&(code_point..=code_point), self.folds)
                    }
                };
                self.set(set);
                return Ok(());
            }
        }
        self.take(2);
        Ok(())
    }

    /// `\d` and the like, `\pL` and `\p{Greek}`.
    fn class_escape(&mut self) -> Result<Option<Set>, Re2Error> {
        let mut next = self.rest.chars();
        if next.next() != Some('\\') {
            return Ok(None);
        }
        let Some(kind) = next.next() else {
            return Ok(None);
        };
        let set = match kind {
            'd' | 'D' => Set::DIGITS,
            's' | 'S' => Set::SPACE,
            'w' | 'W' => Set::WORD,
            'p' | 'P' => {
                self.take(2);
                return self.unicode_class(kind == 'P').map(Some);
            }
            _ => return Ok(None),
        };
        self.take(2);
        let set = set.folded(self.folds);
        Ok(Some(set.negate_if(kind.is_ascii_uppercase())))
    }

    fn unicode_class(&mut self, is_negated: bool) -> Result<Set, Re2Error> {
        let first = self.take_char().ok_or(Re2Error::ClassRange)?;
        let mut short = [0; 4];
        let name = match first {
            '{' => {
                let (name, rest) = self.rest.split_once('}').ok_or(Re2Error::ClassRange)?;
                self.rest = rest;
                name
            }
            one => &*one.encode_utf8(&mut short),
        };
        let (name, is_other) = match name.strip_prefix('^') {
            Some(name) => (name, true),
            None => (name, false),
        };
        let set = in_unicode(name).ok_or(Re2Error::ClassRange)?;
        Ok(set.folded(self.folds).negate_if(is_negated != is_other))
    }

    /// The character that an escape stands for.
    fn character_escape(&mut self) -> Result<u32, Re2Error> {
        self.take(1);
        let next = self.take_char().ok_or(Re2Error::TrailingBackslash)?;
        let is_octal = |digit: &char| ('0'..='7').contains(digit);
        match next {
            '0'..='7' if next == '0' || self.rest.starts_with(|digit| is_octal(&digit)) => {
                let more = self.rest.chars().take(2).take_while(is_octal).count();
                let digits = self.take(more).chars();
                let digits = std::iter::once(next).chain(digits);
                Ok(digits.fold(0, |all, digit| all * 8 + digit.to_digit(8).unwrap_or(0)))
            }
            'x' => {
                let digits = match self.rest.strip_prefix('{') {
                    Some(braced) => {
                        let (digits, rest) = braced.split_once('}').ok_or(Re2Error::Escape)?;
                        self.rest = rest;
                        digits
                    }
                    None => {
                        let two: usize = self.rest.chars().take(2).map(char::len_utf8).sum();
                        let digits = self.take(two);
                        Some(digits)
                            .filter(|two| two.len() == 2)
                            .ok_or(Re2Error::Escape)?
                    }
                };
                let has_sign = digits.starts_with('+');
                let one = u32::from_str_radix(digits, 16).ok();
                let one = one.filter(|code_point| !has_sign && *code_point <= char::MAX as u32);
                one.ok_or(Re2Error::Escape)
            }
            'a' => Ok(7),
            'f' => Ok(12),
            'n' => Ok(10),
            'r' => Ok(13),
            't' => Ok(9),
            'v' => Ok(11),
            one if one.is_ascii_alphanumeric() => Err(Re2Error::Escape),
            one => Ok(one as u32),
        }
    }

    fn class(&mut self) -> Result<(), Re2Error> {
        self.take(1);
        let is_negated = self.rest.starts_with('^');
        self.take(usize::from(is_negated));
        let (mut set, mut is_first) = (Set::NONE, true);
        while is_first || !self.rest.starts_with(']') {
            is_first = false;
            set = set.or(self.class_item()?);
        }
        self.take(1);
        self.set(set.negate_if(is_negated));
        Ok(())
    }

    fn class_item(&mut self) -> Result<Set, Re2Error> {
        if self.rest.starts_with("[:")
            && let Some((name, rest)) = self.rest.split_once(":]")
        {
            self.rest = rest;
            let name = name.strip_prefix("[:").unwrap_or(name);
            let (name, is_other) = match name.strip_prefix('^') {
                Some(name) => (name, true),
                None => (name, false),
            };
            let set = in_posix(name).ok_or(Re2Error::ClassRange)?;
            return Ok(set.folded(self.folds).negate_if(is_other));
        }
        if let Some(set) = self.class_escape()? {
            return Ok(set);
        }
        let first = self.class_character()?;
        let mut last = first;
        if self.rest.starts_with('-') && !self.rest.starts_with("-]") {
            self.take(1);
            last = self.class_character()?;
        }
        match first <= last {
            true => Ok(Set::of(&(first..=last), self.folds)),
            false => Err(Re2Error::ClassRange),
        }
    }

    fn class_character(&mut self) -> Result<u32, Re2Error> {
        if self.rest.starts_with('\\') {
            return self.character_escape();
        }
        let code_point = self.take_char().ok_or(Re2Error::MissingBracket)?;
        Ok(code_point as u32)
    }
}

/// Parses a leading `{2}`, `{2,}` or `{2,3}`, and returns its text and length. Anything else in braces is not a repetition.
fn count(text: &str) -> Result<Option<(String, usize)>, Re2Error> {
    let Some((inside, _)) = text.strip_prefix('{').and_then(|text| text.split_once('}')) else {
        return Ok(None);
    };
    let (least, limit) = match inside.split_once(',') {
        Some((least, limit)) => (least, Some(limit)),
        None => (inside, None),
    };
    let is_number = |text: &str| {
        let has_zeros = text.len() > 1 && text.starts_with('0');
        !text.is_empty() && !has_zeros && text.bytes().all(|byte| byte.is_ascii_digit())
    };
    if !is_number(least) || limit.is_some_and(|max| !max.is_empty() && !is_number(max)) {
        return Ok(None);
    }
    // A number that overflows `u32` is treated as too large.
    let number = |text: &str| text.parse().unwrap_or(u32::MAX);
    let least = number(least);
    let bound = limit.filter(|limit| !limit.is_empty()).map(number);
    if least > MAX_REPEAT || bound.is_some_and(|bound| bound > MAX_REPEAT || bound < least) {
        return Err(Re2Error::RepeatCount);
    }
    Ok(Some((format!("{{{inside}}}"), inside.len() + 2)))
}

fn in_posix(name: &str) -> Option<Set> {
    let set = match name {
        "alnum" => Set::LETTERS.or(Set::DIGITS),
        "alpha" => Set::LETTERS,
        "ascii" => Set::range(0, 127),
        "blank" => Set::range(b'\t', b'\t').or(Set::range(b' ', b' ')),
        "cntrl" => Set::range(0, 31).or(Set::range(127, 127)),
        "digit" => Set::DIGITS,
        "graph" => Set::range(b'!', b'~'),
        "lower" => Set::LOWER,
        "print" => Set::range(b' ', b'~'),
        "punct" => Set(Set::range(b'!', b'~').0 & !Set::LETTERS.or(Set::DIGITS).0),
        "space" => Set::SPACE.or(Set::range(11, 11)),
        "upper" => Set::UPPER,
        "word" => Set::WORD,
        "xdigit" => Set::DIGITS
            .or(Set::range(b'A', b'F'))
            .or(Set::range(b'a', b'f')),
        _ => return None,
    };
    Some(set)
}

/// The topic name characters in a Unicode category or script.
fn in_unicode(name: &str) -> Option<Set> {
    let set = match name {
        "Any" => Set::range(0, 127),
        "L" | "Latin" => Set::LETTERS,
        "Lu" => Set::UPPER,
        "Ll" => Set::LOWER,
        "N" | "Nd" => Set::DIGITS,
        "P" => Set::range(b'-', b'.').or(Set::range(b'_', b'_')),
        "Pc" => Set::range(b'_', b'_'),
        "Pd" => Set::range(b'-', b'-'),
        "Po" => Set::range(b'.', b'.'),
        "Common" => Set(!Set::LETTERS.0),
        "C" | "Cc" | "Cf" | "Co" | "Cs" | "Lm" | "Lo" | "Lt" | "M" | "Mc" | "Me" | "Mn" | "Nl"
        | "No" | "Pe" | "Pf" | "Pi" | "Ps" | "S" | "Sc" | "Sk" | "Sm" | "So" | "Z" | "Zl"
        | "Zp" | "Zs" => Set::NONE,
        script => {
            let is_name = script.starts_with(|first: char| first.is_ascii_uppercase())
                && script
                    .bytes()
                    .all(|byte| byte == b'_' || byte.is_ascii_alphabetic());
            let is_known = is_name && Regex::new(&format!(r"\p{{sc={script}}}")).is_ok();
            return is_known.then_some(Set::NONE);
        }
    };
    Some(set)
}

#[cfg(test)]
mod tests;
