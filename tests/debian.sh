#!/bin/sh
# For fresh.sh and visitor.sh: a new, bare Debian that has the host's repository and Rust toolchain.
set -eu
cd "$(dirname "$0")/.."

: "${CARGO_HOME:=$HOME/.cargo}" "${RUSTUP_HOME:=$HOME/.rustup}"
cache=$PWD/target/fresh # SUITE: the result of debootstrap; archives: downloaded packages
root=$cache/root        # The system under test.

# Usage: create_root SUITE
create_root() {
    mkdir -p "$cache/archives/partial"
    if ! [ -d "$cache/$1" ]; then
        rm -rf "$cache/new"
        debootstrap --variant=minbase "$1" "$cache/new" http://deb.debian.org/debian >"$cache/debootstrap.log"
        mv "$cache/new" "$cache/$1"
    fi
    rm -rf "$root"
    cp -a "$cache/$1" "$root"
    # It downloads from the same proxy or snapshot as the host.
    apt-config dump Acquire::http Acquire::Check-Valid-Until >"$root/etc/apt/apt.conf.d/host"
}

# Runs a command in the system: `isolated`, as in a container, with its own PID and network namespaces and a root directory
# that is a mount point, or in a `chroot` with the host's network, whose root directory is not a mount point.
run() {
    isolation=
    if [ "$1" = isolated ]; then isolation="--pid --fork --kill-child --net --uts --ipc"; fi
    # shellcheck disable=SC2086
    unshare --mount $isolation sh tests/debian.sh enter "$1" "$2"
}

# The part of `run` that is executed in the new namespaces.
enter() {
    mount --make-rprivate /
    if [ "$1" = isolated ]; then mount --bind "$root" "$root"; fi
    for shared in "$PWD" "$CARGO_HOME" "$RUSTUP_HOME"; do
        mkdir -p "$root$shared"
        mount --rbind "$shared" "$root$shared"
    done
    mount --bind "$cache/archives" "$root/var/cache/apt/archives"
    mount --rbind /dev "$root/dev"
    mount -t proc proc "$root/proc"
    mount -t sysfs sysfs "$root/sys"
    cat /etc/resolv.conf >"$root/etc/resolv.conf"
    directory=$PWD
    cd "$root"
    if [ "$1" = isolated ]; then
        pivot_root . . # The old root is now mounted on top of the new one.
        umount -l .
    fi
    exec chroot . env -i HOME=/root PATH="$CARGO_HOME/bin:/usr/sbin:/usr/bin:/sbin:/bin" CARGO_HOME="$CARGO_HOME" \
        RUSTUP_HOME="$RUSTUP_HOME" ${CARGO_INCREMENTAL:+CARGO_INCREMENTAL="$CARGO_INCREMENTAL"} CARGO_NET_OFFLINE=true DEBIAN_FRONTEND=noninteractive \
        sh -euc "cd '$directory'; $2" </dev/null
}

if [ "${1:-}" = enter ]; then enter "$2" "$3"; fi
