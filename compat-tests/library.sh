#!/usr/bin/env bash
# Builds a new project that depends on this checkout, and runs the Rust examples of docs/library.md and tests/library as its tests.
#
#   compat-tests/library.sh [--check]     --check compiles without generating code, and runs nothing
#
# Users of the library do not get our Cargo.lock, so the project resolves the newest compatible version of every dependency.
# The result can therefore change without a commit. That is why this check belongs to the release procedure and not to CI.
set -euo pipefail
case ${1-} in
    '') cargo_command=(test) ;;
    --check) cargo_command=(check --tests) ;;
    *) echo "usage: $0 [--check]" >&2 && exit 2 ;;
esac
dohle=$(realpath "$(dirname "$0")/..")

# Outside the checkout, the project inherits neither the workspace nor .cargo/config.toml.
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT
cargo new --quiet --lib --vcs none "$work/library-user"
cd "$work/library-user"
cargo add --dev --no-default-features --path "$dohle"
awk '/^```rust/ { print "#[test]\nfn example_at_line_" NR "() {"; inside = 1; next }
     inside && /^```/ { print "}"; inside = 0 }
     inside' "$dohle/docs/library.md" >src/lib.rs
grep -q 'dohle::Embedded' src/lib.rs || { echo "WRONG: docs/library.md has no Rust example" >&2 && exit 1; }

# The same examples, without any service.
cargo new --quiet --lib --vcs none "$work/embedded-user"
sed 's/dohle::/dohle_embedded::/' src/lib.rs >"$work/embedded-user/src/lib.rs"
(cd "$work/embedded-user" && cargo add --dev --path "$dohle/src/server/embedded")

# In the workspace, these tests are compiled with the feature `test-hooks`, which users do not have.
mkdir tests
cp -R "$dohle/tests/library" tests/

# Each project has another provider of rustls, and relies on its being the only one.
for choice in embedded-user:ring library-user:aws_lc_rs; do
    cd "$work/${choice%:*}"
    cargo add --quiet --dev --no-default-features --features "std,${choice#*:}" "rustls@$(sed -nE 's/^rustls = [^"]*"([^"]+)".*/\1/p' "$dohle/Cargo.toml")"
    echo '#[test] fn rustls_has_one_provider() { let _ = rustls::ClientConfig::builder(); }' >>src/lib.rs
done

for project in embedded-user library-user; do
    cd "$work/$project"
    CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo "${cargo_command[@]}" --target-dir "$dohle/target/library-user"
done
