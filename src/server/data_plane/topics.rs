//! The topics and leaders that a client sees.

pub(crate) mod all_topics;
pub mod metadata;
pub mod partition_view;
