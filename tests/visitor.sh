#!/bin/sh
# Usage: tests/visitor.sh bookworm | sid
# Runs README's first commands in a new, bare Debian. They install all that they need except make.
# shellcheck source=tests/debian.sh
. "$(dirname "$0")/debian.sh"

# As root, with the host's target directory. The host must stay unchanged. `make test` runs only SUITES.
bookworm() {
    : "${SUITES=lab plugins::whole_chain::}"
    create_root bookworm
    # The programs under test are linked in the new system, so that a missing part of the C toolchain is noticed.
    rm -f target/debug/build/*/*/out/demo

    state >"$cache/before"
    # The first block of shell commands.
    awk '/^```sh$/ { inside = 1; next } /^```$/ && inside { exit } inside' README.md >"$cache/commands"
    printf 'make demo\nmake test\n' | diff -u - "$cache/commands"
    install_packages make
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
    state >"$cache/after"
    diff -u "$cache/before" "$cache/after" || { echo "fresh: the host was changed" >&2; exit 1; }
    rm -rf "$root"
    echo "fresh: README's commands work in a bare Debian 12, and the host is unchanged"
}

# As an ordinary user, in a copy of the source without git's history, with sudo-rs and the link of
# systemd-resolved.
sid() {
    create_root sid
    install_packages make sudo-rs
    run chroot "useradd --create-home visitor && ln -s /usr/bin/sudo-rs /usr/local/bin/sudo"
    echo 'visitor ALL=(ALL:ALL) NOPASSWD: ALL' >"$root/etc/sudoers"
    echo "127.0.0.1 localhost $(uname -n)" >"$root/etc/hosts"
    mkdir -p "$root/run/systemd/resolve" "$root/home/visitor/heddle" "$root/home/visitor/.cargo"
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
    git ls-files -z | tar --null --files-from - --create | tar --extract --directory "$root/home/visitor/heddle"
    cp -a "$CARGO_HOME/registry" "$root/home/visitor/.cargo"
    cp -a "$(rustc --print sysroot)" "$root/home/visitor/rust"
    run chroot "chown -R visitor: /home/visitor"

    # A chroot has no user namespaces, so this demo uses sudo.
    as_visitor chroot "make demo"
    as_visitor isolated "setpriv --no-new-privs make demo"
    as_visitor chroot "cargo test --no-fail-fast -- --quiet"
    as_visitor chroot "make test"
    rm -rf "$root"
    echo "fresh: README's commands work for an ordinary user of a bare Debian sid"
}

install_packages() {
    run chroot "apt-get update && apt-get install -y --no-install-recommends $*" >"$cache/apt.log" 2>&1 ||
        { tail -n 20 "$cache/apt.log"; exit 1; }
}

# Usage: as_visitor isolated|chroot COMMAND
as_visitor() {
    run "$1" "cd /home/visitor/heddle && setpriv --reuid visitor --regid visitor --init-groups --reset-env \
        env PATH=/home/visitor/rust/bin:/usr/local/bin:/usr/bin CARGO_NET_OFFLINE=true $2"
}

# What the lab could change on the host.
state() {
    ip -o link | cut -d' ' -f 2-
    ip netns
    nft list ruleset
    cut -d' ' -f 3- /proc/self/mountinfo
    find /run /etc/cni /var/lib/cni -printf '%M %u %p\n' 2>/dev/null | sort -k 3
}

"$1"
