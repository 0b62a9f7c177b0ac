#!/bin/bash
# The command of the stand-in for the image `linuxserver/wireguard`: writes the configurations of the server and of the PEERS, and
# forwards DNS queries with CoreDNS. Unlike the real image, it runs wireguard-go if the kernel lacks WireGuard.
set -euo pipefail
export INTERFACE=10.13.13
umask 077
cd /config

# Usage: create_keys DIRECTORY
create_keys() {
    [ ! -d "$1" ] || return 0
    mkdir "$1"
    wg genkey | tee "$1/privatekey-$1" | wg pubkey >"$1/publickey-$1"
    wg genpsk >"$1/presharedkey-$1"
}

create_keys server
mkdir -p wg_confs
# The template is a here-document.
printf 'cat <<END\n%s\nEND\n' "$(cat templates/server.conf)" | bash >wg_confs/wg0.conf
number=1
for name in ${PEERS//,/ }; do
    peer=peer_$name
    number=$((number + 1))
    create_keys "$peer"
    cat >>wg_confs/wg0.conf <<END
[Peer]
PublicKey = $(cat "$peer/publickey-$peer")
PresharedKey = $(cat "$peer/presharedkey-$peer")
AllowedIPs = $INTERFACE.$number/32
END
    cat >"$peer/$peer.conf" <<END
[Interface]
Address = $INTERFACE.$number
PrivateKey = $(cat "$peer/privatekey-$peer")
ListenPort = 51820
DNS = $PEERDNS

[Peer]
PublicKey = $(cat server/publickey-server)
PresharedKey = $(cat "$peer/presharedkey-$peer")
Endpoint = $SERVERURL:51820
AllowedIPs = $ALLOWEDIPS
END
done

printf '. {\nforward . /etc/resolv.conf\n}\n' >/tmp/Corefile
coredns -conf /tmp/Corefile &
until netstat -lnu | grep -q ':53 '; do sleep 0.1; done
mkdir -p /dev/net /var/run
mknod /dev/net/tun c 10 200
wg-quick up /config/wg_confs/wg0.conf
trap exit TERM
wait
