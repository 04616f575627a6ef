#!/usr/bin/env bash
# Builds the whole Dockerfile with Podman in 4 GB of memory, checks that edits to pages and scripts compile nothing, and runs containers.sh on the image.
#
#   compat-tests/dockerfile.sh [PART...]     the parts of containers.sh; by default all
#
# No image is pulled. Debian's busybox-static stands in for `busybox`, and this machine's Rust toolchain and /usr for `rust`. The build starts with an
# empty cache, and downloads the crates with this machine's Cargo configuration. Needs busybox-static, and everything that containers.sh needs.
set -euo pipefail
cd "$(dirname "$0")/.."
readonly WORK=$PWD/target/dockerfile MEMORY_BYTES=4000000000
readonly IMAGE=localhost/dohle-from-source RUST=localhost/dohle-test-rust BUSYBOX=localhost/dohle-test-busybox LABEL=dohle-test=dockerfile

die() { echo "WRONG: $*" >&2 && exit 1; }

clean_up() {
    podman image prune --all --force --filter "label=$LABEL" >/dev/null
    rm -rf "$WORK"
}

# import_image NAME DIR [OPTION...]
import_image() { tar --create --directory "$2" . | podman import --quiet --change "LABEL $LABEL" "${@:3}" - "$1" >/dev/null; }

# The stand-in for `rust` links to read-only mounts. Those are under /host, because Podman mounts them in every stage.
create_base_images() {
    local root=$WORK/rust config=${CARGO_HOME:-$HOME/.cargo}/config.toml path
    mkdir -p "$root"/{etc,tmp,.cargo}
    mounts=(--volume "$(rustc --print sysroot):/host/rust:ro")
    for path in /usr /etc/alternatives /etc/ssl; do
        mounts+=(--volume "$path:/host$path:ro")
        ln --symbolic "/host$path" "$root$path"
    done
    for path in /bin /sbin /lib /lib64; do ln --symbolic "/usr$path" "$root$path"; done
    echo 'root:x:0:0:root:/root:/bin/sh' >"$root/etc/passwd"
    [ ! -f "$config" ] || cp "$config" "$root/.cargo"
    import_image "$RUST" "$root" --change 'ENV PATH=/host/rust/bin:/usr/bin:/usr/sbin'

    compat-tests/image-base.sh /bin/busybox /bin/busybox "$WORK/busybox"
    import_image "$BUSYBOX" "$WORK/busybox"
}

# Podman keeps cache mounts in TMPDIR.
limited_build() {
    TMPDIR=$WORK/tmp podman build --pull=never --layers --network host \
        --memory "$MEMORY_BYTES" --memory-swap "$MEMORY_BYTES" "${mounts[@]}" "$@"
}

# Podman ignores a limit that it cannot set.
check_memory_limit() {
    mkdir "$WORK/limit"
    cat >"$WORK/limit/Dockerfile" <<END
FROM $BUSYBOX
RUN [ "\$(cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null)" -le $MEMORY_BYTES ]
END
    limited_build --quiet "$WORK/limit" >/dev/null || die "Podman cannot limit the memory of a build on this machine"
}

build_image() {
    local base_of='s/^FROM .*\b\(NAME:[^ ]*\).*/\1/p'
    limited_build --tag "$IMAGE" --build-arg CARGO_BUILD_JOBS=2 --build-arg "TARGETARCH=$(dpkg --print-architecture)" \
        --build-context "$(sed -n "${base_of/NAME/rust}" Dockerfile)=container-image://$RUST" \
        --build-context "$(sed -n "${base_of/NAME/busybox}" Dockerfile)=container-image://$BUSYBOX" "$WORK/context" 2>&1 | tee "$WORK/build.log"
}

has_run_cargo_build() { grep -Eq '^ +Finished .release. profile' "$WORK/build.log"; }

clean_up
trap clean_up EXIT
mkdir -p "$WORK"/{context,tmp}
git ls-files -z --cached --others --exclude-standard | tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$WORK/context"
create_base_images
check_memory_limit

build_image
has_run_cargo_build || die "the first build did not compile the profile release"
echo "built the image in $SECONDS s"

for file in README.md docs/containers.md src/ARCHITECTURE.md src/partitions/log/README.md config/image/run packages/{build,licenses}.sh tests/run; do
    echo '# edited' >>"$WORK/context/$file"
done
build_image
! has_run_cargo_build || die "an edit to a page or a script started the compiler"
podman run --rm --network none --entrypoint grep "$IMAGE" -qx '# edited' /usr/local/lib/dohle/run || die "the image lacks the edit to its script"

# The stand-in for `busybox` has no libraries, so only a static binary has got this far.
podman run --rm --network none --entrypoint cat "$IMAGE" /usr/local/bin/dohle >"$WORK/dohle"
DOHLE_IMAGE=$IMAGE compat-tests/containers.sh "$WORK/dohle" "$@"
