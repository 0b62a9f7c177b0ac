// SPDX-License-Identifier: Apache-2.0 What the programs share with each other and with the daemon.
// overlay-daemon/src/fast_path/maps.rs mirrors the structures.

#define SECOND 1000000000ULL
// How long a record of the slow path is valid.
#define LIFETIME SECOND
#define RATES 8192

// The port of the peers' VXLAN devices in network byte order. The daemon sets it.
const volatile __be16 vxlan_port = 0;
// The first port of the WireGuard devices in host byte order, and the number of ports, which is 0
// without encryption. The daemon sets them, so the verifier removes the code for the other case.
const volatile __u16 wireguard_port = 0;
const volatile __u16 wireguard_ports = 0;

// A plain link is the uplink or a VXLAN device.
enum link_kind { POD_LINK, PLAIN_LINK, WIREGUARD_LINK };

// The VXLAN devices that packets may bypass. The daemon writes it. It is the only variable in the
// section `.bss`.
struct permit {
	__u64 until;
	// Interface indexes; 0 for a device that must see all packets.
	__u32 devices[2];
	// The range of source ports for VXLAN packets, without its last port.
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
	// The first two words of `struct frame`: the source check and the bridge decide by the MAC
	// addresses.
	__u64 ethernet[2];
};

// The first 16 bytes of TCP, or the 8 bytes of UDP.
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

// What follows the outer IP header of VXLAN (RFC 7348, section 5).
struct envelope {
	struct udphdr udp;
	__u32 vxlan[2];
	__u16 destination[3], source[3], protocol;
	// No part of the packet, and always zero.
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
	// The headers are added until the first time, and removed until the second one.
	__u64 expires;
	__u64 accepted_until;
	// The rules for outer packets can depend on the priority, which they get from the inner
	// one.
	__u32 inner_priority;
	__u32 device;
	__u32 uplink;
	__u32 mark;
	__u32 priority;
	// Length of the longest inner packet that left in one piece.
	__u32 longest;
	__u32 is_ipv4;
	struct frame frame;
};

// By the MAC of the peer's device.
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 2048);
	__type(key, __u64);
	__type(value, struct peer);
} peers SEC(".maps");

// An entry of the flow table: one direction of a connection. Its key is the flow of the arriving
// packets.
struct way {
	// Packets take the cached path until then.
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
	// Set by the daemon: whether packets must not stay in the send buffer of their socket.
	__u8 must_leave_socket;
	// Set by the daemon: whether packets arrive on a VXLAN device.
	__u8 is_from_device;
	__u32 slow_packets;
	// The sequence number of the last data on the slow path.
	__u32 sequence;
	// The highest sequence number that was sent, and the highest acknowledgement; 0 before the
	// first packet.
	__u32 sent;
	__u32 acknowledged;
	__u8 ethernet[ETH_HLEN];
	// Whether the packet was routed and not only bridged.
	__u8 is_routed;
	__u8 is_to_pod;
	// The flags FIN, SYN and RST that have passed.
	__u8 ends;
	// How often that data was sent again without a packet in the other direction.
	__u8 retransmissions;
	// Set by the daemon: whether the path may be cached.
	__u8 is_permitted;
	// Set by the daemon: whether it checks the connection only after a report.
	__u8 is_dormant;
	// Whether a RST has passed that the receiver will ignore. The daemon clears it.
	__u8 has_stray_reset;
	// Set by the daemon: whether packets from this source address, and to it, must not use a
	// plain link.
	__u8 needs_encryption;
	// Set by the daemon: the flow after NAT.
	struct flow leaving;
};

// The flow table. Only the daemon adds and deletes entries, so that it can correct the conntrack
// entry of each.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 32768);
	__type(key, struct flow);
	__type(value, struct way);
} ways SEC(".maps");

struct rate {
	__u64 since;
	__u64 next_report;
	// Until then, no other flow takes the entry.
	__u64 reserved_until;
	__u32 hash;
	__u32 packets;
};

// The recent packets on the slow path, by a hash of the flow. Busy flows with the same entry use it
// one after the other.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, RATES);
	__type(key, __u32);
	__type(value, struct rate);
} rates SEC(".maps");

enum reason { IS_BUSY, HAS_CHANGED, NODE_IS_BUSY };

struct report {
	// Of the arriving packets.
	struct flow flow;
	__u32 from, to;
	__u16 is_from_pod, is_to_pod;
	__u32 reason;
};

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 65536);
} reports SEC(".maps");

struct packet {
	struct frame frame;
	struct flow flow;
	// Length of the IP packet, and of each of its segments if it has several (GSO).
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
	// The TCP flags FIN, SYN, RST and URG that are set, and ACK if it is missing.
	__u8 unusual_flags;
	// Whether it is one segment with a checksum, and ends with the frame.
	__u8 is_plain;
	// Set if `parse` fails, but knows the flow.
	__u8 has_flow;
};

// The last packet on this CPU that `learn` has to look at. It is the one that `learn` sees, unless
// that was delayed.
struct last_packet {
	struct flow flow;
	struct arrival arrival;
	__u32 ticket;
	// Whether `learn` reports it.
	__u16 is_busy;
	// Whether it has arrived on a plain link.
	__u16 is_unencrypted;
};

// The packets that wait in a queue of this CPU.
struct queue {
	// Each flow has one of the bits.
	__u64 flows;
	__u64 last_ticket;
};

// The variables of the programs. On the stack, the first write to each word would cost a barrier
// against speculative execution, and Linux 6.1 would forbid writing a part of a word.
struct scratch {
	struct packet packet, outer;
	struct peer peer;
	struct report report;
	struct flow key;
	__u64 mac;
	__u64 now;
	// Of `packet.flow`.
	__u32 hash;
	__u32 position;
	// These outlast a packet.
	struct last_packet last;
	// The decapsulated packets, and those that were left to a VXLAN device.
	struct queue backlog, device;
	// The packets that the shortcut would serve.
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

static __always_inline struct scratch *own_scratch(void)
{
	static const __u32 first = 0;
	return bpf_map_lookup_elem(&scratches, &first);
}

// The layout on which the daemon relies. A test in overlay-daemon/src/fast_path/layout.rs compares
// these lines with its constants.
#define SIZE(type, bytes) _Static_assert(sizeof(struct type) == bytes, #type)
#define OFFSET(type, field, bytes) _Static_assert(__builtin_offsetof(struct type, field) == bytes, #field)
SIZE(permit, 24);
OFFSET(permit, devices, 8);
OFFSET(permit, first_port, 16);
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
OFFSET(way, leaving, 120);
