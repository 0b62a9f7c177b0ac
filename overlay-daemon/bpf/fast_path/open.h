// SPDX-License-Identifier: Apache-2.0
// Forwards the packets of open pairs, and sends other checked frames past the bridge.
//
// The daemon grants the lease only while the slow path would accept every TCP and UDP packet of an
// open pair, in both directions and whatever conntrack knows about it. So any packet may take
// either path, and we keep nothing for a connection.

// A result that is no verdict: the packet is unchanged.
#define NOT_OPEN TC_ACT_UNSPEC
// From include/linux/socket.h, which is not part of the kernel's API headers.
#define AF_UNSPEC 0
// The source check drops the replies of DHCP servers.
#define DHCP_SERVER 67
#define DHCPV6_SERVER 547
#define MAC_BITS 0xffffffffffffULL

// An unknown address is in the default network.
static __always_inline void find_member(struct member *copy, __u64 *address)
{
	struct member *member = bpf_map_lookup_elem(&members, address);
	if (member)
		*copy = *member;
	else
		__builtin_memset(copy, 0, sizeof(*copy));
}

// Whether the source check accepts this frame from a pod. Sets `scratch->source`.
static __always_inline int is_honest(struct __sk_buff *skb, struct scratch *scratch)
{
	find_member(&scratch->source, scratch->packet.flow.source);
	return scratch->source.link == skb->ifindex && scratch->source.ethernet == ethernet_word(&scratch->packet, 1);
}

static __always_inline int is_for_gateway(struct packet *packet)
{
	return ethernet_word(packet, 0) == lease.gateway;
}

static __always_inline int is_published(struct scratch *scratch, struct member *member, __u64 *address, __u16 port)
{
	if (!member->has_published_ports)
		return 0;
	scratch->endpoint.address = *(struct address *)address;
	scratch->endpoint.port = port | scratch->packet.flow.protocol << 16;
	return bpf_map_lookup_elem(&published, &scratch->endpoint) != 0;
}

// Whether the rules treat this packet between `scratch->source` and `scratch->destination` like any
// other of an open pair.
static __always_inline int is_open(struct scratch *scratch)
{
	struct flow *flow = &scratch->packet.flow;
	// An IPv6 address with so many zeros would be mistaken for an IPv4 address.
	if (!flow->is_ipv4 && (!flow->source[0] || !flow->destination[0]))
		return 0;
	__u16 port = flow->ports;
	if (flow->protocol == IPPROTO_UDP && (port == bpf_htons(DHCP_SERVER) || port == bpf_htons(DHCPV6_SERVER) || is_vxlan(&scratch->packet)))
		return 0;
	__u64 one = scratch->source.class, other = scratch->destination.class;
	scratch->classes = one < other ? one | other << 32 : other | one << 32;
	if (scratch->classes && !bpf_map_lookup_elem(&pairs, &scratch->classes))
		return 0;
	return !is_published(scratch, &scratch->source, flow->source, flow->ports) &&
	       !is_published(scratch, &scratch->destination, flow->destination, flow->ports >> 16);
}

static __always_inline struct hop *find_hop(struct scratch *scratch, __u64 *address)
{
	scratch->subnet.prefix_length = 8 * sizeof(struct address);
	__builtin_memcpy(scratch->subnet.address, address, sizeof(struct address));
	return bpf_map_lookup_elem(&hops, &scratch->subnet);
}

// Whether the packet needs nothing from the kernel, such as an ICMP error or fragmentation.
static __always_inline int is_simple(struct __sk_buff *skb, struct packet *packet, __u32 mtu)
{
	return is_ordinary(packet) && packet->length <= mtu && packet->hop_limit > 1 && (!skb->mark || skb->mark == TAG) && !has_damaged_header(packet);
}

static __always_inline void count_forwarded(__u32 kind)
{
	__u64 *packets = bpf_map_lookup_elem(&forwarded, &kind);
	if (packets)
		++*packets;
}

// An open pair's packet needs no rule, and so no tag of the gate.
static __always_inline void take_over(struct __sk_buff *skb)
{
	skb->mark = 0;
	count_forwarded(OPEN_PAIR);
}

// Hands the frame to the pod in `scratch->destination`.
static __always_inline int deliver(struct __sk_buff *skb, struct scratch *scratch)
{
	take_over(skb);
	if (!scratch->destination.enters_pod)
		return bpf_redirect(scratch->destination.link, 0);
	if (skb->pkt_type != PACKET_HOST)
		bpf_skb_change_type(skb, PACKET_HOST);
	return bpf_redirect_peer(scratch->destination.link, 0);
}

// Like `deliver`, after the changes that routing would make.
static __always_inline int route_to_pod(struct __sk_buff *skb, struct scratch *scratch)
{
	struct packet *packet = &scratch->packet;
	__u64 *words = (__u64 *)&packet->frame;
	words[0] = scratch->destination.ethernet << 16;
	words[1] = lease.gateway >> 16 | (scratch->destination.ethernet & ~MAC_BITS);
	if (rewrite(skb, packet, &packet->flow, 1) || bpf_skb_store_bytes(skb, 0, packet->frame.ethernet, ETH_HLEN, 0))
		return TC_ACT_SHOT;
	return deliver(skb, scratch);
}

static __always_inline int route_to_peer(struct __sk_buff *skb, struct scratch *scratch)
{
	struct packet *packet = &scratch->packet;
	struct hop *hop = find_hop(scratch, packet->flow.destination);
	if (!hop || !is_simple(skb, packet, hop->mtu) || !is_open(scratch))
		return NOT_OPEN;
	if (rewrite(skb, packet, &packet->flow, 1))
		return TC_ACT_SHOT;
	// Mirrors rt_tos2priority() in include/net/route.h.
	if (packet->flow.is_ipv4)
		skb->priority = 0x4620 >> (packet->dscp & 6) * 2 & 0xf;
	take_over(skb);
	if (hop->gateway.nh_family == AF_UNSPEC)
		return bpf_redirect(hop->link, 0);
	// The kernel resolves the neighbour, and keeps checking that it is reachable.
	return bpf_redirect_neigh(hop->link, &hop->gateway, sizeof(hop->gateway), 0);
}

// Handles a frame for which `is_honest` is true.
static __always_inline int forward_open_from_pod(struct __sk_buff *skb, struct scratch *scratch)
{
	struct packet *packet = &scratch->packet;
	struct member *destination = &scratch->destination;
	find_member(destination, packet->flow.destination);
	if (!destination->link)
		return is_for_gateway(packet) ? route_to_peer(skb, scratch) : NOT_OPEN;
	if (destination->link == skb->ifindex || !is_simple(skb, packet, destination->mtu) || !is_open(scratch))
		return NOT_OPEN;
	if (ethernet_word(packet, 0) == destination->ethernet << 16)
		return deliver(skb, scratch);
	return is_for_gateway(packet) ? route_to_pod(skb, scratch) : NOT_OPEN;
}

// Handles a packet that has arrived on `link`, which is no pod's.
static __always_inline int forward_open_to_pod(struct __sk_buff *skb, struct scratch *scratch, __u32 link, enum link_kind from)
{
	struct packet *packet = &scratch->packet;
	scratch->is_held = 0;
	if (scratch->now >= lease.pairs_until)
		return NOT_OPEN;
	find_member(&scratch->destination, packet->flow.destination);
	if (!scratch->destination.link)
		return NOT_OPEN;
	// This reverse-path check also keeps out unencrypted packets with an encrypted peer's address.
	struct hop *hop = find_hop(scratch, packet->flow.source);
	if (!hop || hop->link != link)
		return NOT_OPEN;
	__u8 is_from_device = hop->is_vxlan;
	find_member(&scratch->source, packet->flow.source);
	if (!is_open(scratch))
		return NOT_OPEN;
	// On the slow path, a packet waits for the rest of its batch, so the following packets of its
	// flow must go the same way. A GSO packet from a VXLAN device cannot be transmitted (see
	// `is_like_recorded`), but it can enter the pod.
	scratch->is_held = !is_simple(skb, packet, scratch->destination.mtu) || scratch->host.flows & flow_bit(scratch) ||
			   (skb->gso_size && is_from_device && !scratch->destination.enters_pod);
	if (scratch->is_held || !make_frame(skb, from))
		return NOT_OPEN;
	return route_to_pod(skb, scratch);
}

// Lets an honest frame from a pod join the slow path behind the bridge. Fragments must all cross the
// bridge, because br_netfilter reassembles them in a queue of its own. So must a tagged frame,
// because only a rule there removes the tag.
static __always_inline int pass_bridge(struct __sk_buff *skb, struct scratch *scratch)
{
	if (scratch->now >= lease.bridge_until || is_tagged(skb) || !is_ordinary(&scratch->packet) || !is_for_gateway(&scratch->packet) || !is_honest(skb, scratch))
		return TC_ACT_UNSPEC;
	count_forwarded(PAST_THE_BRIDGE);
	return bpf_redirect(lease.bridge, BPF_F_INGRESS);
}
