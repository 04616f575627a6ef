//! Starting and stopping processes: a local cluster, a test cluster, the user of a container, and signals.

pub(crate) mod allocator;
pub(crate) mod as_owner;
pub(crate) mod cluster;
pub(crate) mod kubernetes_secret;
pub(crate) mod signals;
pub(crate) mod test_cluster;
