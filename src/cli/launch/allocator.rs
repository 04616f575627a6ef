//! Limits the arenas of glibc's allocator in a small container.
//!
//! glibc creates up to eight arenas per core, and each keeps its own free memory, which the memory budget cannot see. Without unsafe code, only
//! the environment of a new program can set the limit.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

const VARIABLE: &str = "MALLOC_ARENA_MAX";
const BYTES_PER_ARENA: usize = 512 << 20;
/// With this much memory, the free space in arenas does not matter.
const AMPLE_BYTES: usize = 8 << 30;

fn max_arenas(limit_bytes: usize) -> Option<usize> {
    (limit_bytes < AMPLE_BYTES).then(|| (limit_bytes / BYTES_PER_ARENA).max(1))
}

/// Executes this program again in the same process, unless no limit is needed or one is set. Call it before reading any input.
pub(crate) fn limit_arenas() {
    let mut arguments = std::env::args_os();
    if std::env::var_os(VARIABLE).is_none()
        && let Some(arenas) = max_arenas(dohle_base::memory::system_limit_bytes())
        && let (Ok(program), Some(name)) = (std::env::current_exe(), arguments.next())
    {
        let mut command = Command::new(program);
        command.arg0(name).args(arguments);
        let error = command.env(VARIABLE, arenas.to_string()).exec();
        crate::print_error(&format!(
            "cannot limit the allocator's arenas: {error}; set {VARIABLE}={arenas}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arenas_follow_the_memory_limit() {
        let arenas = [128, 512, 4096, 8192].map(|mib| max_arenas(mib << 20));
        assert_eq!(arenas, [Some(1), Some(1), Some(8), None]);
    }
}
