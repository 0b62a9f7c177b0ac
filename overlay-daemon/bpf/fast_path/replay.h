// SPDX-License-Identifier: Apache-2.0
// Handles arriving packets, and forwards them directly if they have a cached path.

// A flow is busy once BUSY of its packets take the slow path within BUSY_WINDOW. Offloading a
// connection costs the daemon about as much as the fast path would have saved on that many packets
// and their replies. At this packet rate, the savings also pay for the daemon's periodic checks.
#define BUSY 128
#define BUSY_WINDOW (8 * SECOND)
// The corresponding threshold for the shortcut: packets per second on one CPU, across all flows.
#define NODE_BUSY 256

// Counts a packet, and returns the count for the current window.
static __always_inline __u32 add_packet(struct rate *rate, __u64 now, __u64 window)
{
	if (now - rate->since >= window) {
		rate->since = now;
		rate->packets = 0;
	}
	return ++rate->packets;
}

// Counts a slow path packet. Returns true if its flow is busy and should be reported.
static __always_inline int count(struct scratch *scratch, int will_report)
{
	if (scratch->packet.unusual_flags)
		return 0;
	scratch->position = scratch->hash % RATES;
	struct rate *rate = bpf_map_lookup_elem(&rates, &scratch->position);
	if (!rate)
		return 0;
	if (rate->hash != scratch->hash) {
		if (scratch->now < rate->reserved_until)
			return 0;
		rate->hash = scratch->hash;
		rate->since = scratch->now;
		rate->packets = 0;
	}
	rate->reserved_until = scratch->now + BUSY_WINDOW / BUSY;
	if (add_packet(rate, scratch->now, BUSY_WINDOW) < BUSY || scratch->now < rate->next_report)
		return 0;
	if (will_report) {
		rate->since = scratch->now;
		rate->packets = 0;
		rate->reserved_until = 0;
		rate->next_report = scratch->now + SECOND;
	}
	return 1;
}

static __always_inline void ask_for_permit(struct scratch *scratch)
{
	if (add_packet(&scratch->load, scratch->now, SECOND) != NODE_BUSY)
		return;
	scratch->report.reason = NODE_IS_BUSY;
	bpf_ringbuf_output(&reports, &scratch->report, sizeof(scratch->report), 0);
}

static __always_inline __u64 ethernet_word(struct packet *packet, int position)
{
	return ((__u64 *)&packet->frame)[position];
}

// Marks the packet for `learn`. Packets of short connections are never marked, so `learn` skips
// them.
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
	last->is_busy = is_busy;
	last->is_unencrypted = from == PLAIN_LINK;
	last->ticket = issue_ticket(skb, scratch);
}

// Whether the IPv4 header checksum is wrong. The bridge or the IP stack would drop such a packet.
static __always_inline int has_damaged_header(struct packet *packet)
{
	return packet->flow.is_ipv4 && negated(sum_of(&packet->frame.headers.v4.ip, sizeof(struct iphdr)));
}

// Whether the packet, arriving on `link`, may take the cached path.
static __always_inline int is_like_recorded(struct __sk_buff *skb, struct scratch *scratch, struct way *way, __u32 link)
{
	struct packet *packet = &scratch->packet;
	struct arrival *arrival = &way->arrival;
	// A GSO packet from a VXLAN device keeps its outer header's transport offset until the IP
	// stack has processed it. No helper can correct the offset, and recent kernels drop such a
	// packet on transmission (`qdisc_pkt_len_segs_init` in net/core/dev.c).
	if (way->is_from_device && skb->gso_size)
		return 0;
	return scratch->now < way->expires && !packet->unusual_flags && packet->length <= way->longest && link == arrival->link &&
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
// queued in a shaper don't fill the send buffer. No helper does that, so where it matters we send a
// clone, which has no socket.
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
	if (rewrite(skb, packet, way))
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

static __always_inline int leave_to_device(struct __sk_buff *skb, struct scratch *scratch, __u64 flows)
{
	enter(skb, scratch, &scratch->device, flows);
	return TC_ACT_UNSPEC;
}

// Handles a VXLAN packet that arrives on the uplink. Unless we forward it here, `replay` sees the
// inner packet again on the VXLAN device.
static __always_inline int replay_tunnelled(struct __sk_buff *skb, struct scratch *scratch)
{
	struct packet *packet = &scratch->packet;
	if (scratch->now >= permit.until)
		return leave_to_device(skb, scratch, ALL_FLOWS);
	int is_ordinary = parse_inner(skb, scratch);
	// The inner flow is unknown: this could be the last fragment of a packet from any flow.
	if (!is_ordinary && !packet->has_flow)
		return leave_to_device(skb, scratch, ALL_FLOWS);
	scratch->hash = hash_of(&packet->flow);
	if (!is_ordinary)
		goto device;
	struct peer *peer = find_peer(scratch, packet->frame.ethernet + ETH_ALEN);
	if (!peer || !may_skip_device(peer->device) || !may_decapsulate(skb, scratch, peer))
		goto device;
	if (scratch->now >= peer->accepted_until) {
		change_bits(skb, 0, IS_ON_TRIAL);
		goto device;
	}
	if (scratch->device.flows & flow_bit(scratch) || !decapsulate(skb, scratch))
		goto device;
	struct way *way = bpf_map_lookup_elem(&ways, &packet->flow);
	if (way && !(scratch->backlog.flows & flow_bit(scratch)) && is_like_recorded(skb, scratch, way, peer->device))
		return forward(skb, scratch, way, 0);
	if (bpf_skb_store_bytes(skb, 0, packet->frame.ethernet, ETH_HLEN, 0))
		return TC_ACT_SHOT;
	// The program on the VXLAN device only needs to look at flows that are in the flow table or
	// busy. It is also the one that reports a busy flow.
	if (!way && !count(scratch, 0))
		change_bits(skb, 0, IS_DONE);
	enter(skb, scratch, &scratch->backlog, flow_bit(scratch));
	return bpf_redirect(peer->device, BPF_F_INGRESS);
device:
	return leave_to_device(skb, scratch, flow_bit(scratch));
}

// Expires the path so that later packets cannot overtake this one: on the slow path, it waits for
// the rest of its batch (`__netif_receive_skb_list_core` in net/core/dev.c). `learn` renews the
// path once the last slow packet has left. Packets from any other link are ignored, since they may
// be forged.
static __always_inline void hold_back(struct __sk_buff *skb, struct way *way)
{
	if (skb->ifindex == way->arrival.link)
		way->expires = 0;
}

// Whether this is an outer VXLAN or WireGuard packet. With encryption, we ignore these and handle
// their contents on the device that unwraps them. Relayed outer packets arrive on a WireGuard
// device.
static __always_inline int is_for_overlay_device(struct packet *packet)
{
	__u16 position = bpf_ntohs(packet->flow.ports >> 16) - wireguard_port;
	return is_vxlan(packet) || (packet->flow.protocol == IPPROTO_UDP && position < wireguard_ports);
}

static __always_inline int replay(struct __sk_buff *skb, enum link_kind from)
{
	__u8 is_from_pod = from == POD_LINK;
	struct scratch *scratch = own_scratch();
	if (!scratch)
		return TC_ACT_UNSPEC;
	// These bits are only set on packets that arrive on a VXLAN device.
	__u32 bits = leave_queue(skb, scratch);
	// An uplink also receives frames for other hosts. Frames from pods are exempt from this
	// check, because they are addressed to the bridge or to another pod.
	if (!is_from_pod && (bits & IS_DONE || skb->pkt_type != PACKET_HOST))
		return TC_ACT_UNSPEC;
	struct packet *packet = &scratch->packet;
	int is_ordinary = parse(skb, network_offset(from), skb->protocol, packet);
	if (!is_ordinary && !packet->has_flow)
		return TC_ACT_UNSPEC;
	int has_encryption = from == WIREGUARD_LINK || wireguard_ports;
	if (has_encryption && !is_from_pod && is_for_overlay_device(packet))
		return TC_ACT_UNSPEC;
	scratch->now = bpf_ktime_get_coarse_ns();
	if (!has_encryption) {
		if (is_from_pod || is_vxlan(packet))
			ask_for_permit(scratch);
		if (!is_from_pod && is_vxlan(packet))
			return is_ordinary ? replay_tunnelled(skb, scratch) : leave_to_device(skb, scratch, ALL_FLOWS);
		if (!is_from_pod && bits & IS_ON_TRIAL)
			accept_peer(skb, scratch);
	}
	struct way *way = bpf_map_lookup_elem(&ways, &packet->flow);
	int is_admitted = 0;
	if (way) {
		if (is_ordinary && is_like_recorded(skb, scratch, way, skb->ifindex) && make_frame(skb, from))
			return forward(skb, scratch, way, is_from_pod);
		hold_back(skb, way);
		is_admitted = way->is_permitted;
	}
	scratch->hash = hash_of(&packet->flow);
	int is_busy = is_ordinary && !is_admitted && count(scratch, 1);
	if (is_ordinary && (is_busy || way))
		watch(skb, scratch, is_busy, from);
	return TC_ACT_UNSPEC;
}
