//! The list of actions, with their names and the console pages on which they appear.

use crate::admission::viewer::Viewer;
use crate::render::layout::{Section, segment};

macro_rules! actions {
    ($($variant:ident $slug:literal $label:literal $section:ident;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Action {
            $($variant,)*
        }

        impl Action {
            pub(super) fn from_slug(slug: &str) -> Option<Self> {
                match slug {
                    $($slug => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// The action's name in paths and in the log.
            pub(super) fn slug(self) -> &'static str {
                match self { $(Self::$variant => $slug,)* }
            }

            pub(super) fn label(self) -> &'static str {
                match self { $(Self::$variant => $label,)* }
            }

            pub(super) fn section(self) -> Section {
                match self { $(Self::$variant => Section::$section,)* }
            }
        }
    };
}

actions! {
    CreateTopic "create-topic" "Create topic" Topics;
    ConfigureTopic "configure-topic" "Change options" Topics;
    AddPartitions "add-partitions" "Add partitions" Topics;
    EmptyTopic "empty-topic" "Empty topic" Topics;
    DeleteTopic "delete-topic" "Delete topic" Topics;
    ResetOffsets "reset-offsets" "Reset offsets" Groups;
    DeleteGroup "delete-group" "Delete group" Groups;
    GrantAccess "grant-access" "Grant topic access" Access;
    AddAcl "add-acl" "Add ACL" Access;
    DeleteAcl "delete-acl" "Delete ACL" Access;
    SetUser "set-user" "Save user" Access;
    DeleteUser "delete-user" "Delete user" Access;
    SetQuota "set-quota" "Set quotas" Access;
    DeleteQuota "delete-quota" "Delete quotas" Access;
    DrainBroker "drain-broker" "Drain broker" Brokers;
    CancelDrain "cancel-drain" "Cancel drain" Brokers;
    CreateLink "create-link" "Create link" Links;
    PromoteLink "promote-link" "Promote" Links;
    CancelPromotion "cancel-promotion" "Cancel promotion" Links;
}

impl Action {
    pub(super) fn path(self) -> String {
        format!("/console/actions/{}", self.slug())
    }

    /// Whether the action removes something, and is shown in red.
    pub(super) fn is_removal(self) -> bool {
        matches!(
            self,
            Self::EmptyTopic
                | Self::DeleteTopic
                | Self::DeleteGroup
                | Self::DeleteAcl
                | Self::DeleteUser
                | Self::DeleteQuota
        )
    }

    pub(super) fn title(self, name: &str) -> String {
        match self {
            Self::SetUser => "Add a user or change a password".to_owned(),
            Self::CreateTopic | Self::CreateLink => self.label().to_owned(),
            _ if name.is_empty() || self.section() == Section::Access => self.label().to_owned(),
            _ => format!("{}: {name}", self.label()),
        }
    }

    /// The notice after a success. `actions.js` replaces `NAME` with the submitted name.
    pub(super) fn notice(self) -> &'static str {
        match self {
            Self::CreateTopic => "Topic NAME was created.",
            Self::ConfigureTopic => "The options of topic NAME were changed.",
            Self::AddPartitions => "Partitions were added to topic NAME.",
            Self::EmptyTopic => "Topic NAME was emptied.",
            Self::DeleteTopic => "Topic NAME was deleted.",
            Self::ResetOffsets => "The offsets of group NAME were reset.",
            Self::DeleteGroup => "Group NAME was deleted.",
            Self::GrantAccess => "Topic access was granted.",
            Self::AddAcl => "The ACL was added.",
            Self::DeleteAcl => "The ACL was deleted.",
            Self::SetUser => "User NAME was saved.",
            Self::DeleteUser => "User NAME was deleted.",
            Self::SetQuota => "The quotas were set.",
            Self::DeleteQuota => "The quotas were deleted.",
            Self::DrainBroker => "The drain of broker NAME has started.",
            Self::CancelDrain => "The drain of broker NAME was cancelled.",
            Self::CreateLink => "Cluster link NAME was created.",
            Self::PromoteLink => "Promotion was requested on cluster link NAME.",
            Self::CancelPromotion => "Promotion was cancelled on cluster link NAME.",
        }
    }

    /// The page that offers the action.
    pub(super) fn path_before(self, name: &str) -> String {
        let (group, name) = (name, segment(name));
        match (self, self.section()) {
            (Self::CreateTopic, _) => "/console/topics".to_owned(),
            (Self::ConfigureTopic, _) => format!("/console/topics/{name}/options"),
            (_, Section::Topics) => format!("/console/topics/{name}/partitions"),
            (_, Section::Groups) => crate::groups::path(group),
            (_, Section::Brokers) => "/console/brokers".to_owned(),
            (_, Section::Links) => "/console/links".to_owned(),
            _ => "/console/access".to_owned(),
        }
    }

    /// The page that shows the action's result.
    pub(super) fn path_after(self, viewer: &Viewer, name: &str) -> String {
        match self {
            Self::CreateTopic if viewer.may_describe(name) => {
                format!("/console/topics/{}/partitions", segment(name))
            }
            Self::DeleteTopic => "/console/topics".to_owned(),
            Self::DeleteGroup => "/console/groups".to_owned(),
            _ => self.path_before(name),
        }
    }
}
