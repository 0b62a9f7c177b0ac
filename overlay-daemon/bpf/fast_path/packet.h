// SPDX-License-Identifier: Apache-2.0
// Reads and rewrites the headers of TCP and UDP packets.

// The bits that identify a fragment: IP_MF and IP_OFFSET (include/net/ip.h).
#define MORE_FRAGMENTS 0x2000
#define FRAGMENT_OFFSET 0x1fff
// The flags in the fourteenth byte of a TCP header (RFC 9293, section 3.1).
#define FIN 0x01
#define SYN 0x02
#define RST 0x04
#define ACK 0x10
#define URG 0x20
#define TCP_CHECKSUM 16
#define MIN_TCP_WORDS 5
// Packets up to this length fit every path: `min_pmtu` in Documentation/networking/ip-sysctl.rst.
#define MIN_PATH_MTU 552
#define LONGEST_SUM 32
#define FLOW_WORDS (sizeof(struct flow) / sizeof(__u64))

// Keeps the compiler from merging similar branches: the verifier forbids adding different offsets
// to a pointer in one instruction.
#define END_OF_BRANCH(name) asm volatile("# " name ::: "memory")

// Forces the compiler to compute a value at this point. Otherwise it would load all operands first
// and spill them to the stack, where each costs a speculation barrier.
#define FINISH(value) asm volatile("" : "+r"(value)::"memory")

// Makes the compiler forget the values that it has derived from a pointer, such as the addresses of
// fields. Otherwise the compiler would spill those values to the stack for later use.
#define OPAQUE(pointer) FINISH(pointer)

// `total` is the packet length according to the IP header.
static __always_inline int parse_transport(struct __sk_buff *skb, __u32 start, __u32 network, __u32 total, union transport *transport,
					   struct packet *packet)
{
	__u32 headers = network + sizeof(struct udphdr);
	int is_consistent;
	packet->flow.ports = transport->ports;
	packet->total = skb->gso_size ? skb->len - start : total;
	packet->is_plain = !skb->gso_size && total == skb->len - start;
	if (packet->flow.protocol == IPPROTO_TCP) {
		if (skb->len < start + network + sizeof(*transport))
			return 0;
		headers = network + (transport->length >> 4) * 4;
		is_consistent = transport->length >> 4 >= MIN_TCP_WORDS;
		packet->unusual_flags = (transport->flags ^ ACK) & (FIN | SYN | RST | ACK | URG);
		packet->has_zero_window = !transport->window;
		packet->sequence = bpf_ntohl(transport->sequence);
		packet->acknowledgement = bpf_ntohl(transport->acknowledgement);
		packet->data = packet->total - headers;
	} else if (packet->flow.protocol == IPPROTO_UDP) {
		packet->unusual_flags = packet->has_zero_window = packet->sequence = packet->acknowledgement = packet->data = 0;
		is_consistent = skb->gso_size || network + bpf_ntohs(transport->udp.len) == total;
		if (!transport->udp.check)
			packet->is_plain = 0;
	} else {
		return 0;
	}
	packet->length = skb->gso_size ? headers + skb->gso_size : packet->total;
	// Leave packets with inconsistent lengths to the kernel. For example, the UDP checksum
	// covers only the datagram, which may be shorter than the IP packet.
	if (is_consistent && headers <= packet->total && packet->total <= skb->len - start)
		return 1;
	packet->has_flow = 1;
	return 0;
}

// Identifies the flow of a first fragment or a packet with options. Such a packet always takes the
// slow path, but we need its flow to keep later packets from overtaking it.
static __always_inline int find_ports(struct __sk_buff *skb, __u32 offset, struct packet *packet)
{
	packet->has_flow = !bpf_skb_load_bytes(skb, offset, &packet->flow.ports, sizeof(packet->flow.ports));
	return 0;
}

// Where the IP header starts. A WireGuard device has no Ethernet header.
static __always_inline __u32 network_offset(enum link_kind kind)
{
	return kind == WIREGUARD_LINK ? 0 : ETH_HLEN;
}

// A missing Ethernet header is read as zeros.
static __always_inline int load_headers(struct __sk_buff *skb, __u32 start, __u32 network, struct packet *packet)
{
	if (!start) {
		((__u64 *)&packet->frame)[0] = ((__u64 *)&packet->frame)[1] = 0;
		if (skb->len >= network + sizeof(union transport))
			return !bpf_skb_load_bytes(skb, 0, &packet->frame.headers, network + sizeof(union transport));
		return !bpf_skb_load_bytes(skb, 0, &packet->frame.headers, network + sizeof(struct udphdr));
	}
	if (skb->len >= start + network + sizeof(union transport))
		return !bpf_skb_load_bytes(skb, start - ETH_HLEN, packet->frame.ethernet, ETH_HLEN + network + sizeof(union transport));
	return !bpf_skb_load_bytes(skb, start - ETH_HLEN, packet->frame.ethernet, ETH_HLEN + network + sizeof(struct udphdr));
}

// Parses the IP packet at offset `start`. Returns 0 unless it is a TCP or UDP packet that can be
// forwarded without further inspection.
static __always_inline int parse(struct __sk_buff *skb, __u32 start, __be16 ether_type, struct packet *packet)
{
	struct flow *flow = &packet->flow;
	packet->has_flow = 0;
	if (skb->vlan_present)
		return 0;
	if (ether_type == bpf_htons(ETH_P_IP)) {
		struct iphdr *ip = &packet->frame.headers.v4.ip;
		if (!load_headers(skb, start, sizeof(*ip), packet))
			return 0;
		if (ip->version != 4 || ip->frag_off & bpf_htons(FRAGMENT_OFFSET))
			return 0;
		packet->dscp = ip->tos >> 2;
		packet->ecn = ip->tos & 3;
		packet->hop_limit = ip->ttl;
		flow->source[0] = flow->destination[0] = 0;
		flow->source[1] = (__u64)ip->saddr << 32;
		flow->destination[1] = (__u64)ip->daddr << 32;
		flow->protocol = ip->protocol;
		flow->is_ipv4 = 1;
		if (ip->ihl != 5 || ip->frag_off & bpf_htons(MORE_FRAGMENTS))
			return find_ports(skb, start + ip->ihl * 4, packet);
		return parse_transport(skb, start, sizeof(*ip), bpf_ntohs(ip->tot_len), &packet->frame.headers.v4.transport, packet);
	}
	struct ipv6hdr *ip = &packet->frame.headers.v6.ip;
	if (ether_type != bpf_htons(ETH_P_IPV6) || !load_headers(skb, start, sizeof(*ip), packet))
		return 0;
	if (ip->version != 6)
		return 0;
	packet->dscp = ip->priority << 2 | ip->flow_lbl[0] >> 6;
	packet->ecn = ip->flow_lbl[0] >> 4 & 3;
	packet->hop_limit = ip->hop_limit;
	__builtin_memcpy(flow, (__u64 *)&ip->saddr, offsetof(struct flow, ports));
	flow->protocol = ip->nexthdr;
	flow->is_ipv4 = 0;
	if (ip->nexthdr == IPPROTO_HOPOPTS || ip->nexthdr == IPPROTO_ROUTING || ip->nexthdr == IPPROTO_FRAGMENT || ip->nexthdr == IPPROTO_DSTOPTS) {
		// This also works for a fragment header, which has a zero in place of the length.
		// In any fragment but the first, the bytes read are not really ports.
		struct ipv6_opt_hdr *extension = (void *)&packet->frame.headers.v6.transport;
		flow->protocol = extension->nexthdr;
		return find_ports(skb, start + sizeof(*ip) + 8 * (1 + extension->hdrlen), packet);
	}
	return parse_transport(skb, start, sizeof(*ip), sizeof(*ip) + bpf_ntohs(ip->payload_len), &packet->frame.headers.v6.transport, packet);
}

// Whether `parse` accepted the packet. `parse` sets `has_flow` only if it rejects a packet but can
// still identify the flow. So the result is meaningless for a packet whose flow is unknown.
static __always_inline int is_ordinary(struct packet *packet)
{
	return !packet->has_flow;
}

static __always_inline __u32 network_length(__u32 is_ipv4)
{
	return is_ipv4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
}

static __always_inline __u64 mac_at(const void *bytes)
{
	const __u16 *halves = bytes;
	return halves[0] | (__u64)halves[1] << 16 | (__u64)halves[2] << 32;
}

static __always_inline __u32 hash_of(struct flow *flow)
{
	__u64 sum = 0;
#pragma unroll
	for (int i = 0; i < FLOW_WORDS; i++) {
		// Fibonacci hashing.
		sum = (sum ^ ((__u64 *)flow)[i]) * 0x9e3779b97f4a7c15ULL;
		sum ^= sum >> 32;
		FINISH(sum);
	}
	return sum;
}

static __always_inline int is_same_flow(struct flow *one, struct flow *other)
{
	__u64 difference = 0;
#pragma unroll
	for (int i = 0; i < FLOW_WORDS; i++) {
		difference |= ((__u64 *)one)[i] ^ ((__u64 *)other)[i];
		FINISH(difference);
	}
	return !difference;
}

static __always_inline void reverse(struct flow *to, struct flow *from)
{
#pragma unroll
	for (int i = 0; i < 2; i++) {
		to->source[i] = from->destination[i];
		to->destination[i] = from->source[i];
	}
	to->ports = from->ports << 16 | from->ports >> 16;
	to->protocol = from->protocol;
	to->is_ipv4 = from->is_ipv4;
}

// Given a packet's flow after NAT (`leaving`), looks up the flow table entry for the replies.
// Stores that entry's key in `scratch->key`.
static __always_inline struct way *way_of_replies(struct scratch *scratch, struct flow *leaving)
{
	reverse(&scratch->key, leaving);
	return bpf_map_lookup_elem(&ways, &scratch->key);
}

// The Internet checksum (RFC 1071) is computed as a sum of words, which is folded at the end.
static __always_inline __u64 sum_of(const void *words, int bytes)
{
	__u64 sum = 0;
#pragma unroll
	for (int i = 0; i < LONGEST_SUM / 4; i++) {
		sum += i < bytes / 4 ? ((const __u32 *)words)[i] : 0;
		FINISH(sum);
	}
	return sum;
}

static __always_inline __u16 folded(__u64 sum)
{
	sum = (sum & 0xffffffff) + (sum >> 32);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return sum + (sum >> 16);
}

static __always_inline __u16 negated(__u64 sum)
{
	return ~folded(sum);
}

// Rewrites the ports and updates the TCP or UDP checksum. `difference` is the amount that NAT adds
// to the sum of the addresses.
static __always_inline int translate_transport(struct __sk_buff *skb, struct flow *old, struct flow *new, __u32 difference)
{
	__u32 start = ETH_HLEN + network_length(old->is_ipv4);
	__u32 check = start + (old->protocol == IPPROTO_TCP ? TCP_CHECKSUM : offsetof(struct udphdr, check));
	// In UDP, a checksum of zero means "no checksum".
	__u64 flags = old->protocol == IPPROTO_TCP ? 0 : BPF_F_MARK_MANGLED_0;
	return bpf_l4_csum_replace(skb, check, 0, difference, flags | BPF_F_PSEUDO_HDR) ||
	       bpf_l4_csum_replace(skb, check, old->ports, new->ports, flags | sizeof(old->ports)) ||
	       bpf_skb_store_bytes(skb, start, &new->ports, sizeof(new->ports), 0);
}

// Makes the changes that routing and NAT would make, both in the packet and in
// `packet->frame.headers`. Fails only if the kernel has no memory to copy the headers.
static __always_inline int rewrite(struct __sk_buff *skb, struct packet *packet, struct flow *new, __u8 is_routed)
{
	struct flow *old = &packet->flow;
	__u64 difference = 0;
	if (!is_same_flow(old, new)) {
		difference = folded(sum_of(new, offsetof(struct flow, ports)) + negated(sum_of(old, offsetof(struct flow, ports))));
		if (translate_transport(skb, old, new, difference))
			return -1;
	} else if (!is_routed) {
		return 0;
	}
	if (old->is_ipv4) {
		struct iphdr *ip = &packet->frame.headers.v4.ip;
		// Incremental update (RFC 1624, equation 3). The sum over the whole header stays
		// the same.
		ip->check = negated((__u16)~ip->check + difference + (__u16)~(is_routed * bpf_htons(0x0100)));
		ip->ttl -= is_routed;
		ip->saddr = new->source[1] >> 32;
		ip->daddr = new->destination[1] >> 32;
		return bpf_skb_store_bytes(skb, ETH_HLEN, ip, sizeof(*ip), 0);
	}
	struct ipv6hdr *ip = &packet->frame.headers.v6.ip;
	ip->hop_limit -= is_routed;
	__builtin_memcpy((__u64 *)&ip->saddr, new, offsetof(struct flow, ports));
	return bpf_skb_store_bytes(skb, ETH_HLEN, ip, sizeof(*ip), BPF_F_RECOMPUTE_CSUM);
}
