#!/usr/bin/env bash
# Writes a stand-in for the root directory of the `busybox` image to DIR, so that tests pull nothing from an image registry.
#
#   compat-tests/image-base.sh BUSYBOX BINARY DIR
#
# BUSYBOX is a static BusyBox. If dohle's BINARY is linked dynamically, DIR also gets its libraries.
set -euo pipefail
busybox=$1 binary=$2 root=${3:?usage: $0 BUSYBOX BINARY DIR}

mkdir -p "$root"/{bin,etc,tmp,usr/bin,usr/sbin,var}
cp "$busybox" "$root/bin/busybox"
"$root/bin/busybox" --install "$root/bin"
ln -s /bin/env "$root/usr/bin/env"
chmod 1777 "$root/tmp"
echo 'root:x:0:0:root:/root:/bin/sh' >"$root/etc/passwd"
{ ldd "$binary" 2>/dev/null | grep -o '/[^ ]*' || true; } | xargs --no-run-if-empty cp --dereference --parents --target-directory "$root"
# The loader finds a library outside its default directories only through this cache.
[ ! -f /etc/ld.so.cache ] || cp /etc/ld.so.cache "$root/etc"
