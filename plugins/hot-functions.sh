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
cat >plain.conflist <<END
{"cniVersion": "1.0.0", "name": "plain", "plugins": [
  {"type": "bridge", "bridge": "plain", "isDefaultGateway": true, "clsact": true, "ipam": {"type": "host-local", "subnet": "10.89.0.0/16"}}]}
END
ip netns add first
ip netns add second
# Only the first pod creates the bridge.
CNI_IFNAME=eth1 ./heddle-cni cnitool add plain /run/netns/first >/dev/null
./heddle-cni cnitool add net /run/netns/first >/dev/null
export CAP_ARGS='{"portMappings": [{"hostPort": 80, "containerPort": 80, "protocol": "tcp"}]}'
record() {
    valgrind -q --tool=callgrind --trace-children=yes --demangle=no --compress-strings=no --callgrind-out-file="/run/bin/$1.%p" \
        ./heddle-cni cnitool "$1" "$2" /run/netns/second >/dev/null
}
for network in net plain; do
    record add $network
    record del $network
done

echo '/* Written by `make hot-functions`; see docs/decisions/0035-order-of-functions.md. */'
echo 'SECTIONS { .fini : { KEEP (*(SORT_NONE(.fini))) } .text.hot : {'
echo '*crt*.o(.text .text.*) *libc.a:*(.text .text.*) *(.text.main)'
# Under valgrind, bridge does not recognise host-local as its own executable, and starts it.
for call in add:bridge add:host-local del:bridge del:host-local add:portmap del:portmap add:bandwidth del:bandwidth add:firewall del:firewall; do
    # The hashes in the names change with each build, and with their length the references to earlier parts of a name.
    grep -l "^cmd: */run/bin/${call#*:}" "${call%:*}".* | xargs sed -n "s/^fn=\(_[RZ][^']*\).*/\1/p" |
        sed -E 's/Cs[0-9A-Za-z]+_/Cs*_/g; s/B[0-9A-Za-z]{1,2}_/B*_/g; s/\.[0-9]+$//' | sort
done | awk '!seen[$0]++ { print "*(.text*." $0 "*)" }'
echo '} } INSERT BEFORE .text;'
