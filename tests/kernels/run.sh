#!/bin/sh
# `make test-kernels`: for each of Debian's kernels, runs the given command, which starts tests through tests/kernels/boot.sh.
# Environment: KERNEL, a version such as 6.12 (empty: the newest kernel of each series that apt offers; 5.10: Debian 11's); SUITES or `suite::text`, each of which gets
# its own machine, with a pattern in HEDDLE_SUITES; FOCUS, a part of the names of the cases.
# With the first argument `--features`, only the cases that need a kernel feature run.
set -eu
cd "$(dirname "$0")/../.."
kernels=$PWD/target/kernels
# The kernel of Debian 11's last point release.
oldest=linux-image-5.10.0-32-cloud-amd64

main() {
    if [ "$1" = --features ]; then export HEDDLE_FEATURES=1 && shift; fi
    status=0
    tested=
    # Commands in the background ignore Ctrl-C.
    trap 'rm -rf "$machines"; kill 0' INT
    # Runs at the same time share the kernels, but not the sockets and results of their machines.
    mkdir -p "$kernels"
    machines=$(mktemp -d "$kernels/run.XXX")
    trap 'rm -rf "$machines"' EXIT
    for package in $(packages); do
        unpacked=$kernels/${package#linux-image-}
        (flock 9; [ -n "$(find "$unpacked/initramfs" -newer tests/kernels/init 2>/dev/null)" ] || prepare "$package" "$unpacked") 9<"$kernels"
        directory=$machines/$(cat "$unpacked/version")
        mkdir "$directory"
        ln -s "$unpacked/files" "$unpacked/initramfs" "$unpacked/version" "$directory"
        echo "=== Linux $(cat "$directory/version") ($package)"
        # An emulated machine uses one processor, so the kernels run at the same time.
        { export HEDDLE_KERNEL="$directory" && run_suites "$@" 2>&1 && touch "$directory/passed"; } | sed -u "s/^/$(cat "$directory/version"): /" &
        tested="$tested $directory"
    done
    wait
    for directory in $tested; do [ -e "$directory/passed" ] || status=1; done
    if [ -z "$tested" ]; then
        echo "apt offers no package linux-image-${KERNEL:-*}-cloud-amd64: run \`apt-get update\`, or select another KERNEL" >&2
        exit 1
    fi
    exit $status
}

run_suites() {
    [ -n "$SUITES" ] || { "$@"; return; }
    result=0
    for suite in $SUITES; do
        # Run these suites on one thread: missing_modules changes the kernel, and the other three need the whole CPU.
        case ${suite%%::*} in auto_encryption | encryption | relays | missing_modules) threads=1 ;; *) threads=2 ;; esac
        case $suite in *::*) pattern=$suite ;; *) pattern=$suite::$FOCUS ;; esac
        HEDDLE_SUITES=$pattern "$@" --test-threads $threads || result=1
    done
    return $result
}

# The newest package of each series, such as 6.1 and 6.12. Names with fewer than two dots are those of metapackages.
packages() {
    [ "${KERNEL:-}" != 5.10 ] || { echo $oldest; return; }
    apt-cache search --names-only "^linux-image-${KERNEL:-[0-9]}[^0-9].*-cloud-amd64\$" | cut -d' ' -f1 | grep '\..*\.' | sort -V |
        awk -F'[-.]' '{ newest[$3 "." $4] = $0 } END { for (series in newest) print newest[series] }' | sort -V
}

# Usage: prepare PACKAGE DIRECTORY: unpacks a kernel, and makes an initramfs that can mount the files of this machine.
prepare() {
    directory=$2
    rm -rf "$directory"
    mkdir -p "$directory/package" "$directory/root/bin" "$directory/root/modules"
    if [ "$1" = $oldest ]; then
        scripts/unpack-programs.sh "$directory/package/kernel" bullseye "$1"
        mv "$directory/package/kernel.d" "$directory/files"
    else
        (cd "$directory/package" && apt-get -qq -o APT::Sandbox::User=root download "$1")
        dpkg-deb -x "$directory"/package/*.deb "$directory/files"
    fi
    awk '/Kernel Configuration$/ { print $3 }' "$directory"/files/boot/config-* >"$directory/version"
    release=$(ls "$directory/files/lib/modules")
    depmod -b "$directory/files" "$release"

    cp "$(command -v busybox)" "$directory/root/bin"
    cp tests/kernels/init "$directory/root"
    number=100
    for module in virtio_pci virtiofs overlay; do
        modprobe -d "$directory/files" -S "$release" --show-depends $module
    done | awk '$1 == "insmod" && !seen[$2]++ { print $2 }' | while read -r file; do
        cp "$file" "$directory/root/modules/$number"
        number=$((number + 1))
    done
    (cd "$directory/root" && find . | busybox cpio -o -H newc) >"$directory/new" 2>/dev/null
    rm -r "$directory/package" "$directory/root"
    mv "$directory/new" "$directory/initramfs"
}

main "$@"
