#!/bin/sh
# `make fresh`: runs README's first block of commands in a new, bare Debian 12, and checks that they leave the host
# unchanged. The repository, its target directory and the Rust toolchain are the host's; make is installed first, and the
# commands install the rest. Environment: SUITES, the suites that `make test` runs there (empty: all). `make demo` tests the daemon there.
# `tests/fresh.sh package`, run by `make test-package`, installs and removes the release there.
# `tests/fresh.sh systemd`, run by `make test-systemd`, creates the system that the machines of the suite `systemd` boot.
# `tests/fresh.sh publishing`, run by `make test-publishing`, creates a copy of that system with the programs that download a release.
# `tests/fresh.sh runtimes`, run by `make test-runtimes`, creates a copy of that system with Docker, podman 5 and Nomad, and a copy of
# this one with the current Docker, Compose and systemd-resolved.
# `tests/fresh.sh firewalls`, run by `make test-firewalls`, creates a copy of the last one with ufw, firewalld and Quadlet.
set -eu
cd "$(dirname "$0")/.."

: "${CARGO_HOME:=$HOME/.cargo}" "${RUSTUP_HOME:=$HOME/.rustup}" "${SUITES=lab plugins::whole_chain::}"
cache=$PWD/target/fresh # bare: the result of debootstrap; archives: downloaded packages; root: the system under test; systemd: see below
root=$cache/root

# Creates the system in $root.
create_root() {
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
    printf 'make demo\nmake test\n' | diff -u - "$cache/commands"
    run chroot "apt-get update && apt-get install -y --no-install-recommends make" >"$cache/apt.log" 2>&1 ||
        { tail -n 20 "$cache/apt.log"; exit 1; }
    if run isolated "make demo INSTALL_PACKAGES=no" >"$cache/refusal" 2>&1 || ! grep 'not installed: cc ' "$cache/refusal"; then
        echo "fresh: INSTALL_PACKAGES=no does not end with the names of the missing programs" >&2
        exit 1
    fi
    for command in "make demo" "make test SUITES='$SUITES'"; do
        start=$(date +%s)
        run chroot "$command"
        echo "fresh: $command took $(($(date +%s) - start)) s"
    done
    run isolated "make demo"
    [ ! -e "$root/usr/sbin/policy-rc.d" ] || { echo "fresh: services still cannot start" >&2; exit 1; }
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
    # The packages for the tests start no service, also not at the next boot.
    run chroot "scripts/require.sh cron:cron && test \$(systemctl is-enabled cron) = disabled && ! test -e /run/crond.pid &&
        dpkg --purge cron" >"$cache/apt.log" 2>&1 || { cat "$cache/apt.log"; echo "fresh: cron was started or enabled" >&2; exit 1; }
    # Each machine gets its own at its first boot.
    : >"$root/etc/machine-id"
    mv "$root" "$cache/systemd"
}

publishing() {
    systemd
    [ ! -d "$cache/publishing" ] || return 0
    rm -rf "$root"
    cp -a "$cache/systemd" "$root"
    run chroot "scripts/require.sh curl:curl wget:wget busybox:busybox" >"$cache/apt.log" 2>&1 || { tail -n 20 "$cache/apt.log"; exit 1; }
    mv "$root" "$cache/publishing"
}

# podman and Nomad are not on the PATH, and no service is enabled: each machine gets one runtime.
runtimes() {
    systemd
    [ ! -d "$cache/runtimes" ] || return 0
    rm -rf "$root"
    cp -a "$cache/systemd" "$root"
    run chroot "scripts/require.sh dockerd:docker.io conmon:conmon busybox:busybox-static /usr/share/doc/libgpgme11:libgpgme11" \
        >"$cache/apt.log" 2>&1 || { tail -n 20 "$cache/apt.log"; exit 1; }
    cp -a target/tools/podman5 target/tools/nomad "$root/opt"
    : >"$root/etc/machine-id"
    mv "$root" "$cache/runtimes"
}

compose() {
    runtimes
    [ ! -d "$cache/compose" ] || return 0
    rm -rf "$root"
    cp -a "$cache/runtimes" "$root"
    run chroot "apt-get install -y --no-install-recommends dbus systemd-resolved" >"$cache/apt.log" 2>&1 || { tail -n 20 "$cache/apt.log"; exit 1; }
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
    for directory in usr/bin usr/sbin; do cp -a "target/tools/with-current-docker.d/$directory/." "$root/$directory"; done
    install -D -t "$root/usr/libexec/docker/cli-plugins" target/tools/docker-compose
    : >"$root/etc/machine-id"
    rm -f "$root/var/lib/dbus/machine-id"
    mv "$root" "$cache/compose"
}

# No firewall is enabled: each machine gets one. The package of conda-forge lacks Quadlet.
firewalls() {
    compose
    [ ! -d "$cache/firewalls" ] || return 0
    rm -rf "$root"
    cp -a "$cache/compose" "$root"
    rm "$root/etc/resolv.conf"
    run chroot "apt-get purge -y systemd-resolved && rm -f /etc/resolv.conf" >"$cache/apt.log" 2>&1 || { tail -n 20 "$cache/apt.log"; exit 1; }
    run chroot "scripts/require.sh ufw:ufw sysctl:procps firewalld:firewalld" >"$cache/apt.log" 2>&1 || { tail -n 20 "$cache/apt.log"; exit 1; }
    install -D target/tools/with-quadlet.d/usr/libexec/podman/quadlet "$root/usr/lib/systemd/system-generators/podman-system-generator"
    : >"$root/etc/machine-id"
    mv "$root" "$cache/firewalls"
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
        RUSTUP_HOME="$RUSTUP_HOME" CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-1}" CARGO_NET_OFFLINE=true DEBIAN_FRONTEND=noninteractive \
        sh -euc "cd '$directory'; $2" </dev/null
}

case "${1:-}" in
enter) enter "$2" "$3" ;;
package) package ;;
systemd) systemd ;;
publishing) publishing ;;
runtimes) compose ;;
firewalls) firewalls ;;
*) main ;;
esac
