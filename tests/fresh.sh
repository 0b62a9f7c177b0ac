#!/bin/sh
# `make fresh`: runs README's first block of commands in a new, bare Debian 12, and checks that they leave the host
# unchanged. The repository, its target directory and the Rust toolchain are the host's; everything else is what README
# installs. Environment: SUITES, the suites that `make test` runs there (empty: all). `make demo` tests the daemon there.
# `tests/fresh.sh package`, run by `make test-package`, installs and removes the release there.
# `tests/fresh.sh systemd`, run by `make test-systemd`, creates the system that the machines of the suite `systemd` boot.
set -eu
cd "$(dirname "$0")/.."

: "${CARGO_HOME:=$HOME/.cargo}" "${RUSTUP_HOME:=$HOME/.rustup}" "${SUITES=lab probes bridge portmap}"
cache=$PWD/target/fresh # bare: the result of debootstrap; archives: downloaded packages; root: the system under test; systemd: see below
root=$cache/root

# Creates the system in $root.
create_root() {
    for program in debootstrap ip nft unshare; do
        command -v $program >/dev/null || missing="${missing:-} $program"
    done
    if [ -n "${missing:-}" ]; then
        echo "make fresh requires$missing: run \`apt-get install -y debootstrap iproute2 nftables util-linux\`" >&2
        exit 1
    fi
    mkdir -p "$cache/archives/partial"
    if ! [ -d "$cache/bare" ]; then
        rm -rf "$cache/new"
        debootstrap --variant=minbase bookworm "$cache/new" http://deb.debian.org/debian >"$cache/debootstrap.log"
        mv "$cache/new" "$cache/bare"
    fi
    rm -rf "$root"
    cp -a "$cache/bare" "$root"
}

main() {
    create_root
    # The programs under test are linked in the new system, so that a missing part of the C toolchain is noticed.
    rm -f target/debug/deps/demo-*

    state >"$cache/before"
    # The first block of shell commands.
    awk '/^```sh$/ { inside = 1; next } /^```$/ && inside { exit } inside' README.md >"$cache/commands"
    for command in apt-get "make demo" "make test"; do
        grep -q "^$command" "$cache/commands" || { echo "README.md: the first block has no \`$command\`" >&2; exit 1; }
    done
    while read -r command <&3; do
        echo "fresh: $command"
        case $command in
        apt-get*) run chroot "$command" >"$cache/apt.log" 2>&1 || { tail -n 20 "$cache/apt.log"; exit 1; } ;;
        curl*rustup*) ;; # The host's toolchain is mounted.
        "make demo"*)
            run isolated "$command"
            run chroot "$command"
            ;;
        "make test"*) run isolated "make test SUITES='$SUITES'" ;;
        *) run isolated "$command" ;;
        esac
    done 3<"$cache/commands"
    state >"$cache/after"
    diff -u "$cache/before" "$cache/after" || { echo "fresh: the host was changed" >&2; exit 1; }
    rm -rf "$root"
    echo "fresh: README's commands work in a bare Debian 12, and the host is unchanged"
}

package() {
    create_root
    run chroot "apt-get update && apt-get install -y --no-install-recommends rpm sudo iproute2 nftables &&
        cd /tmp && apt-get download podman containernetworking-plugins" >"$cache/apt.log" 2>&1 ||
        { tail -n 20 "$cache/apt.log"; exit 1; }
    run isolated tests/package.sh
    rm -rf "$root"
}

# The system stays in the cache. It has no procps: the unit must work without /bin/kill.
systemd() {
    [ ! -d "$cache/systemd" ] || return 0
    create_root
    run chroot "apt-get update && apt-get install -y --no-install-recommends systemd rpm sudo iproute2 nftables ca-certificates" \
        >"$cache/apt.log" 2>&1 || { tail -n 20 "$cache/apt.log"; exit 1; }
    # Each machine gets its own at its first boot.
    : >"$root/etc/machine-id"
    mv "$root" "$cache/systemd"
}

# What the lab could change on the host.
state() {
    ip -o link | cut -d' ' -f 2-
    ip netns
    nft list ruleset
    cut -d' ' -f 3- /proc/self/mountinfo
    find /run /etc/cni /var/lib/cni -printf '%M %u %p\n' 2>/dev/null | sort -k 3
}

# Runs a command in the system: `isolated`, as in a container, with its own PID and network namespaces and a root directory
# that is a mount point, or in a `chroot` with the host's network, whose root directory is not a mount point.
run() {
    isolation=
    if [ "$1" = isolated ]; then isolation="--pid --fork --kill-child --net --uts --ipc"; fi
    # shellcheck disable=SC2086
    unshare --mount $isolation tests/fresh.sh enter "$1" "$2"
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
    cp /etc/resolv.conf "$root/etc/"
    directory=$PWD
    cd "$root"
    if [ "$1" = isolated ]; then
        pivot_root . . # The old root is now mounted on top of the new one.
        umount -l .
    fi
    exec chroot . env -i HOME=/root PATH="$CARGO_HOME/bin:/usr/sbin:/usr/bin:/sbin:/bin" CARGO_HOME="$CARGO_HOME" \
        RUSTUP_HOME="$RUSTUP_HOME" CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-1}" CARGO_NET_OFFLINE=true DEMO_PROFILE=dev DEBIAN_FRONTEND=noninteractive \
        sh -euc "cd '$directory'; $2" </dev/null
}

case "${1:-}" in
enter) enter "$2" "$3" ;;
package) package ;;
systemd) systemd ;;
*) main ;;
esac
