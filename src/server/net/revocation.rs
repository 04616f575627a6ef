//! Detects that the credential of a logged-in connection was deleted or replaced. Pure.
//!
//! A SCRAM credential has a random salt, so the same password counts as replaced when a client sets it again. Its connections then only reconnect.

use dohle_base::types::Zxid;
use dohle_controller::image::MetadataImage;
use dohle_security::jaas::PlainUsers;
use dohle_security::sasl::Condition;
use dohle_security::{Authorizer, Principal};

/// The current state against which a session is checked.
pub(crate) struct Current<'a> {
    pub(crate) image: &'a MetadataImage,
    pub(crate) authorizer: &'a Authorizer,
    pub(crate) plain_users: &'a PlainUsers,
    pub(crate) now_ms: &'a dyn Fn() -> i64,
}

pub(crate) struct Revocation {
    user: Principal,
    condition: Condition,
    /// The last metadata that was checked. Every request is checked, so a lookup that allocates is not repeated.
    checked: Option<Zxid>,
    is_revoked: bool,
}

impl Revocation {
    pub(crate) fn new(user: Principal, condition: Condition) -> Self {
        Self {
            user,
            condition,
            checked: None,
            is_revoked: false,
        }
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked
    }

    pub(crate) fn check(&mut self, current: &Current<'_>) {
        let (security, applied) = (current.image.security(), current.image.applied());
        let is_unchanged = self.checked.replace(applied) == Some(applied);
        let holds = match &self.condition {
            Condition::PlainPassword(used) => current.plain_users.includes(used),
            Condition::DelegationToken(id) => {
                let token = security.token(id);
                token.is_some_and(|token| !token.is_expired((current.now_ms)()))
            }
            Condition::ScramPassword(..) | Condition::NoGroupDeny if is_unchanged => true,
            Condition::ScramPassword(mechanism, used) => {
                security.scram(self.user.name(), *mechanism) == Some(used)
            }
            Condition::NoGroupDeny => !current.authorizer.needs_groups(security.acls(), &self.user),
        };
        self.is_revoked |= !holds;
    }
}
