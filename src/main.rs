//! The `dohle` binary. Command-line handling is in `cli`; everything else is in the library.

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    dohle_cli::run(dohle_commit::commit!())
}
