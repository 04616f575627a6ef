#!/usr/bin/env bash
# Prints the third-party software in a package as tab-separated name, version and license. Fails if a crate declares no license.
#
#   packages/dependencies.sh TARGET [image]
#
# TARGET is a Rust target, such as aarch64-unknown-linux-gnu. `image` adds the software that only the container image contains.
set -euo pipefail
target=${1:?usage: $0 TARGET [image]}
cd "$(dirname "$0")/.."

printf 'name\tversion\tlicense\n'
# Unlike `cargo metadata`, `cargo tree` resolves features as the build does, so crates that only tests need are left out.
cargo tree --quiet --locked --package dohle --features jemalloc --target "$target" --edges normal,no-proc-macro \
    --color never --prefix none --format '{p}|{l}|' |
    awk -F '|' '
        $1 ~ /^dohle(-[a-z-]+)? v[^ ]+ \(\// { next }
        { split($1, package, " ") }
        $2 == "" { print "the crate " $1 " declares no license" >"/dev/stderr"; exit 1 }
        { print package[1] "\t" substr(package[2], 2) "\t" $2 }' |
    LC_ALL=C sort --unique

# Cargo does not know these. A dash stands for the version that the build machine or the enclosing crate supplies.
printf '%s\t%s\t%s\n' \
    "Rust standard library" "$(rustc --version | cut -d ' ' -f 2)" "MIT OR Apache-2.0" \
    "GNU C Library" - LGPL-2.1-or-later \
    "GCC runtime library" - "GPL-3.0-or-later WITH GCC-exception-3.1" \
    "jemalloc (in tikv-jemalloc-sys)" - BSD-2-Clause \
    "LZ4 (in lz4-sys)" - BSD-2-Clause \
    "Zstandard (in zstd-sys)" - "BSD-3-Clause OR GPL-2.0-only"
if [ "${2-}" = image ]; then
    printf '%s\t%s\t%s\n' \
        BusyBox "$(sed -n 's/^FROM busybox://p' Dockerfile)" GPL-2.0-only \
        "Mozilla CA certificates" - MPL-2.0
fi
