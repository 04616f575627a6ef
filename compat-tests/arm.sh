#!/usr/bin/env bash
# Cross-builds dohle for 64-bit ARM and tests it under qemu-user.
#
#   compat-tests/arm.sh [tests] [broker]     without arguments, runs both parts
#   compat-tests/arm.sh BINARY               runs the part `broker` with an existing aarch64 binary, such as the packaged one
#
#   tests    the unit tests of the crates for files, checksums and direct I/O. Set DOHLE_ARM_CRATES to choose other crates
#   broker   a debug build stores records, is killed and recovers them, with pages of 4, 16 and 64 KiB; CRC32C uses the CPU's instruction
#
# Needs kcat, Debian's gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user, and `rustup target add aarch64-unknown-linux-gnu`
# or the component rust-src. The broker runs in its own network namespace.
# QEMU changes only the page size that the program sees. The kernel's page cache keeps the host's page size.
set -euo pipefail
script=$(realpath "$0")
binary=
[ ! -f "${1-}" ] || binary=$(realpath "$1")
cd "$(dirname "$script")/.."
# shellcheck source=packages/toolchain.sh
. packages/toolchain.sh
work=$PWD/target/arm
qemu=(qemu-aarch64 -L /usr/aarch64-linux-gnu)
broker=

die() {
    echo "WRONG: $*" >&2
    tail -n 30 "$work/broker.log" >&2
    exit 1
}

# Starts the broker with these options of QEMU, and waits until it accepts clients.
start_broker() {
    local deadline=$((SECONDS + 180))
    "${qemu[@]}" "$@" "$binary" --set "log.dirs=$work/data" --set listeners=PLAINTEXT://127.0.0.1:9092 --set http.listen= \
        &>"$work/broker.log" &
    broker=$!
    until kcat -b 127.0.0.1 -L -m 2 &>/dev/null; do
        kill -0 "$broker" 2>/dev/null || die "the broker exited"
        [ $SECONDS -lt $deadline ] || die "the broker did not start"
        sleep 0.2
    done
}

check_page_size() {
    local page_bytes=$1 codec codecs=(none gzip snappy lz4 zstd)
    rm -rf "$work/data"
    start_broker -p "$page_bytes" -d in_asm -D "$work/instructions.log"
    for codec in "${codecs[@]}"; do
        seq -f "$codec %0100g" 1000 | timeout 120 kcat -b 127.0.0.1 -P -t records -p 0 -z "$codec" || die "cannot produce with $codec"
    done
    kill -KILL "$broker"
    wait "$broker" 2>/dev/null || true
    grep -q crc32cx "$work/instructions.log" || die "the broker never executed the CRC32C instruction"
    rm "$work/instructions.log"

    start_broker -p "$page_bytes"
    cmp <(for codec in "${codecs[@]}"; do seq -f "$codec %0100g" 1000; done) \
        <(timeout 120 kcat -b 127.0.0.1 -C -t records -p 0 -e -q -X check.crcs=true) || die "the recovered records differ"
    kill -TERM "$broker"
    wait "$broker" || die "the broker did not shut down cleanly"
    broker=
    echo "pages of $((page_bytes / 1024)) KiB: 5000 records survived a crash, and CRC32C used the hardware"
}

if [ "${2-}" = inside ]; then
    trap '[ -z "$broker" ] || kill -KILL "$broker"' EXIT
    ip link set lo up
    for page_bytes in ${DOHLE_ARM_PAGES:-4096 16384 65536}; do check_page_size "$page_bytes"; done
    exit
fi

part_tests() {
    local crate packages=()
    for crate in ${DOHLE_ARM_CRATES:-dohle-base dohle-zab-log}; do packages+=(--package "$crate"); done
    # The skipped tests try every crash point or damaged byte, which takes minutes under emulation.
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER=${qemu[*]} cargo_for_target test --lib --no-fail-fast "${packages[@]}" \
        -- --skip tests::crash:: --skip tests::history_crash:: --skip damage_costs_nothing
}

part_broker() {
    if [ -z "$binary" ]; then
        cargo_for_target build --package dohle --bin dohle
        binary=$(realpath "${CARGO_TARGET_DIR:-target}/$target/debug/dohle")
    fi
    [ "$(architecture_of "$binary")" = aarch64 ] || { echo "$binary is not built for aarch64" >&2 && exit 1; }
    mkdir -p "$work"
    unshare --map-root-user --net -- "$script" "$binary" inside
}

if [ -n "$binary" ]; then
    part_broker
    exit
fi
select_architecture aarch64
# Debug information and incremental state only lengthen a build that runs once.
export CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0
[ $# -gt 0 ] || set -- tests broker
for part; do
    case $part in
        tests | broker) "part_$part" ;;
        *) echo "usage: $0 [tests] [broker] | BINARY" >&2 && exit 2 ;;
    esac
done
