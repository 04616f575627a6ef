//! A set of HTTP routes, together with the rules that authorize changes through them.

use axum::Router;

use crate::http::HttpState;
use dohle_security::Operation;

/// The permission that a request needs, unless its method is safe, such as GET. A handler that returns protected data must always
/// authorize the request itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Authorization {
    /// This operation on the cluster resource.
    Cluster(Operation),
    /// `Alter` on the cluster resource, and permission to open the console. For changes that expose or import records.
    ClusterData,
    /// None. The handler must authorize the request and reject cross-site requests.
    Handler,
}

/// Routes for the HTTP port. A change needs `Alter` on the cluster resource, unless a rule covers its path.
#[derive(Default)]
#[must_use]
pub struct Routes {
    pub(crate) router: Router<HttpState>,
    pub(crate) rules: Rules,
}

impl Routes {
    pub fn new(router: Router<HttpState>) -> Self {
        Self {
            router,
            rules: Rules::default(),
        }
    }

    /// Adds a rule for `path` and the paths below it. With a trailing slash, the rule covers only the paths below.
    pub fn authorize(mut self, path: &'static str, authorization: Authorization) -> Self {
        self.rules.0.push((path, authorization));
        self
    }

    pub fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        self.rules.0.extend(other.rules.0);
        self
    }
}

#[derive(Default)]
pub(crate) struct Rules(Vec<(&'static str, Authorization)>);

impl Rules {
    /// The rule with the longest matching path applies.
    pub(crate) fn for_path(&self, path: &str) -> Authorization {
        let covers = |prefix: &str| {
            let rest = path.strip_prefix(prefix);
            rest.is_some_and(|rest| {
                prefix.ends_with('/') || rest.is_empty() || rest.starts_with('/')
            })
        };
        let rules = self.0.iter().filter(|(prefix, _)| covers(prefix));
        let longest = rules.max_by_key(|(prefix, _)| prefix.len());
        longest.map_or(Authorization::Cluster(Operation::Alter), |(_, rule)| *rule)
    }
}

#[cfg(test)]
mod tests {
    use super::Authorization::{Cluster, ClusterData, Handler};
    use super::*;

    #[test]
    fn a_rule_covers_whole_path_segments() {
        let inner = Routes::default().authorize("/b/c", ClusterData);
        let outer = Routes::default().authorize("/a", ClusterData);
        let routes = inner.merge(outer.authorize("/b/", Handler));
        for (path, expected) in [
            ("/a", ClusterData),
            ("/a/x", ClusterData),
            ("/ax", Cluster(Operation::Alter)),
            ("/b", Cluster(Operation::Alter)),
            ("/b/x", Handler),
            ("/b/c/x", ClusterData),
        ] {
            assert_eq!(routes.rules.for_path(path), expected, "{path}");
        }
    }
}
