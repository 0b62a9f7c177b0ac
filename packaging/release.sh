#!/bin/sh
# `make release`: packs the programs for users: dist/release/ gets an archive with install.sh, a Debian package and an RPM package for
# each machine, the lists of dependencies, the container image in the file $IMAGE, release notes and SHA256SUMS. The same programs and the
# same commit result in the same bytes.
# Usage: packaging/release.sh MACHINE...: x86_64 or aarch64. Programs for other machines than this one are in dist/MACHINE.
set -eu
cd "$(dirname "$0")/.."

version=$(dist/heddle --version)
version=${version#heddle }
# Timestamps in the packages. dpkg-deb and rpmbuild read this variable.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
release=$PWD/dist/release
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
rm -rf "$release"
mkdir -p "$release"

archive() {
    name=heddle-$version-$machine
    root=$work/$name
    install -D -t "$root/dist" "$programs/heddle" "$programs/heddle-cni"
    install -t "$root" install.sh
    install -m 644 -t "$root" README.md CHANGELOG.md LICENSE
    cp -R conf docs "$root"
    tar --create --directory="$work" --sort=name --owner=0 --group=0 --numeric-owner --mode=go=rX \
        --mtime="@$SOURCE_DATE_EPOCH" "$name" | gzip --no-name --best >"$release/$name.tar.gz"
}

# Creates the files of a package in $1, with the completions of zsh in $2.
tree() {
    install -D -t "$1/usr/bin" "$programs/heddle"
    install -D -t "$1/usr/lib/heddle" "$programs/heddle-cni"
    install -d "$1/usr/lib/systemd/system" "$1/usr/share/man/man1"
    for unit in heddle.service heddle-early.service; do
        sed 's|/usr/local/bin/|/usr/bin/|' conf/$unit >"$1/usr/lib/systemd/system/$unit"
    done
    dist/heddle man "$1/usr/share/man/man1"
    gzip --no-name --best "$1/usr/share/man/man1/"*
    for completion in bash:bash-completion/completions/heddle fish:fish/vendor_completions.d/heddle.fish "zsh:zsh/$2/_heddle"; do
        file=$1/usr/share/${completion#*:}
        mkdir -p "${file%/*}"
        dist/heddle completion "${completion%%:*}" >"$file"
    done
    install -D -m 644 LICENSE "$1/usr/share/doc/heddle/copyright"
    gzip --no-name --best --stdout CHANGELOG.md >"$1/usr/share/doc/heddle/changelog.gz"
}

debian_package() {
    case $machine in
    x86_64) architecture=amd64 ;;
    aarch64) architecture=arm64 ;;
    *) echo "release.sh: no Debian architecture for $machine" >&2 && exit 1 ;;
    esac
    root=$work/deb-$machine
    tree "$root" vendor-completions
    size=$(find "$root" -type f -printf '%s\n' | awk '{ bytes += $1 } END { print int(bytes / 1024) }')
    install -D -t "$root/DEBIAN" packaging/postinst packaging/prerm packaging/postrm
    sed "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@SIZE@/$size/" packaging/control >"$root/DEBIAN/control"
    dpkg-deb --root-owner-group -Zxz --build "$root" "$release/heddle_${version}_$architecture.deb" >/dev/null
}

rpm_package() {
    if ! command -v rpmbuild >/dev/null; then
        echo "skipped: the RPM package for $machine: rpmbuild is not installed (apt-get install rpm)"
        return
    fi
    root=$work/rpm-$machine
    tree "$root" site-functions
    # Without `__os_install_post`, which would change the programs. The other macros make the result reproducible.
    rpmbuild -bb --quiet --target "$machine-linux" \
        --define "heddle_version $version" --define "tree $root" --define "scripts $PWD/packaging" \
        --define "_topdir $work/rpmbuild" --define "_rpmdir $release" --define '_rpmfilename %{NAME}-%{VERSION}-%{RELEASE}.%{ARCH}.rpm' \
        --define '__os_install_post %{nil}' --define '_build_id_links none' --define '_binary_payload w7.xzdio' \
        --define '_buildhost localhost' --define 'use_source_date_epoch_as_buildtime 1' \
        --define 'clamp_mtime_to_source_date_epoch 1' packaging/heddle.spec >/dev/null
}

for machine; do
    [ "$machine" = "$(uname -m)" ] && programs=dist || programs=dist/$machine
    archive
    debian_package
    rpm_package
done
for list in dist/*.cdx.json; do
    if [ -f "$list" ]; then install -m 644 -t "$release" "$list"; fi
done
if [ -n "${IMAGE:-}" ]; then install -m 644 "$IMAGE" "$release/heddle-$version-image.tar"; fi
# The first section of the changelog, without its title.
awk '/^## / { sections++; next } sections == 1' CHANGELOG.md >"$release/release-notes.md"
(cd "$release" && sha256sum -- * >"$work/SHA256SUMS" && mv "$work/SHA256SUMS" . && cat SHA256SUMS)
