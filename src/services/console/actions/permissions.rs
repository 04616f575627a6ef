//! Decides whether a viewer may perform an action. The ACL checks are the same as those of the corresponding Kafka API or HTTP route.
//!
//! Buttons, forms and `apply` all use `authorize`. Checks that depend on a form's content are in the action's own module: `Read` on the topics of an
//! offset reset or deletion, `Write` on the target of a copy, each object of a bulk action, and `Describe` on the topics and groups of a promotion.

use super::action::Action;
use super::forms::Form;
use crate::admission::read_only;
use crate::admission::viewer::Viewer;
use crate::render::layout::Section;
use crate::topics::topic_routes::require_topic;
use dohle_controller::topics::is_internal;
use dohle_node::Node;
use dohle_pages::response::PageError;
use dohle_security::authorizer::{CLUSTER, Requester};
use dohle_security::{Operation, ResourceType};

fn require(is_allowed: bool, permission: &'static str) -> Result<(), PageError> {
    is_allowed
        .then_some(())
        .ok_or(PageError::Forbidden(permission))
}

fn disable_if(is_disabled: bool, reason: &str) -> Result<(), PageError> {
    match is_disabled {
        true => Err(PageError::Disabled(reason.to_owned())),
        false => Ok(()),
    }
}

fn may_on_cluster(viewer: &Viewer, operation: Operation) -> bool {
    viewer.may(operation, ResourceType::Cluster, CLUSTER)
}

/// Like `authorize`, for an action that the user has requested. Audits the denial behind an object that is reported as missing.
pub(super) fn enforce(viewer: &Viewer, action: Action, name: &str) -> Result<(), PageError> {
    let outcome = authorize(viewer, action, name);
    let is_visible = || match action.section() {
        Section::Groups => viewer.may_describe_group(name),
        _ => viewer.may_describe(name),
    };
    if matches!(outcome, Err(PageError::NotFound(_))) && !is_visible() {
        dohle_net::http_audit::note_denial();
    }
    outcome
}

/// Like `enforce`, and rejects the empty name where it stands for any object.
pub(super) fn enforce_named(form: Form<'_>) -> Result<(), PageError> {
    enforce(form.viewer, form.action, form.name())?;
    if form.action.asks_for_name() && form.fields.required("name", "name")? != form.name() {
        return Err(PageError::BadRequest(
            "remove the spaces around the name".to_owned(),
        ));
    }
    Ok(())
}

/// For an action that can create its object, an empty `name` asks whether the viewer may do so under any name.
pub(super) fn authorize(viewer: &Viewer, action: Action, name: &str) -> Result<(), PageError> {
    read_only::check(viewer)?;
    let node = viewer.state().node()?;
    if let Some((owner, action)) = action.service(viewer)
        && let Some(outcome) = owner.authorize(action, viewer, name)
    {
        return outcome;
    }
    // A permission on the cluster must not override the protection of the audit topic.
    let forbids = |operation| {
        node.hooks
            .forbids(operation, ResourceType::Topic, name.trim())
    };
    let is_protected = match action {
        Action::AbortHanging => forbids(Operation::Write),
        Action::CreateTopic => forbids(Operation::Create),
        Action::DeleteTopic => forbids(Operation::Delete),
        _ => false,
    };
    disable_if(is_protected, "the audit topic is protected")?;
    let alter_cluster = || {
        require(
            may_on_cluster(viewer, Operation::Alter),
            "Alter on the cluster",
        )
    };
    match action {
        Action::CreateTopic => authorize_creation(viewer, node, name),
        Action::ConfigureTopic
        | Action::AddPartitions
        | Action::EmptyTopic
        | Action::TrimTopic
        | Action::DeleteTopic => authorize_topic(viewer, node, action, name),
        Action::AbortHanging if name.is_empty() => alter_cluster(),
        Action::AbortHanging => {
            require_topic(viewer.state(), viewer, name)?;
            require(viewer.may_read(name), "Read on the topic")?;
            alter_cluster()?;
            let image = node.metadata();
            let is_mirrored = image.topic(name).is_some_and(|topic| topic.is_mirrored());
            let reason = "a mirror topic follows its source cluster; abort the transaction there";
            disable_if(is_mirrored, reason)
        }
        Action::AbortTransaction => authorize_abort(viewer, name),
        Action::ConfigureGroup => {
            authorize_group(
                viewer,
                Operation::AlterConfigs,
                name,
                "AlterConfigs on the group",
            )?;
            authorize_group(
                viewer,
                Operation::DescribeConfigs,
                name,
                "DescribeConfigs on the group",
            )
        }
        Action::CreateGroup | Action::CopyOffsets if name.is_empty() => require(
            may_on_any(viewer, node, Operation::Read, ResourceType::Group),
            "Read on the group",
        ),
        Action::ResetOffsets | Action::CreateGroup | Action::CopyOffsets => {
            authorize_group(viewer, Operation::Read, name, "Read on the group")
        }
        Action::ConfigureTopics
        | Action::EmptyTopics
        | Action::DeleteTopics
        | Action::ResetGroups
        | Action::DeleteGroups => Ok(()),
        Action::CopyRecords => {
            require_topic(viewer.state(), viewer, name)?;
            require(viewer.may_read(name), "Read on the topic")?;
            require(
                may_on_any(viewer, node, Operation::Write, ResourceType::Topic),
                "Write on the target topic",
            )
        }
        Action::ChangeReplicas | Action::CancelReassignment => {
            require_topic(viewer.state(), viewer, name)?;
            alter_cluster()
        }
        Action::DeleteGroup | Action::DeleteOffsets => {
            authorize_group(viewer, Operation::Delete, name, "Delete on the group")
        }
        Action::GrantAccess | Action::AddAcl | Action::DeleteAcl => {
            alter_cluster()?;
            let reason =
                "ACLs are disabled on this cluster: set authorizer.class.name on every node";
            disable_if(!node.authorizer.is_on(), reason)
        }
        Action::SetUser => {
            alter_cluster()?;
            let is_local = viewer.caller().host().to_canonical().is_loopback();
            let reason = "passwords are accepted only over TLS or from the broker's own machine: set http.tls=true";
            disable_if(!is_local && !node.config().http_tls, reason)
        }
        Action::DeleteUser => alter_cluster(),
        Action::SetQuota | Action::DeleteQuota => authorize_cluster_configs(viewer),
        Action::ConfigureBroker => {
            authorize_cluster_configs(viewer)?;
            disable_if(
                lacks_token(viewer),
                "on this node, changing broker options requires http.token",
            )
        }
        Action::DrainBroker
        | Action::CancelDrain
        | Action::PauseBalancing
        | Action::ResumeBalancing
        | Action::Service(_) => {
            alter_cluster()?;
            disable_if(
                lacks_token(viewer),
                "on this node, balancing, draining and cluster links require http.token",
            )
        }
    }
}

fn lacks_token(viewer: &Viewer) -> bool {
    viewer.user().is_some()
        && !viewer
            .caller()
            .is_admitted_to(dohle_net::http_gate::Class::Administer)
}

fn authorize_cluster_configs(viewer: &Viewer) -> Result<(), PageError> {
    require(
        may_on_cluster(viewer, Operation::AlterConfigs),
        "AlterConfigs on the cluster",
    )?;
    // DescribeConfigs is also required, because the forms show the current values.
    require(
        may_on_cluster(viewer, Operation::DescribeConfigs),
        "DescribeConfigs on the cluster",
    )
}

fn authorize_abort(viewer: &Viewer, id: &str) -> Result<(), PageError> {
    require(
        viewer.may(Operation::Write, ResourceType::TransactionalId, id),
        "Write on the transactional id",
    )?;
    require(
        crate::transactions::may_describe(viewer, id),
        "Describe on the transactional id",
    )
}

pub(crate) fn may_on_any(
    viewer: &Viewer,
    node: &Node,
    operation: Operation,
    resource: ResourceType,
) -> bool {
    viewer.user().is_none_or(|principal| {
        let requester = Requester {
            principal,
            host: viewer.caller().host(),
        };
        node.authorizer.allows_any(
            node.metadata().security().acls(),
            requester,
            operation,
            resource,
        )
    })
}

fn authorize_creation(viewer: &Viewer, node: &Node, topic: &str) -> Result<(), PageError> {
    let may_create = match topic {
        "" => may_on_any(viewer, node, Operation::Create, ResourceType::Topic),
        _ => viewer.may(Operation::Create, ResourceType::Topic, topic),
    };
    let may_create = may_create || may_on_cluster(viewer, Operation::Create);
    require(may_create, "Create on the topic or on the cluster")?;
    disable_if(
        is_internal(topic),
        "the brokers create internal topics when they need them",
    )
}

fn authorize_topic(
    viewer: &Viewer,
    node: &Node,
    action: Action,
    name: &str,
) -> Result<(), PageError> {
    let image = node.metadata();
    let topic = image.topic(name).filter(|_| viewer.may_describe(name));
    let topic = topic.ok_or_else(|| PageError::NotFound(format!("topic {name}")))?;
    let is_allowed = |operation| viewer.may(operation, ResourceType::Topic, name);
    match action {
        Action::ConfigureTopic => {
            require(
                is_allowed(Operation::AlterConfigs),
                "AlterConfigs on the topic",
            )?;
            // DescribeConfigs is also required, because the form shows the current options.
            return require(
                is_allowed(Operation::DescribeConfigs),
                "DescribeConfigs on the topic",
            );
        }
        Action::AddPartitions => {
            require(is_allowed(Operation::Alter), "Alter on the topic")?;
            let reason = "the schema registry requires its topic to have exactly one partition";
            disable_if(name == dohle_registry::TOPIC, reason)?;
        }
        Action::TrimTopic if name == dohle_registry::TOPIC => {
            disable_if(true, "the schema registry needs all records of its topic")?
        }
        Action::DeleteTopic => {
            let may_delete =
                is_allowed(Operation::Delete) || may_on_cluster(viewer, Operation::Delete);
            require(may_delete, "Delete on the topic")?;
            let reason = "topic deletion is disabled by delete.topic.enable=false";
            disable_if(!node.config().delete_topic_enable, reason)?;
        }
        _ => require(is_allowed(Operation::Delete), "Delete on the topic")?,
    }
    let reason = "the console cannot delete, empty or add partitions to an internal topic";
    disable_if(is_internal(name), reason)?;
    let reason = "a mirror topic follows its source cluster; promote the topic first";
    disable_if(topic.is_mirrored() && action != Action::DeleteTopic, reason)
}

fn authorize_group(
    viewer: &Viewer,
    operation: Operation,
    group: &str,
    permission: &'static str,
) -> Result<(), PageError> {
    if !viewer.may_describe_group(group) {
        return Err(PageError::NotFound(format!("group {group}")));
    }
    require(
        viewer.may(operation, ResourceType::Group, group),
        permission,
    )
}
