// SPDX-License-Identifier: Apache-2.0
// Looks at packets that arrive, and forwards those with a recorded way.

// The packets of one direction within a second from which the gain exceeds the daemon's work.
#define BUSY 16
#define TURNS 4

// True for one packet of a busy flow in each second.
static __always_inline int count(struct scratch *scratch, __u32 busy)
{
	__u64 sum = 0;
#pragma unroll
	for (int i = 0; i < FLOW_WORDS; i++) {
		// Fibonacci hashing.
		sum = (sum ^ ((__u64 *)&scratch->packet.flow)[i]) * 0x9e3779b97f4a7c15ULL;
		sum ^= sum >> 32;
	}
	__u32 hash = sum;
	scratch->position = hash % RATES;
	struct rate *rate = bpf_map_lookup_elem(&rates, &scratch->position);
	if (!rate)
		return 0;
	__u64 now = bpf_ktime_get_coarse_ns();
	if (rate->hash != hash || now - rate->since >= SECOND) {
		rate->since = now;
		rate->hash = hash;
		rate->packets = 0;
	}
	return ++rate->packets == busy;
}

// Makes `learn` look at the packet. Those of short connections get no ticket.
static __always_inline void issue_ticket(struct __sk_buff *skb, struct scratch *scratch, enum purpose purpose, __u8 is_from_pod)
{
	struct last_packet *last = &scratch->last;
	last->flow = scratch->packet.flow;
	last->arrival.link = skb->ifindex;
	last->arrival.mark = skb->mark;
	last->arrival.priority = skb->priority;
	last->arrival.dscp = scratch->packet.dscp;
	last->arrival.hop_limit = scratch->packet.hop_limit;
	last->arrival.is_from_pod = is_from_pod;
	last->purpose = purpose;
	last->hash = skb->hash;
	last->ticket = last->ticket < TICKET ? last->ticket + TICKET_STEP : TICKET_STEP;
	skb->tc_index |= last->ticket;
}

// Without the queues of the VXLAN device and of the pod's link, a packet would overtake those that are still in them. They count as
// empty when the pod has answered each of the last packets before the next one came. Bursts therefore stay in the queues.
static __always_inline void take_turn(struct scratch *scratch, struct way *way)
{
	if (!way->missing_turns)
		return;
	struct way *opposite = way_of_replies(scratch, &way->leaving);
	if (!opposite)
		return;
	__u64 answers = opposite->fast_packets + opposite->slow_packets;
	way->missing_turns = answers == way->answers ? TURNS : way->missing_turns - 1;
	way->answers = answers;
}

// Whether the packets of the way can be decapsulated at the uplink, where they then take their turns.
static __always_inline int has_inbound_tunnel(struct way *way)
{
	return way->may_skip_device && way->is_to_pod && way->tunnel.link;
}

static __always_inline int is_like_recorded(struct packet *packet, struct way *way)
{
	return !packet->unusual_flags && packet->length <= way->longest && packet->dscp == way->arrival.dscp &&
	       packet->hop_limit == way->arrival.hop_limit && bpf_ktime_get_coarse_ns() < way->expires;
}

// The slow path takes a packet from its socket (`skb_orphan` in `ip_rcv_core`), so a shaper's queue does not fill the send buffer. No helper
// does that, but a clone has no socket.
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
	struct tunnel *tunnel = &way->tunnel;
	if (rewrite(skb, packet, way))
		return TC_ACT_SHOT;
	way->fast_packets++;
	if (packet->flow.protocol == IPPROTO_TCP)
		note_progress(packet, way);
	if (is_from_pod && way->may_skip_device && packet->is_plain) {
		if (tunnel->hash != skb->hash) {
			tunnel->longest = tunnel->longest_watched = 0;
			tunnel->hash = skb->hash;
		}
		if (packet->length <= tunnel->longest) {
			int outcome = encapsulate(skb, scratch, tunnel);
			if (outcome < 0)
				return TC_ACT_SHOT;
			if (outcome) {
				skb->mark = tunnel->mark;
				skb->priority = tunnel->priority;
				return transmit(skb, way, tunnel->link);
			}
		} else if (packet->length > tunnel->longest_watched) {
			__u32 always_fits = MIN_PATH_MTU - sizeof(struct iphdr) - ENVELOPE;
			tunnel->longest_watched = packet->length > always_fits ? packet->length : always_fits;
			issue_ticket(skb, scratch, TO_RECORD_TUNNEL, is_from_pod);
		}
	}
	if (bpf_skb_store_bytes(skb, 0, way->ethernet, ETH_HLEN, 0))
		return TC_ACT_SHOT;
	if (way->may_skip_port && !way->missing_turns) {
		// What the veth pair would do.
		skb->mark = skb->priority = 0;
		if (is_from_pod)
			bpf_skb_change_type(skb, PACKET_HOST);
		return bpf_redirect_peer(way->link, 0);
	}
	skb->mark = way->mark;
	skb->priority = way->priority;
	return transmit(skb, way, way->link);
}

// A packet that is left to the VXLAN device meets `replay` again there.
static __always_inline int replay_tunnelled(struct __sk_buff *skb, struct scratch *scratch)
{
	int is_ordinary = parse_inner(skb, scratch);
	if (!is_ordinary && !scratch->packet.has_flow)
		return TC_ACT_UNSPEC;
	struct way *way = bpf_map_lookup_elem(&ways, &scratch->packet.flow);
	if (!way || !has_inbound_tunnel(way))
		return TC_ACT_UNSPEC;
	if (is_ordinary && may_decapsulate(skb, scratch, &way->tunnel) && is_like_recorded(&scratch->packet, way)) {
		take_turn(scratch, way);
		if (way->missing_turns)
			return TC_ACT_UNSPEC;
		if (decapsulate(skb, scratch))
			return forward(skb, scratch, way, 0);
	}
	way->missing_turns = TURNS;
	return TC_ACT_UNSPEC;
}

// A slow packet waits for the rest of its batch (`__netif_receive_skb_list_core` in net/core/dev.c), which must not overtake it.
// `learn` renews the way when the last one has left. A packet on another link may be forged.
static __always_inline void hold_back(struct __sk_buff *skb, struct way *way)
{
	if (skb->ifindex == way->arrival.link)
		way->expires = 0;
	way->missing_turns = TURNS;
}

static __always_inline int replay(struct __sk_buff *skb, __u8 is_from_pod)
{
	struct scratch *scratch = own_scratch();
	skb->tc_index &= ~TICKET;
	// An uplink also receives frames for other hosts. Those of pods are for the bridge or another pod.
	if (!scratch || (!is_from_pod && skb->pkt_type != PACKET_HOST))
		return TC_ACT_UNSPEC;
	struct packet *packet = &scratch->packet;
	packet->has_flow = 0;
	if (!parse(skb, ETH_HLEN, skb->protocol, packet)) {
		struct way *way = packet->has_flow ? bpf_map_lookup_elem(&ways, &packet->flow) : 0;
		if (way)
			hold_back(skb, way);
		return TC_ACT_UNSPEC;
	}
	if (!is_from_pod && is_vxlan(packet))
		return replay_tunnelled(skb, scratch);
	struct way *way = bpf_map_lookup_elem(&ways, &packet->flow);
	if (way) {
		if (skb->ifindex == way->arrival.link && skb->mark == way->arrival.mark && skb->priority == way->arrival.priority &&
		    is_like_recorded(packet, way)) {
			if (way->may_skip_port && !has_inbound_tunnel(way))
				take_turn(scratch, way);
			return forward(skb, scratch, way, is_from_pod);
		}
		hold_back(skb, way);
	}
	if ((!way || !way->is_permitted) && !packet->unusual_flags && count(scratch, way ? BUSY << way->doublings : BUSY))
		issue_ticket(skb, scratch, TO_REPORT, is_from_pod);
	else if (way)
		issue_ticket(skb, scratch, TO_OBSERVE, is_from_pod);
	return TC_ACT_UNSPEC;
}
