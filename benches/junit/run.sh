#!/usr/bin/env bash
# Compares @DohleTest with @EmbeddedKafka: runs one Spring Boot test in new JVMs, and prints the median seconds since the JVM's start.
# The times include Spring's own startup, and for dohle the extraction of the binary from its compressed jar. Both brokers start groups without delay.
#
#   benches/junit/run.sh BINARY [ROUNDS]      needs a JDK and Maven; the default is 5 rounds
set -euo pipefail
binary=$(realpath "${1:?usage: $0 BINARY [ROUNDS]}") rounds=${2:-5}
here=$(realpath "$(dirname "$0")")
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT
cd "$work"

strip -o dohle "$binary"
"$here/../../packages/java/build.sh" dohle lib
mvn --quiet --batch-mode --file "$here/pom.xml" dependency:copy-dependencies "-DoutputDirectory=$work/lib" >&2
javac -proc:none -cp 'lib/*' -d classes "$here/StartTime.java"

for ((round = 0; round < rounds; round++)); do
    for annotation in DohleTest EmbeddedKafka; do
        java "-Djava.io.tmpdir=$work" -cp 'classes:lib/*' org.junit.platform.console.ConsoleLauncher execute --fail-if-no-tests \
            --select-class "StartTime\$With$annotation" &>log || { cat log && exit 1; }
        grep '^uptimes ' log >>"$annotation.times"
    done
done

median() { cut -d ' ' -f "$2" "$1.times" | sort -n | awk '{ ms[NR] = $1 } END { printf "%.1f s", (ms[int((NR + 1) / 2)] + ms[int(NR / 2) + 1]) / 2000 }'; }
printf '| annotation | the test begins | the listener has a record |\n| --- | --- | --- |\n'
for annotation in DohleTest EmbeddedKafka; do
    echo "| \`@$annotation\` | $(median "$annotation" 2) | $(median "$annotation" 3) |"
done
