//! Faults that the tests inject on n1 or on the underlay, with shell commands.
use lab::drill::Asked::{self, Doctor, Trace};

use Location::{Node, StoppedNode, Underlay};

/// Where a fault is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// On the node.
    Node,
    /// On the node, while its daemon is suspended: a running one could repair the fault before the
    /// command sees it.
    StoppedNode,
    /// On the router. Only probes can detect the fault.
    Underlay,
}

pub struct Fault {
    pub name: &'static str,
    pub location: Location,
    pub inject: &'static str,
    pub revert: &'static str,
    pub command: Asked,
    /// Part of the text of the first problem.
    pub text: &'static str,
    pub remedy: &'static str,
}

const fn fault(
    name: &'static str,
    location: Location,
    command: Asked,
    [inject, revert]: [&'static str; 2],
    [text, remedy]: [&'static str; 2],
) -> Fault {
    Fault {
        name,
        location,
        inject,
        revert,
        command,
        text,
        remedy,
    }
}

pub const FAULTS: [Fault; 37] = [
    fault(
        "a pod with too many connections",
        StoppedNode,
        Doctor,
        [
            "nft add element inet heddle blocked4 '{ 10.32.1.2 timeout 1h }'",
            "nft flush set inet heddle blocked4",
        ],
        [
            "it has reached the limit of 65536 connections",
            "conntrack -L -s 10.32.1.2",
        ],
    ),
    fault(
        "forwarding is off",
        StoppedNode,
        Doctor,
        [
            "sysctl -qw net.ipv4.conf.cbr0.forwarding=0",
            "sysctl -qw net.ipv4.conf.cbr0.forwarding=1",
        ],
        [
            "net/ipv4/conf/cbr0/forwarding: the value is 0",
            "sysctl -w net.ipv4.conf.cbr0.forwarding=1",
        ],
    ),
    fault(
        "strict reverse path filter",
        StoppedNode,
        Doctor,
        [
            "sysctl -qw net/ipv4/conf/vxlan.heddle/rp_filter=1",
            "sysctl -qw net/ipv4/conf/vxlan.heddle/rp_filter=2",
        ],
        [
            "rp_filter: the filter is strict",
            "sysctl -w net.ipv4.conf.vxlan/heddle.rp_filter=2",
        ],
    ),
    fault(
        "router advertisements are ignored",
        StoppedNode,
        Doctor,
        [
            "sysctl -qw net.ipv6.conf.eth0.accept_ra=1",
            "sysctl -qw net.ipv6.conf.eth0.accept_ra=2",
        ],
        [
            "accept_ra: the value is 1",
            "sysctl -w net.ipv6.conf.eth0.accept_ra=2",
        ],
    ),
    fault(
        "proxy_arp",
        Node,
        Doctor,
        [
            "sysctl -qw net.ipv4.conf.cbr0.proxy_arp=1",
            "sysctl -qw net.ipv4.conf.cbr0.proxy_arp=0",
        ],
        [
            "proxy_arp: the value is 1",
            "sysctl -w net.ipv4.conf.cbr0.proxy_arp=0",
        ],
    ),
    fault(
        "bridged packets bypass kube-proxy's rules",
        Node,
        Doctor,
        [
            "nft 'table ip nat { chain KUBE-SERVICES { }; }'; sysctl -qw net.bridge.bridge-nf-call-iptables=0",
            "nft delete table ip nat; sysctl -qw net.bridge.bridge-nf-call-iptables=1",
        ],
        [
            "bridge-nf-call-iptables: the value is 0",
            "sysctl -w net.bridge.bridge-nf-call-iptables=1",
        ],
    ),
    fault(
        "FORWARD policy DROP without a daemon",
        StoppedNode,
        Doctor,
        [
            "nft 'table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }'",
            "nft delete table ip filter",
        ],
        [
            "iptables chain FORWARD: the policy of FORWARD drops or rejects forwarding",
            "a running daemon appends rules",
        ],
    ),
    fault(
        "a final REJECT in FORWARD",
        Node,
        Doctor,
        [
            "iptables -A FORWARD -j REJECT --reject-with icmp-host-prohibited",
            "iptables -F FORWARD",
        ],
        [
            "iptables chain FORWARD: rule 1 in FORWARD drops or rejects forwarding",
            "iptables -I FORWARD",
        ],
    ),
    fault(
        "firewalld rejects forwarded packets",
        Node,
        Doctor,
        [
            "nft 'table inet firewalld { chain filter_FORWARD { type filter hook forward priority 10; ct state { established, related } accept; ct state invalid drop; iifname lo accept; reject with icmpx type admin-prohibited; }; }'",
            "nft delete table inet firewalld",
        ],
        [
            "nftables chain inet firewalld filter_FORWARD: rule 4 in filter_FORWARD drops or rejects forwarding",
            "heddle init",
        ],
    ),
    fault(
        "a foreign table rejects forwarded packets",
        StoppedNode,
        Trace("10.32.1.2 10.32.3.2"),
        [
            "nft 'table inet hard { chain f { type filter hook forward priority 0; policy drop; ct state established,related accept; }; }'",
            "nft delete table inet hard",
        ],
        [
            "the policy of f drops or rejects forwarded packets",
            "heddle doctor shows the rules",
        ],
    ),
    fault(
        "a foreign network configuration takes precedence",
        Node,
        Doctor,
        [
            "echo '{}' >/etc/cni/net.d/05-other.conflist",
            "rm /etc/cni/net.d/05-other.conflist",
        ],
        [
            "/etc/cni/net.d/05-other.conflist: the runtime uses this file",
            "mv /etc/cni/net.d/05-other.conflist",
        ],
    ),
    fault(
        "a stale lease",
        Node,
        Doctor,
        [
            "cd /var/lib/cni/networks/heddle && printf 'gone\\r\\neth0' >10.32.1.77 && touch -d '2 minutes ago' 10.32.1.77",
            "rm /var/lib/cni/networks/heddle/10.32.1.77",
        ],
        [
            "belong to no container on this node: 10.32.1.77",
            "heddle gc --dry-run",
        ],
    ),
    fault(
        "a pod without a lease",
        Node,
        Doctor,
        [
            "mkdir /run/leases; mv /var/lib/cni/networks/heddle/10.32.1.* /var/lib/cni/networks/heddle/fd32:* /run/leases",
            "mv /run/leases/* /var/lib/cni/networks/heddle; rmdir /run/leases",
        ],
        ["2 containers have no lease", "recreate these containers"],
    ),
    fault(
        "an isolated bridge port",
        Node,
        Doctor,
        [
            "bridge link set dev $(ls /sys/class/net/cbr0/brif | head -n 1) isolated on",
            "bridge link set dev $(ls /sys/class/net/cbr0/brif | head -n 1) isolated off",
        ],
        ["this port of cbr0 is isolated", "isolated off"],
    ),
    fault(
        "a bridge port that is down",
        Node,
        Doctor,
        [
            "ip link set dev $(ls /sys/class/net/cbr0/brif | head -n 1) down",
            "ip link set dev $(ls /sys/class/net/cbr0/brif | head -n 1) up",
        ],
        ["the interface is down, so its container", "up"],
    ),
    fault(
        "a foreign route",
        Node,
        Doctor,
        [
            "ip route add 10.32.2.0/25 via 192.0.1.1",
            "ip route delete 10.32.2.0/25",
        ],
        [
            "route 10.32.2.0/25: another program's route diverts packets",
            "ip route show 10.32.2.0/25",
        ],
    ),
    fault(
        "the bridge is down",
        Node,
        Doctor,
        ["ip link set dev cbr0 down", "ip link set dev cbr0 up"],
        ["cbr0: the bridge is down", "ip link set dev cbr0 up"],
    ),
    fault(
        "no free inode for leases",
        Node,
        Doctor,
        [
            "mount -t tmpfs -o nr_inodes=1 tmpfs /var/lib/cni/networks",
            "umount /var/lib/cni/networks",
        ],
        [
            "the file system is full, so new containers get no address",
            "df -i /var/lib/cni/networks",
        ],
    ),
    fault(
        "all addresses are leased",
        Node,
        Doctor,
        [
            "cd /var/lib/cni/networks/heddle; for n in $(seq 2 254); do [ -e 10.32.1.$n ] || printf 'filler\\r\\neth0' >10.32.1.$n; done",
            "cd /var/lib/cni/networks/heddle; rm $(grep -l filler 10.32.1.*)",
        ],
        [
            "all 253 IPv4 addresses of this node are leased",
            "heddle gc",
        ],
    ),
    fault(
        "two pods with the same address",
        Node,
        Doctor,
        [
            "ip netns exec beside ip address add $(ip netns exec pod ip -4 -o address show dev eth0 | awk '{print $4}') dev eth0",
            "ip netns exec beside ip address delete $(ip netns exec pod ip -4 -o address show dev eth0 | awk '{print $4}') dev eth0",
        ],
        ["2 containers have this address", "have no lease"],
    ),
    fault(
        "a pod without a default route",
        Node,
        Doctor,
        [
            "ip netns exec pod ip route delete default",
            "ip netns exec pod ip route add default via 10.32.1.1",
        ],
        ["has no IPv4 default route", "recreate the container"],
    ),
    fault(
        "a pod with its interface down",
        Node,
        Doctor,
        [
            "ip netns exec pod sysctl -qw net.ipv6.conf.eth0.keep_addr_on_down=1; ip netns exec pod ip link set eth0 down",
            "ip -n pod link set eth0 up
            for range in default 10.32.0.0/16; do ip -n pod route add $range via 10.32.1.1; done
            for range in default fd32::/48; do ip -n pod -6 route replace $range via fd32:0:0:1::1; done",
        ],
        ["the interface is down in the container", "recreate the container"],
    ),
    fault(
        "an address that another host uses",
        Node,
        Doctor,
        [
            "ip address add fd00:1::12/64 dev eth0 || true",
            "ip address delete fd00:1::12/64 dev eth0",
        ],
        [
            "fd00:1::12: another host uses this address",
            "ip address delete fd00:1::12/64 dev eth0",
        ],
    ),
    fault(
        "the connection tracking table is full",
        Node,
        Doctor,
        [
            "echo 99 >/run/count; echo 100 >/run/max; for key in count max; do mount --bind /run/$key /proc/sys/net/netfilter/nf_conntrack_$key; done",
            "umount /proc/sys/net/netfilter/nf_conntrack_count /proc/sys/net/netfilter/nf_conntrack_max",
        ],
        [
            "99 of 100 entries are in use",
            "sysctl -w net.netfilter.nf_conntrack_max=200",
        ],
    ),
    fault(
        "NetworkManager manages the bridge",
        Node,
        Doctor,
        [
            "mkdir -p /run/NetworkManager/devices; printf '[device]\\nmanaged=true\\n' >/run/NetworkManager/devices/$(cat /sys/class/net/cbr0/ifindex)",
            "rm -r /run/NetworkManager",
        ],
        [
            "cbr0: NetworkManager manages this interface",
            "unmanaged-devices=interface-name:cbr0",
        ],
    ),
    fault(
        "systemd-networkd manages the VXLAN device",
        Node,
        Doctor,
        [
            "mkdir -p /run/systemd/netif/links /etc/systemd; printf '[Network]\\nManageForeignRoutes=no\\n' >/etc/systemd/networkd.conf; echo ADMIN_STATE=configured >/run/systemd/netif/links/$(cat /sys/class/net/vxlan.heddle/ifindex)",
            "rm -r /run/systemd/netif /etc/systemd/networkd.conf",
        ],
        [
            "vxlan.heddle: systemd-networkd manages this interface",
            "Unmanaged=yes",
        ],
    ),
    fault(
        "systemd-networkd removes foreign routes",
        Node,
        Doctor,
        [
            "mkdir -p /run/systemd/netif/links; touch /run/systemd/netif/links/1",
            "rm -r /run/systemd/netif",
        ],
        ["removes routes of other programs", "ManageForeignRoutes=no"],
    ),
    fault(
        "udev's MAC address policy",
        StoppedNode,
        Doctor,
        [
            "ip link delete vxlan.heddle; ip link add vxlan.heddle type vxlan id 1 dstport 8472 nolearning; sysctl -qw net/ipv4/conf/vxlan.heddle/forwarding=1; mkdir -p /etc/systemd/network; printf '[Link]\\nMACAddressPolicy=persistent\\n' >/etc/systemd/network/99-default.link",
            "ip link delete vxlan.heddle; rm -r /etc/systemd/network",
        ],
        [
            "udev may change the MAC address",
            "ip link delete vxlan.heddle",
        ],
    ),
    fault(
        "a deleted FDB entry",
        StoppedNode,
        Trace("node 10.32.3.1"),
        [
            "bridge fdb show dev vxlan.heddle | while read mac rest; do bridge fdb del $mac dev vxlan.heddle; done",
            "",
        ],
        ["has no FDB entry", ""],
    ),
    fault(
        "a deleted route",
        StoppedNode,
        Trace("node 10.32.3.1"),
        ["ip route delete 10.32.3.0/24", ""],
        ["which is in the cluster CIDR, is missing", ""],
    ),
    fault(
        "a deleted neighbour",
        StoppedNode,
        Trace("node 10.32.3.1"),
        ["ip -6 neighbour flush nud permanent dev vxlan.heddle", ""],
        ["has no neighbour entry", ""],
    ),
    fault(
        "blocked UDP",
        Underlay,
        Doctor,
        [
            "nft 'table inet fault { chain c { type filter hook forward priority 0; udp dport 8472 drop; }; }'",
            "nft delete table inet fault",
        ],
        [
            "n3: unreachable: no reply to probes through the overlay",
            "open UDP port 8472 on the path",
        ],
    ),
    fault(
        "UDP blocked in one direction",
        Underlay,
        Doctor,
        [
            "nft 'table inet fault { chain c { type filter hook forward priority 0; ip daddr 192.0.2.13 udp dport 8472 drop; }; }'",
            "nft delete table inet fault",
        ],
        [
            "but probes of n3 arrive: packets from this node to UDP port 8472 of n3 are lost",
            "open UDP port 8472 on the path",
        ],
    ),
    fault(
        "large packets are lost",
        Underlay,
        Doctor,
        [
            "nft 'table inet fault { chain c { type filter hook forward priority 0; udp dport 8472 meta length > 1300 drop; }; }'",
            "nft delete table inet fault",
        ],
        [
            "n3: packets of 1280 bytes, which pods send, are lost, but small ones arrive",
            "raise the MTU",
        ],
    ),
    fault(
        "wrong UDP checksums",
        Underlay,
        Doctor,
        [
            // Between network namespaces, the kernel does not verify the checksum of a packet
            // unless the router has completed it.
            "nft 'table inet fault { chain c { type filter hook forward priority 0; udp dport 8472 udp checksum set 0x1234; }; }'
             ethtool -K sw1 tx off",
            "nft delete table inet fault
             ethtool -K sw1 tx on",
        ],
        [
            "a network card or hypervisor on the path corrupts checksums",
            "ethtool -K eth0 tx off rx off",
        ],
    ),
    fault(
        "an unreachable node",
        Underlay,
        Doctor,
        ["ip link set n3 down", "ip link set n3 up"],
        [
            "n3: unreachable: no response from 192.0.2.13",
            "delete it from the nodes file",
        ],
    ),
    fault(
        "a changed option of a pod's bridge port",
        Node,
        Doctor,
        [
            "for port in /sys/class/net/cbr0/brif/*; do bridge link set dev ${port##*/} hairpin off; done",
            "for port in /sys/class/net/cbr0/brif/*; do bridge link set dev ${port##*/} hairpin on; done",
        ],
        ["hairpin", "recreate the container"],
    ),
];
