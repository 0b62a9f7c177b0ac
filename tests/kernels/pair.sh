#!/bin/sh
# Runs a program in two virtual machines of boot.sh, with HEDDLE_MACHINE set to 0 and to 1. Each of their virtio cards is connected to
# the same one of the other machine, through tap devices in a network namespace of its own.
set -eu
if [ "$1" != --unshared ]; then exec unshare --net "$0" --unshared "$@"; fi
shift
cards="0 1 2 3"
for card in $cards; do ip link add "cable$card" up type bridge; done
sysctl -qew net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0

boot() {
    machine=$1 devices=
    shift
    for card in $cards; do
        tap=tap$machine$card
        ip tuntap add "$tap" mode tap
        ip link set "$tap" up master "cable$card"
        devices="$devices -netdev tap,id=$tap,ifname=$tap,script=no,downscript=no"
        devices="$devices -device virtio-net-pci,netdev=$tap,romfile=,mac=02:00:00:00:00:$machine$card"
    done
    mkdir -p "$HEDDLE_KERNEL/$machine"
    ln -sf ../files ../initramfs "$HEDDLE_KERNEL/$machine"
    HEDDLE_EMULATED=1 HEDDLE_MACHINE=$machine HEDDLE_DEVICES=$devices HEDDLE_KERNEL=$HEDDLE_KERNEL/$machine \
        exec timeout 3600 "$(dirname "$0")/boot.sh" sh -c 'modprobe virtio_net && modprobe br_netfilter && exec "$@"' - "$@"
}

boot 1 "$@" &
server=$!
trap 'kill $server 2>/dev/null || true' EXIT
(boot 0 "$@")
