// SPDX-License-Identifier: Apache-2.0
// The fast path: packets of established connections between pods bypass the bridge, netfilter and routing.
//
// An nftables rule marks packets on the slow path if their connection is established and not translated. When such a packet
// leaves, `learn_*` records the output link and the Ethernet header. For one second, `replay_*` sends packets of the same
// connection and direction the same way. Then one packet takes the slow path again, so that changed routes and rules apply
// within a second, and conntrack does not time out. Only packets from the link of the recorded one are sent that way, because
// other pods can send packets with the same addresses. Packets that are longer than the recorded one take the slow path, which
// handles a smaller path MTU. So do fragments, packets with IP options, TCP packets with SYN, FIN or RST, and other protocols.
//
// The programs that are attached to links only call these, through a map that the kernel empties when the daemon ends. Then all
// packets take the slow path. Attaching by tcx would do the same, but for each link the kernel would wait for an RCU grace period
// and change no other link meanwhile, and it requires Linux 6.6. Only the uplink uses it.
//
// `make fast-path` compiles this file. The object is committed, so that building Heddle does not require a BPF compiler.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

// The bit that the rule sets: MARK in overlay-daemon/src/model/names.rs.
#define MARK 0x20000000
// How long a recorded path is valid, in nanoseconds.
#define LIFETIME 1000000000ULL
// Packets up to this length fit every path: `min_pmtu` in Documentation/networking/ip-sysctl.rst.
#define MIN_PATH_MTU 552
// The fields that identify a fragment: IP_MF and IP_OFFSET (include/net/ip.h).
#define FRAGMENT 0x3fff
// FIN, SYN and RST in the fourteenth byte of a TCP header (RFC 9293, section 3.1).
#define ENDS 0x07
#define SYN 0x02

struct flow {
	__be32 source[4];
	__be32 destination[4];
	__be32 ports;
	__u8 protocol;
	__u8 unused;
	__be16 ether_type;
	// The link on which the packet arrived.
	__u32 link;
};

// The number of words in `struct flow`.
#define WORDS (sizeof(struct flow) / sizeof(__u32))

struct way {
	__u64 learned;
	__u32 link;
	// Length of the longest IP packet that took the slow path.
	__u32 longest;
	// Destination and source address, in the order of the Ethernet header.
	__u8 addresses[2 * ETH_ALEN];
	// Whether the packet was routed and not only bridged.
	__u16 is_routed;
	// Whether a TCP packet with FIN or RST has passed since it was recorded.
	__u16 is_closing;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 65536);
	__type(key, struct flow);
	__type(value, struct way);
} ways SEC(".maps");

// The link of each pod by its address, from its packets that passed all rules. A bridge copies a frame to all ports if the FDB entry
// has expired, so the link by which a packet leaves need not be that of its destination.
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 8192);
	__type(key, __be32[4]);
	__type(value, __u32);
} pod_links SEC(".maps");

struct arrival {
	struct flow flow;
	__u8 hop_limit;
	__u8 is_from_pod;
};

// The last packet that took the slow path on this CPU. The kernel forwards each packet completely before the next one, so this
// is the packet that `learn` sees, unless another program delayed it.
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct arrival);
} arrived SEC(".maps");

// Ethernet and IPv6 headers, and the first 14 bytes of TCP.
#define LOOKED_AT (ETH_HLEN + sizeof(struct ipv6hdr) + 14)

struct packet {
	struct ethhdr *eth;
	struct iphdr *v4;
	struct ipv6hdr *v6;
	// Length of the IP packet; for a GSO packet, of each segment.
	__u32 length;
	__u8 hop_limit;
	// The TCP flags in ENDS.
	__u8 ends;
};

// Parses the headers. Returns 0 if the packet must take the slow path.
static __always_inline int parse(struct __sk_buff *skb, struct packet *packet, struct flow *flow)
{
	if (skb->vlan_present)
		return 0;
	if (skb->data_end - skb->data < LOOKED_AT &&
	    bpf_skb_pull_data(skb, skb->len < LOOKED_AT ? skb->len : LOOKED_AT))
		return 0;
	void *end = (void *)(long)skb->data_end;
	struct ethhdr *eth = (void *)(long)skb->data;
	if ((void *)(eth + 1) > end)
		return 0;
	__u8 *transport;
	packet->eth = eth;
	packet->v4 = 0;
	packet->v6 = 0;
	if (eth->h_proto == bpf_htons(ETH_P_IP)) {
		struct iphdr *ip = (void *)(eth + 1);
		if ((void *)(ip + 1) > end || ip->ihl != 5 || ip->frag_off & bpf_htons(FRAGMENT) || ip->ttl < 2)
			return 0;
		flow->source[3] = ip->saddr;
		flow->destination[3] = ip->daddr;
		flow->protocol = ip->protocol;
		transport = (void *)(ip + 1);
		packet->v4 = ip;
		packet->hop_limit = ip->ttl;
	} else if (eth->h_proto == bpf_htons(ETH_P_IPV6)) {
		struct ipv6hdr *ip = (void *)(eth + 1);
		if ((void *)(ip + 1) > end || ip->hop_limit < 2)
			return 0;
		__builtin_memcpy(flow->source, &ip->saddr, sizeof(flow->source));
		__builtin_memcpy(flow->destination, &ip->daddr, sizeof(flow->destination));
		flow->protocol = ip->nexthdr;
		transport = (void *)(ip + 1);
		packet->v6 = ip;
		packet->hop_limit = ip->hop_limit;
	} else {
		return 0;
	}
	__u32 header;
	if (flow->protocol == IPPROTO_TCP) {
		if ((void *)(transport + 14) > end)
			return 0;
		packet->ends = transport[13] & ENDS;
		header = (transport[12] >> 4) * 4;
	} else if (flow->protocol == IPPROTO_UDP) {
		if ((void *)(transport + 8) > end)
			return 0;
		header = 8;
	} else {
		return 0;
	}
	__builtin_memcpy(&flow->ports, transport, sizeof(flow->ports));
	flow->ether_type = eth->h_proto;
	packet->length = skb->len - ETH_HLEN;
	if (skb->gso_size)
		packet->length = (packet->v4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr)) + header + skb->gso_size;
	return 1;
}

static __always_inline struct arrival *last_arrival(void)
{
	__u32 first = 0;
	return bpf_map_lookup_elem(&arrived, &first);
}

// Returns how the packet arrived, and sets its link. Returns 0 if that is unknown.
static __always_inline struct arrival *find_arrival(struct flow *flow)
{
	struct arrival *last = last_arrival();
	if (!last)
		return 0;
	flow->link = last->flow.link;
	__u32 difference = 0;
#pragma unroll
	for (int i = 0; i < WORDS; i++)
		difference |= ((__u32 *)flow)[i] ^ ((__u32 *)&last->flow)[i];
	return difference ? 0 : last;
}

static __always_inline int is_link_of(__be32 *address, __u32 link)
{
	__u32 *known = bpf_map_lookup_elem(&pod_links, address);
	return known && *known == link;
}

static __always_inline int learn(struct __sk_buff *skb, __u8 is_to_pod)
{
	// Other programs must not see the mark.
	skb->mark &= ~MARK;
	struct packet packet = {};
	struct flow flow = {};
	// The second packet of a TCP connection is the first one with the mark.
	if (!parse(skb, &packet, &flow) || packet.ends & ~SYN)
		return TC_ACT_UNSPEC;
	struct arrival *arrival = find_arrival(&flow);
	if (!arrival)
		return TC_ACT_UNSPEC;
	if (arrival->is_from_pod && !is_link_of(flow.source, flow.link))
		bpf_map_update_elem(&pod_links, flow.source, &flow.link, BPF_ANY);
	if (is_to_pod && !is_link_of(flow.destination, skb->ifindex))
		return TC_ACT_UNSPEC;
	struct way way = {
		.learned = bpf_ktime_get_coarse_ns(),
		.link = skb->ifindex,
		.longest = packet.length > MIN_PATH_MTU ? packet.length : MIN_PATH_MTU,
		.is_routed = packet.hop_limit != arrival->hop_limit,
	};
	__builtin_memcpy(way.addresses, packet.eth, sizeof(way.addresses));
	struct way *known = bpf_map_lookup_elem(&ways, &flow);
	if (known && known->is_closing && way.learned - known->learned < LIFETIME)
		return TC_ACT_UNSPEC;
	if (known && known->link == way.link && known->longest > way.longest && way.learned - known->learned < LIFETIME) {
		// A longer packet was recorded less than a second ago: keep its length and time.
		way.longest = known->longest;
		way.learned = known->learned;
	}
	bpf_map_update_elem(&ways, &flow, &way, BPF_ANY);
	return TC_ACT_UNSPEC;
}

static __always_inline struct way *replay(struct __sk_buff *skb, __u8 is_from_pod)
{
	struct packet packet = {};
	struct flow flow = {};
	// An uplink also receives frames for other hosts. Those of pods are for the bridge or another pod.
	if ((!is_from_pod && skb->pkt_type != PACKET_HOST) || !parse(skb, &packet, &flow))
		return 0;
	flow.link = skb->ifindex;
	struct way *way = bpf_map_lookup_elem(&ways, &flow);
	// Connection tracking must also see the acknowledgements of these packets. Otherwise a closed connection stays in the state
	// LAST_ACK, and counts against the limit of its pod.
	if (way && packet.ends) {
		way->longest = 0;
		way->is_closing = !(packet.ends & SYN);
	}
	if (!way || packet.ends || bpf_ktime_get_coarse_ns() - way->learned >= LIFETIME || packet.length > way->longest) {
		struct arrival *last = last_arrival();
		if (last) {
			last->flow = flow;
			last->hop_limit = packet.hop_limit;
			last->is_from_pod = is_from_pod;
		}
		return 0;
	}
	__builtin_memcpy(packet.eth, way->addresses, sizeof(way->addresses));
	if (!way->is_routed)
		return way;
	if (packet.v4) {
		// As ip_decrease_ttl() in include/net/ip.h.
		__u32 check = packet.v4->check + bpf_htons(0x0100);
		packet.v4->check = check + (check >= 0xffff);
		packet.v4->ttl--;
	} else if (packet.v6) {
		packet.v6->hop_limit--;
		// The IPv6 header has no checksum, so the kernel's sum of the whole packet decreases with the hop limit. -1 in one's
		// complement is 0xfffe (RFC 1624).
		bpf_csum_update(skb, bpf_htons(0xfffe));
	}
	return way;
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
	struct way *way = replay(skb, 1);
	return way ? bpf_redirect(way->link, 0) : TC_ACT_UNSPEC;
}

// The queueing discipline and the programs of others on the pod's link still apply, unlike with bpf_redirect_peer().
SEC("classifier") int replay_inbound(struct __sk_buff *skb)
{
	struct way *way = replay(skb, 0);
	return way ? bpf_redirect(way->link, 0) : TC_ACT_UNSPEC;
}

// The programs above, in the order of PROGRAMS in overlay-daemon/src/dataplane/fast_path/programs.rs.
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
ATTACHED(heddle_to_pod, 1, skb->mark & MARK)
ATTACHED(heddle_from_peer, 2, 1)
ATTACHED(heddle_to_peer, 3, skb->mark & MARK)

char _license[] SEC("license") = "Apache-2.0";
