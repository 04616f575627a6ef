#!/usr/bin/env bash
# Writes a Debian package, a tarball and SHA256SUMS to target/packages. packages/release.sh builds all artifacts of a release.
#
#   packages/build.sh [x86_64 | aarch64]     compiles a static binary, by default for this machine
#   packages/build.sh BINARY                 packages an existing binary of either architecture, such as that of `cargo install`
set -euo pipefail
binary=
if [ -f "${1-}" ]; then
    binary=$(realpath "$1")
elif [[ ${1-} == */* ]]; then
    echo "$1 is not a file: pass the path of a dohle binary" >&2 && exit 1
fi
cd "$(dirname "$0")/.."
# shellcheck source=packages/toolchain.sh
. packages/toolchain.sh
architecture=${1:-$(uname -m)}
[ -z "$binary" ] || architecture=$(architecture_of "$binary")
select_architecture "$architecture"
[ -n "$binary" ] || build_static_binary

out=$PWD/target/packages
version=${DOHLE_VERSION:-$(workspace_version)}
rm -rf "$out"
mkdir -p "$out"

# The Debian package and the tarball contain the same files.
root=$out/root
install -D -m 755 "$binary" "$root/usr/bin/dohle"
"${tool_prefix}strip" --strip-debug "$root/usr/bin/dohle"
install -D -m 644 packages/dohle.toml "$root/etc/dohle/dohle.toml"
install -D -m 644 packages/dohle.service "$root/usr/lib/systemd/system/dohle.service"
install -D -m 644 -t "$root/usr/share/doc/dohle" README.md CHANGELOG.md SECURITY.md LICENSE packages/debian/copyright config/dohle.reference.toml config/metrics.md
# The manual links to these references and examples, and to the READMEs of the crates.
mapfile -t readmes < <(find src -name README.md)
find docs config/*.{md,toml,yml,json} config/{compose,kubernetes}/*.yaml config/helm/{README.md,dohle/values.yaml} conformance/{DIFFERENCES,MATRIX}.md \
    {benches,packages}/README.md "${readmes[@]}" -type f -exec install -D -m 644 {} "$root/usr/share/doc/dohle/{}" \;
packages/dependencies.sh "$target" | install -m 644 /dev/stdin "$root/usr/share/doc/dohle/dependencies.tsv"
packages/licenses.sh "$root/usr/share/doc/dohle"

name=dohle-$version-linux-$machine
tar --create --sort=name --owner=0 --group=0 --transform "s,^\\.,$name," --directory "$root" . |
    gzip "-${DOHLE_GZIP_LEVEL:-6}" >"$out/$name.tar.gz"

install -D -m 755 -t "$root/DEBIAN" packages/debian/{postinst,prerm,postrm}
install -m 644 -t "$root/DEBIAN" packages/debian/conffiles
# A dynamically linked binary does not start with a GNU C Library that is older than its newest symbol.
glibc=$("${tool_prefix}objdump" --private-headers "$binary" | sed -n 's/.* GLIBC_\([0-9.]*\)$/\1/p' | sort --version-sort | tail -n 1)
# For Debian, only a suffix with a tilde sorts before the release.
sed -e "s/@VERSION@/${version/-/\~}/" -e "s/@ARCHITECTURE@/$debian_architecture/" \
    -e "s/@LIBRARIES@/${glibc:+, libc6 (>= $glibc), libgcc-s1}/" \
    -e "s/@KIB@/$(du -sk --exclude=DEBIAN "$root" | cut -f1)/" packages/debian/control >"$root/DEBIAN/control"
dpkg-deb --root-owner-group --build "$root" "$out/dohle_${version}_$debian_architecture.deb"
rm -rf "$root"

cd "$out"
sha256sum -- * >SHA256SUMS
cat SHA256SUMS
