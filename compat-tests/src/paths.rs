//! Paths of the clients' sources, downloads and build output.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// The sources of a client's driver.
pub fn client_source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("clients")
        .join(name)
}

/// The current Cargo profile's directory. It contains the binaries, and test executables are below its `build`.
pub fn profile_dir() -> PathBuf {
    let exe = std::env::current_exe().unwrap_or_default();
    // A test executable is `build/PACKAGE/HASH/out/NAME`.
    let build = exe.ancestors().nth(4).filter(|dir| dir.ends_with("build"));
    let is_test = exe.parent().is_some_and(|dir| dir.ends_with("out"));
    let entry = build.filter(|_| is_test).unwrap_or(&exe);
    entry.parent().unwrap_or(Path::new("target/debug")).into()
}

/// `target/compat`, which holds the suite's downloads, builds and test data.
pub fn work_dir() -> PathBuf {
    let profile = profile_dir();
    profile.parent().unwrap_or(&profile).join("compat")
}

/// A topic or group name that is unique, even on a broker that outlives this run.
pub fn unique(what: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!(
        "{what}-{}-{}",
        std::process::id(),
        NEXT.fetch_add(1, Ordering::Relaxed)
    )
}
