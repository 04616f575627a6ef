//! Short forms of methods, for tests.

use crate::ResourceType;
use crate::acl::{AccessRequest, AclSet, Verdict};
use crate::user_groups::UserGroups;

impl AclSet {
    pub fn verdict(
        &self,
        request: &AccessRequest<'_>,
        resource: ResourceType,
        name: &str,
    ) -> Verdict {
        self.verdict_with_groups(request, &UserGroups::default(), resource, name)
    }

    pub fn allows_any(&self, request: &AccessRequest<'_>, resource: ResourceType) -> bool {
        self.allows_any_with_groups(request, &UserGroups::default(), resource)
    }
}
