// SPDX-License-Identifier: Apache-2.0
// Forwards the packets of a TCP connection from its SYN-ACK on, while the connection is *young*.
//
// The SYN takes the slow path, so the host's rules decide on each connection, and conntrack chooses
// its NAT. The later packets follow the templates of the connection's pair (templates.h).
// Conntrack misses them, and would find the next one invalid. So when the connection ends, grows
// old, or has a packet that the template does not cover, it is first handed over (hand_over.h).
//
// A connection that conntrack would not see anyway is forwarded from its SYN on.

// The data that each side may send. Conntrack accepts the notices only within one unscaled window.
#define YOUNG_BYTES 60000
// A verdict that no tc program has.
#define NOT_YOUNG -2
// The values of `unusual_flags` for a SYN and a SYN-ACK.
#define PURE_SYN (SYN | ACK)
#define SYN_ACK SYN

static __always_inline int may_be_young(struct packet *packet)
{
	return forwards_young && packet->flow.protocol == IPPROTO_TCP;
}

static __always_inline int is_opening(struct packet *packet)
{
	return forwards_young && packet->unusual_flags == PURE_SYN && !packet->data;
}

static __always_inline int admit_answer(struct packet *packet, struct slot *server, struct slot *client)
{
	if (client->state != OPENING || packet->data || packet->acknowledgement != client->first)
		return 0;
	server->first = server->way.sent = client->way.acknowledged = packet->sequence + 1;
	return move(client, OPENING, OPEN);
}

// Notes a segment's numbers, unless they lie outside what the two sides can have sent.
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
	// The server's slot is TAKEN throughout.
	if ((slot->state != OPEN && opposite->state != OPEN) || !note_segment(packet, slot, opposite))
		return 0;
	// The second look at the state comes after the barrier. So a handover on another CPU either
	// sees the new numbers, or keeps this packet from being forwarded.
	return move(slot->is_server ? opposite : slot, OPEN, OPEN);
}

// Frees the slots of a connection that has ended.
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
	if (has_ended(&slot->way, &opposite->way))
		end_young(skb, scratch, slot->is_server ? opposite : slot, slot->is_server ? slot : opposite);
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
	// Do what the veth pair would.
	skb->mark = skb->priority = 0;
	if (from == POD_LINK)
		bpf_skb_change_type(skb, PACKET_HOST);
	return bpf_redirect_peer(slot->way.link, 0);
}

// Handles a packet whose connection is not young, but has had this slot.
static __always_inline int follow_up(struct __sk_buff *skb, struct scratch *scratch, struct slot *slot, enum link_kind from)
{
	struct packet *packet = &scratch->packet;
	// The notices of the previous connection with these ports would close this one's entry.
	if (packet->unusual_flags == PURE_SYN)
		return scratch->now < slot->deadline ? circle(skb) : NOT_YOUNG;
	int is_established = !packet->unusual_flags || (packet->unusual_flags == SYN_ACK && slot->is_server);
	if (!slot->teaches || !is_ordinary(packet) || !is_established)
		return NOT_YOUNG;
	slot->teaches = 0;
	watch(skb, scratch, slot->is_server ? TEACH_SERVER : TEACH_CLIENT, from);
	return TC_ACT_UNSPEC;
}

// Handles an arriving TCP packet. Needs `scratch->hash`.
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
		// If this packet passes, the pair's next connections can have packets of its length.
		if (is_ordinary(packet) && packet->length > slot->way.longest)
			slot->teaches = 1;
		if (!leave(skb, scratch, slot, opposite))
			return circle(skb);
	}
	return follow_up(skb, scratch, slot, from);
}
