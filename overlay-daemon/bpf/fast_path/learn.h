// SPDX-License-Identifier: Apache-2.0
// Handles packets that leave after the slow path: reports busy flows, tracks TCP state and caches
// paths.

// Conntrack extends a UDP flow's timeout when it sees a packet after the first two seconds
// (`stream_ts` in net/netfilter/nf_conntrack_proto_udp.c). Until then, paths get the short
// lifetime, so that conntrack does not miss that packet. UDP flows with NAT always get the short
// lifetime, because a service proxy deletes the conntrack entry when the endpoint is removed.
#define YOUTH (2 * SECOND)
#define SHORT_LIFETIME (SECOND / 16)
// Must match the constant in overlay-daemon/src/fast_path/correction.rs.
#define MAX_RETRANSMISSIONS 3

// Whether the receiver will ignore this RST. It only accepts a RST with the sequence number that it
// expects next (RFC 5961, section 3.2).
static __always_inline int is_stray(struct packet *reset, struct way *way, struct way *opposite)
{
	if (!way->sent || !opposite->acknowledged || way->ends || opposite->ends)
		return 0;
	return reset->sequence - opposite->acknowledged > way->sent - opposite->acknowledged;
}

// Records the TCP events that conntrack cannot detect once it has missed packets. Returns whether
// the daemon must be told at once.
static __always_inline int observe(struct packet *packet, struct way *way, struct way *opposite)
{
	way->slow_packets++;
	if (packet->unusual_flags & RST && is_stray(packet, way, opposite)) {
		way->has_stray_reset = 1;
		return 1;
	}
	if (!packet->unusual_flags)
		note_progress(packet, way);
	opposite->retransmissions = 0;
	if (packet->data) {
		if (packet->sequence != way->sequence)
			way->retransmissions = 0;
		else if (way->retransmissions < 255)
			way->retransmissions++;
		way->sequence = packet->sequence;
	}
	__u8 new_ends = packet->unusual_flags & (FIN | SYN | RST) & ~way->ends;
	way->ends |= new_ends;
	// Expire both paths so that conntrack sees the packets that follow. Otherwise its entry
	// would stay in LAST_ACK, or keep the short timeout that it sets for a zero window.
	if (way->ends || packet->has_zero_window)
		way->learned = way->expires = opposite->learned = opposite->expires = 0;
	return new_ends & RST || (way->is_dormant && (new_ends || way->retransmissions >= MAX_RETRANSMISSIONS));
}

// Whether this path carries unencrypted packets that the barriers (see fast_path.c) should block.
// Such a path can appear while the barriers are missing, or if a delayed packet has the same ticket
// as a forged one. `needs_encryption` refers to a flow's source address, so we check the
// destination through `opposite`, the entry for the replies.
static __always_inline int evades_encryption(struct last_packet *last, struct way *way, struct way *opposite, enum link_kind to)
{
	return (last->is_unencrypted && way->needs_encryption) || (to == PLAIN_LINK && opposite->needs_encryption);
}

static __always_inline __u8 hops_of(struct scratch *scratch)
{
	return scratch->last.arrival.hop_limit - scratch->packet.hop_limit;
}

// Whether `forward` may repeat what the slow path did with this packet.
static __always_inline int is_repeatable(struct scratch *scratch, struct way *way, struct way *opposite, enum link_kind to)
{
	struct last_packet *last = &scratch->last;
	return !evades_encryption(last, way, opposite, to) && hops_of(scratch) <= 1 && scratch->packet.dscp == last->arrival.dscp;
}

// Returns the greatest packet length that is known to fit the path, given that `packet` has just
// taken it. The result is capped at `way->length_limit`.
static __always_inline __u32 proven_length(struct packet *packet, struct way *way)
{
	__u32 longest = packet->length > MIN_PATH_MTU ? packet->length : MIN_PATH_MTU;
	return way->length_limit && longest > way->length_limit ? way->length_limit : longest;
}

// Stores the packet's output link, mark, priority and Ethernet header in `way`. Returns 0 if the
// header cannot be read.
static __always_inline int record_departure(struct __sk_buff *skb, struct scratch *scratch, struct way *way, enum link_kind to)
{
	way->is_routed = hops_of(scratch);
	way->link = skb->ifindex;
	way->mark = skb->mark;
	way->priority = skb->priority;
	way->is_to_pod = to == POD_LINK;
	// A redirect to a WireGuard device removes the Ethernet header, whatever it contains.
	return to == WIREGUARD_LINK || !bpf_skb_load_bytes(skb, 0, way->ethernet, ETH_HLEN);
}

static __always_inline void report_busy(struct __sk_buff *skb, struct scratch *scratch, enum link_kind to)
{
	struct report *report = &scratch->report;
	report->flow = scratch->last.flow;
	report->from = scratch->last.arrival.link;
	report->to = skb->ifindex;
	report->is_from_pod = scratch->last.arrival.is_from_pod;
	report->is_to_pod = to == POD_LINK;
	report->reason = IS_BUSY;
	report->is_bridged = !hops_of(scratch) && is_same_flow(&scratch->last.flow, &scratch->packet.flow);
	bpf_ringbuf_output(&reports, report, sizeof(*report), 0);
}

static __always_inline void record(struct __sk_buff *skb, struct scratch *scratch, struct way *way, struct way *opposite, enum link_kind to)
{
	__u8 is_to_pod = to == POD_LINK;
	struct packet *packet = &scratch->packet;
	struct last_packet *last = &scratch->last;
	if (packet->unusual_flags || packet->has_zero_window || way->ends || opposite->ends)
		return;
	// Check this before writing to the entry, because another CPU can renew the path at any
	// time.
	if (!is_repeatable(scratch, way, opposite, to))
		return;
	way->expires = 0;
	way->arrival = last->arrival;
	// A bridge floods a frame to all ports if the FDB entry has expired, so only accept the
	// link on which the destination pod's own packets arrive.
	int is_flooded = is_to_pod && opposite->arrival.link != skb->ifindex;
	// A packet that was delayed or moved to another CPU can have the same ticket as a forged
	// one. The replies' output link shows which link really belongs to the pod.
	int is_forged = last->arrival.is_from_pod && opposite->link && opposite->link != last->arrival.link;
	if (is_flooded || is_forged) {
		// Otherwise, recording a reply would renew this path too.
		way->learned = 0;
		return;
	}
	__u64 now = bpf_ktime_get_coarse_ns();
	__u32 longest = proven_length(packet, way);
	// If a longer packet was recorded on this link less than a second ago, keep its length and
	// timestamp.
	if (way->link != skb->ifindex || longest >= way->longest || now - way->learned >= LIFETIME) {
		way->longest = longest;
		way->learned = now;
	}
	if (!record_departure(skb, scratch, way, to)) {
		way->learned = 0;
		return;
	}
	if (packet->flow.protocol == IPPROTO_TCP) {
		// Switch both directions to the fast path together. That way, the last packet that
		// conntrack sees is not a retransmission, which would leave its entry with a short
		// timeout.
		__u64 older = way->learned < opposite->learned ? way->learned : opposite->learned;
		way->expires = opposite->expires = older ? older + LIFETIME : 0;
		return;
	}
	if (!way->first_learned)
		way->first_learned = now;
	int is_short = now - way->first_learned < YOUTH || !is_same_flow(&last->flow, &packet->flow);
	way->expires = is_short ? now + SHORT_LIFETIME : way->learned + LIFETIME;
}

static __always_inline void learn(struct __sk_buff *skb, struct scratch *scratch, __u32 ticket, enum link_kind to)
{
	__u8 is_to_pod = to == POD_LINK;
	struct packet *packet = &scratch->packet;
	struct last_packet *last = &scratch->last;
	int is_last = last->ticket == ticket && (is_to_pod || last->arrival.is_from_pod);
	if (!parse(skb, network_offset(to), skb->protocol, packet))
		return;
	if (is_last && last->is_busy)
		report_busy(skb, scratch, to);
	// The table is keyed by flows before NAT, but this packet has already been translated. So
	// look up the entry for the replies first, and use that entry to find the packet's own.
	struct way *opposite = way_of_replies(scratch, &packet->flow);
	if (!opposite)
		return;
	struct way *way = way_of_replies(scratch, &opposite->leaving);
	if (!way)
		return;
	if (observe(packet, way, opposite)) {
		scratch->report.flow = scratch->key;
		scratch->report.reason = HAS_CHANGED;
		if (!bpf_ringbuf_output(&reports, &scratch->report, sizeof(scratch->report), 0))
			way->is_dormant = 0;
	} else if (way->is_permitted && is_last && is_same_flow(&scratch->key, &last->flow)) {
		record(skb, scratch, way, opposite, to);
	}
}
