// SPDX-License-Identifier: Apache-2.0
// Handles arriving packets, and forwards them directly if they have a cached path.

// A flow is busy once BUSY of its packets take the slow path within BUSY_WINDOW. Offloading a
// connection costs the daemon about as much as the fast path would have saved on that many packets
// and their replies. At this packet rate, the savings also pay for the daemon's periodic checks.
#define BUSY 128
#define BUSY_WINDOW (8 * SECOND)
// The corresponding threshold for the shortcut and for the path past the bridge: packets per second
// on one CPU, across all flows.
#define NODE_BUSY 256

// Counts a slow path packet. Returns true if its flow is busy and should be reported.
static __always_inline int count(struct scratch *scratch, int will_report)
{
	return !scratch->packet.unusual_flags && exceeds(scratch, BUSY, BUSY_WINDOW, will_report ? SECOND : 0);
}

static __always_inline void ask_for_permit(struct scratch *scratch)
{
	if (add_packet(&scratch->load, scratch->now, SECOND) != NODE_BUSY)
		return;
	scratch->report.reason = NODE_IS_BUSY;
	bpf_ringbuf_output(&reports, &scratch->report, sizeof(scratch->report), 0);
}

static __always_inline int leave_to_device(struct __sk_buff *skb, struct scratch *scratch, __u64 flows)
{
	enter(skb, scratch, &scratch->device, flows);
	return TC_ACT_UNSPEC;
}

// Whether the backlog queue may still hold an earlier, already decapsulated packet of this flow.
static __always_inline int is_in_backlog(struct scratch *scratch)
{
	return (scratch->backlog.flows & flow_bit(scratch)) != 0;
}

// Handles a VXLAN packet that arrives on the uplink. Unless we forward it here, `replay` sees the
// inner packet again on the VXLAN device.
static __always_inline int replay_tunnelled(struct __sk_buff *skb, struct scratch *scratch)
{
	struct packet *packet = &scratch->packet;
	if (scratch->now >= permit.until)
		return leave_to_device(skb, scratch, ALL_FLOWS);
	// The inner flow is unknown: this could be the last fragment of a packet from any flow.
	if (!parse_inner(skb, scratch) && !packet->has_flow)
		return leave_to_device(skb, scratch, ALL_FLOWS);
	scratch->hash = hash_of(&packet->flow);
	if (!is_ordinary(packet))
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
	scratch->device_index = peer->device;
	scratch->is_known = 0;
	if (is_in_backlog(scratch)) {
		scratch->is_known = scratch->now < lease.pairs_until;
	} else {
		int verdict = forward_open_to_pod(skb, scratch, scratch->device_index, PLAIN_LINK);
		if (verdict != NOT_OPEN)
			return verdict;
		scratch->is_known = scratch->is_held;
	}
	OPAQUE(scratch);
	OPAQUE(skb);
	packet = &scratch->packet;
	struct way *way = find_way(&packet->flow);
	if (way) {
		if (!is_in_backlog(scratch) && !packet->unusual_flags && is_like_recorded(skb, scratch, way, scratch->device_index))
			return forward(skb, scratch, way, 0);
		scratch->is_known = 1;
	}
	if (bpf_skb_store_bytes(skb, 0, packet->frame.ethernet, ETH_HLEN, 0))
		return TC_ACT_SHOT;
	// The program on the VXLAN device only needs to see the packets that may belong to open pairs
	// or to flows in the flow table, and those of busy flows, in order to report them. Tag all
	// other packets as done.
	if (!scratch->is_known && !count(scratch, 0))
		change_bits(skb, 0, IS_DONE);
	enter(skb, scratch, &scratch->backlog, flow_bit(scratch));
	return bpf_redirect(scratch->device_index, BPF_F_INGRESS);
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

// Forwards a packet along its flow's cached path. Without one, it returns TC_ACT_UNSPEC.
static __always_inline int replay_flow(struct __sk_buff *skb, struct scratch *scratch, enum link_kind from)
{
	OPAQUE(scratch);
	OPAQUE(skb);
	struct packet *packet = &scratch->packet;
	struct way *way = find_way(&packet->flow);
	if (way) {
		if (is_ordinary(packet) && !packet->unusual_flags && is_like_recorded(skb, scratch, way, skb->ifindex) && make_frame(skb, from))
			return forward(skb, scratch, way, from == POD_LINK);
		hold_back(skb, way);
		if (is_ordinary(packet))
			watch(skb, scratch, !way->is_permitted && count(scratch, 1), from);
	} else if (is_ordinary(packet) && count(scratch, 1)) {
		watch(skb, scratch, 1, from);
	}
	return TC_ACT_UNSPEC;
}

static __always_inline int replay_from_pod(struct __sk_buff *skb, struct scratch *scratch)
{
	int verdict;
	if (scratch->now < lease.pairs_until && is_honest(skb, scratch)) {
		verdict = forward_open_from_pod(skb, scratch);
		if (verdict != NOT_OPEN)
			return verdict;
	}
	OPAQUE(scratch);
	scratch->hash = hash_of(&scratch->packet.flow);
	verdict = replay_flow(skb, scratch, POD_LINK);
	return verdict != TC_ACT_UNSPEC ? verdict : pass_bridge(skb, scratch);
}

static __always_inline int replay_from_peer(struct __sk_buff *skb, struct scratch *scratch, enum link_kind from)
{
	scratch->hash = hash_of(&scratch->packet.flow);
	int verdict = forward_open_to_pod(skb, scratch, skb->ifindex, from);
	if (verdict == NOT_OPEN)
		verdict = replay_flow(skb, scratch, from);
	if (verdict == TC_ACT_UNSPEC && scratch->is_held)
		enter(skb, scratch, &scratch->host, flow_bit(scratch));
	return verdict;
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
	if (!parse(skb, network_offset(from), skb->protocol, packet) && !packet->has_flow)
		return TC_ACT_UNSPEC;
	OPAQUE(scratch);
	OPAQUE(skb);
	packet = &scratch->packet;
	int has_encryption = from == WIREGUARD_LINK || wireguard_ports;
	if (has_encryption && !is_from_pod && is_for_overlay_device(packet))
		return TC_ACT_UNSPEC;
	scratch->now = bpf_ktime_get_coarse_ns();
	if (is_from_pod || (!has_encryption && is_vxlan(packet)))
		ask_for_permit(scratch);
	if (!has_encryption && !is_from_pod) {
		if (is_vxlan(packet))
			return is_ordinary(packet) ? replay_tunnelled(skb, scratch) : leave_to_device(skb, scratch, ALL_FLOWS);
		if (bits & IS_ON_TRIAL)
			accept_peer(skb, scratch);
	}
	return is_from_pod ? replay_from_pod(skb, scratch) : replay_from_peer(skb, scratch, from);
}
