#!/bin/sh
# Usage: scripts/require.sh [--optional] PART:PACKAGE...
# Installs the Debian packages of the missing parts, which are programs or files. It names them first, and starts and enables no service.
# With INSTALL_PACKAGES=no, and on other distributions, it only names the parts, and fails unless they are optional.
set -eu
scripts=$(dirname "$(realpath "$0")")

main() {
    optional=
    if [ "$1" = --optional ]; then optional=1 && shift; fi
    parts='' packages=''
    for entry; do
        part=${entry%%:*}
        if PATH=$PATH:/usr/sbin:/sbin command -v "$part" >/dev/null || [ -e "$part" ]; then continue; fi
        parts="$parts $part"
        case "$packages " in *" ${entry#*:} "*) ;; *) packages="$packages ${entry#*:}" ;; esac
    done
    [ -n "$parts" ] || return 0
    if ! [ -e /etc/debian_version ]; then
        give_up "install them with your package manager"
    elif [ "${INSTALL_PACKAGES:-yes}" != yes ]; then
        give_up "run \`apt-get install$packages\`"
    elif [ "$(id -u)" != 0 ] && ! command -v sudo >/dev/null; then
        give_up "run \`apt-get install$packages\` as root"
    fi
    echo "installing the packages$packages (INSTALL_PACKAGES=no switches this off)"
    # shellcheck disable=SC2086 # One word for each package.
    "$scripts/as-root.sh" "$0" --as-root $packages || give_up "apt-get has failed: correct that, or run \`apt-get install$packages\`"
}

give_up() {
    echo "not installed:$parts: $1${optional:+; the tests that use them are skipped}" >&2
    [ -n "$optional" ]
    exit
}

# The scripts of packages start and enable services by helpers on their PATH. Unlike a policy-rc.d,
# stand-ins for these change no file of the machine, so an interruption leaves nothing to restore.
install() {
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    # Another source may be unreachable while Debian's is not.
    apt-get -qq update || true
    apt-get -qq -o DPkg::Lock::Timeout=600 -o DPkg::Path="$scripts/no-services:/usr/sbin:/usr/bin:/sbin:/bin" \
        install --no-install-recommends --no-remove "$@" >/dev/null
}

if [ "${1:-}" = --as-root ]; then shift && install "$@"; else main "$@"; fi
