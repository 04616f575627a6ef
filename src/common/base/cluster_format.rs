//! The form in which a cluster stores data and in which its nodes exchange messages.
//!
//! A node reads both forms, and converts the older one as it reads. Only the modules named `previous_release` write that form.

/// The default is that of a node without metadata, which cannot know whether its cluster's upgrade is finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ClusterFormat {
    /// The operator has not finished the upgrade, so a rollback must be possible.
    #[default]
    Previous,
    Current,
}
