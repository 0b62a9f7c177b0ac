#!/bin/sh
# Usage, as the command of run.sh: bench.sh one|pair PROGRAM FILE
# Runs the benchmark in one emulated machine or in a pair of them, and copies its findings to FILE (tests/bench/src/emulator.rs).
set -eu
scripts=$(dirname "$0")
machines=$1 program=$2 file=$3
if [ "$machines" = pair ]; then
    "$scripts/pair.sh" "$program"
    cp "$HEDDLE_KERNEL/0/findings.json" "$file"
else
    HEDDLE_EMULATED=1 "$scripts/boot.sh" "$program"
    cp "$HEDDLE_KERNEL/findings.json" "$file"
fi
