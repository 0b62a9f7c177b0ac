#!/bin/sh
# Installs Heddle in this system, which `tests/fresh.sh package` creates, and removes it again: from the packages and the archive in
# dist/release, from the source tree and from cargo, with README's commands, and with the files of podman. Files and network must then be as before.
set -eu
source=$PWD

# Files and kernel state that the removal must restore.
state() {
    # Without what is mounted, and the files of the package managers. Runtimes watch the directory for configurations.
    find / -xdev \( -path /var/lib/dpkg -o -path /root/.rpmdb -o -path /var/log -o -path /var/cache -o -path /tmp -o -path "$source" \
        -o -path "$CARGO_HOME" -o -path "$RUSTUP_HOME" \) -prune -o \
        -type f -printf '%p %m %U %s %T@\n' -o -printf '%p %m %U %l\n' | grep -v '^/etc/cni\(/net.d\)\? ' | sort
    # The kernel creates link-local and multicast routes asynchronously.
    ip -oneline link | sed 's/^[0-9]*: //; s/ state [A-Z]*//'
    ip -oneline address | sed 's/^[0-9]*: //' | grep -v 'scope link'
    { ip route show table all && ip -6 route show table all; } | grep -v '^\(fe80\|anycast\|multicast\|local fe80\)' | sort
    ip rule && ip -6 rule
    nft list ruleset
    grep -rs . /proc/sys/net/ipv4 /proc/sys/net/ipv6 || true # Some files cannot be read.
}

# Usage: expect_unchanged WHAT: fails if the state differs from that in /tmp/before.
expect_unchanged() {
    state >/tmp/after
    diff -u /tmp/before /tmp/after
    echo "package: $1: works, and its removal restores the system"
}

# Usage: follow HEADING [PATTERN [FILE]]: runs the commands in a section of README or of the file, except for `make build` and those that
# match the pattern.
follow() {
    awk -v heading="## $1" -v except="^(make build${2:+|$2})" '
        /^## / { section = $0 == heading }
        /^```/ { block = $0 == "```sh"; next }
        section && block && $0 !~ except' "${3:-README.md}" >/tmp/commands
    test -s /tmp/commands
    # The reader chooses a secret, and this node as the only elector.
    sed -i 's/echo SECRET/echo 0123456789abcdefghijklmnopqrstuv/; s/ electors [0-9.,]* / electors 192.168.2.1 /' /tmp/commands
    sh -eux /tmp/commands
}

# Usage: documented COMMAND: runs a command in the text of README.
documented() {
    tr '\n' ' ' <README.md | grep -qF "\`$1\`" || { echo "README.md does not contain: $1" >&2; exit 1; }
    sh -euxc "$1"
}

# The commands that configure a node have been executed.
stop_daemon() {
    sudo heddle status | grep 'state: ready'
    documented 'sudo systemctl stop heddle heddle-docker'
}

# The changed configuration belongs to the operator.
remove_configuration() {
    test "$(stat -c %a /etc/heddle/heddle.toml)" = 600
    rm -r /etc/heddle
}

# Usage: check_directory NAME: README's commands in this directory, which contains install.sh.
check_directory() {
    follow 'Install the plugins on a node'
    documented 'sudo ./install.sh --uninstall'
    expect_unchanged "the plugins from the $1"
    follow 'Configure nodes by hand' '' docs/operate/hosts.md
    stop_daemon
    documented 'sudo ./install.sh --uninstall'
    remove_configuration
    expect_unchanged "the daemon from the $1"
}

# Usage: check_package NAME INSTALL REMOVE: the commands that install and remove a package.
check_package() {
    $2
    kubectl-heddle --help | grep -q "^Usage: kubectl heddle"
    follow 'Configure nodes by hand' 'sudo ./install.sh' docs/operate/hosts.md
    key=$(grep ^keys /etc/heddle/heddle.toml)
    $2 # The same version again, as an upgrade.
    grep -qF "$key" /etc/heddle/heddle.toml
    stop_daemon
    $3
    expect_unchanged "the $1 package"
}

# `make cargo-install` has run the first command, with this directory as the user's home.
check_cargo() {
    grep -q '^cargo install --locked --git URL heddle heddle-cni$' docs/start/install.md
    (HOME=$source/target/tools/user && follow 'Install with cargo' 'cargo install' docs/start/install.md)
    follow 'Configure nodes by hand' 'sudo ./install.sh' docs/operate/hosts.md
    sudo ip netns add web
    sudo heddle cnitool add heddle /run/netns/web
    sudo heddle cnitool del heddle /run/netns/web
    sudo ip netns delete web
    stop_daemon
    sudo heddle install --uninstall
    remove_configuration
    expect_unchanged "the programs of cargo install"
}

# The uplink.
ip link set lo up
ip link add eth0 type veth peer name router
ip address add 192.168.2.1/24 dev eth0
ip link set eth0 up
ip link set router up
ip route add default via 192.168.2.254
echo "127.0.0.1 $(uname -n)" >>/etc/hosts # For sudo.
# Creates /run/netns.
ip netns add web
ip netns delete web

# This system has no systemd.
cat >/usr/local/bin/systemctl <<'EOF'
#!/bin/sh
unit=$(ls /etc/systemd/system/heddle.service /usr/lib/systemd/system/heddle.service 2>/dev/null | head -n 1)
case $1 in
enable) setsid $(sed -n 's/^ExecStart=//p' "$unit") >/tmp/log 2>&1 & echo $! >/tmp/daemon ;;
stop) kill "$(cat /tmp/daemon)"; while grep -q . "/proc/$(cat /tmp/daemon)/cmdline"; do sleep 0.1; done ;;
esac
EOF
chmod +x /usr/local/bin/systemctl

release=$PWD/dist/release
tar -C /tmp -xf "$release"/heddle-*-"$(uname -m)".tar.gz
archive=$(echo /tmp/heddle-*)

state >/tmp/before
check_package Debian "dpkg --install $(ls "$release"/heddle_*_"$(dpkg --print-architecture)".deb)" "dpkg --purge heddle"
# Debian's rpm knows no installed packages, and expects `--force-debian`.
check_package RPM "rpm --upgrade --replacepkgs --nodeps --force-debian $(ls "$release"/heddle-*."$(uname -m)".rpm)" "rpm --erase heddle"
check_directory "source tree"
check_cargo
(cd "$archive" && check_directory archive)

# The files of podman, without the packages on which it depends.
dpkg-deb --fsys-tarfile /tmp/podman_*.deb | tar -C / -x ./usr/bin/podman ./etc/cni
dpkg-deb --fsys-tarfile /tmp/containernetworking-plugins_*.deb | tar -C / -x ./usr/lib/cni
test -e /usr/lib/cni/bridge && test ! -e /opt/cni && test -e /etc/cni/net.d/87-podman-bridge.conflist
state >/tmp/before
(cd "$archive" && check_directory "archive, with podman")
rm /etc/cni/net.d/87-podman-bridge.conflist
state >/tmp/before
check_directory "source tree, with podman and without its network"
