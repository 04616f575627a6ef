//! Flattens a YAML document into its scalars, each with a path such as `redpanda.kafka_api[0].port`.

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError};

const NULLS: [&str; 5] = ["", "~", "null", "Null", "NULL"];

/// An empty list is a null whose key has this suffix.
pub(super) const EMPTY_LIST: &str = "[]";

#[derive(Debug, thiserror::Error)]
pub(super) enum YamlError {
    #[error("not valid YAML: {0}")]
    Syntax(#[from] ScanError),
    #[error("line {0}: aliases and keys that are not text are not supported; write the value out")]
    Unsupported(usize),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Leaf {
    pub key: String,
    /// `None` for null.
    pub value: Option<String>,
    pub line: usize,
}

/// An open collection, with the key or the index of its next value.
enum Level {
    Mapping(Option<String>),
    Sequence(usize),
}

pub(super) fn leaves(text: &str, prefix: &str) -> Result<Vec<Leaf>, YamlError> {
    let (mut leaves, mut levels) = (Vec::new(), Vec::<(String, Level)>::new());
    for event in Parser::new_from_str(text) {
        let (event, span) = event?;
        let line = span.start.line();
        let (scalar, opened) = match event {
            Event::Scalar(value, style, ..) => (Some((value, style)), None),
            Event::MappingStart(..) => (None, Some(Level::Mapping(None))),
            Event::SequenceStart(..) => (None, Some(Level::Sequence(0))),
            Event::MappingEnd | Event::SequenceEnd => {
                if let Some((path, Level::Sequence(0))) = levels.pop() {
                    let (key, value) = (path + EMPTY_LIST, None);
                    leaves.push(Leaf { key, value, line });
                }
                continue;
            }
            Event::Alias(_) => return Err(YamlError::Unsupported(line)),
            _ => continue,
        };
        let key = match levels.last_mut() {
            None => prefix.to_owned(),
            Some((path, Level::Sequence(next))) => {
                format!("{path}[{}]", std::mem::replace(next, *next + 1))
            }
            Some((path, Level::Mapping(name))) => match name.take() {
                Some(name) if path.is_empty() => name,
                Some(name) => format!("{path}.{name}"),
                None => {
                    *name = Some(scalar.ok_or(YamlError::Unsupported(line))?.0.into_owned());
                    continue;
                }
            },
        };
        match (scalar, opened) {
            (Some((value, style)), _) => leaves.push(Leaf {
                key,
                value: Some(value.into_owned()).filter(|value| {
                    style != ScalarStyle::Plain || !NULLS.contains(&value.as_str())
                }),
                line,
            }),
            (None, opened) => levels.extend(opened.map(|level| (key, level))),
        }
    }
    Ok(leaves)
}
