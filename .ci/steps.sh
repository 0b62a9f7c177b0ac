#!/usr/bin/env bash
# What .ci/run, .ci/release and .ci/weekly share. A step is a function `step_NAME`, with `_` for each `-` in the name.
# In $logs, a step leaves its output in NAME.log, and its result and commit in NAME.result.
set -u
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
export CARGO_INCREMENTAL=0 # No code changes between the steps, and a build without this information is faster.
export RELEASES=${RELEASES:-${XDG_CACHE_HOME:-$HOME/.cache}/heddle/releases}

# Usage: begin DIRECTORY: installs what every step needs. Earlier logs stay, unless their step runs again.
begin() {
    logs=$PWD/$1
    # The results of this run alone: other steps may run at the same time.
    results=$(mktemp)
    trap 'rm -f "$results"' EXIT
    mkdir -p "$logs" && scripts/require.sh make:make git:git && make --silent compiler || exit
}

# Usage: step NAME: runs a step, and prints its output when it has ended. It fails at its first failed command, or if it skips
# something that .ci/skips.txt does not allow.
step() {
    local name=$1 start=$SECONDS log=$logs/$1.log result=passed commit unlisted TIMEFORMAT='%0U + %0S'
    commit=$(git describe --always --dirty)
    rm -f "$logs/$name.result"
    # Not in a condition, where bash would ignore `set -e`.
    { time until_failure "step_${name//-/_}" >"$log" 2>&1 </dev/null; } 2>"$logs/$name.time"
    # shellcheck disable=SC2181
    [ $? = 0 ] || result=FAILED
    unlisted=$(skips "$log" | sed "s/^/$name: /" | grep -vEf <(sed -E '/^(#|$)/d; s/^/^/' .ci/skips.txt))
    if [ -n "$unlisted" ]; then
        result=FAILED
        printf 'not in .ci/skips.txt:\n%s\n' "$unlisted" >>"$log"
    fi
    echo "$name: $result in $((SECONDS - start)) s, from $start to $SECONDS s; processor: $(tail -n 1 "$logs/$name.time") s" >>"$results"
    echo "$result in $((SECONDS - start)) s with $commit" >"$logs/$name.result"
    rm "$logs/$name.time"
    { echo "=== $name" && grep -vE '^ +(Compiling|Checking|Download(ed|ing)|Executable) | ignored \(slow\)$' "$log"; } | flock "$results" cat
    [ $result = passed ]
}

# Usage: skips LOG: a line `skipped: ...` for each check that could not run. Slow cases have other steps.
# A virtual machine prints colours.
skips() {
    sed -E 's/\x1b\[[0-9;]*m//g; / ignored \(slow\)$/d; s/^([0-9.]+: )?test ([^ ]+) +\.\.\. ignored \((.*)\)$/\1skipped: \2: \3/' "$1" |
        grep -E '^([0-9.]+: )?skipped: '
}

until_failure() (
    set -e
    "$@"
)

# Prints the results of the steps, then the last lines of their test runners and any retries. Fails if a step has failed.
finish() {
    local name
    echo "=== after $SECONDS s; the logs are in $logs"
    cat "$results"
    while IFS=: read -r name _; do
        grep -E '^([0-9.]+: )?(test result|retried): ' "$logs/$name.log" | grep -v ' 0 passed; 0 failed'
    done <"$results"
    ! grep FAILED "$results"
}

# Usage: test_part NAME [ARGUMENT...]: one part of tests/slow.txt. The arguments are for make.
test_part() {
    make test-part PART="$1" "${@:2}"
}

# The same with the programs in dist.
test_shipped_part() {
    HEDDLE=$PWD/dist/heddle HEDDLE_CNI=$PWD/dist/heddle-cni test_part "$@"
}

# Usage: test_kubernetes GROUP [ARGUMENT...]
test_kubernetes() {
    make test-k8s CASE="$1" "${@:2}"
}

# Usage: require_e2e [PROGRAM...]: the programs of Kubernetes' own tests, and these. Neither Debian nor conda-forge has static builds of them.
require_e2e() {
    local directory=${HEDDLE_K8S_BIN:-target/tools/kubernetes} program
    for program in e2e.test agnhost "$@"; do
        [ ! -x "$directory/$program" ] || continue
        echo "$directory/$program does not exist: put a static build there, or set HEDDLE_K8S_BIN to a directory that has it and" \
            "the programs of a cluster (tests/suites/README.md, section Kubernetes)" >&2
        return 1
    done
}

# With conda-forge's CoreDNS 1.8, a long chain of aliases does not resolve.
require_current_coredns() {
    local program=${HEDDLE_K8S_BIN:-target/tools/kubernetes}/coredns
    if [ -x "$program" ] && ! "$program" -version | grep -q '^CoreDNS-1\.[0-8]\.'; then return; fi
    echo "$program is missing or too old: set HEDDLE_K8S_BIN to a directory with a static build of CoreDNS 1.15 and the programs of a" \
        "cluster (tests/suites/README.md, section Kubernetes)" >&2
    return 1
}
