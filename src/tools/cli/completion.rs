//! Shell completions and man pages.

pub(crate) mod name_completion;
pub(crate) mod shell;
