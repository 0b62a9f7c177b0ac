// SPDX-License-Identifier: Apache-2.0
// The fast path: packets of busy connections between pods bypass the bridge, netfilter and routing.
//
// `replay_*` sees each packet that arrives, and `learn_*` sees it again when it leaves after the slow path. `learn_*` reports busy
// flows to the daemon. If neither connection tracking nor a rule of the host needs their packets, the daemon adds both directions to
// `ways`. `learn_*` then records what the slow path did with a packet: output link, Ethernet header, mark and priority. For one second,
// `replay_*` does the same with equal packets of the flow. Then one takes the slow path again, so that changed routes and rules apply,
// and the conntrack entry does not expire.
//
// Packets are equal if they arrive on the same link (other pods can forge the addresses) with the same DSCP, hop limit, mark and
// priority, and are not longer than the recorded one (the path MTU may be smaller). Fragments, packets with IP options, TCP packets with
// SYN, FIN, RST or URG, and other protocols always take the slow path.
//
// The programs that are attached to links only call these, through a map that the kernel empties when the daemon ends. Then all
// packets take the slow path. Attaching by tcx would do the same, but for each link the kernel would wait for an RCU grace period
// and change no other link meanwhile, and it requires Linux 6.6. Only the uplink and the VXLAN devices use it.
//
// The daemon lacks CAP_PERFMON, so the verifier forbids comparing and subtracting pointers (`allow_ptr_leaks` in kernel/bpf/verifier.c).
// Direct packet access needs that, hence the helpers that copy headers. Linux 6.1 then also forbids writing a part of a stack slot that holds
// a number, so everything on the stack is written as whole words of a little-endian machine.
//
// `make fast-path` compiles this file. The object is committed, so that building Heddle does not require a BPF compiler.
// overlay-daemon/src/fast_path/maps.rs mirrors the structures.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define SECOND 1000000000ULL
// How long a recorded way is valid.
#define LIFETIME SECOND
// Connection tracking extends the timeout of a UDP flow at the first packet after two seconds (`stream_ts` in
// net/netfilter/nf_conntrack_proto_udp.c). Until then it sees packets at shorter intervals, so that it does not miss that one.
#define YOUTH (2 * SECOND)
#define YOUNG_LIFETIME (SECOND / 16)
// The packets of one direction within a second from which the gain exceeds the daemon's work.
#define BUSY 16
#define RATES 8192
// Packets up to this length fit every path: `min_pmtu` in Documentation/networking/ip-sysctl.rst.
#define MIN_PATH_MTU 552
// The fields that identify a fragment: IP_MF and IP_OFFSET (include/net/ip.h).
#define FRAGMENT 0x3fff
// The bits of `skb->tc_index` by which `learn` recognises the packet that `replay` saw. Unlike the mark, neither rules nor routes can
// depend on it. The queueing discipline GRED uses the other four bits.
#define TICKET 0xfff0
#define TICKET_STEP 0x10
// The fourteenth byte of a TCP header (RFC 9293, section 3.1).
#define FIN 0x01
#define SYN 0x02
#define RST 0x04
#define ACK 0x10
#define URG 0x20

// The cluster CIDRs in network byte order, for IPv6 the first half. The daemon sets them.
const volatile struct {
	__u64 network6, mask6;
	__u32 network4, mask4;
} cluster = {};

struct flow {
	// IPv4 addresses are in the last four bytes.
	__u64 source[2];
	__u64 destination[2];
	// Two bytes each: source port and destination port in network byte order, the protocol, and whether it is IPv4.
	__u64 rest;
};

#define PROTOCOL_SHIFT 32
#define IS_IPV4 (1ULL << 48)
#define PROTOCOL(flow) ((__u8)((flow)->rest >> PROTOCOL_SHIFT))

// The properties of an arriving packet that rules and routes may depend on, besides its flow.
struct arrival {
	__u32 link;
	__u32 mark;
	__u32 priority;
	__u8 dscp;
	__u8 hop_limit;
	__u16 is_from_pod;
} __attribute__((aligned(8)));

// One direction of a connection.
struct way {
	// Packets take this way until then.
	__u64 expires;
	__u64 learned;
	__u64 first_learned;
	__u64 fast_packets;
	struct arrival arrival;
	__u32 link;
	__u32 mark;
	__u32 priority;
	// Length of the longest IP packet that took the slow path.
	__u32 longest;
	__u32 slow_packets;
	// The sequence number of the last data on the slow path.
	__u32 sequence;
	// The highest sequence number that was sent, and the highest acknowledgement; 0 before the first packet.
	__u32 sent;
	__u32 acknowledged;
	// Destination and source address, in the order of the Ethernet header.
	__u8 addresses[2 * ETH_ALEN];
	// Whether the packet was routed and not only bridged.
	__u8 is_routed;
	__u8 is_to_pod;
	// The flags FIN, SYN and RST that have passed.
	__u8 ends;
	// How often that data was sent again without a packet in the other direction.
	__u8 retransmissions;
	// Set by the daemon: whether the way may be recorded.
	__u8 is_permitted;
	// Set by the daemon: whether the next packet is reported.
	__u8 is_dormant;
	// Whether a RST has passed that the receiver will ignore. The daemon clears it.
	__u8 has_stray_reset;
	__u8 unused[5];
};

// Only the daemon adds and deletes entries, so that it can correct the conntrack entry of each.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 32768);
	__type(key, struct flow);
	__type(value, struct way);
} ways SEC(".maps");

struct rate {
	__u64 since;
	__u32 hash;
	__u32 packets;
};

// The packets on the slow path in the current second, by a hash of the flow. A collision only delays a report.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, RATES);
	__type(key, __u32);
	__type(value, struct rate);
} rates SEC(".maps");

enum reason { IS_BUSY, HAS_CHANGED };

struct report {
	struct flow flow;
	// Four bytes each: the link on which it arrives, and that on which it leaves.
	__u64 links;
	// Whether these are links of pods, in two bytes each, and the reason in four.
	__u64 rest;
};

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 65536);
} reports SEC(".maps");

struct last_packet {
	struct flow flow;
	struct arrival arrival;
	__u32 ticket;
};

// The last packet that took the slow path on this CPU. The kernel forwards each packet completely before the next one, so this
// is the packet that `learn` sees, unless that was delayed.
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct last_packet);
} last_packets SEC(".maps");

// The first eight bytes of TCP and UDP.
struct transport {
	__be32 ports;
	__be32 sequence;
};

// The next eight bytes of TCP.
struct tcp_rest {
	__be32 acknowledgement;
	__u8 length;
	__u8 flags;
	__u16 window;
};

// The first write to each word of the stack costs a barrier against speculative execution, so these share their words.
union buffer {
	struct {
		struct iphdr ip;
		struct transport transport;
	} v4;
	struct {
		struct ipv6hdr ip;
		struct transport transport;
	} v6;
	struct {
		struct flow flow;
		union {
			struct tcp_rest tcp;
			__u64 word;
		};
	} after_flow;
	struct flow flow;
	struct report report;
	__u64 words[7];
};

struct packet {
	// Length of the IP packet; for a GSO packet, of each segment.
	__u32 length;
	__u32 sequence;
	__u32 acknowledgement;
	// The number of bytes after the TCP header.
	__u32 data;
	__u16 checksum;
	__u8 dscp;
	__u8 hop_limit;
	__u8 has_zero_window;
	// The TCP flags FIN, SYN, RST and URG that are set, and ACK if it is missing.
	__u8 unusual_flags;
};

// The verifier requires this before a helper writes to the buffer.
static __always_inline void clear(union buffer *buffer, int words)
{
#pragma unroll
	for (int i = 0; i < words; i++)
		buffer->words[i] = 0;
}

// Sets `buffer->flow`. Returns 0 unless the packet is TCP or UDP within the cluster CIDRs, and can be forwarded without looking further.
static __always_inline int parse(struct __sk_buff *skb, union buffer *buffer, struct packet *packet)
{
	__u64 network, protocol;
	if (skb->vlan_present)
		return 0;
	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		struct iphdr *ip = &buffer->v4.ip;
		clear(buffer, 4);
		if (bpf_skb_load_bytes(skb, ETH_HLEN, ip, sizeof(buffer->v4)))
			return 0;
		__u64 source = ip->saddr, destination = ip->daddr;
		if (((source ^ cluster.network4) | (destination ^ cluster.network4)) & cluster.mask4)
			return 0;
		if (ip->ihl != 5 || ip->frag_off & bpf_htons(FRAGMENT))
			return 0;
		protocol = ip->protocol;
		network = sizeof(*ip);
		packet->sequence = bpf_ntohl(buffer->v4.transport.sequence);
		packet->checksum = ip->check;
		packet->dscp = ip->tos >> 2;
		packet->hop_limit = ip->ttl;
		__u64 rest = buffer->v4.transport.ports | protocol << PROTOCOL_SHIFT | IS_IPV4;
		buffer->flow = (struct flow){ { 0, source << 32 }, { 0, destination << 32 }, rest };
	} else if (skb->protocol == bpf_htons(ETH_P_IPV6)) {
		struct ipv6hdr *ip = &buffer->v6.ip;
		clear(buffer, 6);
		if (bpf_skb_load_bytes(skb, ETH_HLEN, ip, sizeof(buffer->v6)))
			return 0;
		__u64 *source = (__u64 *)&ip->saddr, *destination = (__u64 *)&ip->daddr;
		if (((source[0] ^ cluster.network6) | (destination[0] ^ cluster.network6)) & cluster.mask6)
			return 0;
		protocol = ip->nexthdr;
		network = sizeof(*ip);
		packet->sequence = bpf_ntohl(buffer->v6.transport.sequence);
		packet->dscp = ip->priority << 2 | ip->flow_lbl[0] >> 6;
		packet->hop_limit = ip->hop_limit;
		// The addresses start at the second word.
#pragma unroll
		for (int i = 0; i < 4; i++)
			buffer->words[i] = buffer->words[i + 1];
		buffer->flow.rest = buffer->v6.transport.ports | protocol << PROTOCOL_SHIFT;
	} else {
		return 0;
	}
	__u32 length = network + sizeof(struct transport);
	if (protocol == IPPROTO_TCP) {
		struct tcp_rest *tcp = &buffer->after_flow.tcp;
		buffer->after_flow.word = 0;
		if (bpf_skb_load_bytes(skb, ETH_HLEN + length, tcp, sizeof(*tcp)))
			return 0;
		length = network + (tcp->length >> 4) * 4;
		packet->unusual_flags = (tcp->flags ^ ACK) & (FIN | SYN | RST | ACK | URG);
		packet->has_zero_window = !tcp->window;
		packet->acknowledgement = bpf_ntohl(tcp->acknowledgement);
		packet->data = skb->len - ETH_HLEN - length;
	} else if (protocol != IPPROTO_UDP) {
		return 0;
	}
	packet->length = skb->gso_size ? length + skb->gso_size : skb->len - ETH_HLEN;
	return 1;
}

static __always_inline struct last_packet *last_packet(void)
{
	__u64 first = 0;
	return bpf_map_lookup_elem(&last_packets, &first);
}

static __always_inline int is_same_flow(struct flow *one, struct flow *other)
{
	__u64 difference = 0;
#pragma unroll
	for (int i = 0; i < sizeof(*one) / sizeof(__u64); i++)
		difference |= ((__u64 *)one)[i] ^ ((__u64 *)other)[i];
	return !difference;
}

static __always_inline struct way *opposite_way(struct flow *flow)
{
	__u32 ports = flow->rest;
	struct flow opposite = {
		.source = { flow->destination[0], flow->destination[1] },
		.destination = { flow->source[0], flow->source[1] },
		.rest = (flow->rest ^ ports) | ports << 16 | ports >> 16,
	};
	return bpf_map_lookup_elem(&ways, &opposite);
}

// True for one packet of a busy flow in each second.
static __always_inline int count(struct flow *flow, __u64 now)
{
	__u64 sum = 0;
#pragma unroll
	for (int i = 0; i < sizeof(*flow) / sizeof(__u64); i++) {
		// Fibonacci hashing.
		sum = (sum ^ ((__u64 *)flow)[i]) * 0x9e3779b97f4a7c15ULL;
		sum ^= sum >> 32;
	}
	__u32 hash = sum;
	__u64 position = hash % RATES;
	struct rate *rate = bpf_map_lookup_elem(&rates, &position);
	if (!rate)
		return 0;
	if (rate->hash != hash || now - rate->since >= SECOND)
		*rate = (struct rate){ .since = now, .hash = hash };
	return ++rate->packets == BUSY;
}

// Sequence numbers wrap around (RFC 9293, section 3.4).
static __always_inline void advance(__u32 *highest, __u32 number)
{
	if (!*highest || (__s32)(number - *highest) > 0)
		*highest = number;
}

static __always_inline void note_progress(struct packet *packet, struct way *way)
{
	advance(&way->sent, packet->sequence + packet->data);
	advance(&way->acknowledged, packet->acknowledgement);
}

// The receiver accepts a RST only with the sequence number that it expects next (RFC 5961, section 3.2).
static __always_inline int is_stray(struct packet *reset, struct way *way, struct way *opposite)
{
	if (!way->sent || !opposite->acknowledged || way->ends || opposite->ends)
		return 0;
	return reset->sequence - opposite->acknowledged > way->sent - opposite->acknowledged;
}

// Notes what connection tracking cannot conclude from a packet after it has missed others. Returns whether the daemon must know at once.
static __always_inline int observe(struct packet *packet, struct way *way, struct way *opposite)
{
	way->slow_packets++;
	if (packet->unusual_flags & RST && is_stray(packet, way, opposite)) {
		way->has_stray_reset = 1;
		return 1;
	}
	if (!packet->unusual_flags)
		note_progress(packet, way);
	opposite->retransmissions = 0;
	if (packet->data) {
		if (packet->sequence != way->sequence)
			way->retransmissions = 0;
		else if (way->retransmissions < 255)
			way->retransmissions++;
		way->sequence = packet->sequence;
	}
	__u8 new_ends = packet->unusual_flags & (FIN | SYN | RST) & ~way->ends;
	way->ends |= new_ends;
	// Connection tracking must see all further packets: it would not leave the state LAST_ACK, or keep the short timeout for a zero window.
	if (way->ends || packet->has_zero_window)
		way->learned = way->expires = opposite->learned = opposite->expires = 0;
	return way->is_dormant || new_ends & RST;
}

static __always_inline void record(struct __sk_buff *skb, struct packet *packet, struct last_packet *last, struct way *way,
				   struct way *opposite, __u8 is_to_pod, __u64 now)
{
	if (packet->unusual_flags || packet->has_zero_window || way->ends || opposite->ends)
		return;
	// The packet has been changed in a way that `replay` does not repeat.
	__u8 hops = last->arrival.hop_limit - packet->hop_limit;
	if (hops > 1 || packet->dscp != last->arrival.dscp)
		return;
	way->expires = 0;
	__u32 longest = packet->length > MIN_PATH_MTU ? packet->length : MIN_PATH_MTU;
	way->arrival = last->arrival;
	// A bridge copies a frame to all ports if the FDB entry has expired, so the link must be that on which the pod's packets arrive.
	if (is_to_pod && opposite->arrival.link != skb->ifindex)
		return;
	if (bpf_skb_load_bytes(skb, 0, way->addresses, sizeof(way->addresses)))
		return;
	// A longer packet that was recorded less than a second ago keeps its length and time.
	if (way->link != skb->ifindex || longest >= way->longest || now - way->learned >= LIFETIME) {
		way->longest = longest;
		way->learned = now;
	}
	way->link = skb->ifindex;
	way->mark = skb->mark;
	way->priority = skb->priority;
	way->is_routed = hops;
	way->is_to_pod = is_to_pod;
	if (PROTOCOL(&last->flow) == IPPROTO_TCP) {
		// Both directions change to the fast path together. The last packet that connection tracking saw is then no repetition,
		// for which it would keep a short timeout.
		__u64 older = way->learned < opposite->learned ? way->learned : opposite->learned;
		way->expires = opposite->expires = older ? older + LIFETIME : 0;
		return;
	}
	if (!way->first_learned)
		way->first_learned = now;
	way->expires = now - way->first_learned < YOUTH ? now + YOUNG_LIFETIME : way->learned + LIFETIME;
}

static __always_inline int learn(struct __sk_buff *skb, __u8 is_to_pod)
{
	__u32 ticket = skb->tc_index & TICKET;
	skb->tc_index ^= ticket;
	union buffer buffer;
	struct packet packet = {};
	struct report *report = &buffer.report;
	struct last_packet *last = last_packet();
	if (!last || !parse(skb, &buffer, &packet))
		return TC_ACT_UNSPEC;
	// The flow differs after NAT.
	int is_last = last->ticket == ticket && is_same_flow(&report->flow, &last->flow) && (is_to_pod || last->arrival.is_from_pod);
	struct way *way = bpf_map_lookup_elem(&ways, &report->flow);
	__u64 now = bpf_ktime_get_coarse_ns();
	if (way) {
		struct way *opposite = opposite_way(&report->flow);
		if (!opposite)
			return TC_ACT_UNSPEC;
		if (observe(&packet, way, opposite)) {
			report->links = 0;
			report->rest = (__u64)HAS_CHANGED << 32;
			if (!bpf_ringbuf_output(&reports, report, sizeof(*report), 0))
				way->is_dormant = 0;
			return TC_ACT_UNSPEC;
		}
		if (way->is_permitted) {
			if (is_last)
				record(skb, &packet, last, way, opposite, is_to_pod, now);
			return TC_ACT_UNSPEC;
		}
	}
	if (is_last && !packet.unusual_flags && count(&report->flow, now)) {
		report->links = last->arrival.link | (__u64)skb->ifindex << 32;
		report->rest = last->arrival.is_from_pod | is_to_pod << 16 | (__u64)IS_BUSY << 32;
		bpf_ringbuf_output(&reports, report, sizeof(*report), 0);
	}
	return TC_ACT_UNSPEC;
}

// Overwrites the source address of the flow.
static __always_inline int decrease_hop_limit(struct __sk_buff *skb, union buffer *buffer, struct packet *packet)
{
	__u8 hop_limit = packet->hop_limit - 1;
	if (buffer->flow.rest & IS_IPV4) {
		// As ip_decrease_ttl() in include/net/ip.h. The sum of the header stays the same.
		__u32 check = packet->checksum + bpf_htons(0x0100);
		buffer->words[0] = hop_limit | PROTOCOL(&buffer->flow) << 8 | (__u64)(__u16)(check + (check >= 0xffff)) << 16;
		return bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct iphdr, ttl), buffer, 4, 0);
	}
	buffer->words[0] = hop_limit;
	return bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, hop_limit), buffer, 1, BPF_F_RECOMPUTE_CSUM);
}

static __always_inline int replay(struct __sk_buff *skb, __u8 is_from_pod)
{
	union buffer buffer;
	struct packet packet = {};
	// An uplink also receives frames for other hosts. Those of pods are for the bridge or another pod.
	if ((!is_from_pod && skb->pkt_type != PACKET_HOST) || !parse(skb, &buffer, &packet))
		return TC_ACT_UNSPEC;
	struct way *way = bpf_map_lookup_elem(&ways, &buffer.flow);
	if (way && !packet.unusual_flags && packet.length <= way->longest && skb->ifindex == way->arrival.link &&
	    skb->mark == way->arrival.mark && skb->priority == way->arrival.priority && packet.dscp == way->arrival.dscp &&
	    packet.hop_limit == way->arrival.hop_limit && bpf_ktime_get_coarse_ns() < way->expires) {
		// These fail only without memory for a copy of the headers.
		if (bpf_skb_store_bytes(skb, 0, way->addresses, sizeof(way->addresses), 0) ||
		    (way->is_routed && decrease_hop_limit(skb, &buffer, &packet)))
			return TC_ACT_SHOT;
		skb->mark = way->mark;
		skb->priority = way->priority;
		way->fast_packets++;
		if (PROTOCOL(&buffer.flow) == IPPROTO_TCP)
			note_progress(&packet, way);
		// The queueing discipline and the programs of others on a pod's link still apply, unlike with bpf_redirect_peer().
		return bpf_redirect(way->link, 0);
	}
	struct last_packet *last = last_packet();
	if (!last)
		return TC_ACT_UNSPEC;
	last->flow = buffer.flow;
	last->arrival = (struct arrival){
		.link = skb->ifindex,
		.mark = skb->mark,
		.priority = skb->priority,
		.dscp = packet.dscp,
		.hop_limit = packet.hop_limit,
		.is_from_pod = is_from_pod,
	};
	last->ticket = last->ticket < TICKET ? last->ticket + TICKET_STEP : TICKET_STEP;
	skb->tc_index = (skb->tc_index & ~TICKET) | last->ticket;
	return TC_ACT_UNSPEC;
}

SEC("classifier") int learn_outbound(struct __sk_buff *skb)
{
	return learn(skb, 0);
}

SEC("classifier") int learn_inbound(struct __sk_buff *skb)
{
	return learn(skb, 1);
}

SEC("classifier") int replay_outbound(struct __sk_buff *skb)
{
	return replay(skb, 1);
}

SEC("classifier") int replay_inbound(struct __sk_buff *skb)
{
	return replay(skb, 0);
}

// The programs above, in the order of PROGRAMS in overlay-daemon/src/fast_path/programs.rs.
struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 4);
	__type(key, __u32);
	__type(value, __u32);
} programs SEC(".maps");

#define ATTACHED(name, position, condition)                      \
	SEC("classifier") int name(struct __sk_buff *skb)        \
	{                                                        \
		if (condition)                                   \
			bpf_tail_call(skb, &programs, position); \
		return TC_ACT_UNSPEC;                            \
	}

ATTACHED(heddle_from_pod, 0, 1)
ATTACHED(heddle_to_pod, 1, skb->tc_index & TICKET)
ATTACHED(heddle_from_peer, 2, 1)
ATTACHED(heddle_to_peer, 3, skb->tc_index & TICKET)

char _license[] SEC("license") = "Apache-2.0";
