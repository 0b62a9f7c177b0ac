#!/bin/sh
# Usage: scripts/as-root.sh COMMAND...
# Runs a command as root, with the caller's PATH and the variables that tests and downloads read.
set -eu
# Otherwise a test would call cargo as root (tests/src/programs.rs).
unset CARGO
export RUST_LIB_BACKTRACE=1
if [ "$(id -u)" = 0 ]; then exec "$@"; fi

# sudo-rs ignores -E, and each sudo replaces the PATH.
kept='HEDDLE.*|CNI_.*|RUST.*|PROPTEST_.*|INSTA_.*|CARGO_(HOME|INCREMENTAL)|SUITES|KERNEL|BENCH.*|API_(NODES|PODS)|SERVICES|KEEP|PEER|PIE|.*_(proxy|PROXY)'
names=$(awk 'BEGIN { for (name in ENVIRON) print name }' | grep -Ex "$kept" | paste -sd,)
exec sudo --preserve-env="$names" env PATH="$PATH" "$@"
