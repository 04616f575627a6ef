//! The commands that read and write records.

pub(crate) mod consume;
pub(crate) mod produce;
