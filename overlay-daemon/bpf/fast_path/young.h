// SPDX-License-Identifier: Apache-2.0
// Forwards the packets of a TCP connection from its SYN-ACK on, while the connection is *young*.
//
// The SYN takes the slow path, so the host's rules accept or refuse each connection, and conntrack
// sets up its NAT. Later packets follow the cached paths in the templates (templates.h). Conntrack
// misses those packets, so it would treat the next packet that it sees as invalid. We therefore
// hand the connection over to conntrack (hand_over.h) when the connection ends, when it is older
// than TCP_YOUTH, or when one of its packets does not match the template.
//
// A connection is *untracked* if conntrack would not see it even on the slow path. For such a
// connection, we forward the SYN too.

// The number of bytes that each side may send while the connection is young. Conntrack accepts the
// notices (notices.h) only if their sequence numbers lie within one unscaled TCP window.
#define YOUNG_BYTES 60000
// Returned for a packet that is not part of a young connection. Differs from all TC_ACT_* verdicts.
#define NOT_YOUNG -2
// The values of `unusual_flags` for a SYN and a SYN-ACK.
#define PURE_SYN (SYN | ACK)
#define SYN_ACK SYN

static __always_inline int may_be_young(struct packet *packet)
{
	return FORWARDS_YOUNG && packet->flow.protocol == IPPROTO_TCP;
}

static __always_inline int is_opening(struct packet *packet)
{
	return FORWARDS_YOUNG && packet->unusual_flags == PURE_SYN && !packet->data;
}

static __always_inline int admit_answer(struct packet *packet, struct slot *server, struct slot *client)
{
	if (client->state != OPENING || packet->data || packet->acknowledgement != client->first)
		return 0;
	server->first = server->way.sent = client->way.acknowledged = packet->sequence + 1;
	return move(client, OPENING, OPEN);
}

// Records a segment's sequence numbers and its FIN or RST. Returns 0 if the segment must not be
// forwarded, for example because it acknowledges data that the other side has not sent.
static __always_inline int note_segment(struct packet *packet, struct slot *slot, struct slot *opposite)
{
	struct way *way = &slot->way;
	if (packet->unusual_flags & RST) {
		if (packet->unusual_flags != RST || packet->sequence != way->sent)
			return 0;
		way->ends |= RST;
		return 1;
	}
	__u8 fin = packet->unusual_flags & FIN;
	__u32 start = packet->sequence - slot->first;
	if (packet->unusual_flags & ~FIN || packet->has_zero_window || start > YOUNG_BYTES || start + packet->data > YOUNG_BYTES)
		return 0;
	if (packet->acknowledgement - opposite->first > opposite->way.sent - opposite->first || (slot->is_server && !opposite->has_spoken))
		return 0;
	advance(&way->sent, packet->sequence + packet->data + fin);
	advance(&way->acknowledged, packet->acknowledgement);
	way->ends |= fin;
	slot->has_spoken = 1;
	return 1;
}

// Whether the packet, arriving on `link`, may be forwarded.
static __always_inline int admit(struct __sk_buff *skb, struct scratch *scratch, struct slot *slot, struct slot *opposite, __u32 link)
{
	OPAQUE(scratch);
	OPAQUE(skb);
	struct packet *packet = &scratch->packet;
	if (slot->state == VACANT || !is_linked(scratch, opposite) || slot->generation != youth.generation)
		return 0;
	if (!is_like_recorded(skb, scratch, &slot->way, link))
		return 0;
	if (packet->unusual_flags == PURE_SYN)
		return slot->is_untracked && slot->state == OPENING && !packet->data && packet->sequence + 1 == slot->first;
	if (packet->unusual_flags == SYN_ACK)
		return slot->is_server && admit_answer(packet, slot, opposite);
	// The connection's state is kept in the client's slot, which can be `slot` or `opposite`.
	if ((slot->state != OPEN && opposite->state != OPEN) || !note_segment(packet, slot, opposite))
		return 0;
	// Check the state again with `move`, which is a memory barrier. If another CPU is starting
	// a handover, then either that CPU sees the new sequence numbers, or we see the new state
	// and don't forward the packet.
	return move(slot->is_server ? opposite : slot, OPEN, OPEN);
}

// Frees the slots of a connection that has ended. A tracked connection is handed over first.
static __always_inline void end_young(struct __sk_buff *skb, struct scratch *scratch, struct slot *client, struct slot *server)
{
	if (!client->is_untracked)
		start_handover(skb, scratch, client, server->opposite);
	else if (move(client, OPEN, TAKEN))
		vacate(client, server, 0);
}

static __always_inline int forward_young(struct __sk_buff *skb, struct scratch *scratch, struct slot *slot, struct slot *opposite, enum link_kind from)
{
	scratch->opposite = slot->opposite;
	if (from == POD_LINK)
		start_due_sweep(skb, scratch, 0);
	if (has_ended(&slot->way, &opposite->way)) {
		end_young(skb, scratch, slot->is_server ? opposite : slot, slot->is_server ? slot : opposite);
		// The notices are processed on the server's CPU, possibly before the server's
		// socket has entered TIME_WAIT. If a local client received the last ACK first, it
		// could reuse its port during that time, and the server's socket would drop the new
		// SYN. So queue the ACK behind the notices.
		if (from == POD_LINK && slot->is_server && slot->way.is_to_pod && !slot->is_untracked && !scratch->packet.unusual_flags)
			return circle(skb);
	}
	OPAQUE(slot);
	OPAQUE(scratch);
	OPAQUE(skb);
	if (!make_frame(skb, from))
		return TC_ACT_SHOT;
	int verdict = forward(skb, scratch, &slot->way, from == POD_LINK);
	OPAQUE(slot);
	OPAQUE(scratch);
	OPAQUE(skb);
	// Another CPU may have given the slot to a new connection meanwhile.
	if (slot->opposite != scratch->opposite)
		return TC_ACT_SHOT;
	if (verdict != TC_ACT_REDIRECT || !slot->enters_pod)
		return verdict;
	// Crossing a veth pair resets these fields. `bpf_redirect_peer` skips the crossing, so
	// reset them here.
	skb->mark = skb->priority = 0;
	if (from == POD_LINK)
		bpf_skb_change_type(skb, PACKET_HOST);
	return bpf_redirect_peer(slot->way.link, 0);
}

// Handles a packet whose flow is still recorded in a vacant slot. This means that the packet's
// connection has been handed over, or never became young.
static __always_inline int follow_up(struct __sk_buff *skb, struct scratch *scratch, struct slot *slot, enum link_kind from)
{
	struct packet *packet = &scratch->packet;
	// Notices for the previous connection with these ports may still be queued. Delay the SYN,
	// or those notices would close the new connection's conntrack entry.
	if (packet->unusual_flags == PURE_SYN)
		return scratch->now < slot->deadline ? circle(skb) : NOT_YOUNG;
	int is_established = !packet->unusual_flags || (packet->unusual_flags == SYN_ACK && slot->is_server);
	if (!slot->teaches || !is_ordinary(packet) || !is_established)
		return NOT_YOUNG;
	slot->teaches = 0;
	watch(skb, scratch, slot->is_server ? TEACH_SERVER : TEACH_CLIENT, from);
	return TC_ACT_UNSPEC;
}

// Handles an arriving TCP packet. `scratch->hash` must be set.
static __always_inline int replay_young(struct __sk_buff *skb, struct scratch *scratch, enum link_kind from)
{
	struct packet *packet = &scratch->packet;
	struct slot *slot = slot_at(scratch, scratch->hash);
	if (!slot || !is_same_flow(&slot->arriving, &packet->flow))
		return NOT_YOUNG;
	if (slot->state != VACANT) {
		struct slot *opposite = slot_at(scratch, slot->opposite);
		if (!opposite)
			return NOT_YOUNG;
		if (is_ordinary(packet) && admit(skb, scratch, slot, opposite, skb->ifindex))
			return forward_young(skb, scratch, slot, opposite, from);
		OPAQUE(slot);
		OPAQUE(opposite);
		OPAQUE(scratch);
		OPAQUE(skb);
		// The packet is longer than the template allows. Watch it on the slow path: if it
		// gets through, the template's limit rises for the pair's next connections.
		if (is_ordinary(packet) && packet->length > slot->way.longest)
			slot->teaches = 1;
		if (!leave(skb, scratch, slot, opposite))
			return circle(skb);
	}
	return follow_up(skb, scratch, slot, from);
}
