#!/usr/bin/env bash
# Writes a Debian package, a tarball, the source archive and SHA256SUMS to target/packages.
#
#   packages/build.sh [x86_64 | aarch64]     compiles a static binary, by default for this machine
#   packages/build.sh BINARY                 packages an existing binary of either architecture
set -euo pipefail
binary=
[ ! -f "${1-}" ] || binary=$(realpath "$1")
cd "$(dirname "$0")/.."
# shellcheck source=packages/toolchain.sh
. packages/toolchain.sh
architecture=${1:-$(uname -m)}
[ -z "$binary" ] || architecture=$(architecture_of "$binary")
select_architecture "$architecture"
[ -n "$binary" ] || build_static_binary

out=$PWD/target/packages
version=${DOHLE_VERSION:-$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)}
rm -rf "$out"
mkdir -p "$out"

# The Debian package and the tarball contain the same files.
root=$out/root
install -D -m 755 "$binary" "$root/usr/bin/dohle"
"${tool_prefix}strip" --strip-debug "$root/usr/bin/dohle"
install -D -m 644 packages/dohle.toml "$root/etc/dohle/dohle.toml"
install -D -m 644 packages/dohle.service "$root/usr/lib/systemd/system/dohle.service"
install -D -m 644 -t "$root/usr/share/doc/dohle" README.md SECURITY.md LICENSE packages/debian/copyright config/dohle.reference.toml config/metrics.md
install -D -m 644 -t "$root/usr/share/doc/dohle/docs" docs/*.md docs/*.png docs/*.svg
packages/dependencies.sh "$target" | install -m 644 /dev/stdin "$root/usr/share/doc/dohle/dependencies.tsv"
packages/licenses.sh "$root/usr/share/doc/dohle"

name=dohle-$version-linux-$machine
tar --create --gzip --owner=0 --group=0 --transform "s,^\.,$name," --directory "$root" --file "$out/$name.tar.gz" .

install -D -m 755 -t "$root/DEBIAN" packages/debian/{postinst,prerm,postrm}
install -m 644 -t "$root/DEBIAN" packages/debian/conffiles
sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$debian_architecture/" \
    -e "s/@KIB@/$(du -sk --exclude=DEBIAN "$root" | cut -f1)/" packages/debian/control >"$root/DEBIAN/control"
dpkg-deb --root-owner-group --build "$root" "$out/dohle_${version}_$debian_architecture.deb"
rm -rf "$root"

# The sources have the version in their own Cargo.toml. The crates of the workspace build only together, so they share one archive.
if [ -z "${DOHLE_VERSION-}" ]; then
    tar --create --gzip --file "$out/dohle-$version-source.tar.gz" --exclude-vcs-ignores --transform "s,^,dohle-$version/,S" \
        .cargo Cargo.toml Cargo.lock LICENSE README.md SECURITY.md benches compat-tests config conformance docs packages src tests
fi
cd "$out"
sha256sum -- * >SHA256SUMS
cat SHA256SUMS
