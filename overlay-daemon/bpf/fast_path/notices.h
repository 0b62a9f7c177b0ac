// SPDX-License-Identifier: Apache-2.0
// Brings a young connection's conntrack entry from SYN_SENT to the state that it would have if
// conntrack had seen all packets.
//
// A notice is a TCP segment that we craft to stand in for those that conntrack missed. It arrives
// on the bridge, passes conntrack, and is dropped by the rule in
// overlay-daemon/src/overlay/firewall/notices.rs, which recognises its source MAC address of zero.
// Should that rule be missing, its broadcast destination keeps the kernel from forwarding or
// delivering it.
//
// A notice is written over a clone of another packet. If that packet's checksum is left to the
// network card, the checksum field has to lie within the notice, or the IP stack drops it
// (`pskb_trim_rcsum_slow` in net/core/skbuff.c). The field does lie there in a packet of the same
// connection that `parse` accepts, and in any packet that `fit_for_notices` accepts.

// The window scale option with the largest shift (RFC 7323, section 2.2), after a NOP. Conntrack
// only reads it in the SYN-ACK, and ignores it unless the client has offered scaling.
#define LARGEST_WINDOW_SCALE 0x0103030e
#define NOTICE_HOP_LIMIT 64
// `LOOPBACK_IFINDEX` in include/net/flow.h.
#define LOOPBACK 1

// Trims or extends a packet to the length of the longest notice, and returns whether that worked.
// The kernel refuses if it would cut off the checksum field. We reject packets with a VLAN tag,
// because the notices would inherit the tag and never reach conntrack.
static __always_inline int fit_for_notices(struct __sk_buff *skb, enum link_kind from)
{
	return !skb->vlan_present && !bpf_skb_change_tail(skb, network_offset(from) + sizeof(union notice), 0);
}

// `length` includes any padding.
static __always_inline void fill_segment(struct segment *segment, __u32 length, struct flow *flow, __u8 flags, __u32 sequence, __u32 acknowledgement)
{
	segment->transport.ports = flow->ports;
	segment->transport.sequence = bpf_htonl(sequence);
	segment->transport.acknowledgement = bpf_htonl(acknowledgement);
	segment->transport.length = length / 4 << 4;
	segment->transport.flags = flags | ACK;
	segment->transport.window = 0xffff;
	segment->check = 0;
	segment->option = bpf_htonl(LARGEST_WINDOW_SCALE);
	__u64 pseudo_header = sum_of(flow, offsetof(struct flow, ports)) + bpf_htons(IPPROTO_TCP + length);
	segment->check = negated(pseudo_header + sum_of(segment, sizeof(*segment)));
}

// Overwrites the packet from its IP header on with a segment of `flow`. Returns 0 on success.
static __always_inline int write_notice(struct __sk_buff *skb, struct scratch *scratch, struct flow *flow, __u8 flags, __u32 sequence,
					__u32 acknowledgement)
{
	union notice *notice = &scratch->notice;
	*(__u64 *)notice = 0;
	if (flow->is_ipv4) {
		struct iphdr *ip = &notice->v4.ip;
		__u32 length = sizeof(notice->v4);
		if (skb->len < ETH_HLEN + length)
			length -= sizeof(notice->v4.padding);
		__builtin_memset(notice->v4.padding, 0, sizeof(notice->v4.padding));
		ip->version = 4;
		ip->ihl = sizeof(*ip) / 4;
		ip->tot_len = bpf_htons(length);
		ip->ttl = NOTICE_HOP_LIMIT;
		ip->protocol = IPPROTO_TCP;
		ip->check = 0;
		ip->saddr = flow->source[1] >> 32;
		ip->daddr = flow->destination[1] >> 32;
		ip->check = negated(sum_of(ip, sizeof(*ip)));
		fill_segment(&notice->v4.segment, length - sizeof(*ip), flow, flags, sequence, acknowledgement);
		int error = bpf_skb_store_bytes(skb, ETH_HLEN, notice, length, BPF_F_RECOMPUTE_CSUM);
		END_OF_BRANCH("IPv4");
		return error;
	}
	struct ipv6hdr *ip = &notice->v6.ip;
	ip->version = 6;
	ip->payload_len = bpf_htons(sizeof(struct segment));
	ip->nexthdr = IPPROTO_TCP;
	ip->hop_limit = NOTICE_HOP_LIMIT;
	__builtin_memcpy((__u64 *)&ip->saddr, flow, offsetof(struct flow, ports));
	fill_segment(&notice->v6.segment, sizeof(struct segment), flow, flags, sequence, acknowledgement);
	return bpf_skb_store_bytes(skb, ETH_HLEN, notice, sizeof(notice->v6), BPF_F_RECOMPUTE_CSUM);
}

// Gives the packet the length and the Ethernet header of a notice. The IP stack trims what follows
// the segment. Returns 0 on success.
static __always_inline int prepare_notices(struct __sk_buff *skb, struct scratch *scratch, struct flow *flow)
{
	__u32 length = ETH_HLEN + network_length(flow->is_ipv4) + sizeof(struct segment);
	if (skb->len < length && bpf_skb_change_tail(skb, length, 0))
		return -1;
	__u64 *ethernet = (__u64 *)&scratch->notice;
	ethernet[0] = 0xffffffffffffULL;
	ethernet[1] = (__u64)(flow->is_ipv4 ? bpf_htons(ETH_P_IP) : bpf_htons(ETH_P_IPV6)) << 32;
	skb->mark = 0;
	change_bits(skb, OWN_BITS, 0);
	return bpf_skb_store_bytes(skb, 0, ethernet, ETH_HLEN, 0);
}

static __always_inline int send_notice_on(struct __sk_buff *skb, __u32 link)
{
	return bpf_clone_redirect(skb, link, BPF_F_INGRESS);
}

static __always_inline int send_notice(struct __sk_buff *skb)
{
	return send_notice_on(skb, youth.bridge);
}

// Sends a notice that stands in for the server's SYN-ACK. It claims that the server's data starts
// at `start`, because conntrack rejects an acknowledgement of data that it has not seen. Returns 0
// on success.
static __always_inline int notify_answer(struct __sk_buff *skb, struct scratch *scratch, struct slot *client, struct slot *server, __u32 start)
{
	return write_notice(skb, scratch, &server->arriving, SYN, start - 1, client->first) || send_notice(skb);
}

// Sends a notice with the highest sequence and acknowledgement numbers of `slot`'s side. `fin` is
// FIN or 0. Returns 0 on success.
static __always_inline int notify_progress(struct __sk_buff *skb, struct scratch *scratch, struct slot *slot, __u8 fin)
{
	return write_notice(skb, scratch, &slot->arriving, fin, slot->way.sent - fin, slot->way.acknowledged) || send_notice(skb);
}

// Establishes an open connection's entry with notices on the loopback interface, which reverse-path
// checks exempt (`rpfilter_is_loopback` in net/ipv4/netfilter/ipt_rpfilter.c). They cover for the
// notices on the bridge if a rule has been added that the daemon has not seen yet. They carry no
// FIN, because conntrack would count it twice. The daemon does not examine the rules for this
// interface, so they may be lost as well.
static __always_inline void notify_by_loopback(struct __sk_buff *skb, struct scratch *scratch, struct slot *client, struct slot *server)
{
	if (write_notice(skb, scratch, &server->arriving, SYN, client->way.acknowledged - 1, client->first) || send_notice_on(skb, LOOPBACK))
		return;
	if (!client->has_spoken)
		return;
	if (write_notice(skb, scratch, &client->arriving, 0, client->way.sent, client->way.acknowledged) || send_notice_on(skb, LOOPBACK))
		return;
	if (!write_notice(skb, scratch, &server->arriving, 0, server->way.sent, server->way.acknowledged))
		send_notice_on(skb, LOOPBACK);
}
