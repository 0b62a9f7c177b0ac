#!/bin/sh
# The functions that the scripts of scenarios can call. They run on the host. BRIDGE is the scenario's bridge, IFNAME the pod's interface,
# and REFERENCE the directory of the reference plugins. Only MACs that start with 02:00:00:00 are compared.

# The uplink up0 has 192.0.2.1 and 2001:db8::1. The router, in the namespace `world`, has 192.0.2.2 and 2001:db8::2.
clean_host() {
    # The reference would wait a second or two for each IPv6 gateway address.
    echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
    # A new namespace inherits these from the machine.
    echo 0 >/proc/sys/net/ipv4/ip_forward
    echo 0 >/proc/sys/net/ipv6/conf/all/forwarding
    ip -batch - <<EOF
link set up0 address 02:00:00:00:00:01
route add default via 192.0.2.2
route add ::/0 via 2001:db8::2
EOF
    ip -n world -batch - <<EOF
route add 10.0.0.0/8 via 192.0.2.1
route add fd00::/8 via 2001:db8::1
EOF
    # As containerd and podman create a pod.
    for namespace in pod earlier; do
        [ ! -e /run/netns/$namespace ] || ip -n $namespace link set lo up
    done
}

# Gives the host the identity of another machine. Usage: become_host DIGIT
become_host() {
    echo "0123456789abcdef0123456789abcde$1" >/etc/machine-id
    ip link set up0 address "02:00:00:00:0$1:01"
}

# A host whose bridge, rules and qdiscs belong to somebody else.
shared_host() {
    foreign_bridge
    static_neighbours
    foreign_iptables
    foreign_nftables
    foreign_routing
    foreign_qdiscs
}

# The administrator's bridge, with a fixed MAC and the port of a virtual machine.
foreign_bridge() {
    [ ! -e "/sys/class/net/$BRIDGE" ] || return 0
    ip -batch - <<EOF
link add $BRIDGE address 02:00:00:00:00:b0 up type bridge ageing_time 12300
link set $BRIDGE alias administrator
link add vm0 address 02:00:00:00:00:b1 master $BRIDGE up type veth peer name guest0
link set vm0 type bridge_slave cost 7 hairpin on
link set guest0 up
EOF
}

# Moves the host's addresses to a bridge that has the uplink as a port.
lan_bridge() {
    foreign_bridge
    ip -batch - <<EOF
route del ::/0 via 2001:db8::2
address del 192.0.2.1/24 dev up0
address del 2001:db8::1/64 dev up0
link set up0 master $BRIDGE
address add 192.0.2.1/24 dev $BRIDGE
address add 2001:db8::1/64 dev $BRIDGE nodad
route add default via 192.0.2.2
route add ::/0 via 2001:db8::2
EOF
}

static_neighbours() {
    ip neighbour add 198.51.100.7 lladdr 02:00:00:00:00:77 dev "$BRIDGE" nud permanent
    ip neighbour add fd77::7 lladdr 02:00:00:00:00:77 dev "$BRIDGE" nud permanent
}

# During a topology change, the ageing time is twice the forward delay. With this value, it does not depend on the moment.
spanning_tree() {
    ip link set "$BRIDGE" type bridge stp_state 1 ageing_time 3000
}

# An administrator's rules in the chains that plugins use.
foreign_iptables() {
    for program in iptables-restore ip6tables-restore; do
        $program --noflush <<EOF
*filter
:SITE - [0:0]
-A SITE -p tcp --dport 23 -j DROP
-A FORWARD -j SITE
-A FORWARD -i vm0 -j ACCEPT
-A INPUT -p udp --dport 69 -j DROP
COMMIT
*nat
-A PREROUTING -p tcp --dport 2222 -j REDIRECT --to-ports 22
-A POSTROUTING -o vpn0 -j MASQUERADE
COMMIT
EOF
    done
}

empty_forward_chain() {
    nft 'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority filter; }'
}

foreign_nftables() {
    nft -f - <<EOF
table inet site {
    set blocked { type ipv4_addr; elements = { 203.0.113.9 }; }
    chain forward { type filter hook forward priority filter; ip saddr @blocked drop; }
    chain prerouting { type nat hook prerouting priority dstnat; tcp dport 2223 redirect to 22; }
}
table bridge site {
    chain forward { type filter hook forward priority filter; ether type 0x88cc drop; }
}
EOF
}

# Policy routing on the host and in the pod, in the first table that `sbr` would choose.
foreign_routing() {
    ip route add 203.0.113.0/24 via 192.0.2.2 table 100
    ip rule add priority 500 fwmark 7 table 100
    ip -n pod route add blackhole 203.0.113.0/24 table 100
    ip -n pod rule add priority 500 fwmark 7 table 100
}

foreign_qdiscs() {
    tc qdisc add dev up0 root tbf rate 1gbit burst 1m latency 10ms
    foreign_ingress up0
}

# Usage: foreign_ingress LINK
foreign_ingress() {
    tc qdisc add dev "$1" ingress
    tc filter add dev "$1" ingress priority 9 protocol ip u32 match ip dst 203.0.113.9 flowid 1:1
}

# Prints the name of the host end of the pod's veth pair.
host_end() {
    index=$(ip -n pod -o link show "$IFNAME" | sed 's/^[^@]*@if\([0-9]*\):.*/\1/')
    ip -o link | sed -n "s/^$index: \([^@]*\)@.*/\1/p"
}

# A second interface in the LAN, for `host-device`.
spare_device() {
    ip link add nic1 address 02:00:00:00:00:d1 type veth peer name nic1 netns world
    ip -n world link set nic1 up
}

# Installs the reference's `host-local` under a name that Heddle does not bundle.
external_ipam() {
    ln -s "$REFERENCE/host-local" /opt/cni/bin/site-ipam
}

# The workload starts a VPN client, which takes over the default route.
vpn_in_pod() {
    ip -n pod -batch - <<EOF
link add tunnel up type veth peer name far
link set far up
route replace default dev tunnel
EOF
}
