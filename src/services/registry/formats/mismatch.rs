//! The error of a value that does not match its schema, with the path of the field.

use crate::ValueError;

/// An error in a value. The path is built while the error propagates, so it costs nothing for valid values.
#[derive(Debug)]
pub struct Mismatch {
    pub(crate) cause: String,
    /// The innermost segment comes first.
    pub(crate) path: Vec<String>,
}

impl Mismatch {
    pub fn in_field(mut self, name: &str) -> Self {
        self.path
            .push(format!(".{}", crate::json::excerpt(name, 100)));
        self
    }

    pub fn in_item(mut self, index: usize) -> Self {
        self.path.push(format!("[{index}]"));
        self
    }
}

impl From<String> for Mismatch {
    fn from(cause: String) -> Self {
        Self {
            cause,
            path: Vec::new(),
        }
    }
}

impl From<&str> for Mismatch {
    fn from(cause: &str) -> Self {
        cause.to_owned().into()
    }
}

impl From<Mismatch> for ValueError {
    fn from(Mismatch { cause, path }: Mismatch) -> Self {
        let path: String = path.into_iter().rev().collect();
        Self(match path.strip_prefix('.').unwrap_or(&path) {
            "" => cause,
            path => format!("field {path}: {cause}"),
        })
    }
}
