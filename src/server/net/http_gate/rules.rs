//! Decides whether a caller may use a class of routes. Pure.
//!
//! A request may do no more than the same credentials could do in the console. The exceptions are the classes that Kafka applications and
//! monitoring systems use: probes, metrics, and `Audience::Clients`, which needs `console.password` only for a change through `http.external.url`.

#[cfg(test)]
mod tests;

use crate::http_access::{Refused, Visitor};
use crate::http_caller::Denied;
use dohle_security::{Operation, Principal};

/// The programs that use a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Applications, such as serializers and query engines. They need only the credentials that a Kafka client needs.
    Clients,
    /// Commands and scripts, which may reach the node by any host name.
    Operators,
    /// Browsers. A response may contain records, so an anonymous request must name a host of this node.
    Console,
}

/// The rule that the gate applies to a route. Except for the operations named here, the handler applies the caller's ACLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Needs no credentials. A handler that names topics or groups must extract a `Caller`.
    Probe,
    /// Needs Describe on the cluster, unless `Policy::is_open_to_all`.
    Metrics,
    Read(Audience),
    Write(Audience),
    /// Changes a setting, and touches no records. Needs this operation on the cluster.
    Configure(Operation),
    /// May expose, import or delete records. Needs Alter on the cluster.
    Administer,
}

pub const CONSOLE_READ: Class = Class::Read(Audience::Console);
pub const CONSOLE_WRITE: Class = Class::Write(Audience::Console);

impl Class {
    pub fn is_change(self) -> bool {
        matches!(self, Self::Write(_)) || self.is_administration()
    }

    pub(crate) fn is_administration(self) -> bool {
        matches!(self, Self::Configure(_) | Self::Administer)
    }

    pub(crate) fn audience(self) -> Audience {
        match self {
            Self::Read(audience) | Self::Write(audience) => audience,
            Self::Probe | Self::Metrics | Self::Configure(_) | Self::Administer => {
                Audience::Operators
            }
        }
    }

    /// The operation on the cluster that a user needs.
    pub(crate) fn operation(self) -> Option<Operation> {
        match self {
            Self::Probe | Self::Read(_) | Self::Write(_) => None,
            Self::Metrics => Some(Operation::Describe),
            Self::Configure(operation) => Some(operation),
            Self::Administer => Some(Operation::Alter),
        }
    }
}

/// The node's current access rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    /// There is an authorizer, or some Kafka clients must log in. No request is then anonymous.
    pub(crate) has_users: bool,
    /// `http.token` is set.
    pub(crate) has_token: bool,
    /// `console.password` is set.
    pub(crate) has_password: bool,
    /// `http.token` is set, and the users are no barrier, because some Kafka clients have full access without a login.
    pub(crate) administration_needs_token: bool,
    /// Other machines can reach a Kafka listener.
    pub(crate) is_reachable: bool,
    /// `None` follows `has_users`.
    pub(crate) metrics_need_login: Option<bool>,
    /// Until the node has read the metadata, it knows neither the users nor the dynamic configs that may secure a listener.
    pub(crate) has_joined: bool,
}

/// The outcome of checking a request's credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Login {
    /// The node has no users, and the request has no valid credentials. Holds the response for a route that needs `console.password`.
    Anonymous(Refused),
    ConsolePassword,
    /// `http.token`, or the token in the data directory.
    Token,
    User(Principal),
    Failed(Refused),
}

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Source {
    pub(crate) is_local: bool,
    /// The `Host` header is a name of this node. Otherwise, another site may have pointed its own name here (DNS rebinding).
    pub(crate) is_own_host: bool,
    pub(crate) is_browser: bool,
    /// The request came through `http.external.url`, so its sender may have no access to the Kafka listeners.
    pub(crate) is_external: bool,
}

impl Policy {
    /// Whether the gate need not identify the caller.
    pub(crate) fn is_open_to_all(self, class: Class) -> bool {
        let metrics_need_login = self.metrics_need_login.unwrap_or(self.has_users);
        class == Class::Probe || class == Class::Metrics && !metrics_need_login
    }

    /// The identity with which the request runs. The caller must still check `Class::operation` for a user.
    pub(crate) fn admit(
        self,
        class: Class,
        login: &Login,
        source: Source,
    ) -> Result<Visitor, Denied> {
        if !self.has_joined && !class.is_administration() && *login != Login::Token {
            return Err(Refused::TooSoon.into());
        }
        let Err(denied) = self.admit_without_user(class, login, source) else {
            return Ok(Visitor::Unrestricted);
        };
        match login {
            Login::Token => Ok(Visitor::Owner),
            Login::User(_) if class.is_administration() && self.administration_needs_token => {
                Err(Refused::NeedsToken.into())
            }
            Login::User(user) => Ok(Visitor::User(user.clone())),
            Login::Failed(refused) => Err((*refused).into()),
            Login::Anonymous(_) | Login::ConsolePassword => Err(denied),
        }
    }

    fn admit_without_user(self, class: Class, login: &Login, source: Source) -> Result<(), Denied> {
        // Listeners on loopback keep the records from other machines. Settings stay open on a node that has no security.
        let is_open_setting = matches!(class, Class::Configure(_)) && !self.has_password;
        let is_in_reach = self.is_reachable || source.is_local || is_open_setting;
        let lacks_token = class == Class::Metrics || class.is_change() && self.has_token;
        if self.has_users || lacks_token || !is_in_reach {
            return Err(Refused::NeedsToken.into());
        }
        if !source.is_own_host && (source.is_browser || class.audience() == Audience::Console) {
            return Err(Denied::UnknownHost);
        }
        let is_external_change = source.is_external && class.is_change();
        if self.has_password && (class.audience() != Audience::Clients || is_external_change) {
            match login {
                Login::ConsolePassword => {}
                Login::Anonymous(refused) => return Err((*refused).into()),
                Login::Token | Login::User(_) | Login::Failed(_) => {
                    return Err(Refused::ShowsNothing.into());
                }
            }
        }
        // An operator may need log levels to find out why a node does not join.
        let is_local_log_level =
            class == Class::Configure(Operation::AlterConfigs) && source.is_local;
        match self.has_joined || is_local_log_level {
            true => Ok(()),
            false => Err(Refused::TooSoon.into()),
        }
    }
}
