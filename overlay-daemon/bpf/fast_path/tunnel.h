// SPDX-License-Identifier: Apache-2.0
// Adds and removes the headers of VXLAN, as the device did for an earlier packet of the connection.
//
// Packets with several segments are left to the device, whose cost they share. A program cannot request outer checksums for the
// segments (SKB_GSO_UDP_TUNNEL_CSUM), and the kernel would still segment a decapsulated packet as one of a tunnel.

// Since Linux 6.3. The uplink has the programs since 6.6.
#define DECAPSULATES_IPV4 (1ULL << 7)
#define DECAPSULATES_IPV6 (1ULL << 8)
// RFC 3168, section 5.
#define NOT_ECT 0
#define ECT_0 2
#define CE 3

// As INET_ECN_encapsulate() in include/net/inet_ecn.h.
static __always_inline __u8 outer_ecn(__u8 inner)
{
	return inner == CE ? ECT_0 : inner;
}

// The sum that the outer UDP checksum covers. It needs no payload: with its own checksum, the inner segment adds up to the negative
// of its pseudo-header (Documentation/networking/checksum-offloads.rst, "LCO"), whose addresses cancel those of the inner IP header.
static __always_inline __u64 outer_sum(const void *addresses, int bytes, struct envelope *envelope, struct packet *inner)
{
	__u64 sum = sum_of(addresses, bytes) + bpf_htons(IPPROTO_UDP) + envelope->udp.len + sum_of(envelope, sizeof(*envelope));
	sum += inner->flow.is_ipv4 ? sum_of(&inner->headers, offsetof(struct iphdr, saddr)) :
				     sum_of(&inner->headers, offsetof(struct ipv6hdr, saddr));
	__u16 segment = inner->total - network_length(inner->flow.is_ipv4);
	return sum + negated(bpf_htons(inner->flow.protocol) + bpf_htons(segment));
}

static __always_inline void complete_envelope(const void *addresses, int bytes, struct envelope *envelope, struct packet *inner)
{
	envelope->udp.len = bpf_htons(ENVELOPE + inner->total);
	envelope->udp.check = 0;
	envelope->udp.check = negated(outer_sum(addresses, bytes, envelope, inner)) ?: 0xffff;
}

// Returns 0 if the packet is unchanged, for example because it is one of the pod's own tunnel, and a negative number if it is lost.
static __always_inline int encapsulate(struct __sk_buff *skb, struct scratch *scratch, struct tunnel *tunnel)
{
	const __u64 flags = BPF_F_ADJ_ROOM_ENCAP_L4_UDP | BPF_F_ADJ_ROOM_ENCAP_L2_ETH | BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN);
	struct packet *inner = &scratch->packet;
	struct frame *frame = &scratch->frame;
	*frame = tunnel->frame;
	if (tunnel->is_ipv4) {
		struct iphdr *ip = &frame->headers.v4.ip;
		ip->tos = (ip->tos & ~3) | outer_ecn(inner->ecn);
		ip->tot_len = bpf_htons(sizeof(*ip) + ENVELOPE + inner->total);
		// Routers may fragment the packet. A counter of this connection would run in step with those of others.
		ip->id = bpf_get_prandom_u32();
		ip->check = 0;
		ip->check = negated(sum_of(ip, sizeof(*ip)));
		complete_envelope(&ip->saddr, 2 * sizeof(ip->saddr), &frame->headers.v4.envelope, inner);
		if (bpf_skb_adjust_room(skb, sizeof(*ip) + ENVELOPE, BPF_ADJ_ROOM_MAC, flags | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4))
			return 0;
		return bpf_skb_store_bytes(skb, 0, frame->ethernet, ETH_HLEN + sizeof(*ip) + ENVELOPE, 0) ?: 1;
	}
	struct ipv6hdr *ip = &frame->headers.v6.ip;
	ip->flow_lbl[0] = (ip->flow_lbl[0] & ~0x30) | outer_ecn(inner->ecn) << 4;
	ip->payload_len = bpf_htons(ENVELOPE + inner->total);
	complete_envelope(&ip->saddr, 2 * sizeof(ip->saddr), &frame->headers.v6.envelope, inner);
	if (bpf_skb_adjust_room(skb, sizeof(*ip) + ENVELOPE, BPF_ADJ_ROOM_MAC, flags | BPF_F_ADJ_ROOM_ENCAP_L3_IPV6))
		return 0;
	return bpf_skb_store_bytes(skb, 0, frame->ethernet, ETH_HLEN + sizeof(*ip) + ENVELOPE, 0) ?: 1;
}

static __always_inline int is_vxlan(struct packet *packet)
{
	return packet->flow.protocol == IPPROTO_UDP && packet->flow.ports >> 16 == vxlan_port;
}

// Moves the VXLAN packet in `scratch->packet` to `scratch->outer`, and reads the inner one in its place.
static __always_inline int parse_inner(struct __sk_buff *skb, struct scratch *scratch)
{
	struct packet *outer = &scratch->outer;
	*outer = scratch->packet;
	__u32 start = ETH_HLEN + network_length(outer->flow.is_ipv4);
	__be16 ether_type;
	if (outer->flow.is_ipv4) {
		if (bpf_skb_load_bytes(skb, start, &outer->headers.v4.envelope, ENVELOPE))
			return 0;
		outer->headers.v4.envelope.padding = 0;
		ether_type = outer->headers.v4.envelope.protocol;
		END_OF_BRANCH("IPv4");
	} else {
		if (bpf_skb_load_bytes(skb, start, &outer->headers.v6.envelope, ENVELOPE))
			return 0;
		ether_type = outer->headers.v6.envelope.protocol;
		END_OF_BRANCH("IPv6");
	}
	return parse(skb, start + ENVELOPE, ether_type, &scratch->packet);
}

// For the packet in `scratch->packet`, which the VXLAN device has made of the last one of `way`.
static __always_inline void record_tunnel(struct __sk_buff *skb, struct scratch *scratch, struct way *way)
{
	struct tunnel *tunnel = &way->tunnel;
	if (!is_vxlan(&scratch->packet) || !parse_inner(skb, scratch) || !is_same_flow(&scratch->packet.flow, &way->leaving))
		return;
	struct way *opposite = way_of_replies(scratch, &way->leaving);
	if (!opposite || bpf_skb_load_bytes(skb, 0, scratch->frame.ethernet, ETH_HLEN))
		return;
	scratch->frame.headers = scratch->outer.headers;
	tunnel->frame = scratch->frame;
	tunnel->is_ipv4 = scratch->outer.flow.is_ipv4;
	tunnel->link = skb->ifindex;
	tunnel->mark = skb->mark;
	tunnel->priority = skb->priority;
	tunnel->longest = tunnel->longest_watched;
	opposite->tunnel = *tunnel;
}

static __always_inline int is_answer_to(struct envelope *sent, struct envelope *received, struct packet *inner)
{
	__u32 difference = (sent->vxlan[0] ^ received->vxlan[0]) | (sent->vxlan[1] ^ received->vxlan[1]);
#pragma unroll
	for (int i = 0; i < 3; i++)
		difference |= (sent->source[i] ^ received->destination[i]) | (sent->destination[i] ^ received->source[i]);
	return !difference && received->udp.len == bpf_htons(ENVELOPE + inner->total);
}

// Whether the device would accept the packet in `scratch->outer`, and leave its content as it is. That is certain if it comes from the
// peer and the uplink to which the replies go. After a packet from elsewhere, the record may be outdated, so it is dropped.
static __always_inline int may_decapsulate(struct __sk_buff *skb, struct scratch *scratch, struct tunnel *tunnel)
{
	struct packet *outer = &scratch->outer, *inner = &scratch->packet;
	union headers *sent = &tunnel->frame.headers, *received = &outer->headers;
	if (!outer->is_plain || !inner->is_plain || (outer->ecn != NOT_ECT && outer->ecn != outer_ecn(inner->ecn)))
		return 0;
	if (tunnel->link == skb->ifindex && tunnel->is_ipv4 == outer->flow.is_ipv4) {
		if (outer->flow.is_ipv4) {
			struct iphdr *ip = &received->v4.ip;
			if (ip->saddr == sent->v4.ip.daddr && ip->daddr == sent->v4.ip.saddr)
				return is_answer_to(&sent->v4.envelope, &received->v4.envelope, inner) && !negated(sum_of(ip, sizeof(*ip))) &&
				       !negated(outer_sum(&ip->saddr, 2 * sizeof(ip->saddr), &received->v4.envelope, inner));
		} else {
			__u64 *one = (__u64 *)&received->v6.ip.saddr, *other = (__u64 *)&sent->v6.ip.saddr;
			if (!((one[0] ^ other[2]) | (one[1] ^ other[3]) | (one[2] ^ other[0]) | (one[3] ^ other[1])))
				return is_answer_to(&sent->v6.envelope, &received->v6.envelope, inner) &&
				       !negated(outer_sum(one, 2 * sizeof(struct in6_addr), &received->v6.envelope, inner));
		}
	}
	tunnel->link = 0;
	return 0;
}

// Returns 0 if the packet is unchanged.
static __always_inline int decapsulate(struct __sk_buff *skb, struct scratch *scratch)
{
	__s32 length = network_length(scratch->outer.flow.is_ipv4) + ENVELOPE;
	__u64 family = scratch->packet.flow.is_ipv4 ? DECAPSULATES_IPV4 : DECAPSULATES_IPV6;
	if (bpf_skb_adjust_room(skb, -length, BPF_ADJ_ROOM_MAC, family | BPF_F_ADJ_ROOM_NO_CSUM_RESET))
		return 0;
	// The first checksum that the network card has verified was the outer one.
	bpf_csum_level(skb, BPF_CSUM_LEVEL_DEC);
	return 1;
}
