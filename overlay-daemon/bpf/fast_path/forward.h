// SPDX-License-Identifier: Apache-2.0
// Sends an arriving packet along a cached path, or tags it so that `learn` can cache its path.

// Raises `*highest` to `number`, allowing for wraparound (RFC 9293, section 3.4). 0 means unset.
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

static __always_inline __u64 ethernet_word(struct packet *packet, int position)
{
	return ((__u64 *)&packet->frame)[position];
}

// Tags the packet with a ticket, which makes it a *watched* packet, and saves its flow and arrival
// details in `scratch->last`. `learn` skips all other packets.
static __always_inline void watch(struct __sk_buff *skb, struct scratch *scratch, int is_busy, enum link_kind from)
{
	struct last_packet *last = &scratch->last;
	last->flow = scratch->packet.flow;
	last->arrival.link = skb->ifindex;
	last->arrival.mark = skb->mark;
	last->arrival.priority = skb->priority;
	last->arrival.dscp = scratch->packet.dscp;
	last->arrival.hop_limit = scratch->packet.hop_limit;
	last->arrival.is_from_pod = from == POD_LINK;
	last->arrival.ethernet[0] = ethernet_word(&scratch->packet, 0);
	last->arrival.ethernet[1] = ethernet_word(&scratch->packet, 1);
	last->is_unencrypted = from == PLAIN_LINK;
	last->is_busy = is_busy;
	last->ticket = issue_ticket(skb, scratch);
}

// Whether the IPv4 header checksum is wrong. The bridge or the IP stack would drop such a packet.
static __always_inline int has_damaged_header(struct packet *packet)
{
	return packet->flow.is_ipv4 && negated(sum_of(&packet->frame.headers.v4.ip, sizeof(struct iphdr)));
}

// Whether the packet, which arrived on `link`, may take the cached path. The caller must check the
// packet's TCP flags.
static __always_inline int is_like_recorded(struct __sk_buff *skb, struct scratch *scratch, struct way *way, __u32 link)
{
	struct packet *packet = &scratch->packet;
	struct arrival *arrival = &way->arrival;
	// A GSO packet from a VXLAN device keeps its outer header's transport offset until the IP
	// stack has processed it. No helper can correct the offset, and recent kernels drop such a
	// packet on transmission (`qdisc_pkt_len_segs_init` in net/core/dev.c).
	if (way->is_from_device && skb->gso_size)
		return 0;
	return scratch->now < way->expires && packet->length <= way->longest && link == arrival->link &&
	       packet->dscp == arrival->dscp && packet->hop_limit == arrival->hop_limit && skb->mark == arrival->mark &&
	       skb->priority == arrival->priority && ethernet_word(packet, 0) == arrival->ethernet[0] &&
	       ethernet_word(packet, 1) == arrival->ethernet[1] && !has_damaged_header(packet);
}

// Adds room for the Ethernet header that a decrypted packet lacks. Returns 0 if out of memory.
static __always_inline int make_frame(struct __sk_buff *skb, enum link_kind from)
{
	return from != WIREGUARD_LINK || !bpf_skb_change_head(skb, ETH_HLEN, 0);
}

// The slow path detaches a packet from its socket (`skb_orphan` in `ip_rcv_core`), so that packets
// queued in a traffic shaper don't fill the socket's send buffer. No BPF helper can do that. So if
// the host has a shaper, we send a clone instead, because a clone has no socket.
static __always_inline int transmit(struct __sk_buff *skb, struct way *way, __u32 link)
{
	if (!way->must_leave_socket)
		return bpf_redirect(link, 0);
	bpf_clone_redirect(skb, link, 0);
	return TC_ACT_STOLEN;
}

static __always_inline int forward(struct __sk_buff *skb, struct scratch *scratch, struct way *way, __u8 is_from_pod)
{
	struct packet *packet = &scratch->packet;
	if (rewrite(skb, packet, &way->leaving, way->is_routed))
		return TC_ACT_SHOT;
	way->fast_packets++;
	if (packet->flow.protocol == IPPROTO_TCP)
		note_progress(packet, way);
	skb->mark = way->mark;
	skb->priority = way->priority;
	if (is_from_pod && may_skip_device(way->link) && scratch->now < permit.until && packet->is_plain && !way->mark) {
		int uplink = skip_device(skb, scratch, way->link, way->ethernet);
		if (uplink)
			return uplink < 0 ? TC_ACT_SHOT : transmit(skb, way, uplink);
	}
	if (bpf_skb_store_bytes(skb, 0, way->ethernet, ETH_HLEN, 0))
		return TC_ACT_SHOT;
	return transmit(skb, way, way->link);
}
