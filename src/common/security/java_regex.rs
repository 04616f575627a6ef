//! Regular expressions with the semantics of Java 17's `java.util.regex`, for rules that were written for Kafka.
//!
//! A pattern is translated element by element for `fancy-regex`, which backtracks as Java does. Elements that behave differently are
//! expanded: `\w` and similar classes are ASCII only, `$` may match before a final line break, and case-insensitive matching covers
//! only ASCII. `\G`, `\X`, `\N` and the flags `U` and `c` are rejected.

use std::collections::BTreeMap;

use fancy_regex::{Captures, Regex, RegexBuilder};

pub use self::error::PatternError;

mod class;
mod error;

/// The maximum number of steps before a match is abandoned.
const MOST_STEPS: usize = 1_000_000;

const WORD: &str = "a-zA-Z0-9_";
const SPACE: &str = r" \t\n\x0B\x0C\r";
const LINE_BREAKS: &str = r"\n\r\x{85}\x{2028}\x{2029}";
const VERTICAL: &str = r"\n\x0B\x0C\r\x{85}\x{2028}\x{2029}";
const HORIZONTAL: &str = r" \t\x{A0}\x{1680}\x{180E}\x{2000}-\x{200A}\x{202F}\x{205F}\x{3000}";
/// The characters that `\b` treats as word characters.
const LETTER_OR_DIGIT: &str = r"[_\p{L}\p{Nd}]";

#[derive(Debug, Clone)]
pub struct JavaRegex {
    /// Matches the whole text.
    whole: Regex,
    /// Matches any part of the text.
    part: Regex,
    groups: usize,
    names: BTreeMap<String, usize>,
}

/// A part of a replacement string.
#[derive(Debug, Clone, Copy)]
enum Part {
    Letter(char),
    /// The text that a group captured.
    Group(usize),
}

/// The replacement is invalid, or matching exceeded the step limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unusable;

impl JavaRegex {
    pub fn new(pattern: &str) -> Result<Self, PatternError> {
        let mut translator = Translator::new(pattern);
        translator.alternatives()?;
        if translator.next().is_some() {
            return Err(PatternError::UnmatchedParenthesis);
        }
        let compile = |pattern: &str| {
            let built = RegexBuilder::new(pattern)
                .backtrack_limit(MOST_STEPS)
                .build();
            built.map_err(|error| PatternError::Engine(Box::new(error)))
        };
        Ok(Self {
            whole: compile(&format!(r"\A(?:{})\z", translator.out))?,
            part: compile(&translator.out)?,
            groups: translator.groups,
            names: translator.names,
        })
    }

    pub fn groups(&self) -> usize {
        self.groups
    }

    /// Java's `matches`.
    pub fn is_match(&self, text: &str) -> Result<bool, Unusable> {
        self.whole.is_match(text).map_err(|_| Unusable)
    }

    /// Java's `replaceAll`. A match at the end of the text is followed by an empty match if the pattern allows one.
    pub(crate) fn replace_all(&self, text: &str, replacement: &str) -> Result<String, Unusable> {
        let mut replaced = String::new();
        let (mut from, mut copied) = (0, 0);
        while from <= text.len() {
            let found = self.part.captures_from_pos(text, from);
            let Some(found) = found.map_err(|_| Unusable)? else {
                break;
            };
            let whole = found.get(0).ok_or(Unusable)?;
            replaced.push_str(text.get(copied..whole.start()).unwrap_or_default());
            self.expand(&found, replacement, &mut replaced)?;
            copied = whole.end();
            let rest = text.get(copied..).unwrap_or_default();
            from = match whole.start() == copied {
                true => copied + rest.chars().next().map_or(1, char::len_utf8),
                false => copied,
            };
        }
        replaced.push_str(text.get(copied..).unwrap_or_default());
        Ok(replaced)
    }

    /// Java's `replaceFirst`.
    pub(crate) fn replace_first(&self, text: &str, replacement: &str) -> Result<String, Unusable> {
        let found = self.part.captures_from_pos(text, 0);
        let Some(found) = found.map_err(|_| Unusable)? else {
            return Ok(text.to_owned());
        };
        let whole = found.get(0).ok_or(Unusable)?;
        let mut replaced = text.get(..whole.start()).unwrap_or_default().to_owned();
        self.expand(&found, replacement, &mut replaced)?;
        replaced.push_str(text.get(whole.end()..).unwrap_or_default());
        Ok(replaced)
    }

    /// Whether the replacement refers to any captured text.
    pub(crate) fn is_used_by(&self, replacement: &str) -> Result<bool, Unusable> {
        let parts = self.parts(replacement)?;
        let mut parts = parts.iter();
        Ok(parts.any(|part| matches!(part, Part::Group(_))))
    }

    fn expand(
        &self,
        found: &Captures<'_, str>,
        replacement: &str,
        out: &mut String,
    ) -> Result<(), Unusable> {
        for part in self.parts(replacement)? {
            match part {
                Part::Letter(letter) => out.push(letter),
                Part::Group(group) => {
                    out.push_str(found.get(group).map_or("", |group| group.as_str()));
                }
            }
        }
        Ok(())
    }

    /// Parses `$1`, `${name}` and backslash escapes.
    fn parts(&self, replacement: &str) -> Result<Vec<Part>, Unusable> {
        let mut parts = Vec::new();
        let mut rest = replacement.chars().peekable();
        while let Some(c) = rest.next() {
            let group = match c {
                '\\' => {
                    parts.push(Part::Letter(rest.next().ok_or(Unusable)?));
                    continue;
                }
                '$' if rest.next_if_eq(&'{').is_some() => {
                    let mut name = String::new();
                    loop {
                        match rest.next().ok_or(Unusable)? {
                            '}' => break,
                            c => name.push(c),
                        }
                    }
                    *self.names.get(&name).ok_or(Unusable)?
                }
                '$' => {
                    let digit = |c: &char| c.to_digit(10).map(|digit| digit as usize);
                    let mut group = rest.next().as_ref().and_then(digit).ok_or(Unusable)?;
                    // Take more digits as long as they form the number of an existing group.
                    while let Some(more) = rest.peek().and_then(digit)
                        && group * 10 + more <= self.groups
                    {
                        group = group * 10 + more;
                        rest.next();
                    }
                    group
                }
                _ => {
                    parts.push(Part::Letter(c));
                    continue;
                }
            };
            if group > self.groups {
                return Err(Unusable);
            }
            parts.push(Part::Group(group));
        }
        Ok(parts)
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Flags {
    /// `i`: case-insensitive matching. With `u`, this includes non-ASCII letters.
    any_case: bool,
    unicode: bool,
    /// `m`: `^` and `$` match at every line.
    multiline: bool,
    /// `s`: `.` matches every character.
    dot_all: bool,
    /// `d`: only `\n` ends a line.
    unix_lines: bool,
    /// `x`: whitespace and comments are ignored.
    comments: bool,
}

impl Flags {
    fn line_breaks(self) -> &'static str {
        if self.unix_lines { r"\n" } else { LINE_BREAKS }
    }
}

/// The item that precedes a quantifier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Atom {
    Nothing,
    /// A zero-width assertion. Repeating it has no effect.
    Place,
    Text,
}

struct Translator {
    rest: std::iter::Peekable<std::vec::IntoIter<char>>,
    out: String,
    flags: Flags,
    groups: usize,
    names: BTreeMap<String, usize>,
}

/// Replaces `\Q…\E` by escaping each of its characters.
fn without_quotes(pattern: &str) -> Vec<char> {
    let mut out = Vec::new();
    let mut rest = pattern;
    while let Some((before, behind)) = rest.split_once(r"\Q") {
        // In `\\Q`, the first two characters are an escaped backslash.
        let slashes = before.chars().rev().take_while(|c| *c == '\\').count();
        out.extend(before.chars());
        if slashes % 2 == 1 {
            out.extend(['\\', 'Q']);
            rest = behind;
            continue;
        }
        let (quoted, behind) = behind.split_once(r"\E").unwrap_or((behind, ""));
        for c in quoted.chars() {
            match c.is_ascii_alphanumeric() {
                true => out.extend(format!(r"\x{:02x}", u32::from(c)).chars()),
                false => out.extend(['\\', c]),
            }
        }
        rest = behind;
    }
    out.extend(rest.chars());
    out
}

impl Translator {
    fn new(pattern: &str) -> Self {
        Self {
            rest: without_quotes(pattern).into_iter().peekable(),
            out: String::new(),
            flags: Flags::default(),
            groups: 0,
            names: BTreeMap::new(),
        }
    }

    fn next(&mut self) -> Option<char> {
        self.rest.next()
    }

    fn consume_if(&mut self, c: char) -> bool {
        self.rest.next_if_eq(&c).is_some()
    }

    fn expect(&mut self, c: char) -> Result<(), PatternError> {
        match self.consume_if(c) {
            true => Ok(()),
            false => Err(PatternError::Missing(c)),
        }
    }

    fn skip_comments(&mut self) {
        while self.flags.comments {
            if self.consume_if('#') {
                while self.rest.next_if(|c| *c != '\n').is_some() {}
            } else if self.rest.next_if(char::is_ascii_whitespace).is_none() {
                return;
            }
        }
    }

    /// Translates up to the group's closing parenthesis or the end of the pattern.
    fn alternatives(&mut self) -> Result<(), PatternError> {
        loop {
            self.skip_comments();
            match self.rest.peek() {
                None | Some(')') => return Ok(()),
                Some('|') => {
                    self.next();
                    self.out.push('|');
                }
                Some(_) => {
                    let start = self.out.len();
                    let atom = self.atom()?;
                    self.skip_comments();
                    self.quantifier(start, atom)?;
                }
            }
        }
    }

    fn quantifier(&mut self, start: usize, atom: Atom) -> Result<(), PatternError> {
        if atom == Atom::Nothing {
            return Ok(());
        }
        let Some(c) = self.rest.next_if(|c| "*+?{".contains(*c)) else {
            return Ok(());
        };
        let times = match c {
            '{' => self.times()?,
            _ => c.to_string(),
        };
        let is_possessive = self.consume_if('+');
        let is_lazy = !is_possessive && self.consume_if('?');
        let may_be_absent = ["*", "?"].contains(&&*times) || times.starts_with("{0");
        if atom == Atom::Place {
            if may_be_absent {
                let (open, close) = if is_lazy {
                    ("(?:|", ")")
                } else {
                    ("(?:", "|)")
                };
                self.out.insert_str(start, open);
                self.out.push_str(close);
            }
            return Ok(());
        }
        self.out.push_str(&times);
        if is_lazy {
            self.out.push('?');
        }
        if is_possessive {
            self.out.insert_str(start, "(?>");
            self.out.push(')');
        }
        Ok(())
    }

    /// Parses the text after `{`: `3}`, `3,}` or `3,5}`.
    fn times(&mut self) -> Result<String, PatternError> {
        let mut times = String::from("{");
        let mut is_known = false;
        loop {
            match self.next() {
                Some(c) if c.is_ascii_digit() => {
                    is_known = true;
                    times.push(c);
                }
                Some(',') if is_known && !times.contains(',') => times.push(','),
                Some('}') if is_known => break,
                _ => return Err(PatternError::InvalidRepetition),
            }
        }
        times.push('}');
        Ok(times)
    }

    fn atom(&mut self) -> Result<Atom, PatternError> {
        let Some(c) = self.next() else {
            return Ok(Atom::Nothing);
        };
        let line_breaks = self.flags.line_breaks();
        match c {
            '(' => return self.group(),
            '[' => {
                let class = self.class()?;
                self.push_class(&class);
            }
            '\\' => return self.escape(),
            '*' | '+' | '?' | '{' => return Err(PatternError::NothingToRepeat(c)),
            '.' if self.flags.dot_all => self.out.push_str("(?s:.)"),
            '.' => self.out.push_str(&format!("[^{line_breaks}]")),
            '^' => {
                self.out.push_str(&match self.flags.multiline {
                    true => format!(r"(?:\A|(?<=[{line_breaks}])(?!(?<=\r)\n)(?!\z))"),
                    false => r"(?:\A)".to_owned(),
                });
                return Ok(Atom::Place);
            }
            '$' => {
                self.push_end(self.flags.multiline);
                return Ok(Atom::Place);
            }
            literal => self.literal(literal),
        }
        Ok(Atom::Text)
    }

    /// Matches before or after a final line break. With `multiline`, matches before every line break.
    fn push_end(&mut self, multiline: bool) {
        let line_breaks = self.flags.line_breaks();
        let end = match multiline {
            true => format!(r"(?:(?!(?<=\r)\n)(?=[{line_breaks}]|\z))"),
            false => format!(r"(?:(?!(?<=\r)\n)(?=(?:\r\n|[{line_breaks}])?\z))"),
        };
        self.out.push_str(&end);
    }

    fn literal(&mut self, c: char) {
        match self.flags.any_case {
            true => {
                let class = self.range_with_case_folding(c, c);
                self.push_class(&format!("[{class}]"));
            }
            false => self.out.push_str(&format!(r"\x{{{:X}}}", u32::from(c))),
        }
    }

    /// A character range, including the other case if matching is case-insensitive.
    fn range_with_case_folding(&self, first: char, last: char) -> String {
        let range = |first: char, last: char| {
            format!(r"\x{{{:X}}}-\x{{{:X}}}", u32::from(first), u32::from(last))
        };
        let mut class = range(first, last);
        if self.flags.any_case {
            for (from, to, other) in [
                ('a', 'z', char::to_ascii_uppercase as fn(&char) -> char),
                ('A', 'Z', char::to_ascii_lowercase),
            ] {
                let (first, last) = (first.max(from), last.min(to));
                if first <= last {
                    class.push_str(&range(other(&first), other(&last)));
                }
            }
        }
        class
    }

    fn push_class(&mut self, class: &str) {
        match self.flags.any_case && self.flags.unicode {
            true => self.out.push_str(&format!("(?i:{class})")),
            false => self.out.push_str(class),
        }
    }

    /// Translates a group after its opening parenthesis.
    fn group(&mut self) -> Result<Atom, PatternError> {
        let before = self.flags;
        let mut atom = Atom::Text;
        if !self.consume_if('?') {
            self.groups += 1;
            self.out.push('(');
        } else if self.consume_if('<') {
            let behind = self.rest.next_if(|c| ['=', '!'].contains(c));
            match behind {
                Some(c) => {
                    atom = Atom::Place;
                    self.out.push_str(&format!("(?<{c}"));
                }
                None => {
                    let name = self.name()?;
                    self.groups += 1;
                    self.out.push('(');
                    if self.names.insert(name.clone(), self.groups).is_some() {
                        return Err(PatternError::DuplicateGroup(name));
                    }
                }
            }
        } else if let Some(c) = self.rest.next_if(|c| ['=', '!', '>', ':'].contains(c)) {
            if ['=', '!'].contains(&c) {
                atom = Atom::Place;
            }
            self.out.push_str(&format!("(?{c}"));
        } else {
            self.flags()?;
            if self.consume_if(')') {
                // The flags apply to the rest of the enclosing group.
                return Ok(Atom::Nothing);
            }
            self.expect(':')?;
            self.out.push_str("(?:");
        }
        self.alternatives()?;
        self.expect(')')?;
        self.out.push(')');
        self.flags = before;
        Ok(atom)
    }

    /// Reads a group name up to `>`.
    fn name(&mut self) -> Result<String, PatternError> {
        let mut name = String::new();
        while let Some(c) = self.rest.next_if(char::is_ascii_alphanumeric) {
            name.push(c);
        }
        self.expect('>')?;
        match name.starts_with(|c: char| c.is_ascii_alphabetic()) {
            true => Ok(name),
            false => Err(PatternError::InvalidGroupName),
        }
    }

    fn flags(&mut self) -> Result<(), PatternError> {
        let mut is_on = true;
        while let Some(c) = self.rest.next_if(|c| *c == '-' || c.is_ascii_alphabetic()) {
            let flags = &mut self.flags;
            let flag = match c {
                '-' => {
                    is_on = false;
                    continue;
                }
                'i' => &mut flags.any_case,
                'u' => &mut flags.unicode,
                'm' => &mut flags.multiline,
                's' => &mut flags.dot_all,
                'd' => &mut flags.unix_lines,
                'x' => &mut flags.comments,
                _ => return Err(PatternError::UnsupportedFlag(c)),
            };
            *flag = is_on;
        }
        Ok(())
    }

    /// Translates the escape after a backslash, outside a character class.
    fn escape(&mut self) -> Result<Atom, PatternError> {
        let place = match self.rest.peek() {
            Some('A') => r"(?:\A)".to_owned(),
            Some('z') => r"(?:\z)".to_owned(),
            Some('Z') => {
                self.next();
                self.push_end(false);
                return Ok(Atom::Place);
            }
            Some('b') => {
                let word = LETTER_OR_DIGIT;
                format!("(?:(?<={word})(?!{word})|(?<!{word})(?={word}))")
            }
            Some('B') => {
                let word = LETTER_OR_DIGIT;
                format!("(?:(?<={word})(?={word})|(?<!{word})(?!{word}))")
            }
            Some('R') => {
                self.next();
                self.out.push_str(&format!(r"(?:\r\n|[{VERTICAL}])"));
                return Ok(Atom::Text);
            }
            Some('k') => {
                self.next();
                self.expect('<')?;
                let name = self.name()?;
                let group = self.names.get(&name);
                let group = group.ok_or(PatternError::UndefinedGroup(name))?;
                self.out.push_str(&format!(r"(?:\{group})"));
                return Ok(Atom::Text);
            }
            Some('1'..='9') => return self.back_reference(),
            _ => {
                let class = self.escaped_class()?;
                self.push_class(&class);
                return Ok(Atom::Text);
            }
        };
        self.next();
        self.out.push_str(&place);
        Ok(Atom::Place)
    }

    fn back_reference(&mut self) -> Result<Atom, PatternError> {
        let mut group = 0;
        while let Some(digit) = self.rest.peek().and_then(|c| c.to_digit(10)) {
            let longer = group * 10 + digit as usize;
            if group > 0 && longer > self.groups {
                break;
            }
            group = longer;
            self.next();
        }
        if group > self.groups {
            return Err(PatternError::UndefinedGroup(group.to_string()));
        }
        self.out.push_str(&format!(r"(?:\{group})"));
        Ok(Atom::Text)
    }
}
