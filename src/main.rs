//! The `dohle` binary. Command-line handling is in `cli`; everything else is in the library.

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

mod cli;

fn main() -> std::process::ExitCode {
    cli::run()
}
