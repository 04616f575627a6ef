//! The list of actions, with their names and the console pages on which they appear.

use crate::admission::viewer::Viewer;
use crate::render::layout::Section;
use dohle_pages::actions::{Actions, Kind};
use dohle_pages::components::segment;
use dohle_pages::fields::Fields;

macro_rules! actions {
    ($($variant:ident $slug:literal $label:literal $section:ident;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Action {
            $($variant,)*
            Service(&'static dohle_pages::actions::Action),
        }

        impl Action {
            pub(super) fn from_slug(viewer: &Viewer, slug: &str) -> Option<Self> {
                match slug {
                    $($slug => Some(Self::$variant),)*
                    _ => super::services::find(viewer, slug).map(|(_, action)| Self::Service(action)),
                }
            }

            /// The action's name in paths and in the log.
            pub(super) fn slug(self) -> &'static str {
                match self { $(Self::$variant => $slug,)* Self::Service(action) => action.slug }
            }

            pub(super) fn label(self) -> &'static str {
                match self { $(Self::$variant => $label,)* Self::Service(action) => action.label }
            }

            pub(super) fn section(self) -> Section {
                match self { $(Self::$variant => Section::$section,)* Self::Service(action) => Section::At(action.section) }
            }
        }
    };
}

actions! {
    CreateTopic "create-topic" "Create topic" Topics;
    ConfigureTopic "configure-topic" "Change options" Topics;
    AddPartitions "add-partitions" "Add partitions" Topics;
    EmptyTopic "empty-topic" "Empty topic" Topics;
    TrimTopic "trim-topic" "Delete old records" Topics;
    DeleteTopic "delete-topic" "Delete topic" Topics;
    ChangeReplicas "change-replicas" "Change replicas" Topics;
    CancelReassignment "cancel-reassignment" "Cancel reassignment" Topics;
    CopyRecords "copy-records" "Copy records" Topics;
    ConfigureTopics "configure-topics" "Change options" Topics;
    EmptyTopics "empty-topics" "Empty topics" Topics;
    DeleteTopics "delete-topics" "Delete topics" Topics;
    AbortTransaction "abort-transaction" "Abort transaction" Transactions;
    AbortHanging "abort-hanging" "Abort hanging transactions" Transactions;
    CreateGroup "create-group" "Create group" Groups;
    CopyOffsets "copy-offsets" "Copy offsets" Groups;
    ConfigureGroup "configure-group" "Change options" Groups;
    ResetOffsets "reset-offsets" "Reset offsets" Groups;
    DeleteGroup "delete-group" "Delete group" Groups;
    DeleteOffsets "delete-offsets" "Delete offsets" Groups;
    ResetGroups "reset-groups" "Reset offsets" Groups;
    DeleteGroups "delete-groups" "Delete groups" Groups;
    GrantAccess "grant-access" "Grant topic access" Access;
    AddAcl "add-acl" "Add ACL" Access;
    DeleteAcl "delete-acl" "Delete ACL" Access;
    SetUser "set-user" "Save user" Access;
    DeleteUser "delete-user" "Delete user" Access;
    SetQuota "set-quota" "Set quotas" Access;
    DeleteQuota "delete-quota" "Delete quotas" Access;
    ConfigureBroker "configure-broker" "Change options" Brokers;
    DrainBroker "drain-broker" "Drain broker" Brokers;
    CancelDrain "cancel-drain" "Cancel drain" Brokers;
    PauseBalancing "pause-balancing" "Pause balancing" Brokers;
    ResumeBalancing "resume-balancing" "Resume balancing" Brokers;
}

impl Action {
    pub(super) fn path(self) -> String {
        format!("/console/actions/{}", self.slug())
    }

    /// The service that offers the action, and its declaration. `None` for the console's own actions.
    pub(super) fn service(
        self,
        viewer: &Viewer,
    ) -> Option<(&dyn Actions, &'static dohle_pages::actions::Action)> {
        match self {
            Self::Service(action) => super::services::find(viewer, action.slug),
            _ => None,
        }
    }

    /// Only the actions of services have a kind.
    pub(super) fn has_kind(self, kind: Kind) -> bool {
        matches!(self, Self::Service(action) if action.kind == kind)
    }

    /// The action that a bulk action applies to each selected object. Any other action returns itself.
    pub(super) fn single(self) -> Self {
        match self {
            Self::ConfigureTopics => Self::ConfigureTopic,
            Self::EmptyTopics => Self::EmptyTopic,
            Self::DeleteTopics => Self::DeleteTopic,
            Self::ResetGroups => Self::ResetOffsets,
            Self::DeleteGroups => Self::DeleteGroup,
            other => other,
        }
    }

    pub(super) fn is_bulk(self) -> bool {
        self.single() != self
    }

    /// Whether the user enters the object's name before the preview. The object need not exist.
    pub(super) fn asks_for_name(self) -> bool {
        self.has_kind(Kind::Upload) || matches!(self, Self::CreateGroup | Self::CopyOffsets)
    }

    /// Whether the inputs must stay out of the URL, because they can be large or secret.
    pub(super) fn posts_preview(self) -> bool {
        self.has_kind(Kind::Upload) || matches!(self, Self::ConfigureBroker)
    }

    /// Whether the action removes something, and is shown in red.
    pub(super) fn is_removal(self) -> bool {
        self.has_kind(Kind::Delete)
            || matches!(
                self.single(),
                Self::EmptyTopic
                    | Self::DeleteOffsets
                    | Self::TrimTopic
                    | Self::AbortHanging
                    | Self::AbortTransaction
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
            Self::CreateTopic => self.label().to_owned(),
            _ if self.has_kind(Kind::Create) => self.label().to_owned(),
            Self::ConfigureBroker if name.is_empty() => "Change options of all brokers".to_owned(),
            Self::ConfigureBroker => format!("Change options of broker {name}"),
            _ if self.asks_for_name() => self.label().to_owned(),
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
            Self::TrimTopic => "The old records of topic NAME were deleted.",
            Self::CancelReassignment => "The reassignment of topic NAME was cancelled.",
            Self::AbortHanging => "The hanging transactions of topic NAME were aborted.",
            Self::AbortTransaction => "The transaction of NAME was aborted.",
            Self::CreateGroup => "Group NAME was created.",
            Self::CopyOffsets => "The offsets were copied to group NAME.",
            Self::ConfigureGroup | Self::ConfigureBroker => "The options were changed.",
            Self::ResetOffsets => "The offsets of group NAME were reset.",
            Self::DeleteGroup => "Group NAME was deleted.",
            Self::DeleteOffsets => "The offsets of group NAME in the topic were deleted.",
            Self::ChangeReplicas => "The reassignment of topic NAME has started.",
            Self::CopyRecords => "The records were copied from topic NAME.",
            Self::ConfigureTopics => "The options of the topics were changed.",
            Self::EmptyTopics => "The topics were emptied.",
            Self::DeleteTopics => "The topics were deleted.",
            Self::ResetGroups => "The offsets of the groups were reset.",
            Self::DeleteGroups => "The groups were deleted.",
            Self::PauseBalancing => "Balancing was paused.",
            Self::ResumeBalancing => "Balancing was resumed.",
            Self::GrantAccess => "Topic access was granted.",
            Self::AddAcl => "The ACL was added.",
            Self::DeleteAcl => "The ACL was deleted.",
            Self::SetUser => "User NAME was saved.",
            Self::DeleteUser => "User NAME was deleted.",
            Self::SetQuota => "The quotas were set.",
            Self::DeleteQuota => "The quotas were deleted.",
            Self::DrainBroker => "The drain of broker NAME has started.",
            Self::CancelDrain => "The drain of broker NAME was cancelled.",
            Self::Service(action) => action.notice,
        }
    }

    /// The page that offers the action.
    pub(super) fn path_before(self, viewer: &Viewer, name: &str) -> String {
        if let Some((owner, action)) = self.service(viewer) {
            return owner.path_before(action, name);
        }
        let (unencoded, name) = (name, segment(name));
        match (self, self.section()) {
            (Self::CreateTopic, _) => "/console/topics".to_owned(),
            (_, Section::Topics) if self.is_bulk() => "/console/topics".to_owned(),
            (_, Section::Groups) if self.is_bulk() || self.asks_for_name() => {
                "/console/groups".to_owned()
            }
            (Self::PauseBalancing | Self::ResumeBalancing, _) => "/console/balance".to_owned(),
            (Self::CopyRecords, _) => format!("/console/topics/{name}"),
            (Self::ConfigureTopic, _) => format!("/console/topics/{name}/options"),
            (_, Section::Topics) => format!("/console/topics/{name}/partitions"),
            (_, Section::Groups) => crate::groups::path(unencoded),
            (_, Section::Transactions) => crate::transactions::PATH.to_owned(),
            (_, Section::Brokers) => "/console/brokers".to_owned(),
            _ => "/console/access".to_owned(),
        }
    }

    /// The page that shows the action's result.
    pub(super) fn path_after(self, viewer: &Viewer, fields: &Fields) -> String {
        if let Some((owner, action)) = self.service(viewer) {
            return owner.path_after(action, fields);
        }
        let (name, target) = (fields.name(), fields.trimmed("target"));
        match self {
            Self::CopyRecords if viewer.may_read(target) => self.path_before(viewer, target),
            Self::CreateTopic if viewer.may_describe(name) => {
                format!("/console/topics/{}/partitions", segment(name))
            }
            Self::DeleteTopic => "/console/topics".to_owned(),
            Self::CreateGroup | Self::CopyOffsets => crate::groups::path(name),
            Self::ConfigureGroup | Self::ConfigureBroker => {
                format!("{}?name={}", self.path(), segment(name))
            }
            // A group may disappear with its last offsets.
            Self::DeleteGroup | Self::DeleteOffsets => "/console/groups".to_owned(),
            _ => self.path_before(viewer, name),
        }
    }
}
