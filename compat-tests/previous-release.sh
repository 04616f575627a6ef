#!/usr/bin/env bash
# Runs the previous release's own tests, unchanged, against a newer binary.
#
#   compat-tests/previous-release.sh [--commit COMMIT] [BINARY]
#
# COMMIT defaults to PREVIOUS_RELEASE in upgrade.sh, and BINARY to DOHLE_BIN or else target/debug/dohle.
# The tests are that commit's quick suite, and the modules of its tests/broker that start the binary.
# A failed test is repeated alone, and then with the release's own binary. If only that run passes, the test is a difference.
# The differences must equal those in previous-release-differences.txt. Sources, builds and logs are kept in target/previous-tests.
set -euo pipefail

die() { echo "previous-release: $*" >&2 && exit 1; }

root=$(realpath "$(dirname "$0")/..")
revision=$(sed -n 's/^readonly PREVIOUS_RELEASE=//p' "$root/compat-tests/upgrade.sh")
if [[ ${1-} == --commit && $# -ge 2 ]]; then
    revision=$2
    shift 2
fi
[[ $# -le 1 && ${1-} != -* ]] || die "usage: $0 [--commit COMMIT] [BINARY]"
binary=$(realpath --canonicalize-missing "${1:-${DOHLE_BIN:-$root/target/debug/dohle}}")
[[ -f $binary && -x $binary ]] || die "$binary is not an executable file; build it, or pass another binary"
cd "$root"

resolve() {
    git rev-parse --quiet --verify "$1^{commit}" || die "$1 is not a commit; in a shallow clone, run \`git fetch --unshallow\`"
}

commit=$(resolve "$revision")
readonly DIFFERENCES=compat-tests/previous-release-differences.txt WORK=$root/target/previous-tests
readonly SOURCE=$WORK/$commit LOGS=$WORK/logs/$commit
# Cargo compiles this path into tests/broker, as CARGO_BIN_EXE_dohle.
readonly TESTED=$WORK/target/debug/dohle
declare -rA PACKAGE_DIR=([broker]=$SOURCE [compat]=$SOURCE/compat-tests)
# Short tests that start the binary.
declare -rA PROBE=([broker]=tier_commands:: [compat]=first_day::a_start_is_announced)
declare -A executable listed
passed=0 ignored=0 repeated=() inconclusive=() differences=()

read_differences() {
    local line entry_commit format='^([^ ]+) \| ((broker|compat) [^ ]+) \| ((corrected result|closed hole|safer default) \| .+)$'
    while IFS= read -r line || [[ -n $line ]]; do
        [[ -n $line && $line != '#'* ]] || continue
        [[ $line =~ $format ]] || die "$DIFFERENCES has a malformed line: $line"
        entry_commit=$(resolve "${BASH_REMATCH[1]}")
        [[ $entry_commit != "$commit" ]] || listed[${BASH_REMATCH[2]}]=${BASH_REMATCH[4]}
    done <"$DIFFERENCES"
}

# All commits share a target directory, in which Cargo distinguishes two commits of one version only by their modification times.
export_source() {
    local stamp
    stamp=$WORK/exported-$(git show "$commit:Cargo.toml" | sed -n 's/^version = "\(.*\)"$/\1/p')
    [[ ! -d $SOURCE || ! -f $stamp || $(<"$stamp") != "$commit" ]] || return 0
    rm -rf "$stamp" "$SOURCE"
    mkdir -p "$SOURCE"
    git archive "$commit" | tar --extract --touch --directory "$SOURCE"
    echo "$commit" >"$stamp"
}

build() {
    local target
    (cd "$SOURCE" && env -u DOHLE_COMMIT CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo test --locked --workspace --no-run \
        --test broker --test compat --target-dir "$WORK/target" --message-format json-render-diagnostics) >"$LOGS/build.json"
    for target in broker compat; do
        executable[$target]=$(sed -n "s|.*\"executable\":\"\([^\"]*/$target-[0-9a-f]*\)\".*|\1|p" "$LOGS/build.json")
        [[ -x ${executable[$target]} ]] || die "$revision has no test target $target"
    done
    ln --force "$TESTED" "$WORK/own"
    [[ $("$WORK/own" --version 2>&1) == *"$commit"* ]] || die "Cargo did not build the binary of $revision; delete $WORK"
}

# Replaces the link instead of writing to the file, which is also Cargo's copy of the release's own binary.
select_binary() { ln --force "$1" "$TESTED"; }

# run_tests TARGET LOG ARGUMENT...: does not use Cargo, which would restore the release's own binary.
run_tests() {
    (
        cd "${PACKAGE_DIR[$1]}"
        unset "${!DOHLE_@}"
        DOHLE_BIN=$TESTED CARGO_MANIFEST_DIR=$PWD "${executable[$1]}" --color never "${@:3}"
    ) </dev/null &>"$2"
}

# count passed|failed|ignored LOG: prints nothing if the run has no summary.
count() { sed -n "s/^test result: .* \([0-9]*\) $1;.*/\1/p" "$2" | tail -n 1; }

# Proves that a target starts the selected binary, by selecting one that leaves a file.
probe() {
    rm -f "$WORK/stub.ran"
    printf '#!/usr/bin/env bash\n: >%q\nexit 1\n' "$WORK/stub.ran" >"$WORK/stub"
    chmod +x "$WORK/stub"
    select_binary "$WORK/stub"
    if run_tests "$1" "$LOGS/$1-probe.log" "${PROBE[$1]}" || [[ ! -f $WORK/stub.ran ]]; then
        die "the tests ${PROBE[$1]} of $1 did not start $TESTED; see $LOGS/$1-probe.log"
    fi
}

# The other modules run the release's broker in the test's process, and never start the binary.
broker_tests() {
    local modules
    modules=$(cd "$SOURCE/tests/broker" && grep -rlwE 'CARGO_BIN_EXE_dohle|BINARY|BrokerProcess' -- * | sed 's|[/.].*||' | paste -sd '|')
    "${executable[broker]}" --list | sed -En "s/^(($modules)::.*): test$/\1/p"
}

# passes_alone TARGET TEST BINARY LOG
passes_alone() {
    select_binary "$3"
    run_tests "$1" "$4" --exact "$2" && [[ $(count passed "$4") == 1 ]]
}

# compare TARGET [ARGUMENT...]
compare() {
    local target=$1 log=$LOGS/$1.log failures test status=0
    probe "$target"
    select_binary "$WORK/new"
    echo "running $target; see $log"
    run_tests "$target" "$log" "${@:2}" || status=$?
    [[ $("$TESTED" --version 2>&1) == "$version" ]] || die "$TESTED was replaced during the tests"
    (($(count passed "$log") + 0)) || die "no test of $target passed; see $log"
    ((passed += $(count passed "$log"), ignored += $(count ignored "$log"), 1))
    mapfile -t failures < <(tac "$log" | sed -n '/^failures:$/q; s/^    \([^ ]*\)$/\1/p' | sort)
    ((status)) || return 0
    ((${#failures[@]} > 0 && ${#failures[@]} == $(count failed "$log"))) || die "$target failed without naming its failed tests; see $log"
    for test in "${failures[@]}"; do
        log=$LOGS/$target-${test//[^[:alnum:]_]/-}
        echo "repeating $target $test"
        if passes_alone "$target" "$test" "$WORK/new" "$log.new.log"; then
            repeated+=("$target $test")
        elif passes_alone "$target" "$test" "$WORK/own" "$log.own.log"; then
            differences+=("$target $test")
            [[ -n ${listed[$target $test]-} ]] || cat "$log.new.log"
        else
            inconclusive+=("$target $test")
        fi
    done
}

report() {
    local test status=0
    for test in "${repeated[@]}"; do echo "passed only alone: $test"; done
    for test in "${inconclusive[@]}"; do echo "not compared, because it also fails with the release's own binary: $test"; done
    for test in "${differences[@]}"; do
        if [[ -n ${listed[$test]-} ]]; then
            echo "listed difference: $test | ${listed[$test]}"
            unset 'listed[$test]'
        else
            echo "UNLISTED DIFFERENCE: $test; restore the behavior, or add the test to $DIFFERENCES"
            status=1
        fi
    done
    for test in "${!listed[@]}"; do
        [[ ${listed[$test]} != *'| Intermittent: '* ]] || continue
        echo "STALE ENTRY: $test showed no difference; remove it from $DIFFERENCES"
        status=1
    done
    echo "tests of $revision: $((passed + ${#repeated[@]})) passed, ${#differences[@]} differ, ${#inconclusive[@]} not compared, $ignored ignored"
    return "$status"
}

read_differences
rm -rf "$LOGS" "$WORK/new"
mkdir -p "$LOGS"
# A build in the checkout must not change the binary during the run.
cp "$binary" "$WORK/new"
version=$("$WORK/new" --version 2>&1)
echo "testing $binary (${version//$'\n'/, }) with the tests of $commit"
[[ $version != *"$commit"* ]] || echo "warning: the binary is built from the same commit as the tests" >&2
export_source
build
mapfile -t tests < <(broker_tests)
((${#tests[@]})) || die "no test in tests/broker of $revision starts the binary"
compare broker --exact "${tests[@]}"
compare compat
report
