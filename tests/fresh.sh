#!/bin/sh
# Creates the Debian root file systems on which the packages are tested. The argument selects one:
#   package     (make test-package)     a fresh system, in which the release is installed and removed
#   systemd     (make test-systemd)     the system that the machines of the `systemd` suite boot
#   publishing  (make test-publishing)  `systemd` plus the programs that download a release
#   runtimes    (make test-runtimes)    `systemd` plus Docker, podman 5 and Nomad. Also creates `compose`, which is `runtimes` plus the
#                                       current Docker, Compose and systemd-resolved.
#   firewalls   (make test-firewalls)   `compose` plus ufw, firewalld and Quadlet
#   examples    (make test-runtimes)    `compose` plus the programs for the images in tests/stand-ins
#   ssh         (make test-provision)   `compose` plus OpenSSH, ufw and Redis
# shellcheck source=tests/debian.sh
. "$(dirname "$0")/debian.sh"

package() {
    create_root bookworm
    run chroot "apt-get update && apt-get install -y --no-install-recommends rpm sudo iproute2 nftables &&
        cd /tmp && apt-get download podman containernetworking-plugins" >"$cache/apt.log" 2>&1 ||
        { tail -n 20 "$cache/apt.log"; exit 1; }
    run isolated tests/package.sh
    rm -rf "$root"
}

# The system stays in the cache. It has no procps: the unit must work without /bin/kill.
systemd() {
    [ ! -d "$cache/systemd" ] || return 0
    create_root bookworm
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

examples() {
    compose
    [ ! -e "$cache/examples/usr/sbin/keepalived" ] || return 0
    rm -rf "$root" "$cache/examples"
    cp -a "$cache/compose" "$root"
    rm "$root/etc/resolv.conf"
    run chroot "scripts/require.sh curl:curl caddy:caddy psql:postgresql-15 wg:wireguard-tools wireguard-go:wireguard-go \
        keepalived:keepalived" >"$cache/apt.log" 2>&1 || { tail -n 20 "$cache/apt.log"; exit 1; }
    install -t "$root/usr/bin" target/tools/coredns
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
    : >"$root/etc/machine-id"
    mv "$root" "$cache/examples"
}

openssh() {
    compose
    [ ! -d "$cache/ssh" ] || return 0
    rm -rf "$root"
    cp -a "$cache/compose" "$root"
    rm "$root/etc/resolv.conf"
    run chroot "scripts/require.sh sshd:openssh-server fish:fish ufw:ufw sysctl:procps redis-server:redis-server" \
        >"$cache/apt.log" 2>&1 || { tail -n 20 "$cache/apt.log"; exit 1; }
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
    : >"$root/etc/machine-id"
    mv "$root" "$cache/ssh"
}

case "$1" in
package) package ;;
systemd) systemd ;;
publishing) publishing ;;
runtimes) compose ;;
firewalls) firewalls ;;
examples) examples ;;
ssh) openssh ;;
esac
