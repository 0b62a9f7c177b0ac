#!/bin/sh
# Usage: scripts/unpack-deb.sh DIRECTORY PACKAGE FILE
# Puts one file of a Debian package into a directory. Neither the package nor its dependencies are installed.
set -eu
directory=$1 package=$2 file=$3
[ ! -e "$directory/${file##*/}" ] || exit 0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
(cd "$work" && apt-get -qq download "$package")
dpkg-deb --extract "$work"/*.deb "$work/root"
mkdir -p "$directory"
cp "$work/root$file" "$directory"
