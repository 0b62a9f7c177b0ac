// SPDX-License-Identifier: Apache-2.0
// Hands young connections over to conntrack. This works without the daemon, because the code is
// part of the stubs, which stay attached to their links if the daemon is killed.
//
// Each step is triggered by a *command*. A command is a clone of an arbitrary packet, queued on the
// ingress of that packet's link, with IS_INTERNAL in `tc_index` and a task in its mark. The stub
// may overwrite the clone's contents. Commands and notices (notices.h) go through the same per-CPU
// backlog queue, so they stay in order.
//
// Until the handover is complete, the connection's packets *circle*: we keep requeuing them, and
// count each packet's rounds in its TICKET bits.
//
// A *sweep* is a chain of commands that scans all slots (young_maps.h) for connections to hand
// over.

// A command's mark consists of this top byte, a byte for the task, and the index of a client's
// slot. The top byte distinguishes commands from other packets: another program's filter may set
// the same bits in `tc_index`, but is unlikely to set this mark too.
#define COMMAND_MARK 0xed000000

// overlay-daemon/src/fast_path/young/sweeper.rs mirrors the values of SWEEP_OLD and SWEEP_ALL.
enum task {
	// Send the notices.
	NOTIFY = 1,
	// Conntrack has processed the notices, so free the slots.
	RELEASE,
	// Sweep the slots, starting at the index in the command. SWEEP_OLD hands over the
	// connections that are older than TCP_YOUTH, and SWEEP_ALL hands over every connection.
	SWEEP_OLD,
	SWEEP_ALL,
};

#define COMMAND(task, position) (COMMAND_MARK | (task) << 16 | (position))
// How long a connection stays young.
#define TCP_YOUTH (SECOND / 4)
// How long notices may take to reach conntrack before they count as lost. Must exceed two ticks of
// the coarse clock.
#define NOTICE_TIME (SECOND / 40)
// How long a slot stays reserved after its handover. If a new firewall rule has dropped the
// notices, the daemon needs the slot to find the connection and repair its conntrack entry
// (overlay-daemon/src/fast_path/young/rescue.rs). On a busy node, the daemon checks the rules every
// second.
#define RESCUE_TIME (SECOND * 3 / 2)
// Normally, a sweep is started by a packet of a young connection, or by the daemon. Once a sweep is
// overdue by this much, any packet may start it.
#define SWEEP_PATIENCE (3 * SECOND)
// The maximum number of slots that one sweep command examines. The loop over them is unrolled: a
// real loop is too complex for the verifier of Linux 6.12, which also follows mispredicted
// branches.
#define SWEEP_STEP 16

static __always_inline int is_internal(struct __sk_buff *skb)
{
	return (skb->tc_index & IS_INTERNAL) == IS_INTERNAL;
}

static __always_inline int requeue(struct __sk_buff *skb)
{
	__u32 link = skb->ifindex;
	FINISH(link);
	return bpf_redirect(link, BPF_F_INGRESS);
}

// Queues a clone of the packet as a command.
static __always_inline void send_command(struct __sk_buff *skb, __u32 command)
{
	__u32 mark = skb->mark, bits = skb->tc_index & OWN_BITS;
	skb->mark = command;
	change_bits(skb, OWN_BITS, IS_INTERNAL);
	bpf_clone_redirect(skb, skb->ifindex, BPF_F_INGRESS);
	change_bits(skb, OWN_BITS, bits);
	skb->mark = mark;
}

// Queues the packet itself as the next command.
static __always_inline int continue_with(struct __sk_buff *skb, __u32 command)
{
	skb->mark = command;
	change_bits(skb, OWN_BITS, IS_INTERNAL);
	return requeue(skb);
}

// Requeues the packet for another round, or drops it if its round counter would overflow.
static __always_inline int circle(struct __sk_buff *skb)
{
	__u32 rounds = is_internal(skb) ? skb->tc_index & TICKET : 0;
	if (rounds == TICKET)
		return TC_ACT_SHOT;
	change_bits(skb, OWN_BITS, IS_INTERNAL | (rounds + TICKET_STEP));
	return requeue(skb);
}

// Frees both slots. Only the CPU that has moved the client's slot to TAKEN may call this.
static __always_inline void vacate(struct slot *client, struct slot *server, __u64 deadline)
{
	client->deadline = server->deadline = deadline;
	move(server, TAKEN, VACANT);
	move(client, TAKEN, VACANT);
}

// Starts the handover of a connection, or repeats the handover if a command or notice was lost.
// `position` is the index of the client's slot.
static __always_inline void start_handover(struct __sk_buff *skb, struct scratch *scratch, struct slot *client, __u32 position)
{
	if (client->state == OPEN) {
		client->deadline = scratch->now + NOTICE_TIME;
		if (!move(client, OPEN, LEAVING))
			return;
	} else if (client->state == LEAVING && scratch->now >= client->deadline) {
		client->deadline = scratch->now + NOTICE_TIME;
	} else {
		return;
	}
	// If `parse` rejected this packet, it may be impossible to turn its clone into notices.
	// Only a sweep checks for that (`fit_for_notices`), so expire the connection and let a
	// sweep hand it over.
	if (!is_ordinary(&scratch->packet))
		client->way.expires = 0;
	send_command(skb, is_ordinary(&scratch->packet) ? COMMAND(NOTIFY, position % SLOTS) : COMMAND(SWEEP_OLD, 0));
}

// Takes a young connection off the fast path, because one of its packets cannot be forwarded.
// Returns true if the packet may take the slow path at once, and false if it has to circle until
// the handover is complete.
static __always_inline int leave(struct __sk_buff *skb, struct scratch *scratch, struct slot *slot, struct slot *opposite)
{
	struct slot *client = slot->is_server ? opposite : slot, *server = slot->is_server ? slot : opposite;
	if (is_linked(scratch, opposite)) {
		if (move(client, OPENING, TAKEN))
			vacate(client, server, 0);
		else
			start_handover(skb, scratch, client, server->opposite);
	}
	return slot->state == VACANT;
}

// Whether either side has sent a RST, or both sides have acknowledged each other's FIN.
static __always_inline int has_ended(struct way *one, struct way *other)
{
	return (one->ends | other->ends) & RST ||
	       (one->ends & other->ends & FIN && one->acknowledged == other->sent && other->acknowledged == one->sent);
}

// Sends the notices for a connection that has ended. They leave its conntrack entry in CLOSE or
// TIME_WAIT. The command packet itself becomes the last notice.
static __always_inline int notify_end(struct __sk_buff *skb, struct scratch *scratch, struct slot *client, struct slot *server)
{
	__u8 last_flags = (client->way.ends | server->way.ends) & RST;
	if (notify_answer(skb, scratch, client, server, server->way.sent))
		return TC_ACT_SHOT;
	if (!last_flags && (notify_progress(skb, scratch, client, FIN) || notify_progress(skb, scratch, server, FIN)))
		return TC_ACT_SHOT;
	if (write_notice(skb, scratch, &client->arriving, last_flags, client->way.sent, server->way.sent))
		return TC_ACT_SHOT;
	if (move(client, LEAVING, TAKEN))
		vacate(client, server, scratch->now + NOTICE_TIME);
	return bpf_redirect(youth.bridge, BPF_F_INGRESS);
}

// For a connection that is still open, sends the notices that follow the SYN-ACK. Returns 0 on
// success.
static __always_inline int notify_open(struct __sk_buff *skb, struct scratch *scratch, struct slot *client, struct slot *server)
{
	// The first notice completes the handshake, which also protects the conntrack entry from
	// eviction.
	if (write_notice(skb, scratch, &client->arriving, 0, client->way.sent - (client->way.ends & FIN), client->way.acknowledged) || send_notice(skb))
		return -1;
	if (client->way.ends & FIN && notify_progress(skb, scratch, client, FIN))
		return -1;
	if (notify_progress(skb, scratch, server, server->way.ends & FIN))
		return -1;
	// If the client has acknowledged the server's FIN, send a notice for that ACK too. It moves
	// the conntrack entry to CLOSE_WAIT, which has a different timeout.
	int is_half_closed = server->way.ends & ~client->way.ends & FIN && client->way.acknowledged == server->way.sent;
	return is_half_closed && notify_progress(skb, scratch, client, 0);
}

static __always_inline int notify(struct __sk_buff *skb, struct scratch *scratch, struct slot *client, struct slot *server, enum link_kind from)
{
	if (!make_frame(skb, from) || prepare_notices(skb, scratch, &client->arriving)) {
		// Let the next packet start a sweep, which tries again.
		client->way.expires = 0;
		sweeps.due = 1;
		return TC_ACT_SHOT;
	}
	if (has_ended(&client->way, &server->way))
		return notify_end(skb, scratch, client, server);
	client->kept_until = scratch->now + RESCUE_TIME;
	notify_by_loopback(skb, scratch, client, server);
	if (notify_answer(skb, scratch, client, server, client->way.acknowledged))
		return TC_ACT_SHOT;
	if (client->has_spoken && notify_open(skb, scratch, client, server))
		return TC_ACT_SHOT;
	return continue_with(skb, COMMAND(RELEASE, server->opposite % SLOTS));
}

// Searches SWEEP_STEP slots, beginning at `start`, and sets `scratch->cursor` to the first one that
// a client occupies. If there is none, sets the cursor to the last slot of the range.
static __always_inline void find_client(struct scratch *scratch, __u32 start)
{
	scratch->cursor = start + SWEEP_STEP - 1;
#pragma unroll
	for (int i = SWEEP_STEP - 2; i >= 0; i--) {
		struct slot *slot = slot_at(scratch, start + i);
		if (slot && slot->state >= OPENING)
			scratch->cursor = start + i;
		FINISH(start);
	}
}

static __always_inline int sweep(struct __sk_buff *skb, struct scratch *scratch, enum task task, __u32 start, enum link_kind from)
{
	if (!start) {
		if (!fit_for_notices(skb, from)) {
			// This packet cannot be turned into notices, so let the next packet start
			// the sweep.
			sweeps.due = 1;
			sweeps.is_final = 0;
			return TC_ACT_SHOT;
		}
		sweeps.due = scratch->now + TCP_YOUTH;
		sweeps.has_remainder = 0;
	}
	find_client(scratch, start);
	struct slot *client = slot_at(scratch, scratch->cursor);
	if (client && client->state >= OPENING) {
		sweeps.has_remainder = 1;
		if (task == SWEEP_ALL || scratch->now >= client->way.expires)
			send_command(skb, COMMAND(NOTIFY, scratch->position));
	}
	if (scratch->cursor + 1 < SLOTS)
		return continue_with(skb, COMMAND(task, scratch->cursor + 1));
	if (!sweeps.has_remainder)
		sweeps.due = 0;
	return TC_ACT_SHOT;
}

// Carries out a command.
static __always_inline int obey(struct __sk_buff *skb, struct scratch *scratch, enum link_kind from)
{
	enum task task = skb->mark >> 16 & 0xff;
	__u32 position = skb->mark % SLOTS;
	if (task >= SWEEP_OLD)
		return sweeps.is_in_use ? sweep(skb, scratch, task, position, from) : TC_ACT_SHOT;
	struct slot *client = slot_at(scratch, position);
	if (!client)
		return TC_ACT_SHOT;
	struct slot *server = slot_at(scratch, client->opposite);
	if (!server)
		return TC_ACT_SHOT;
	if (move(client, task == RELEASE ? LEAVING : OPENING, TAKEN)) {
		vacate(client, server, 0);
		return TC_ACT_SHOT;
	}
	if (task == RELEASE)
		return TC_ACT_SHOT;
	// If a sweep sent this NOTIFY, the slot is still OPEN, so move it to LEAVING here.
	client->deadline = scratch->now + NOTICE_TIME;
	move(client, OPEN, LEAVING);
	return client->state == LEAVING ? notify(skb, scratch, client, server, from) : TC_ACT_SHOT;
}

// Starts a sweep if one is overdue by at least `delay`. An idle connection has no packets that
// could trigger its handover, so sweeps are started by the packets of other connections. We prefer
// packets of young connections, because the daemon has checked that their links have no other tc
// filters, which our commands could disturb. For all other packets, callers pass SWEEP_PATIENCE as
// `delay`.
static __always_inline void start_due_sweep(struct __sk_buff *skb, struct scratch *scratch, __u64 delay)
{
	if (!sweeps.due || scratch->now < sweeps.due + delay)
		return;
	sweeps.due = scratch->now + TCP_YOUTH;
	send_command(skb, COMMAND(SWEEP_OLD, 0));
}

// Handles commands and circling packets. After the daemon has exited, it handles all arriving
// packets. Returns TC_ACT_UNSPEC if the packet does not belong to a young connection, or if the
// handover of its connection is complete.
static __always_inline int hand_over(struct __sk_buff *skb, enum link_kind from)
{
	struct scratch *scratch = own_scratch();
	if (!scratch)
		return TC_ACT_UNSPEC;
	scratch->now = bpf_ktime_get_coarse_ns();
	if ((skb->tc_index & OWN_BITS) == IS_INTERNAL && (skb->mark & 0xff000000) == COMMAND_MARK)
		return obey(skb, scratch, from);
	if (!is_internal(skb) && !sweeps.is_final) {
		sweeps.is_final = 1;
		// Postpone the periodic sweep: two concurrent sweeps would send each notice twice.
		sweeps.due = scratch->now + TCP_YOUTH;
		send_command(skb, COMMAND(SWEEP_ALL, 0));
	}
	start_due_sweep(skb, scratch, SWEEP_PATIENCE);
	struct packet *packet = &scratch->packet;
	if (!parse(skb, network_offset(from), skb->protocol, packet) && !packet->has_flow)
		return TC_ACT_UNSPEC;
	scratch->hash = hash_of(&packet->flow);
	struct slot *slot = slot_at(scratch, scratch->hash);
	if (!slot || !is_same_flow(&slot->arriving, &packet->flow))
		return TC_ACT_UNSPEC;
	if (slot->state == VACANT) {
		// The connection has ended, but its notices may still be in the backlog queue.
		// Requeue this packet once more, so that it reaches conntrack after them.
		int must_wait = scratch->now < slot->deadline;
		slot->deadline = 0;
		return must_wait ? circle(skb) : TC_ACT_UNSPEC;
	}
	struct slot *opposite = slot_at(scratch, slot->opposite);
	return !opposite || leave(skb, scratch, slot, opposite) ? TC_ACT_UNSPEC : circle(skb);
}
