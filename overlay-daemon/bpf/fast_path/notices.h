// SPDX-License-Identifier: Apache-2.0
// Brings a young connection's conntrack entry from SYN_SENT to the state that it would have if
// conntrack had seen all packets.
//
// A *notice* is a TCP segment that we craft to stand in for the segments that conntrack missed. We
// inject it on the bridge's ingress. After it has passed conntrack, the rule in
// overlay-daemon/src/overlay/firewall/notices.rs recognises it by its all-zero source MAC address
// and drops it. If that rule is missing, the kernel still neither forwards nor delivers the notice,
// because its destination MAC address is broadcast.
//
// We build a notice by overwriting a clone of another packet. If that packet uses checksum offload,
// the offset of its checksum field must lie within the notice, or the IP stack drops the notice
// (`pskb_trim_rcsum_slow` in net/core/skbuff.c). Two kinds of packets meet this condition: packets
// of the same connection if `parse` accepts them, and any packet if `fit_for_notices` accepts it.

// A NOP, followed by the window scale option with the largest shift (RFC 7323, section 2.2). Every
// notice carries the option, but conntrack reads it only in the SYN-ACK, and only if the client has
// offered window scaling.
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

// Fills in a notice's TCP header. `length` is the header's length, including any padding.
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

// Overwrites the packet, starting at its IP header, with a TCP segment of `flow`. Returns 0 on
// success.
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

// Extends the packet if it is too short for a notice, and writes a notice's Ethernet header. A
// longer packet needs no trimming, because the IP stack removes the excess. Returns 0 on success.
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

// Sends a notice that stands in for the server's SYN-ACK. The notice claims that the server's data
// starts at the sequence number `start`. Callers use this to skip the data that conntrack missed,
// because conntrack rejects an ACK for data that it has not seen. Returns 0 on success.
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

// Sends extra notices on the loopback interface to establish the conntrack entry of an open
// connection. They are a fallback in case a new rule, which the daemon has not seen yet, drops the
// notices on the bridge. We use the loopback interface because it is exempt from reverse-path
// checks (`rpfilter_is_loopback` in net/ipv4/netfilter/ipt_rpfilter.c). The extra notices carry no
// FIN, because conntrack would count the FIN twice. They can be dropped too, since the daemon
// tolerates rules that drop packets on this interface.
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
