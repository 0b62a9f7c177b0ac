// SPDX-License-Identifier: Apache-2.0
// The maps and structures that the programs share with each other and with the daemon.
// overlay-daemon/src/fast_path/maps.rs mirrors the structures.

#define SECOND 1000000000ULL
// How long a cached path or a peer's cached headers stay valid.
#define LIFETIME SECOND
#define RATES 8192

// The UDP port of the peers' VXLAN devices, in network byte order. Set by the daemon.
const volatile __be16 vxlan_port = 0;
// The first WireGuard port, in host byte order, and the number of ports (0 without encryption). The
// daemon sets both before loading, so the verifier can remove the code for the unused case.
const volatile __u16 wireguard_port = 0;
const volatile __u16 wireguard_ports = 0;

// A plain link is the uplink or a VXLAN device.
enum link_kind { POD_LINK, PLAIN_LINK, WIREGUARD_LINK };

// The shortcut's configuration, written by the daemon: which VXLAN devices packets may bypass, and
// until when. This is the only variable in the `.bss` section.
struct permit {
	__u64 until;
	// Interface indexes; 0 for a device that must see all packets.
	__u32 devices[2];
	// The VXLAN source port range: its first port, and its size not counting the last port.
	__u16 first_port, ports;
} permit;

struct flow {
	// IPv4 addresses are in the last four bytes.
	__u64 source[2];
	__u64 destination[2];
	// Source port and destination port in network byte order.
	__u32 ports;
	__u16 protocol;
	__u16 is_ipv4;
};

// The properties of an arriving packet that rules and routes may depend on, besides its flow.
struct arrival {
	__u32 link;
	__u32 mark;
	__u32 priority;
	__u8 dscp;
	__u8 hop_limit;
	__u16 is_from_pod;
	// The first two words of `struct frame`. The source check and the bridge both depend on the
	// MAC addresses.
	__u64 ethernet[2];
};

// The first 16 bytes of a TCP header, or the 8 bytes of a UDP header.
union transport {
	struct udphdr udp;
	struct {
		__u32 ports;
		__be32 sequence;
		__be32 acknowledgement;
		__u8 length;
		__u8 flags;
		__u16 window;
	};
};

// The headers between a VXLAN packet's outer and inner IP headers: UDP, VXLAN and the inner
// Ethernet header (RFC 7348, section 5).
struct envelope {
	struct udphdr udp;
	__u32 vxlan[2];
	__u16 destination[3], source[3], protocol;
	// Not part of the packet; always zero.
	__u16 padding;
};

#define ENVELOPE (sizeof(struct envelope) - 2)

// An IP header and what follows it.
union headers {
	struct {
		struct iphdr ip;
		union {
			union transport transport;
			struct envelope envelope;
		};
	} v4;
	struct {
		struct ipv6hdr ip;
		union {
			union transport transport;
			struct envelope envelope;
		};
	} v6;
	__u32 words[18];
} __attribute__((aligned(8)));

struct frame {
	__u16 alignment;
	__u8 ethernet[ETH_HLEN];
	union headers headers;
};

// What a VXLAN device and the outer IP stack did with a packet to a peer.
struct peer {
	// The programs may encapsulate packets until `expires`, and decapsulate them until
	// `accepted_until`.
	__u64 expires;
	__u64 accepted_until;
	// The outer packet inherits the inner packet's priority, and rules may match on it.
	__u32 inner_priority;
	__u32 device;
	__u32 uplink;
	__u32 mark;
	__u32 priority;
	// Length of the longest inner packet that was sent without fragmentation.
	__u32 longest;
	__u32 is_ipv4;
	struct frame frame;
};

// Keyed by the MAC address of the peer's VXLAN device.
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 2048);
	__type(key, __u64);
	__type(value, struct peer);
} peers SEC(".maps");

// A flow table entry: one direction of a connection. Its key is the flow as it arrives, before NAT.
struct way {
	// When the cached path expires.
	__u64 expires;
	__u64 learned;
	__u64 first_learned;
	__u64 fast_packets;
	struct arrival arrival;
	__u32 link;
	__u32 mark;
	__u32 priority;
	// Length of the longest IP packet that took the slow path.
	__u16 longest;
	// Set by the daemon: whether to forward a clone, so that a queued packet does not count
	// against its socket's send buffer.
	__u8 must_leave_socket;
	// Set by the daemon: whether packets arrive on a VXLAN device.
	__u8 is_from_device;
	__u32 slow_packets;
	// The sequence number of the last data segment that took the slow path.
	__u32 sequence;
	// The highest sequence and acknowledgement numbers sent in this direction; 0 before the
	// first packet.
	__u32 sent;
	__u32 acknowledged;
	__u8 ethernet[ETH_HLEN];
	// Whether the recorded packet was routed, rather than only bridged.
	__u8 is_routed;
	__u8 is_to_pod;
	// Which of the TCP flags FIN, SYN and RST have been seen.
	__u8 ends;
	// How many times the segment at `sequence` was retransmitted without a packet in the other
	// direction.
	__u8 retransmissions;
	// Set by the daemon: whether the path may be cached.
	__u8 is_permitted;
	// Set by the daemon when it has stopped its frequent checks of the connection, and relies
	// on reports instead.
	__u8 is_dormant;
	// Whether we have seen a RST that the receiver will ignore. The daemon clears this flag.
	__u8 has_stray_reset;
	// Set by the daemon: whether packets to or from this flow's source address must not use a
	// plain link.
	__u8 needs_encryption;
	// Set by the daemon: longer packets must take the slow path. 0 means no limit.
	__u16 length_limit;
	// Set by the daemon: the flow after NAT.
	struct flow leaving;
};

// The flow table. Only the daemon adds and deletes entries, so that it knows every connection whose
// conntrack entry it may have to correct.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 32768);
	__type(key, struct flow);
	__type(value, struct way);
} ways SEC(".maps");

// A bit for the ports of each flow in `ways`, set by the daemon. Testing it costs a packet of any
// other flow far less than a lookup.
#define PORT_BITS 4096
struct followed {
	__u8 bits[PORT_BITS / 8];
} followed SEC(".data.ports");

static __always_inline struct way *find_way(struct flow *flow)
{
	__u32 bit = (flow->ports ^ flow->ports >> 16) % PORT_BITS;
	return followed.bits[bit / 8] >> bit % 8 & 1 ? bpf_map_lookup_elem(&ways, flow) : 0;
}

struct rate {
	__u64 since;
	__u64 next_report;
	// No other flow may take over the entry before this time.
	__u64 reserved_until;
	__u32 hash;
	__u32 packets;
};

// Counts recent slow path packets, indexed by flow hash. Busy flows that collide take turns using
// the entry.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, RATES);
	__type(key, __u32);
	__type(value, struct rate);
} rates SEC(".maps");

enum reason { IS_BUSY, HAS_CHANGED, NODE_IS_BUSY };

struct report {
	// The flow as it arrives, before NAT.
	struct flow flow;
	__u32 from, to;
	__u16 is_from_pod, is_to_pod;
	__u16 reason;
	// Whether the packet was bridged, without routing or NAT.
	__u16 is_bridged;
};

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 65536);
} reports SEC(".maps");

// What the daemon permits, and until when.
struct lease {
	// For forwarding open pairs, and for sending frames past the bridge.
	__u64 pairs_until;
	__u64 bridge_until;
	// The bridge's MAC address, as the first word of `struct frame`, and its index.
	__u64 gateway;
	__u32 bridge;
} lease SEC(".data.lease");

// The address of a local pod, or of any container outside the default network.
struct member {
	// The second word of `struct frame`, in the frames that the source check accepts.
	__u64 ethernet;
	// Addresses with the same networks have the same class. The default network has class 0.
	__u32 class;
	// The pod's bridge port; 0 if the pod is not local.
	__u32 link;
	__u32 mtu;
	__u8 has_published_ports;
	// Whether packets may skip the host's end of the pod's link.
	__u8 enters_pod;
};

// The route to a peer's subnet.
struct hop {
	__u32 link;
	__u16 mtu;
	__u16 is_vxlan;
	// Without a family for WireGuard, which has no neighbours.
	struct bpf_redir_neigh gateway;
};

// IPv4 addresses are in the last four bytes, as in `struct flow`.
struct address {
	__u64 words[2];
};

struct subnet {
	__u32 prefix_length;
	__u32 address[4];
};

struct endpoint {
	struct address address;
	// The port in network byte order, and from the third byte on the protocol.
	__u64 port;
};

// Only the daemon writes these maps.
#define DAEMON_MAP(name, kind, size, key_type, value_type) \
	struct { \
		__uint(type, kind); \
		__uint(map_flags, BPF_F_NO_PREALLOC); \
		__uint(max_entries, size); \
		__type(key, key_type); \
		__type(value, value_type); \
	} name SEC(".maps")
DAEMON_MAP(members, BPF_MAP_TYPE_HASH, 32768, struct address, struct member);
DAEMON_MAP(hops, BPF_MAP_TYPE_LPM_TRIE, 65536, struct subnet, struct hop);
// The two classes of each open pair, the lower one in the lower half of the key.
DAEMON_MAP(pairs, BPF_MAP_TYPE_HASH, 32768, __u64, __u8);
// The targets of published ports. Conntrack must see their replies, to undo the translation.
DAEMON_MAP(published, BPF_MAP_TYPE_HASH, 16384, struct endpoint, __u8);

// Counts the packets that the lease lets us forward, in the order of `Forwarded` in member_maps.rs.
enum { OPEN_PAIR, PAST_THE_BRIDGE };
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 2);
	__type(key, __u32);
	__type(value, __u64);
} forwarded SEC(".maps");

struct packet {
	struct frame frame;
	struct flow flow;
	// `total` is the length of the IP packet. `length` is the length of each segment with GSO,
	// and otherwise equals `total`.
	__u32 total;
	__u32 length;
	__u32 sequence;
	__u32 acknowledgement;
	// The number of bytes after the TCP header.
	__u32 data;
	__u8 dscp;
	__u8 ecn;
	__u8 hop_limit;
	__u8 has_zero_window;
	// Which of the TCP flags FIN, SYN, RST and URG are set. The ACK bit is inverted: it is set
	// here if the packet lacks it.
	__u8 unusual_flags;
	// Whether the packet is a single segment, has a checksum, and is not followed by padding.
	__u8 is_plain;
	// Set if `parse` failed but could still identify the flow.
	__u8 has_flow;
};

// The last packet on this CPU that `replay` marked for `learn`. Unless a packet is delayed on the
// slow path, this is the packet that `learn` sees next.
struct last_packet {
	struct flow flow;
	struct arrival arrival;
	__u32 ticket;
	// Whether `learn` has to report the flow.
	__u16 is_busy;
	// Whether the packet arrived on a plain link.
	__u16 is_unencrypted;
};

// Tracks the packets waiting in one of this CPU's queues (see queues.h).
struct queue {
	// A bitmap of the waiting flows. Each flow hashes to one bit.
	__u64 flows;
	__u64 last_ticket;
};

// The programs' working variables. They are kept off the stack, where the first write to each word
// would cost a speculation barrier, and where Linux 6.1 would forbid writing part of a word.
struct scratch {
	struct packet packet, outer;
	struct peer peer;
	struct report report;
	struct flow key;
	// Copies of the entries for the packet's addresses, and the keys of open.h's other lookups.
	struct member source, destination;
	struct endpoint endpoint;
	__u64 classes;
	struct subnet subnet;
	// Whether the packet belongs to an open pair, but has to take the slow path.
	__u32 is_held;
	__u64 mac;
	__u64 now;
	// The hash of `packet.flow`.
	__u32 hash;
	__u32 position;
	// For a decapsulated packet: the index of its VXLAN device, and whether the program on that
	// device must inspect the packet.
	__u32 device_index;
	__u32 is_known;
	// The remaining fields persist from one packet to the next.
	struct last_packet last;
	// `backlog` tracks the packets that we decapsulated, `device` the packets that we left to a
	// VXLAN device, and `host` the packets of open pairs that we left to the slow path.
	struct queue backlog, device, host;
	// Counts the packets that could use the shortcut.
	struct rate load;
	// The number of source ports that the VXLAN devices use; 0 until it is known.
	__u32 ports;
	__u32 ticket;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct scratch);
} scratches SEC(".maps");

// The key of an array with one element.
static const __u32 first = 0;

static __always_inline struct scratch *own_scratch(void)
{
	return bpf_map_lookup_elem(&scratches, &first);
}

// The layout that the daemon relies on. A test in overlay-daemon/src/fast_path/layout.rs compares
// these lines with the daemon's constants.
#define SIZE(type, bytes) _Static_assert(sizeof(struct type) == bytes, #type)
#define OFFSET(type, field, bytes) _Static_assert(__builtin_offsetof(struct type, field) == bytes, #field)
SIZE(permit, 24);
OFFSET(permit, devices, 8);
OFFSET(permit, first_port, 16);
SIZE(followed, 512);
SIZE(lease, 32);
SIZE(member, 24);
SIZE(hop, 28);
SIZE(endpoint, 24);
SIZE(peer, 136);
SIZE(flow, 40);
OFFSET(flow, destination, 16);
OFFSET(flow, ports, 32);
OFFSET(flow, protocol, 36);
OFFSET(flow, is_ipv4, 38);
OFFSET(report, from, 40);
OFFSET(report, to, 44);
OFFSET(report, is_from_pod, 48);
OFFSET(report, is_to_pod, 50);
OFFSET(report, reason, 52);
OFFSET(report, is_bridged, 54);
SIZE(way, 160);
OFFSET(way, first_learned, 16);
OFFSET(way, fast_packets, 24);
OFFSET(way, arrival.link, 32);
OFFSET(way, arrival.is_from_pod, 46);
OFFSET(way, link, 64);
OFFSET(way, must_leave_socket, 78);
OFFSET(way, is_from_device, 79);
OFFSET(way, slow_packets, 80);
OFFSET(way, is_to_pod, 111);
OFFSET(way, ends, 112);
OFFSET(way, retransmissions, 113);
OFFSET(way, is_permitted, 114);
OFFSET(way, is_dormant, 115);
OFFSET(way, has_stray_reset, 116);
OFFSET(way, needs_encryption, 117);
OFFSET(way, length_limit, 118);
OFFSET(way, leaving, 120);
