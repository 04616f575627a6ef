//! Has no code. As a dev-dependency of every crate, it lets `cargo test -p CRATE` reuse the dependencies that were compiled for the whole workspace.
