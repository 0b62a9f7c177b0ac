#!/bin/sh
# Usage: scripts/privileges.sh can-demo | can-test | run COMMAND...
# The lab creates namespaces. `can-demo` and `can-test` fail with the reason if it could not, before
# anything is compiled. `run` starts the demo: in a user namespace if that suffices, otherwise as root.
set -eu
as_root=$(dirname "$0")/as-root.sh

user_namespace_suffices() {
    # A node in a user namespace does not see the host's files in these directories.
    case $(realpath -m "${CARGO_TARGET_DIR:-target}") in /opt/* | /var/lib/*) return 1 ;; esac
    # A user namespace may exist without the right to mount, as on Ubuntu 24.04.
    [ "$(id -u)" != 0 ] && unshare --user --map-root-user --net --mount mount -t sysfs lab /sys 2>/dev/null
}

has_net_admin() {
    capabilities=$(awk '$1 == "CapBnd:" { print $2 }' /proc/self/status)
    [ $((0x$capabilities >> 12 & 1)) = 1 ]
}

require_root() {
    if [ "$(id -u)" != 0 ] && ! { command -v sudo >/dev/null && "$as_root" true; }; then
        fail "which needs root here: run it as root, or as a user who may use sudo"
    fi
    # In a chroot, unshare cannot change the propagation of mounts.
    if ! has_net_admin || ! "$as_root" unshare --net --mount --propagation unchanged true 2>/dev/null; then
        fail "which needs CAP_SYS_ADMIN and CAP_NET_ADMIN: start this container with --privileged"
    fi
}

fail() {
    echo "\`make $goal\` creates network namespaces, $1" >&2
    if [ "$goal" = test ]; then echo "\`cargo test\` runs all tests that need none" >&2; fi
    exit 1
}

goal=${1#can-}
shift
case $goal in
demo) user_namespace_suffices || require_root ;;
test) require_root ;;
run)
    if user_namespace_suffices; then exec unshare --user --map-root-user --net --mount "$@"; fi
    exec "$as_root" "$@"
    ;;
esac
