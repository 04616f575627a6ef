#!/usr/bin/env bash
# Builds the wheel, the npm package and the jars from a BINARY, and installs them offline, outside the checkout, as an ordinary user.
# Then runs the examples of docs/testing*.md and the bindings' own tests.
#
#   compat-tests/bindings.sh BINARY [REPEATS]     with REPEATS, each example must then pass that many more times in a row
#
# Needs Python, pip, Node, Go, a JDK and Maven. The caller downloads and compiles; for root, `nobody` does the rest.
set -euo pipefail
binary=$(realpath "${1:?usage: $0 BINARY [REPEATS]}")
repeats=${2:-0}
[[ $repeats =~ ^(0|[1-9][0-9]*)$ ]] || { echo "REPEATS must be a number, not $repeats" >&2 && exit 2; }
cd "$(dirname "$0")/.."
# The interpreter itself, because `nobody` may not read a version manager's directory.
PYTHON=$(realpath "$(python3 -c 'import sys; print(sys.executable)')")
readonly CHECKOUT=$PWD CLIENTS=$PWD/compat-tests/clients PYTHON
export JAVA_TOOL_OPTIONS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData'
work=$(mktemp --directory)
trap 'wait; rm -rf "$work"' EXIT
mkdir "$work"/{python,node,go,java,tmp}
switch_user=()
if ((EUID == 0)); then
    chown -R nobody "$work"
    switch_user=(setpriv --reuid nobody --regid nogroup --clear-groups)
fi
umask 022

as_user() {
    "${switch_user[@]}" env -i HOME="$work" TMPDIR="$work/tmp" JAVA_TOOL_OPTIONS="$JAVA_TOOL_OPTIONS" \
        PATH="$work/venv/bin:$(dirname "$(command -v node)"):$(dirname "$(command -v java)"):/usr/bin:/bin" timeout 300 "$@"
}

# `examples LANGUAGE PAGE` prints the code blocks in one language from a page of the manual.
examples() {
    awk -v start='```'"$1" '/^```/ { inside = $0 == start; found += inside; next } inside; END { exit !found }' "$CHECKOUT/docs/$2.md"
}

prepare_python() {
    strip -o dohle.bin "$binary"
    DOHLE_GZIP_LEVEL=0 "$CHECKOUT/packages/bindings.py" dohle.bin "$work"
    # A debug binary is large, so each copy is deleted before it reaches the disk.
    rm dohle.bin
    "$PYTHON" -m pip download --quiet --only-binary :all: --dest wheels --requirement "$CLIENTS/python/requirements-bindings.txt"
    # Debian's Python may lack ensurepip, so pip runs from its wheel.
    as_user "$PYTHON" -m venv --without-pip "$work/venv"
    local pip=(wheels/pip-*.whl)
    as_user python "${pip[0]}/pip" install --quiet --no-index --no-compile "$work"/dohle-*.whl wheels/*.whl
    rm "$work"/dohle-*.whl
    examples python testing >test_manual_entry.py
    examples python testing-python >test_manual.py
    cp "$CHECKOUT"/packages/python/tests/*.py .
}

prepare_node() {
    npm pack --silent "kafkajs@$(node --print "require('$CLIENTS/node-kafkajs/package.json').dependencies.kafkajs")"
    echo '{}' >package.json
    # In the parent directory, the offline installation does not remove them.
    npm install --silent --prefix "$work" --no-audit --no-fund --ignore-scripts jest@30.5.2 vitest@5.1.2
    examples js testing-node >manual.test.mjs
    cp "$CHECKOUT"/packages/node/tests/*.js .
}

prepare_go() {
    cp "$CLIENTS"/go/go.{mod,sum} .
    examples go testing-go >orders_test.go
    go test -c -vet=off -o orders.test
}

prepare_java() {
    strip -o dohle.bin "$binary"
    DOHLE_GZIP_LEVEL=0 "$CHECKOUT/packages/java/build.sh" dohle.bin dist
    # The temporary repository shares the caller's downloads. Only the group `dohle` is its own.
    mkdir -p repository ~/.m2/repository/{com,io,org}
    find ~/.m2/repository/ -mindepth 1 -maxdepth 1 ! -name dohle -exec ln -s --target-directory repository {} +
    local maven=(mvn --quiet --batch-mode "-Dmaven.repo.local=$PWD/repository") name classifier
    name=$(basename dist/*.pom .pom) classifier=linux-$(uname -m | sed s/aarch64/aarch_64/)
    "${maven[@]}" install:install-file "-DpomFile=dist/$name.pom" "-Dfile=dist/$name.jar" "-Dsources=dist/$name-sources.jar"
    "${maven[@]}" install:install-file "-DpomFile=dist/$name.pom" "-Dfile=dist/$name-$classifier.jar" "-Dclassifier=$classifier"
    rm -r dohle.bin dist
    examples xml testing-java | sed "s/linux-x86_64/$classifier/" | sed "/manual's dependencies/r /dev/stdin" "$CLIENTS/junit/pom.xml" >pom.xml
    "${maven[@]}" dependency:copy-dependencies -DoutputDirectory=lib
    # Spring Boot's version of JUnit has no parameterized classes.
    "${maven[@]}" dependency:copy -Dartifact=org.junit.platform:junit-platform-console-standalone:6.1.3 -DoutputDirectory=junit6
    ln lib/dohle-junit-*.jar junit6
    rm -r repository
    # Each example starts with its static import.
    examples java testing-java | awk '/^import static/ { count++ } { print >("Example" count ".java") }'
    cp "$CHECKOUT"/packages/java/tests/*.{java,xml} .
    javac -Xlint:all,-auxiliaryclass -Werror -proc:none -cp 'lib/*' ./*.java
    javac -proc:none -cp 'junit6/*' -d junit6 "$CHECKOUT"/packages/java/tests/junit6/*.java
}

test_python() { as_user pytest --quiet --strict-markers --numprocesses 4; }

test_node() {
    as_user npm install --offline --no-save --no-audit --no-fund --no-update-notifier "$work"/dohle-*.tgz ./kafkajs-*.tgz
    rm -r "$work"/dohle-*.tgz "$work/.npm"
    as_user node_modules/.bin/dohle --version
    as_user node --test
}

test_go() { as_user ./orders.test -test.v; }

# The pattern excludes nested classes, which the package's tests run themselves.
test_java() {
    as_user java "-Djava.io.tmpdir=$work/tmp" -cp '.:lib/*' org.junit.platform.console.ConsoleLauncher execute --fail-if-no-tests \
        --scan-classpath . --include-classname '\w+Test' --config junit.jupiter.execution.parallel.enabled=true \
        --config junit.jupiter.execution.parallel.mode.classes.default=concurrent
    as_user java "-Djava.io.tmpdir=$work/tmp" -cp 'junit6:junit6/*' org.junit.platform.console.ConsoleLauncher execute --fail-if-no-tests \
        --scan-classpath junit6
}

# Runs a command `repeats` times, and prints the output of the first run that fails.
repeat() {
    local run
    for ((run = 1; run <= repeats; run++)); do
        as_user "$@" &>repeat.log || { cat repeat.log && echo "run $run of $repeats failed" && return 1; }
    done
}

repeat_python() { repeat pytest --quiet --strict-markers test_manual*.py; }

repeat_node() { repeat node --test manual.test.mjs; }

repeat_go() { repeat ./orders.test; }

repeat_java() {
    local classes
    mapfile -t classes < <(sed -n 's/^class \(\w*Test\) .*/--select-class=\1/p' Example*.java)
    repeat java "-Djava.io.tmpdir=$work/tmp" -cp '.:lib/*' org.junit.platform.console.ConsoleLauncher execute --fail-if-no-tests "${classes[@]}"
}

# `for_each_language STEP` runs the functions STEP_LANGUAGE in parallel, and prints the output of those that fail.
for_each_language() {
    local language status=0
    local -A pids
    for language in python node go java; do
        (
            cd "$work/$language"
            "$1_$language"
        ) &>"$work/$language.log" &
        pids[$language]=$!
    done
    for language in "${!pids[@]}"; do
        if wait "${pids[$language]}"; then
            echo "$1 $language: ok (${SECONDS}s)"
        else
            cat "$work/$language.log"
            echo "WRONG: $1 $language failed" >&2
            status=1
        fi
    done
    return $status
}

for_each_language prepare
for_each_language test
((repeats == 0)) || for_each_language repeat
