#!/bin/sh
# `make hot-functions`: prints a linker script that puts the functions of common calls next to each other.
# The argument is a heddle-cni with symbols. Runs as root in new network and mount namespaces.
set -eu
mount -t tmpfs run /run
mount -t tmpfs lib /var/lib
install -D "$1" /run/bin/heddle-cni
cd /run/bin
for plugin in bridge host-local portmap bandwidth firewall; do ln -s heddle-cni $plugin; done
export CNI_PATH=/run/bin NETCONFPATH=/run/bin LC_ALL=C
cat >net.conflist <<END
{"cniVersion": "1.0.0", "name": "net", "plugins": [
  {"type": "bridge", "isDefaultGateway": true, "sourceCheck": true, "macFromAddress": true, "mtu": 1450,
   "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.88.0.0/16"}]]}},
  {"type": "portmap", "capabilities": {"portMappings": true}},
  {"type": "bandwidth", "ingressRate": 1000000, "ingressBurst": 1000000, "egressRate": 1000000, "egressBurst": 1000000},
  {"type": "firewall"}]}
END
ip netns add first
ip netns add second
# Only the first pod creates the bridge.
./heddle-cni cnitool add net /run/netns/first >/dev/null
export CAP_ARGS='{"portMappings": [{"hostPort": 80, "containerPort": 80, "protocol": "tcp"}]}'
for verb in add del; do
    valgrind -q --tool=callgrind --trace-children=yes --demangle=no --compress-strings=no --callgrind-out-file="/run/bin/$verb.%p" \
        ./heddle-cni cnitool $verb net /run/netns/second >/dev/null
done

echo '/* Written by `make hot-functions`; see docs/decisions/0035-order-of-functions.md. */'
echo 'SECTIONS { .text.hot : {'
echo '*crt*.o(.text .text.*) *libc.a:*(.text .text.*)'
for call in add:bridge del:bridge add:portmap del:portmap add:bandwidth del:bandwidth add:firewall del:firewall; do
    # The hashes in the names change with each build.
    grep -l "^cmd: */run/bin/${call#*:}" "${call%:*}".* | xargs sed -n "s/^fn=\(_[RZ][^']*\).*/\1/p" |
        sed -E 's/17h[0-9a-f]{16}E.*/17h*/; s/Cs[0-9A-Za-z]+_/Cs*_/g' | sort
done | awk '!seen[$0]++ { print "*(.text*." $0 ")" }'
echo '} } INSERT BEFORE .text;'
