# shellcheck shell=bash
# Shared by the scripts that build for a chosen architecture. Source it from the root of the repository.

# Sets $machine (as in `uname -m`), $debian_architecture, $target and $tool_prefix, and tells Cargo about the cross compiler.
# shellcheck disable=SC2034  # The callers read these variables.
select_architecture() {
    case $1 in
        x86_64 | amd64) machine=x86_64 debian_architecture=amd64 ;;
        aarch64 | arm64) machine=aarch64 debian_architecture=arm64 ;;
        *) echo "unsupported architecture $1: choose x86_64 or aarch64" >&2 && return 1 ;;
    esac
    target=$machine-unknown-linux-gnu
    tool_prefix=
    [ "$machine" != "$(uname -m)" ] || return 0
    tool_prefix=$machine-linux-gnu-
    if ! command -v "${tool_prefix}gcc" >/dev/null; then
        echo "${tool_prefix}gcc is missing: install gcc-${machine/_/-}-linux-gnu and libc6-dev-$debian_architecture-cross" >&2
        return 1
    fi
    local name=${target//-/_}
    export "CARGO_TARGET_${name^^}_LINKER=${tool_prefix}gcc"
}

# Runs a Cargo command for $target. Without the target's standard library, builds that library from the component rust-src.
cargo_for_target() {
    local command=$1
    shift
    if compgen -G "$(rustc --print target-libdir --target "$target")/libstd-*.rlib" >/dev/null; then
        cargo "$command" --locked --target "$target" "$@"
    elif [ -d "$(rustc --print sysroot)/lib/rustlib/src/rust/library" ]; then
        RUSTC_BOOTSTRAP=1 cargo "$command" -Zbuild-std --locked --target "$target" "$@"
    else
        echo "the Rust standard library for $target is missing: run \`rustup target add $target\`" >&2
        return 1
    fi
}

# Prints the llvm-profdata that matches the compiler: $LLVM_PROFDATA, or that of the component llvm-tools.
find_profdata() {
    local tool=${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}
    [ -x "$tool" ] && echo "$tool"
}

# compile_static CARGO_PROFILE [CODEGEN_OPTION [ARGUMENT...]]: the option applies to all crates, and the arguments to the last one. Sets $binary.
compile_static() {
    cargo_for_target rustc --config "target.$target.rustflags=[${2:+"'-C$2'"}]" --profile "$1" --features jemalloc --package dohle --bin dohle \
        -- -C target-feature=+crt-static "${@:3}"
    binary=$(realpath "${CARGO_TARGET_DIR:-target}/$target/$1/dohle")
}

# Builds an instrumented binary, runs the training with it, and sets $profile if that succeeds.
record_profile() {
    local profdata profiles
    if ! profdata=$(find_profdata); then
        echo "llvm-profdata is missing: run \`rustup component add llvm-tools\`" >&2
        return 0
    fi
    profiles=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/$target/profiles")
    rm -rf "$profiles"
    compile_static dist profile-generate -C lto=thin -C debuginfo=0
    # Without --sparse, the compiler would optimize for size whatever the training has not run.
    if packages/train.sh "$binary" "$profiles" </dev/null >&2 &&
        "$profdata" merge --sparse --output "$profiles/dohle.profdata" "$profiles"/*.profraw; then
        profile=$profiles/dohle.profdata
    fi
}

# Builds the statically linked `dist` binary of a release, and sets $binary. Profile-guided optimization needs a second build, and
# a machine that can run it. DOHLE_PGO=0 turns it off.
build_static_binary() {
    local profile=
    if [ "${DOHLE_PGO:-1}" != 0 ] && [ "$machine" = "$(uname -m)" ]; then
        record_profile
        [ -n "$profile" ] || echo "warning: building without profile-guided optimization" >&2
    fi
    compile_static dist "${profile:+profile-use=$profile}"
}

workspace_version() {
    sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml
}

# Prints the architecture of an executable, from the e_machine field of its ELF header.
architecture_of() {
    case $(od -An -tx1 -j18 -N2 "$1" | tr -d ' ') in
        3e00) echo x86_64 ;;
        b700) echo aarch64 ;;
        *) echo "$1 is not an executable for x86_64 or aarch64" >&2 && return 1 ;;
    esac
}
