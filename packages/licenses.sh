#!/usr/bin/env bash
# Writes DIR/licenses.txt: the license texts and notices of the software in DIR/dependencies.tsv. Most of these licenses require that
# their text accompanies a binary. Fails if an entry has no text.
#
#   packages/licenses.sh DIR
#
# The texts come from Cargo's downloads, the Rust toolchain and Debian's base system.
set -euo pipefail
out=$(realpath "${1:?usage: $0 DIR}")
cd "$(dirname "$0")/.."
rust=$(rustc --print sysroot)/share/doc/rust
common=/usr/share/common-licenses
# The place where each text was first printed, by its contents.
declare -A printed

# `print_text TITLE FILE` prints the file, or a reference to an identical text above.
print_text() {
    local text
    text=$(cat "$2") || exit
    [ -n "$text" ] || return 0
    printf '\n---- %s\n' "$1"
    if [ -n "${printed[$text]-}" ]; then
        echo "Same text as ${printed[$text]}."
    else
        printed[$text]="$1 of $name"
        printf '%s\n' "$text"
    fi
}

# Includes the files of bundled libraries, but not those of their programs and tests, which are not compiled.
print_crate() {
    local dirs=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-$version") files file
    [ -d "${dirs[0]}" ] || { echo "the source of $name $version is missing: run \`cargo fetch\`" >&2 && return 1; }
    mapfile -t files < <(find "${dirs[0]}" -regextype posix-extended \
        -type d -regex '.*/(\.github|contrib|examples|programs|tests)' -prune -o \
        -type f ! -name '*.rs' -iregex '.*/((licen[cs]e|copying|copyright|notice)[^/]*|licenses/[^/]*)' -printf '%P\n' | LC_ALL=C sort)
    for file in "${files[@]}"; do print_text "$file" "${dirs[0]}/$file"; done
    [ ${#files[@]} = 0 ] || return 0

    # Some crates are published without their license file.
    sed -n '/^authors = .*\]$/{p;b}; /^authors = /,/^\]/p; /^repository = /p' "${dirs[0]}/Cargo.toml"
    case $license in
        *\ AND\ *) ;;
        *Apache-2.0*) print_text Apache-2.0 "$common/Apache-2.0" && return ;;
        MIT) print_text MIT "$rust/licenses/MIT.txt" && return ;;
    esac
    echo "$name $version has no license file: add the text of $license to $0" >&2
    return 1
}

{
    echo "License texts and notices of the third-party software in this distribution of dohle."
    echo "The crates are unmodified. \`cargo vendor\` in dohle's source tree downloads their source code."
    while IFS=$'\t' read -r name version license; do
        printf '\n==== %s %s (%s)\n' "$name" "$version" "$license"
        case $name in
            "Rust standard library")
                install -m 644 "$rust/COPYRIGHT-library.html" "$out/rust-library-licenses.html"
                echo "See rust-library-licenses.html."
                ;;
            "GNU C Library")
                print_text copyright /usr/share/doc/libc6/copyright
                print_text LGPL-2.1 "$common/LGPL-2.1"
                ;;
            "GCC runtime library")
                print_text GPL-3 "$common/GPL-3"
                print_text GCC-exception-3.1 "$rust/licenses/GCC-exception-3.1.txt"
                ;;
            BusyBox) print_text GPL-2 "$common/GPL-2" ;;
            "Mozilla CA certificates") print_text MPL-2.0 "$common/MPL-2.0" ;;
            *" (in "*) echo "See the entry of the enclosing crate." ;;
            *) print_crate ;;
        esac
    done < <(tail -n +2 "$out/dependencies.tsv")
} >"$out/licenses.txt"
chmod 644 "$out/licenses.txt"
