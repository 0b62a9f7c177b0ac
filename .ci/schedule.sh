#!/usr/bin/env bash
# The command line of .ci/release and .ci/weekly. The first line of each of their steps ends with `## SECONDS s: DESCRIPTION`.
# shellcheck source=.ci/steps.sh
. "$(dirname "${BASH_SOURCE[0]}")/steps.sh"

# Usage: main SCRIPT ARGUMENT...: the names of steps may also be those of the other script.
main() {
    local script=$1 action=run_steps name names
    shift
    case ${1:-} in
    --list) action=list_steps && shift ;;
    --results) action=last_results && shift ;;
    esac
    for name; do
        [ -z "$(script_of "$name")" ] || continue
        echo "there is no step $name: see .ci/release --list and .ci/weekly --list" >&2
        exit 2
    done
    names=("$@")
    [ $# != 0 ] || mapfile -t names < <(steps_of "$script" | cut -d' ' -f 1)
    $action "${names[@]}"
}

# Usage: run_steps STEP...: those of the calling script, then the others by their own script.
run_steps() {
    local name own=() others=() status=0
    for name; do
        if declare -F "step_${name//-/_}" >/dev/null; then own+=("$name"); else others+=("$name"); fi
    done
    if [ ${#own[@]} != 0 ]; then
        begin "target/ci-$(script_of "${own[0]}")"
        for name in "${own[@]}"; do
            echo "starting $name: $logs/$name.log"
            step "$name"
        done
        finish || status=1
    fi
    if [ ${#others[@]} != 0 ]; then ".ci/$(script_of "${others[0]}")" "${others[@]}" || status=1; fi
    return $status
}

# Usage: list_steps STEP...: the name, the duration and the description of each, and the sum of the durations.
list_steps() {
    local name seconds description total=0
    for name; do
        read -r _ seconds description < <(steps_of "$(script_of "$name")" | grep "^$name ")
        printf '%-24s %5s s  %s\n' "$name" "$seconds" "$description"
        [ "$seconds" = '?' ] || total=$((total + seconds))
    done
    printf '%-24s %5s s  %s h %s min\n' 'in all' $total $((total / 3600)) $((total % 3600 / 60))
}

# Usage: last_results STEP...: the last result of each in this checkout. Fails unless all have passed.
last_results() {
    local name result status=0
    for name; do
        result=$(cat "target/ci-$(script_of "$name")/$name.result" 2>/dev/null) || result='no result'
        printf '%-24s %s\n' "$name" "$result"
        [[ $result = passed* ]] || status=1
    done
    return $status
}

# Usage: script_of STEP: prints `release` or `weekly`, or nothing for an unknown step.
script_of() {
    local script
    for script in release weekly; do
        if steps_of $script | cut -d' ' -f 1 | grep -qxF -- "$1"; then echo $script; fi
    done
}

# Usage: steps_of SCRIPT: a line `NAME SECONDS DESCRIPTION` for each step.
steps_of() {
    local name rest
    sed -n 's/^step_\([a-z0-9_]*\)() { ## \([0-9?]*\) s: /\1 \2 /p' ".ci/$1" | while read -r name rest; do echo "${name//_/-} $rest"; done
}
