#!/usr/bin/env bash
# Builds what is handed out, into target/packages: a Debian package, a tarball, the crate, and SHA256SUMS.
#
#   packages/build.sh [BINARY]
#
# Without a BINARY it compiles one that needs no library of the system it is to run on.
set -euo pipefail
binary=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."
out=$PWD/target/packages
version=${DOHLE_VERSION:-$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)}
architecture=$(dpkg --print-architecture)
rm -rf "$out"
mkdir -p "$out"

if [ -z "$binary" ]; then
    cargo rustc --profile dist --features jemalloc --locked --package dohle --bin dohle -- -C target-feature=+crt-static
    binary=$PWD/target/dist/dohle
fi

# What goes where on a system, for both kinds of package.
root=$out/root
install -D -m 755 "$binary" "$root/usr/bin/dohle"
strip --strip-debug "$root/usr/bin/dohle"
install -D -m 644 packages/dohle.toml "$root/etc/dohle/dohle.toml"
install -D -m 644 packages/dohle.service "$root/usr/lib/systemd/system/dohle.service"
install -D -m 644 -t "$root/usr/share/doc/dohle" README.md LICENSE packages/debian/copyright config/dohle.reference.toml config/metrics.md
install -D -m 644 -t "$root/usr/share/doc/dohle/docs" docs/*.md docs/*.png docs/*.svg

name=dohle-$version-linux-$(uname -m)
tar --create --gzip --owner=0 --group=0 --transform "s,^\.,$name," --directory "$root" --file "$out/$name.tar.gz" .

install -D -m 755 -t "$root/DEBIAN" packages/debian/{postinst,prerm,postrm}
install -m 644 -t "$root/DEBIAN" packages/debian/conffiles
sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" \
    -e "s/@KIB@/$(du -sk --exclude=DEBIAN "$root" | cut -f1)/" packages/debian/control >"$root/DEBIAN/control"
dpkg-deb --root-owner-group --build "$root" "$out/dohle_${version}_$architecture.deb"
rm -rf "$root"

# The sources have the version in their own Cargo.toml. The crates of the workspace build only together, so they share one archive.
if [ -z "${DOHLE_VERSION-}" ]; then
    tar --create --gzip --file "$out/dohle-$version-source.tar.gz" --exclude-vcs-ignores --transform "s,^,dohle-$version/,S" \
        Cargo.toml Cargo.lock LICENSE README.md benches compat-tests config conformance docs src tests
fi
cd "$out"
sha256sum -- * >SHA256SUMS
cat SHA256SUMS
