#!/usr/bin/env bash
# Tests a rolling upgrade from the previous release, and a rollback to it.
#
#   compat-tests/upgrade.sh [REVISION | BINARY]     the older release; by default $PREVIOUS_RELEASE below
#   compat-tests/upgrade.sh --print-binary          only builds that default, and prints its path
#
# A revision is built from git, once: its binary is kept in target/previous-release. DOHLE_BIN names the newer binary, as in all tests.
set -euo pipefail
readonly PREVIOUS_RELEASE=74ba4c15
older=${1:-$PREVIOUS_RELEASE}
[ "$older" != --print-binary ] || older=$PREVIOUS_RELEASE
[ ! -f "$older" ] || older=$(realpath "$older")
cd "$(dirname "$0")/.."
work=$PWD/target/previous-release
mkdir -p "$work"

die() { echo "upgrade: $*" >&2 && exit 1; }

if [[ $older != /* ]]; then
    commit=$(git rev-parse --quiet --verify "$older^{commit}") ||
        die "$older is neither a file nor a commit; in a shallow clone, run \`git fetch --unshallow\`"
    older=$work/dohle-$commit
    if [ ! -x "$older" ]; then
        source=$work/$commit
        mkdir -p "$source"
        git archive "$commit" | tar --extract --directory "$source"
        (cd "$source" && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --bin dohle --target-dir target)
        mv "$source/target/debug/dohle" "$older"
        rm -rf "$source"
    fi
fi
[ -x "$older" ] || die "$older is not executable"
if [ "${1:-}" = --print-binary ]; then
    echo "$older"
    exit
fi

# Cargo also succeeds if a filter matches no test, or if the tests are ignored.
for filter in rolling:: damage::rollback_and_second_upgrade; do
    DOHLE_OLDER_BIN=$older DOHLE_COMPAT=all cargo test --workspace --test compat -- "$filter" | tee "$work/test.log"
    grep -Eq ' [1-9][0-9]* passed; 0 failed; 0 ignored' "$work/test.log" || die "the tests named $filter are missing or were ignored"
done
