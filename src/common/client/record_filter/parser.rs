//! A recursive-descent parser for filters. `not` binds more tightly than `and`, and `and` more tightly than `or`.

use super::{Column, Expression, FilterError, Kind, Operand, Operator, Step, decimal};
use crate::log_position::{Moment, Zone};

const MAX_COLUMNS: usize = 12;
const MAX_CHARACTERS: usize = 2000;
/// Limits both the nesting of expressions and the steps of a path.
const MAX_DEPTH: usize = 32;

/// The comparison operators. A longer symbol comes before any symbol that is its prefix. The flag negates the comparison.
const OPERATORS: [(&str, Operator, bool); 7] = [
    ("==", Operator::Equal, false),
    ("!=", Operator::Equal, true),
    ("<=", Operator::LessOrEqual, false),
    (">=", Operator::GreaterOrEqual, false),
    ("=", Operator::Equal, false),
    ("<", Operator::Less, false),
    (">", Operator::Greater, false),
];

type Parsed<T> = Result<T, FilterError>;

pub(super) fn parse(text: &str, zone: &Zone) -> Parsed<Expression> {
    if text.chars().count() > MAX_CHARACTERS {
        return Err(FilterError {
            position: MAX_CHARACTERS + 1,
            message: format!("the filter is longer than {MAX_CHARACTERS} characters"),
        });
    }
    let mut parser = Parser {
        text,
        rest: text,
        zone,
    };
    let expression = parser.any(0)?;
    parser.skip_spaces();
    match parser.rest.is_empty() {
        true => Ok(expression),
        false => Err(parser.error("expected a comparison, `and`, `or` or the end of the filter")),
    }
}

pub(super) fn columns(text: &str) -> Parsed<Vec<Column>> {
    let (text, zone) = (text.trim(), &Zone::UTC);
    let mut parser = Parser {
        text,
        rest: text,
        zone,
    };
    let mut columns = Vec::new();
    while !parser.rest.is_empty() {
        let start = parser;
        if columns.len() == MAX_COLUMNS {
            return Err(start.error(&format!("at most {MAX_COLUMNS} columns are allowed")));
        }
        let field = parser.operand()?;
        if matches!(field, Operand::Literal(..)) {
            return Err(start.error("expected a field such as value.id"));
        }
        let title = start
            .rest
            .strip_suffix(parser.rest)
            .unwrap_or_default()
            .trim()
            .to_owned();
        columns.push(Column { title, field });
        if !parser.rest.is_empty() {
            parser.require(",")?;
        }
    }
    Ok(columns)
}

#[derive(Clone, Copy)]
struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    zone: &'a Zone,
}

fn is_name_character(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '-' | '$' | '@')
}

impl<'a> Parser<'a> {
    fn error(&self, message: &str) -> FilterError {
        FilterError {
            position: self.text.chars().count() - self.rest.chars().count() + 1,
            message: message.to_owned(),
        }
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn take_while(&mut self, accepts: fn(char) -> bool) -> &'a str {
        let rest = self.rest;
        let end = rest.find(|character: char| !accepts(character));
        let (taken, rest) = rest.split_at(end.unwrap_or(rest.len()));
        self.rest = rest;
        taken
    }

    fn symbol(&mut self, symbol: &str) -> bool {
        self.skip_spaces();
        let rest = self.rest.strip_prefix(symbol);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        self.skip_spaces();
        let mut ahead = *self;
        let is_next = ahead
            .take_while(is_name_character)
            .eq_ignore_ascii_case(keyword);
        if is_next {
            *self = ahead;
        }
        is_next
    }

    fn require(&mut self, symbol: &str) -> Parsed<()> {
        match self.symbol(symbol) {
            true => Ok(()),
            false => Err(self.error(&format!("expected `{symbol}`"))),
        }
    }

    fn any(&mut self, depth: usize) -> Parsed<Expression> {
        let mut parts = vec![self.all(depth)?];
        while self.keyword("or") || self.symbol("||") {
            parts.push(self.all(depth)?);
        }
        Ok(Expression::Any(parts))
    }

    fn all(&mut self, depth: usize) -> Parsed<Expression> {
        let mut parts = vec![self.term(depth)?];
        while self.keyword("and") || self.symbol("&&") {
            parts.push(self.term(depth)?);
        }
        Ok(Expression::All(parts))
    }

    fn term(&mut self, depth: usize) -> Parsed<Expression> {
        if depth > MAX_DEPTH {
            let message = format!("the filter is nested more than {MAX_DEPTH} levels deep");
            return Err(self.error(&message));
        }
        if self.keyword("not") || self.symbol("!") {
            return Ok(Expression::Not(Box::new(self.term(depth + 1)?)));
        }
        if self.symbol("(") {
            let inner = self.any(depth + 1)?;
            self.require(")")?;
            return Ok(inner);
        }
        self.comparison()
    }

    fn operator(&mut self) -> Option<(Operator, bool)> {
        if self.keyword("contains") {
            return Some((Operator::Contains, false));
        }
        let found = OPERATORS.into_iter().find(|entry| self.symbol(entry.0));
        found.map(|(_, operator, is_negated)| (operator, is_negated))
    }

    fn comparison(&mut self) -> Parsed<Expression> {
        let at_left = *self;
        let left = self.operand()?;
        let Some((operator, is_negated)) = self.operator() else {
            return match left {
                Operand::Literal(..) => Err(self.error("expected a comparison such as `==`")),
                field => Ok(Expression::IsSet(field)),
            };
        };
        self.skip_spaces();
        let at_right = *self;
        let (left, right) = match (left, self.operand()?) {
            (Operand::Timestamp, right) => (Operand::Timestamp, at_right.time(right)?),
            (left, Operand::Timestamp) => (at_left.time(left)?, Operand::Timestamp),
            operands => operands,
        };
        let comparison = Expression::Compare(left, operator, right);
        Ok(match is_negated {
            true => Expression::Not(Box::new(comparison)),
            false => comparison,
        })
    }

    /// Converts text that is compared with `timestamp` to milliseconds.
    fn time(&self, operand: Operand) -> Parsed<Operand> {
        match operand {
            Operand::Literal(Kind::Text, text) => match Moment::parse(&text, self.zone) {
                Ok(Moment::Time(ms) | Moment::Offset(ms)) => {
                    Ok(Operand::Literal(Kind::Number, ms.to_string()))
                }
                _ => Err(self.error("expected a time such as \"2026-12-23T06:15Z\"")),
            },
            other => Ok(other),
        }
    }

    fn operand(&mut self) -> Parsed<Operand> {
        self.skip_spaces();
        let start = *self;
        if self.rest.starts_with(['"', '\'']) {
            return Ok(Operand::Literal(Kind::Text, self.quoted()?));
        }
        if self
            .rest
            .starts_with(|first: char| first == '-' || first.is_ascii_digit())
        {
            let number = self.take_while(|next| is_name_character(next) || ".+".contains(next));
            return match decimal::is_number(number) {
                true => Ok(Operand::Literal(Kind::Number, number.to_owned())),
                false => Err(start.error("invalid number; put text in quotes")),
            };
        }
        Ok(match self.take_while(is_name_character) {
            "null" => Operand::Literal(Kind::Null, "null".to_owned()),
            word @ ("true" | "false") => Operand::Literal(Kind::Boolean, word.to_owned()),
            "partition" => Operand::Partition,
            "offset" => Operand::Offset,
            "timestamp" => Operand::Timestamp,
            "key" => Operand::Key(self.path()?),
            "value" => Operand::Value(self.path()?),
            "headers" => match self.step()? {
                Some(Step::Field(name)) => Operand::Header(name, self.path()?),
                _ => return Err(start.error("expected a header name, as in headers.NAME")),
            },
            "" => return Err(start.error("expected a field, a number or quoted text")),
            word => {
                return Err(start.error(&format!(
                    "unknown field {word}; use key, value, headers, partition, offset or timestamp, or put text in quotes"
                )));
            }
        })
    }

    fn path(&mut self) -> Parsed<Vec<Step>> {
        let mut steps = Vec::new();
        while let Some(step) = self.step()? {
            if steps.len() == MAX_DEPTH {
                return Err(self.error(&format!("the path has more than {MAX_DEPTH} steps")));
            }
            steps.push(step);
        }
        Ok(steps)
    }

    fn step(&mut self) -> Parsed<Option<Step>> {
        if self.symbol(".") {
            if self.rest.starts_with(['"', '\'']) {
                return Ok(Some(Step::Field(self.quoted()?)));
            }
            return match self.take_while(is_name_character) {
                "" => Err(self.error("expected a field name")),
                name => Ok(Some(Step::Field(name.to_owned()))),
            };
        }
        if !self.symbol("[") {
            return Ok(None);
        }
        self.skip_spaces();
        let start = *self;
        let step = match self.rest.starts_with(['"', '\'']) {
            true => Step::Field(self.quoted()?),
            false => match self.take_while(|next| next.is_ascii_digit()).parse() {
                Ok(index) => Step::Index(index),
                Err(_) => return Err(start.error("expected an array index or a quoted name")),
            },
        };
        self.require("]")?;
        Ok(Some(step))
    }

    /// Double quotes enclose a JSON string. Single quotes enclose text without escapes.
    fn quoted(&mut self) -> Parsed<String> {
        let unterminated = self.error("the closing quote is missing");
        if let Some(inner) = self.rest.strip_prefix('\'') {
            let (text, rest) = inner.split_once('\'').ok_or(unterminated)?;
            self.rest = rest;
            return Ok(text.to_owned());
        }
        let mut is_escaped = false;
        let closing = self.rest.bytes().skip(1).position(|byte| {
            let closes = byte == b'"' && !is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            closes
        });
        let (json, rest) = self.rest.split_at(closing.ok_or(unterminated)? + 2);
        let text: String = serde_json::from_str(json)
            .map_err(|_| self.error("invalid escape sequence; single quotes need no escapes"))?;
        self.rest = rest;
        Ok(text)
    }
}
