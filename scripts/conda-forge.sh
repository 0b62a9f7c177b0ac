#!/bin/sh
# Usage: scripts/conda-forge.sh DIRECTORY PACKAGE...
# Downloads programs that Debian lacks from conda-forge into DIRECTORY. They run without conda, and need no library other than glibc.
# The exception is podman: it needs the same libraries as Debian's podman, and looks for netavark and a newer libseccomp in ../lib.
# For podman, DIRECTORY must therefore end with /bin. The same goes for Go, whose other files are put in ../go.
# PACKAGE@MAJOR selects a second version of a package: kubernetes-helm@4 is installed as helm4. Set CONDA_FORGE to use a mirror.
set -eu
: "${CONDA_FORGE:=https://conda.anaconda.org/conda-forge}"

# The version, the build and the SHA-256 of a package.
pin() {
    case $1 in
    actionlint) echo 1.7.12-h8bc977c_0 1fff5ee0d83045ef90104ca83f52b4c44feb4ab2036fc7903fe9733f50721209 ;;
    cargo-deny) echo 0.19.0-hb17b654_0 2fde7b941f0dbffabd1bbf73bd28bc7f68b122b3aa096fb8da26feca76000ce8 ;;
    cargo-nextest) echo 0.9.132-hb17b654_0 a77214b86490ccf69d3f3fe90cdd25fb537d9b55a717b9ba86cc1b7ade0e45a1 ;;
    coredns) echo 1.8.4-ha8f183a_0 c08a38880c25d4e5ac2be81f308530d3be55a25b7ee6cbeea67552a449273c7e ;;
    docker-compose) echo 5.5.1-hfc2019e_0 3e0d851dd1a79de75ae7b07d4821179dac2724d870a76b207a6832670bec1bc0 ;;
    go) echo 1.26.3-h282a287_0 55e33ea26cb7d52150b3fa7f8cab54a114ba26171d81fd62740c90ca20a86c73 ;;
    kubernetes-client) echo 1.34.3-h6950dcc_0 1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e ;;
    kubernetes-helm) echo 3.19.0-h519d9b9_0 fe3c66055645592d83f85603ad03392cb1df5fa205786f6b3dd5e8548009a899 ;;
    kubernetes-helm@4) echo 4.2.0-h519d9b9_0 3ffe57d53a8e727ac8c896efad0c2cd334bda2aa9d79332a0b63beccbbff693b ;;
    kubernetes-node) echo 1.34.3-h6950dcc_0 d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16 ;;
    kubernetes-server) echo 1.34.3-h6950dcc_0 631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907 ;;
    libseccomp) echo 2.6.0-hb03c661_0 5702c323cc6e1b9327f4f2aad32269301a4189944cdc847ee3ac9d6f96694d24 ;;
    netavark) echo 1.17.2-h37fd7d6_0 240b8d4c252adb6043b24cb5f2651bb3648f3b73647b6f42ffd8fc229c862e5e ;;
    nomad) echo 1.11.3-h7c397b8_0 c74ba7ce3b5a9c420276cadcc49cd996f628b513d950450cf798ddc1852f7dc1 ;;
    podman) echo 5.8.2-hf8544fe_1 29d903e7f73223ddaca01e91af8e63b7d0afb64415bce25bb9cc9b9726a38f25 ;;
    traefik) echo 3.7.1-h1266ff2_0 3b807f754028a8c3df7e3f3abc88c441b33dc6d85601ec14faaca91b106a448a ;;
    *) echo "$0 has no version of $1: add one" >&2 && exit 1 ;;
    esac
}

# Extracts the necessary files of a package from the tar archive on standard input.
extract() {
    case $1 in
    go) set -- --directory "$directory/.." bin go ;;
    kubernetes-helm@4) set -- --directory "$directory" --transform 's|.*|helm4|' bin/helm ;;
    libseccomp) set -- --directory "$directory/.." --wildcards 'lib/libseccomp.so.*' ;;
    netavark) set -- --directory "$directory/.." lib/podman/netavark ;;
    podman) set -- --directory "$directory" --strip-components 1 bin/podman ;;
    *) set -- --directory "$directory" --strip-components 1 bin ;;
    esac
    tar --extract --no-same-owner "$@"
}

# The extension of a package's file. Old packages have the former format.
extension() {
    case $1 in
    coredns) echo tar.bz2 ;;
    *) echo conda ;;
    esac
}

# Prints the tar archive in a package's file.
decompress() {
    case $1 in
    *.tar.bz2) bzip2 --decompress --stdout "$1" ;;
    *) unzip -p "$1" 'pkg-*.tar.zst' | zstd --decompress --stdout ;;
    esac
}

directory=$1
shift
for package; do
    pinned=$(pin "$package")
    name=${package%@*}-${pinned% *}
    [ ! -e "$directory/.$name" ] || continue
    if [ "$(uname -m)" != x86_64 ]; then
        echo "$package is only downloaded for x86_64: put its programs into $directory, and create the file .$name there" >&2
        exit 1
    fi
    "$(dirname "$0")/require.sh" curl:curl /etc/ssl/certs/ca-certificates.crt:ca-certificates bzip2:bzip2 unzip:unzip zstd:zstd
    echo "downloading $name from conda-forge"
    mkdir -p "$directory"
    file=$directory/$name.$(extension "$package")
    curl --fail --silent --show-error --location --retry 3 --output "$file" "$CONDA_FORGE/linux-64/${file##*/}"
    echo "${pinned#* }  $file" | sha256sum --check --quiet
    decompress "$file" | extract "$package"
    rm "$file"
    touch "$directory/.$name"
done
