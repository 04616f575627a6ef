#!/usr/bin/env bash
# Checks a package's dependencies.tsv, which it reads from standard input, against Cargo.lock.
#
#   packages/dependencies.sh aarch64-unknown-linux-gnu | compat-tests/dependency-list.sh
set -euo pipefail
cd "$(dirname "$0")/.."
list=$(cat)
die() { echo "WRONG: dependencies.tsv $*" >&2 && exit 1; }

# Direct, indirect and optional dependencies.
for crate in tokio aws-lc-sys libc zstd-sys tikv-jemalloc-sys; do
    grep -q "^$crate"$'\t' <<<"$list" || die "lacks $crate"
done
# A crate of dohle, and crates for tests, for the build and for other systems.
for crate in dohle-base proptest cc windows-sys; do
    ! grep -q "^$crate"$'\t' <<<"$list" || die "lists $crate, which is not a shipped dependency"
done
locked=$(awk -F '"' '/^name = / { name = $2 } /^version = "/ { print name, $2 }' Cargo.lock)
while IFS=$'\t' read -r name version license; do
    [ -n "$license" ] || die "has no license for $name"
    # Software that is not a crate has a space or a capital letter in its name.
    [[ $name =~ [[:upper:]\ ] || $'\n'$locked$'\n' == *$'\n'"$name $version"$'\n'* ]] || die "lists $name $version, which is not in Cargo.lock"
done < <(tail -n +2 <<<"$list")
echo "dependencies.tsv: $(($(wc -l <<<"$list") - 1)) entries with licenses"
