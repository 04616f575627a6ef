//! Shifts the wall clock of one process, with a preloaded library. The machine's clock does not change. The binary must be linked dynamically.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use dohle_testkit::process;

const LIBRARY: &str = "shifted-clock.so";
/// A symbolic link in the node's directory, whose target is the shift in seconds. Reading it needs no descriptor.
const SHIFT: &str = "clock-shift";

const SOURCE: &str = r#"#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, time), error = errno;
    char shift[32] = {0};
    if (result == 0 && clock == CLOCK_REALTIME && readlink(getenv("CLOCK_SHIFT"), shift, sizeof shift - 1) > 0)
        time->tv_sec += atol(shift);
    errno = error;
    return result;
}
"#;

pub fn build_library(run_dir: &Path) -> Result<()> {
    fs::write(run_dir.join("shifted-clock.c"), SOURCE)?;
    let arguments = ["-shared", "-fPIC", "-o", LIBRARY, "shifted-clock.c", "-ldl"];
    process::run(Command::new("cc").args(arguments).current_dir(run_dir)).map(drop)
}

pub fn preload(command: &mut Command, run_dir: &Path, node_dir: &Path) {
    command
        .env("LD_PRELOAD", run_dir.join(LIBRARY))
        .env("CLOCK_SHIFT", node_dir.join(SHIFT));
}

pub fn shift(node_dir: &Path, seconds: i64) -> Result<()> {
    let new = node_dir.join(SHIFT).with_extension("new");
    symlink(seconds.to_string(), &new)?;
    Ok(fs::rename(new, node_dir.join(SHIFT))?)
}
