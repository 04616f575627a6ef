#!/usr/bin/env bash
# Builds the packages around a BINARY, and installs, upgrades and removes the Debian one on a system of its own, with systemd.
# Then runs move-to-service.sh.
#
#   compat-tests/packages.sh BINARY
#
# The BINARY is static, or needs no more than the libraries of Debian 12.
# Needs root and kcat, and from Debian podman, runc and debootstrap.
set -euo pipefail
binary=$(realpath "${1:?usage: $0 BINARY}")
cd "$(dirname "$0")/.."
work=$PWD/target/packages-test
image=localhost/debian-with-systemd-and-cas
mkdir -p "$work"

if ! podman image exists $image; then
    [ -x "$work/system-with-cas/sbin/init" ] || debootstrap --variant=minbase --include=systemd-sysv,ca-certificates bookworm "$work/system-with-cas"
    tar -C "$work/system-with-cas" -c . | podman import - $image
fi
export DPKG_DEB_COMPRESSOR_TYPE=none DOHLE_GZIP_LEVEL=1
for version in 0.2.0 0.2.1 0.2.2; do
    DOHLE_VERSION=$version packages/build.sh "$binary" >"$work/build.log" 2>&1 || { cat "$work/build.log"; exit 1; }
    cp target/packages/*.deb "$work"
done
(cd target/packages && sha256sum --check --quiet SHA256SUMS)
tar --extract --to-stdout --wildcards --file target/packages/*-linux-*.tar.gz '*/dependencies.tsv' | compat-tests/dependency-list.sh
dpkg-deb --fsys-tarfile target/packages/*.deb | tar --extract --to-stdout ./usr/share/doc/dohle/dependencies.tsv | compat-tests/dependency-list.sh
dpkg-deb --fsys-tarfile target/packages/*.deb | tar --extract --to-stdout ./usr/share/doc/dohle/licenses.txt >"$work/licenses.txt"
grep -q '^---- jemalloc/COPYING' "$work/licenses.txt" || { echo "WRONG: the package lacks the license texts" >&2 && exit 1; }

container=$(podman run --detach --systemd=always --network none --volume "$work:/packages:ro" --volume /usr:/host:ro $image /sbin/init)
trap 'podman rm --force --time 0 "$container" >/dev/null' EXIT
inside() { podman exec "$container" "$@"; }
install_version() { inside dpkg --install "/packages/dohle_$1_$(dpkg --print-architecture).deb"; }
records() {
    inside env "LD_LIBRARY_PATH=/host/lib/$(uname -m)-linux-gnu" /host/bin/kcat -b localhost:9092 -t t "$@"
}
pid() { inside systemctl show --property MainPID --value dohle; }
die() {
    echo "WRONG: $*" >&2
    inside journalctl --no-pager --unit dohle --lines 30 >&2 || true
    exit 1
}
for _ in $(seq 100); do ! inside systemctl is-system-running --wait &>/dev/null || break; sleep 0.2; done

install_version 0.2.0
inside systemctl is-active --quiet dohle || die "it does not run"
inside systemctl is-enabled --quiet dohle || die "it would not run after a start of the system"
[ "$(inside stat -c %U /var/lib/dohle/meta.properties)" = dohle ] || die "its data is not its own"
[ "$(inside stat -c %G:%a /etc/dohle/dohle.toml)" = dohle:640 ] || die "everybody can read its options"
echo "before the upgrade" | podman exec --interactive "$container" env "LD_LIBRARY_PATH=/host/lib/$(uname -m)-linux-gnu" \
    /host/bin/kcat -b localhost:9092 -t t -P
echo "installed: $(inside systemctl show --property StatusText --value dohle)"

first=$(pid)
inside sh -c 'cp /etc/dohle/dohle.toml /tmp && echo "num.partition = 3" >>/etc/dohle/dohle.toml'
! inside systemctl reload dohle 2>/dev/null || die "a mistake in the file was taken"
install_version 0.2.1
[ "$(pid)" = "$first" ] || die "a mistake in the file ended it"
inside cp /tmp/dohle.toml /etc/dohle/dohle.toml
inside systemctl reload dohle
until [ "$(pid)" != "$first" ] && inside systemctl is-active --quiet dohle; do sleep 0.1; done
echo "a file with a mistake in it left it running"

first=$(pid)
install_version 0.2.2
[ "$(pid)" != "$first" ] || die "the old version still runs"
[ "$(records -C -e -q)" = "before the upgrade" ] || die "the record is gone"
echo "upgraded"

inside dpkg --remove dohle
! inside systemctl is-active --quiet dohle || die "it still runs"
! inside test -e /usr/bin/dohle || die "it is still there"
install_version 0.2.2
[ "$(records -C -e -q)" = "before the upgrade" ] || die "the record is gone"
inside dpkg --purge dohle
! inside test -e /etc/dohle || die "its options are still there"
inside test -e /var/lib/dohle/meta.properties || die "the records are gone"
echo "removed"

compat-tests/move-to-service.sh $image "$work/dohle_0.2.2_$(dpkg --print-architecture).deb"
