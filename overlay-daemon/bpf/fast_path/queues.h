// SPDX-License-Identifier: Apache-2.0
// Tags a packet with a ticket, a number by which the program on a later link recognises it, and
// uses the tickets to keep each flow's packets in order.
//
// Packets reach a VXLAN device's ingress hook through the CPU's backlog queue. A packet that we
// decapsulate enters the backlog at once, whereas a packet that the device decapsulates enters it
// only after the rest of its batch. (With GRO, the device would have its own queue, so the daemon
// disables the shortcut.) To avoid reordering, we decapsulate a packet only if no earlier packet of
// its flow is still on its way through the device, and forward it straight from the uplink only if
// none is in the backlog either. A queue counts as empty once the last packet to enter it has left.
// If that packet is lost, the next one to enter takes over its role.

#define ALL_FLOWS (~0ULL)

// Written in assembly because the compiler would otherwise keep a pointer to the field, which the
// verifier forbids.
static __always_inline void change_bits(struct __sk_buff *skb, __u32 cleared, __u32 set)
{
	__u64 bits;
	asm volatile("%0 = *(u32 *)(%1 + %2)" : "=r"(bits) : "r"(skb), "i"(offsetof(struct __sk_buff, tc_index)));
	asm volatile("*(u32 *)(%0 + %1) = %2" ::"r"(skb), "i"(offsetof(struct __sk_buff, tc_index)), "r"((bits & (__u16)~cleared) | set) : "memory");
}

static __always_inline __u64 flow_bit(struct scratch *scratch)
{
	return 1ULL << (scratch->hash >> 26);
}

static __always_inline __u32 issue_ticket(struct __sk_buff *skb, struct scratch *scratch)
{
	scratch->ticket = scratch->ticket < TICKET ? scratch->ticket + TICKET_STEP : TICKET_STEP;
	change_bits(skb, TICKET, scratch->ticket);
	return scratch->ticket;
}

static __always_inline void enter(struct __sk_buff *skb, struct scratch *scratch, struct queue *queue, __u64 flows)
{
	queue->flows |= flows;
	queue->last_ticket = skb->tc_index & TICKET ?: issue_ticket(skb, scratch);
}

static __always_inline void leave(struct queue *queue, __u32 ticket)
{
	if (queue->last_ticket == ticket)
		queue->flows = 0;
}

// Returns the packet's `OWN_BITS`, and clears them.
static __always_inline __u32 leave_queue(struct __sk_buff *skb, struct scratch *scratch)
{
	__u32 bits = skb->tc_index & OWN_BITS;
	if (!bits)
		return 0;
	change_bits(skb, OWN_BITS, 0);
	leave(&scratch->backlog, bits & TICKET);
	leave(&scratch->device, bits & TICKET);
	return bits;
}
