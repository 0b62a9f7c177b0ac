#!/bin/sh
# Checks cargo's own commands, as root, in a copy of the source without git's history.
set -eu
cd "$(dirname "$0")/.."
copy=$PWD/target/copy
mkdir -p "$copy"
find "$copy" -mindepth 1 -maxdepth 1 ! -name target -exec rm -r {} +
git ls-files -z | tar --null --files-from - --create | tar --extract --directory "$copy"
cd "$copy"
unset CARGO_TARGET_DIR
# An earlier run has built a broken version of this file.
touch plugins/src/main.rs

cargo test --quiet lease
cargo test --quiet -p ipam
cargo nextest run
RUSTDOCFLAGS='-D warnings' cargo doc --no-deps

# The suites notice a broken plugin, although cargo does not build it for them.
sed -i 's/cni_plugins::run()/ExitCode::SUCCESS/' plugins/src/main.rs
cargo test --test suites pods_reach_each_other_and_the_gateway 2>&1 | grep -q '^test result: FAILED' ||
    { echo "the suite has not tested the current plugin" >&2; exit 1; }
