// SPDX-License-Identifier: Apache-2.0 Looks at packets that leave after the slow path: reports busy
// flows, observes TCP, and caches paths.

// Connection tracking extends the timeout of a UDP flow at the first packet after two seconds
// (`stream_ts` in net/netfilter/nf_conntrack_proto_udp.c). Until then it sees packets at shorter
// intervals, so that it does not miss that one. With NAT it always does: a proxy deletes the entry
// when the endpoint is removed.
#define YOUTH (2 * SECOND)
#define SHORT_LIFETIME (SECOND / 16)
// As in overlay-daemon/src/fast_path/correction.rs.
#define MAX_RETRANSMISSIONS 3

// Sequence numbers wrap around (RFC 9293, section 3.4).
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

// The receiver accepts a RST only with the sequence number that it expects next (RFC 5961, section
// 3.2).
static __always_inline int is_stray(struct packet *reset, struct way *way, struct way *opposite)
{
	if (!way->sent || !opposite->acknowledged || way->ends || opposite->ends)
		return 0;
	return reset->sequence - opposite->acknowledged > way->sent - opposite->acknowledged;
}

// Notes what connection tracking cannot conclude from a packet after it has missed others. Returns
// whether the daemon must know at once.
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
	// Connection tracking must see all further packets: it would not leave the state LAST_ACK,
	// or keep the short timeout for a zero window.
	if (way->ends || packet->has_zero_window)
		way->learned = way->expires = opposite->learned = opposite->expires = 0;
	return new_ends & RST || (way->is_dormant && (new_ends || way->retransmissions >= MAX_RETRANSMISSIONS));
}

// Whether the path is one that the barriers for unencrypted packets forbid. It can appear while they
// are missing, or if a delayed packet has the ticket of a forged one. The source of the replies is
// the destination after NAT.
static __always_inline int evades_encryption(struct last_packet *last, struct way *way, struct way *opposite, enum link_kind to)
{
	return (last->is_unencrypted && way->needs_encryption) || (to == PLAIN_LINK && opposite->needs_encryption);
}

static __always_inline void record(struct __sk_buff *skb, struct scratch *scratch, struct way *way, struct way *opposite, enum link_kind to)
{
	__u8 is_to_pod = to == POD_LINK;
	struct packet *packet = &scratch->packet;
	struct last_packet *last = &scratch->last;
	if (packet->unusual_flags || packet->has_zero_window || way->ends || opposite->ends)
		return;
	// This precedes all writes, because another CPU can renew the path at any time.
	if (evades_encryption(last, way, opposite, to))
		return;
	// The packet has been changed in a way that `replay` does not repeat.
	__u8 hops = last->arrival.hop_limit - packet->hop_limit;
	if (hops > 1 || packet->dscp != last->arrival.dscp)
		return;
	way->expires = 0;
	way->arrival = last->arrival;
	// A bridge copies a frame to all ports if the FDB entry has expired, so the link must be
	// that on which the pod's packets arrive.
	int is_flooded = is_to_pod && opposite->arrival.link != skb->ifindex;
	// A packet that was delayed or has changed its CPU can have the ticket of a forged one. The
	// replies show which link is the pod's.
	int is_forged = last->arrival.is_from_pod && opposite->link && opposite->link != last->arrival.link;
	if (is_flooded || is_forged) {
		// Otherwise a record of the replies would renew this path.
		way->learned = 0;
		return;
	}
	way->is_routed = hops;
	// A redirect to a WireGuard device removes the Ethernet header, whatever it contains.
	if (to != WIREGUARD_LINK && bpf_skb_load_bytes(skb, 0, way->ethernet, ETH_HLEN))
		return;
	__u64 now = bpf_ktime_get_coarse_ns();
	__u32 longest = packet->length > MIN_PATH_MTU ? packet->length : MIN_PATH_MTU;
	// A longer packet that was recorded less than a second ago keeps its length and time.
	if (way->link != skb->ifindex || longest >= way->longest || now - way->learned >= LIFETIME) {
		way->longest = longest;
		way->learned = now;
	}
	way->link = skb->ifindex;
	way->mark = skb->mark;
	way->priority = skb->priority;
	way->is_to_pod = is_to_pod;
	if (packet->flow.protocol == IPPROTO_TCP) {
		// Both directions change to the fast path together. The last packet that connection
		// tracking saw is then no repetition, for which it would keep a short timeout.
		__u64 older = way->learned < opposite->learned ? way->learned : opposite->learned;
		way->expires = opposite->expires = older ? older + LIFETIME : 0;
		return;
	}
	if (!way->first_learned)
		way->first_learned = now;
	int is_short = now - way->first_learned < YOUTH || !is_same_flow(&last->flow, &packet->flow);
	way->expires = is_short ? now + SHORT_LIFETIME : way->learned + LIFETIME;
}

static __always_inline void report_busy(struct __sk_buff *skb, struct scratch *scratch, __u8 is_to_pod)
{
	struct report *report = &scratch->report;
	report->flow = scratch->last.flow;
	report->from = scratch->last.arrival.link;
	report->to = skb->ifindex;
	report->is_from_pod = scratch->last.arrival.is_from_pod;
	report->is_to_pod = is_to_pod;
	report->reason = IS_BUSY;
	bpf_ringbuf_output(&reports, report, sizeof(*report), 0);
}

static __always_inline void learn(struct __sk_buff *skb, struct scratch *scratch, __u32 ticket, enum link_kind to)
{
	__u8 is_to_pod = to == POD_LINK;
	struct packet *packet = &scratch->packet;
	struct last_packet *last = &scratch->last;
	int is_last = last->ticket == ticket && (is_to_pod || last->arrival.is_from_pod);
	if (is_last && last->is_busy)
		report_busy(skb, scratch, is_to_pod);
	if (!parse(skb, network_offset(to), skb->protocol, packet))
		return;
	// Only the entry of the replies can be found by the flow after NAT.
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
