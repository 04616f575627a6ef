#!/usr/bin/env bash
# Writes the generated files of the container image to DIR/out: the binary, its license, the list of dependencies with their licenses,
# and the CA bundle. DIR can replace the Dockerfile's first stage: `docker build --build-context build=DIR`.
#
#   packages/image-files.sh ARCHITECTURE DIR BINARY
set -euo pipefail
out=$(realpath --canonicalize-missing "${2:?usage: $0 ARCHITECTURE DIR BINARY}")/out
binary=$(realpath "${3:?usage: $0 ARCHITECTURE DIR BINARY}")
cd "$(dirname "$0")/.."
# shellcheck source=packages/toolchain.sh
. packages/toolchain.sh
select_architecture "$1"

install -D -m 755 "$binary" "$out/usr/local/bin/dohle"
# BusyBox has no CA bundle. HTTPS requests need one, and so do cluster links to a source with a public certificate.
install -D -m 644 -t "$out/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
install -D -m 644 -t "$out/usr/share/doc/dohle" LICENSE
packages/dependencies.sh "$target" image | install -m 644 /dev/stdin "$out/usr/share/doc/dohle/dependencies.tsv"
packages/licenses.sh "$out/usr/share/doc/dohle"
