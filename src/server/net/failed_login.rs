//! Describes a failed authentication for the log. Client-supplied names can be arbitrarily long, so they are truncated.

use std::fmt;

const LONGEST: usize = 200;

#[derive(Debug, Default)]
pub struct FailedLogin {
    pub(crate) why: &'static str,
    /// Explains `why` with the names and numbers involved.
    pub(crate) detail: Option<String>,
    pub user: Option<String>,
    pub mechanism: Option<String>,
    /// The subject of the client's certificate, in the form that `ssl.principal.mapping.rules` receives.
    pub certificate: Option<String>,
}

impl FailedLogin {
    pub(crate) fn new(reason: &'static str) -> Self {
        Self {
            why: reason,
            ..Self::default()
        }
    }
}

/// Identifies the client as far as possible.
impl fmt::Display for FailedLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.user, &self.certificate) {
            (Some(user), _) => write!(f, "user {user}")?,
            (None, Some(certificate)) => write!(f, "the client with certificate {certificate}")?,
            (None, None) => f.write_str("the client")?,
        }
        write!(f, " failed to authenticate: {}", self.why)?;
        match &self.detail {
            Some(detail) => write!(f, ": {detail}"),
            None => Ok(()),
        }
    }
}

pub fn shown(text: &str) -> String {
    text.chars().take(LONGEST).collect()
}
