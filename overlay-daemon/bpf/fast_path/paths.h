// SPDX-License-Identifier: Apache-2.0
// Records what the slow path did with a watched packet, either in a cached path or in a report to
// the daemon.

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

static __always_inline void report_busy(struct __sk_buff *skb, struct scratch *scratch, enum reason reason, enum link_kind to)
{
	struct report *report = &scratch->report;
	report->flow = scratch->last.flow;
	report->from = scratch->last.arrival.link;
	report->to = skb->ifindex;
	report->is_from_pod = scratch->last.arrival.is_from_pod;
	report->is_to_pod = to == POD_LINK;
	report->reason = reason;
	report->is_bridged = !hops_of(scratch) && is_same_flow(&scratch->last.flow, &scratch->packet.flow);
	bpf_ringbuf_output(&reports, report, sizeof(*report), 0);
}
