#!/bin/sh
# Usage: scripts/unpack-programs.sh FILE SUITE PACKAGE...
# Unpacks packages of a suite of Debian into FILE.d, without installing them or their dependencies. FILE becomes a script that runs its
# arguments with their programs and libraries first in the search paths.
set -eu
script=$1 suite=$2
shift 2
[ ! -e "$script" ] || exit 0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/none" "$work/lists/partial"
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${DEBIAN_MIRROR:-http://deb.debian.org/debian} $suite main" >"$work/sources.list"

# The package lists of this machine are neither used nor changed.
own_apt() {
    apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/none" -o Dir::State::Lists="$work/lists" \
        -o Dir::State::Status=/dev/null -o Dir::Cache="$work" -o APT::Sandbox::User="$(id -un)" -o Acquire::Retries=3 "$@"
}

echo "downloading $* from Debian's suite $suite"
own_apt update
(cd "$work" && own_apt download "$@")
rm -rf "$script.d"
mkdir -p "$script.d"
for package in "$work"/*.deb; do dpkg-deb --extract "$package" "$script.d"; done
cat >"$work/script" <<'END'
#!/bin/sh
root=$(readlink -f "$0").d
export PATH="$root/usr/bin:$root/usr/sbin:$root/lib/systemd:$PATH" LD_LIBRARY_PATH="$root/usr/lib/$(uname -m)-linux-gnu/systemd"
exec "$@"
END
install -m 755 "$work/script" "$script"
