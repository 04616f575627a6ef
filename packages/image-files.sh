#!/usr/bin/env bash
# Writes the generated files of the container image to DIR: the binary, its license, and the list of dependencies with their licenses.
#
#   packages/image-files.sh ARCHITECTURE DIR [BINARY]
#
# Without a BINARY it compiles a static one, so that the image needs no libraries.
set -euo pipefail
out=$(realpath --canonicalize-missing "${2:?usage: $0 ARCHITECTURE DIR [BINARY]}")
binary=${3:+$(realpath "$3")}
cd "$(dirname "$0")/.."
# shellcheck source=packages/toolchain.sh
. packages/toolchain.sh
select_architecture "$1"
[ -n "$binary" ] || build_static_binary

install -D -m 755 "$binary" "$out/usr/local/bin/dohle"
install -D -m 644 -t "$out/usr/share/doc/dohle" LICENSE
packages/dependencies.sh "$target" image | install -m 644 /dev/stdin "$out/usr/share/doc/dohle/dependencies.tsv"
packages/licenses.sh "$out/usr/share/doc/dohle"
