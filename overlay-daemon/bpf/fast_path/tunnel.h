// SPDX-License-Identifier: Apache-2.0
// The shortcut: adds and removes VXLAN headers the way the device did for an earlier packet to or
// from the same peer.
//
// GSO packets are left to the device, where the cost is spread over their segments. A program
// cannot request outer checksums for the segments (SKB_GSO_UDP_TUNNEL_CSUM), and the kernel would
// still segment a decapsulated packet as if it were tunnelled.

// BPF_F_ADJ_ROOM_DECAP_L3_IPV4 and _IPV6, added in Linux 6.3. They are always available where we
// use them, because attaching to the uplink requires Linux 6.6.
#define DECAPSULATES_IPV4 (1ULL << 7)
#define DECAPSULATES_IPV6 (1ULL << 8)
// The end of POD_SOURCE_PORTS in overlay-daemon/src/overlay/firewall/overlay_ports.rs.
#define LAST_POD_PORT 1023
// ECN codepoints (RFC 3168, section 5).
#define NOT_ECT 0
#define ECT_0 2
#define CE 3

// Mirrors INET_ECN_encapsulate() in include/net/inet_ecn.h.
static __always_inline __u8 outer_ecn(__u8 inner)
{
	return inner == CE ? ECT_0 : inner;
}

// Computes the sum for the outer UDP checksum without reading the payload. Including its own
// checksum, the inner segment sums to the negative of its pseudo-header ("LCO" in
// Documentation/networking/checksum-offloads.rst). The pseudo-header's addresses then cancel out
// the addresses in the inner IP header.
static __always_inline __u64 outer_sum(const void *addresses, int bytes, struct envelope *envelope, struct packet *inner)
{
	__u64 sum = sum_of(addresses, bytes) + bpf_htons(IPPROTO_UDP) + envelope->udp.len + sum_of(envelope, sizeof(*envelope));
	sum += inner->flow.is_ipv4 ? sum_of(&inner->frame.headers, offsetof(struct iphdr, saddr)) :
				     sum_of(&inner->frame.headers, offsetof(struct ipv6hdr, saddr));
	__u16 segment = inner->total - network_length(inner->flow.is_ipv4);
	return sum + negated(bpf_htons(inner->flow.protocol) + bpf_htons(segment));
}

// Mirrors udp_flow_src_port() in include/net/udp.h.
static __always_inline __be16 port_among(__u32 hash, __u32 ports)
{
	return bpf_htons(permit.first_port + ((__u64)(hash ^ hash << 16) * ports >> 32));
}

// Returns the source port that the device would choose. Only some kernels use the last port of the
// range, which we learn by watching the device's packets. Returns 0 if we don't know yet and it
// makes a difference for this packet.
static __always_inline __be16 source_port(struct __sk_buff *skb, struct scratch *scratch)
{
	__u32 hash = bpf_get_hash_recalc(skb);
	if (scratch->ports - permit.ports <= 1)
		return port_among(hash, scratch->ports);
	__be16 port = port_among(hash, permit.ports);
	return port == port_among(hash, permit.ports + 1) ? port : 0;
}

static __always_inline void complete_envelope(struct __sk_buff *skb, __be16 port, const void *addresses, int bytes,
					      struct envelope *envelope, struct packet *inner)
{
	envelope->protocol = skb->protocol;
	envelope->udp.source = port;
	envelope->udp.len = bpf_htons(ENVELOPE + inner->total);
	envelope->udp.check = 0;
	envelope->udp.check = negated(outer_sum(addresses, bytes, envelope, inner)) ?: 0xffff;
}

// Returns 1 on success, and a negative number if the packet must be dropped. Returns 0 if the
// packet is unchanged, for example because it belongs to the pod's own tunnel.
static __always_inline int encapsulate(struct __sk_buff *skb, struct scratch *scratch, struct peer *peer)
{
	const __u64 flags = BPF_F_ADJ_ROOM_ENCAP_L4_UDP | BPF_F_ADJ_ROOM_ENCAP_L2_ETH | BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN);
	struct packet *inner = &scratch->packet;
	struct frame *frame = &scratch->peer.frame;
	__be16 port = source_port(skb, scratch);
	if (!port)
		return 0;
	*frame = peer->frame;
	if (peer->is_ipv4) {
		struct iphdr *ip = &frame->headers.v4.ip;
		ip->tos = (ip->tos & ~3) | outer_ecn(inner->ecn);
		ip->tot_len = bpf_htons(sizeof(*ip) + ENVELOPE + inner->total);
		// Routers may fragment the packet, so it needs an ID. Use a random one: a counter
		// of our own could run in step with the kernel's and keep colliding with it.
		ip->id = bpf_get_prandom_u32();
		ip->check = 0;
		ip->check = negated(sum_of(ip, sizeof(*ip)));
		complete_envelope(skb, port, &ip->saddr, 2 * sizeof(ip->saddr), &frame->headers.v4.envelope, inner);
		if (bpf_skb_adjust_room(skb, sizeof(*ip) + ENVELOPE, BPF_ADJ_ROOM_MAC, flags | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4))
			return 0;
		return bpf_skb_store_bytes(skb, 0, frame->ethernet, ETH_HLEN + sizeof(*ip) + ENVELOPE, 0) ?: 1;
	}
	struct ipv6hdr *ip = &frame->headers.v6.ip;
	ip->flow_lbl[0] = (ip->flow_lbl[0] & ~0x30) | outer_ecn(inner->ecn) << 4;
	ip->payload_len = bpf_htons(ENVELOPE + inner->total);
	complete_envelope(skb, port, &ip->saddr, 2 * sizeof(ip->saddr), &frame->headers.v6.envelope, inner);
	if (bpf_skb_adjust_room(skb, sizeof(*ip) + ENVELOPE, BPF_ADJ_ROOM_MAC, flags | BPF_F_ADJ_ROOM_ENCAP_L3_IPV6))
		return 0;
	return bpf_skb_store_bytes(skb, 0, frame->ethernet, ETH_HLEN + sizeof(*ip) + ENVELOPE, 0) ?: 1;
}

static __always_inline int may_skip_device(__u32 link)
{
	return link == permit.devices[0] || link == permit.devices[1];
}

static __always_inline struct peer *find_peer(struct scratch *scratch, const void *mac)
{
	scratch->mac = mac_at(mac);
	return bpf_map_lookup_elem(&peers, &scratch->mac);
}

// Encapsulates a packet that would leave on `device`, and returns the uplink's index. Zero and
// negative results mean the same as for `encapsulate`. Callers must leave marked packets to the
// device, which does a route lookup for each of them (`ip_tunnel_dst_cache_usable`).
static __always_inline int skip_device(struct __sk_buff *skb, struct scratch *scratch, __u32 device, const void *ethernet)
{
	struct peer *peer = find_peer(scratch, ethernet);
	if (!peer || peer->device != device || peer->inner_priority != skb->priority || scratch->now >= peer->expires ||
	    scratch->packet.length > peer->longest)
		return 0;
	int outcome = encapsulate(skb, scratch, peer);
	if (outcome <= 0)
		return outcome;
	skb->mark = peer->mark;
	skb->priority = peer->priority;
	return peer->uplink;
}

// Handles a packet that leaves on a VXLAN device. The node's own packets are left to the device,
// because they still belong to their sockets.
static __always_inline int send_to_peer(struct __sk_buff *skb, struct scratch *scratch)
{
	scratch->now = bpf_ktime_get_coarse_ns();
	if (!skb->ingress_ifindex || skb->gso_size || skb->mark || scratch->now >= permit.until)
		return TC_ACT_UNSPEC;
	if (!parse(skb, ETH_HLEN, skb->protocol, &scratch->packet) || !scratch->packet.is_plain)
		return TC_ACT_UNSPEC;
	int uplink = skip_device(skb, scratch, skb->ifindex, scratch->packet.frame.ethernet);
	if (uplink)
		return uplink < 0 ? TC_ACT_SHOT : bpf_redirect(uplink, 0);
	change_bits(skb, 0, IS_ON_TRIAL);
	scratch->peer.device = skb->ifindex;
	scratch->peer.inner_priority = skb->priority;
	scratch->hash = bpf_get_hash_recalc(skb);
	return TC_ACT_UNSPEC;
}

static __always_inline int is_vxlan(struct packet *packet)
{
	return packet->flow.protocol == IPPROTO_UDP && packet->flow.ports >> 16 == vxlan_port;
}

// Moves the VXLAN packet from `scratch->packet` to `scratch->outer`, and parses the inner packet
// into `scratch->packet`.
static __always_inline int parse_inner(struct __sk_buff *skb, struct scratch *scratch)
{
	struct packet *outer = &scratch->outer;
	*outer = scratch->packet;
	__u32 start = ETH_HLEN + network_length(outer->flow.is_ipv4);
	__be16 ether_type;
	if (outer->flow.is_ipv4) {
		if (bpf_skb_load_bytes(skb, start, &outer->frame.headers.v4.envelope, ENVELOPE))
			return 0;
		outer->frame.headers.v4.envelope.padding = 0;
		ether_type = outer->frame.headers.v4.envelope.protocol;
		END_OF_BRANCH("IPv4");
	} else {
		if (bpf_skb_load_bytes(skb, start, &outer->frame.headers.v6.envelope, ENVELOPE))
			return 0;
		ether_type = outer->frame.headers.v6.envelope.protocol;
		END_OF_BRANCH("IPv6");
	}
	return parse(skb, start + ENVELOPE, ether_type, &scratch->packet);
}

// Caches a peer's outer headers from a VXLAN packet that leaves on the uplink. Unless the packet
// was delayed, `scratch` still holds the values that `send_to_peer` wrote for it.
static __always_inline void record_peer(struct __sk_buff *skb, struct scratch *scratch)
{
	struct packet *packet = &scratch->packet, *outer = &scratch->outer;
	struct peer *new = &scratch->peer;
	if (!parse(skb, ETH_HLEN, skb->protocol, packet) || !is_vxlan(packet) || !parse_inner(skb, scratch))
		return;
	__be16 port = outer->flow.ports, without_last = port_among(scratch->hash, permit.ports);
	__be16 with_last = port_among(scratch->hash, permit.ports + 1);
	if (mac_at(packet->frame.ethernet) != scratch->mac || (port != without_last && port != with_last))
		return;
	if (without_last != with_last)
		scratch->ports = permit.ports + (port == with_last);
	const __u32 always_fits = MIN_PATH_MTU - sizeof(struct iphdr) - ENVELOPE;
	new->expires = bpf_ktime_get_coarse_ns() + LIFETIME;
	new->accepted_until = 0;
	new->uplink = skb->ifindex;
	new->mark = skb->mark;
	new->priority = skb->priority;
	new->longest = packet->length > always_fits ? packet->length : always_fits;
	new->is_ipv4 = outer->flow.is_ipv4;
	new->frame = outer->frame;
	// Overwrite an existing entry in place. If we replaced it, the map could reuse its memory
	// for another peer while other CPUs are still reading it.
	struct peer *old = bpf_map_lookup_elem(&peers, &scratch->mac);
	if (!old)
		bpf_map_update_elem(&peers, &scratch->mac, new, BPF_NOEXIST);
	else if (old->inner_priority == new->inner_priority || scratch->now >= old->expires)
		*old = *new;
}

// Allows decapsulation for a peer whose packet has arrived on a VXLAN device, which shows that it
// passed the guards and the host's rules.
static __always_inline void accept_peer(struct __sk_buff *skb, struct scratch *scratch)
{
	struct peer *peer = find_peer(scratch, scratch->packet.frame.ethernet + ETH_ALEN);
	if (peer && peer->device == skb->ifindex && !skb->mark && !skb->priority)
		peer->accepted_until = scratch->now + LIFETIME;
}

static __always_inline int is_answer_to(struct envelope *sent, struct envelope *received, struct packet *inner)
{
	__u32 difference = (sent->vxlan[0] ^ received->vxlan[0]) | (sent->vxlan[1] ^ received->vxlan[1]);
#pragma unroll
	for (int i = 0; i < 3; i++) {
		difference |= (sent->source[i] ^ received->destination[i]) | (sent->destination[i] ^ received->source[i]);
		FINISH(difference);
	}
	return !difference && bpf_ntohs(received->udp.source) > LAST_POD_PORT && received->udp.len == bpf_htons(ENVELOPE + inner->total);
}

// Whether the device would treat the packet in `scratch->outer` like this peer's other packets, and
// leave the inner packet unchanged.
static __always_inline int may_decapsulate(struct __sk_buff *skb, struct scratch *scratch, struct peer *peer)
{
	struct packet *outer = &scratch->outer, *inner = &scratch->packet;
	union headers *sent = &peer->frame.headers, *received = &outer->frame.headers;
	if (!outer->is_plain || !inner->is_plain || (outer->ecn != NOT_ECT && outer->ecn != outer_ecn(inner->ecn)))
		return 0;
	if (skb->mark || skb->priority)
		return 0;
	if (peer->uplink == skb->ifindex && peer->is_ipv4 == outer->flow.is_ipv4) {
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
	return 0;
}

// Returns 0 if the packet is unchanged.
static __always_inline int decapsulate(struct __sk_buff *skb, struct scratch *scratch)
{
	__s32 length = network_length(scratch->outer.flow.is_ipv4) + ENVELOPE;
	__u64 family = scratch->packet.flow.is_ipv4 ? DECAPSULATES_IPV4 : DECAPSULATES_IPV6;
	if (bpf_skb_adjust_room(skb, -length, BPF_ADJ_ROOM_MAC, family | BPF_F_ADJ_ROOM_NO_CSUM_RESET))
		return 0;
	// The first checksum that the network card verified was the outer one, which we have just
	// removed.
	bpf_csum_level(skb, BPF_CSUM_LEVEL_DEC);
	return 1;
}
