//! The query parameters that a route declares. The gate rejects any other input, so that none is accepted and then ignored.
//!
//! Handlers check the values of `Text` and `Repeated` parameters. A route that implements another project's API, or a page for browsers,
//! has no declaration and is not checked.

use std::collections::BTreeSet;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use serde_json::json;

use crate::http_gate::{Audience, Class};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parameter {
    Text(&'static str),
    /// Like `Text`, but may appear several times.
    Repeated(&'static str),
    /// `true` or `false`.
    Flag(&'static str),
    /// Has no value.
    Bare(&'static str),
}

impl Parameter {
    fn name(self) -> &'static str {
        let (Self::Text(name) | Self::Repeated(name) | Self::Flag(name) | Self::Bare(name)) = self;
        name
    }
}

/// No message has a parameter's value, which may be a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InputError {
    #[error("unknown parameter '{name}'; this route accepts {accepted}")]
    Unknown { name: String, accepted: String },
    #[error("parameter '{0}' appears more than once")]
    Duplicate(&'static str),
    #[error("parameter '{0}' must be true or false")]
    InvalidFlag(&'static str),
    #[error("parameter '{0}' takes no value")]
    UnexpectedValue(&'static str),
    #[error("this route takes no request body; put its parameters in the query string")]
    UnexpectedBody,
}

impl InputError {
    /// The response has the format of the route's other errors.
    pub(crate) fn response(&self, class: Class) -> Response {
        let body = match class.audience() {
            Audience::Console => Json(json!({"error": self.to_string()})).into_response(),
            Audience::Clients | Audience::Operators => format!("{self}\n").into_response(),
        };
        (StatusCode::BAD_REQUEST, body).into_response()
    }
}

/// `query` is still percent-encoded.
pub(crate) fn check(declared: &[Parameter], query: &str) -> Result<(), InputError> {
    let mut seen = BTreeSet::new();
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        let Some(&parameter) = declared.iter().find(|known| known.name() == name) else {
            let names = Vec::from_iter(declared.iter().map(|known| known.name()));
            let accepted = match names.is_empty() {
                true => "no parameters".to_owned(),
                false => names.join(", "),
            };
            let name = name.into_owned();
            return Err(InputError::Unknown { name, accepted });
        };
        match parameter {
            Parameter::Repeated(_) => {}
            _ if !seen.insert(parameter.name()) => {
                return Err(InputError::Duplicate(parameter.name()));
            }
            Parameter::Flag(name) if !matches!(&*value, "true" | "false") => {
                return Err(InputError::InvalidFlag(name));
            }
            Parameter::Bare(name) if !value.is_empty() => {
                return Err(InputError::UnexpectedValue(name));
            }
            Parameter::Text(_) | Parameter::Flag(_) | Parameter::Bare(_) => {}
        }
    }
    Ok(())
}
