//! Starting and stopping processes: a local cluster, a test cluster, the user of a container, and signals.

pub(crate) mod allocator;
pub(crate) mod as_owner;
pub(crate) mod cluster;
pub(crate) mod kubernetes_secret;
pub(crate) mod signals;
pub(crate) mod test_cluster;

/// Shown once when a broker or a local cluster is ready. Of Cargo's profiles, only the unoptimized ones have debug assertions.
pub(crate) const BUILD_NOTICE: Option<&str> = if cfg!(debug_assertions) {
    Some(
        "this is an unoptimized development build; for the fast one, run: cargo install --locked --path .",
    )
} else {
    None
};
