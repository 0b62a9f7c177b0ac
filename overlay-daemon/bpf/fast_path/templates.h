// SPDX-License-Identifier: Apache-2.0
// Handles the first packets of TCP connections when they leave after the slow path: reports busy
// pairs, records their templates, and makes new connections young.
//
// A *template* is the cached path for one direction of a pair (`struct pair`), and is valid for a
// second. If a pair has no valid templates, its next connection *teaches* them: the connection
// stays on the slow path, and we record the paths of the SYN-ACK and of the client's ACK as the new
// templates.

// A pair is busy once its client opens this many connections within a second. At that rate, the
// fast path saves more CPU time than the daemon spends on examining the pair every second.
#define BUSY_PAIR 64
// The minimum time between two reports of the same pair.
#define PAIR_REPORT_PAUSE (SECOND / 8)
// The bits of `flow.ports` that hold the source port.
#define SOURCE_PORT 0xffff

// Looks up the template for the watched packet's direction. `client_port` is the mask of the
// client's port in `flow.ports`, and `link` is the packet's output link.
static __always_inline struct template *own_template(struct scratch *scratch, __u32 client_port, __u32 link)
{
	struct pair *pair = &scratch->pair;
	pair->arriving = scratch->last.flow;
	pair->leaving = scratch->packet.flow;
	pair->arriving.ports &= ~client_port;
	pair->leaving.ports &= ~client_port;
	pair->from = scratch->last.arrival.link;
	pair->to = link;
	return bpf_map_lookup_elem(&templates, pair);
}

// Reverses `scratch->pair`, the key of the previous lookup, and looks up the template for that
// opposite direction.
static __always_inline struct template *opposite_template(struct scratch *scratch)
{
	struct pair *pair = &scratch->pair;
	reverse(&scratch->key, &pair->leaving);
	reverse(&pair->leaving, &pair->arriving);
	pair->arriving = scratch->key;
	__u32 from = pair->from;
	pair->from = pair->to;
	pair->to = from;
	return bpf_map_lookup_elem(&templates, pair);
}

static __always_inline int is_current(struct scratch *scratch, struct template *template)
{
	return scratch->now < template->way.expires && template->generation == youth.generation;
}

// Whether the daemon's verdict expires within a second, so that it is time to ask for a new one.
static __always_inline int needs_examination(struct scratch *scratch, struct template *template)
{
	return scratch->now + SECOND >= template->examined_until;
}

static __always_inline void teach(struct __sk_buff *skb, struct scratch *scratch, enum link_kind to)
{
	__u32 client_port = scratch->last.purpose == TEACH_CLIENT ? SOURCE_PORT : ~SOURCE_PORT;
	struct template *template = own_template(scratch, client_port, skb->ifindex);
	if (!template)
		return;
	struct template *opposite = opposite_template(scratch);
	if (!opposite)
		return;
	struct way *way = &template->way;
	if (!way->is_permitted || !is_repeatable(scratch, way, &opposite->way, to))
		return;
	// While the template is valid, `longest` can only grow. It is reset when the template is
	// renewed, because the path MTU may have shrunk.
	__u32 longest = proven_length(&scratch->packet, way);
	if (is_current(scratch, template)) {
		if (longest > way->longest)
			way->longest = longest;
		return;
	}
	way->expires = 0;
	way->arrival = scratch->last.arrival;
	way->longest = longest;
	template->generation = scratch->last.generation;
	if (record_departure(skb, scratch, way, to))
		way->expires = scratch->now + LIFETIME;
}

// Counts the watched SYN, and reports its pair if the pair is busy. `scratch->pair` must be set.
static __always_inline void count_opening(struct __sk_buff *skb, struct scratch *scratch, enum link_kind to)
{
	scratch->hash = hash_of(&scratch->pair.arriving) + 2 * hash_of(&scratch->pair.leaving) + skb->ifindex;
	if (exceeds(scratch, BUSY_PAIR, SECOND, PAIR_REPORT_PAUSE))
		report_busy(skb, scratch, PAIR_IS_BUSY, to);
}

static __always_inline void fill_slot(struct scratch *scratch, struct slot *slot, struct template *template)
{
	slot->way = template->way;
	slot->way.expires = scratch->now + TCP_YOUTH;
	slot->generation = template->generation;
	slot->is_untracked = template->is_untracked;
	slot->enters_pod = template->enters_pod;
	slot->has_spoken = 0;
	slot->deadline = 0;
}

// Whether the SYN went to the template's next hop. A multipath route can choose a different one.
static __always_inline int leaves_alike(struct scratch *scratch, struct way *way, enum link_kind to)
{
	return to == WIREGUARD_LINK || mac_at(scratch->packet.frame.ethernet) == mac_at(way->ethernet);
}

// Whether the slot is still reserved for an earlier connection (`kept_until`). If the slot has the
// same `opposite` as the new connection, both connections use the same ports. The earlier one must
// then have ended, so we ignore its reservation.
static __always_inline int is_kept(struct scratch *scratch, struct slot *slot, __u32 opposite)
{
	return scratch->now < slot->kept_until && slot->opposite != opposite;
}

// Claims the two slots for the connection that the watched SYN opens. If `may_be_fast` is set and
// both templates are valid, the connection becomes young. If either template is invalid, the
// connection stays on the slow path and teaches new templates.
static __always_inline void take_slots(struct scratch *scratch, struct template *outward, int may_be_fast)
{
	struct template *homeward = opposite_template(scratch);
	if (!homeward)
		return;
	reverse(&scratch->key, &scratch->packet.flow);
	__u32 client_position = hash_of(&scratch->last.flow), server_position = hash_of(&scratch->key);
	struct slot *client = slot_at(scratch, client_position);
	if (!client)
		return;
	struct slot *server = slot_at(scratch, server_position);
	if (!server || is_kept(scratch, client, server_position) || is_kept(scratch, server, client_position) || !move(client, VACANT, TAKEN))
		return;
	if (!move(server, VACANT, TAKEN)) {
		move(client, TAKEN, VACANT);
		return;
	}
	client->arriving = scratch->last.flow;
	server->arriving = scratch->key;
	client->opposite = server_position;
	server->opposite = client_position;
	client->is_server = 0;
	server->is_server = 1;
	client->kept_until = server->kept_until = 0;
	int has_templates = is_current(scratch, outward) && is_current(scratch, homeward);
	client->teaches = server->teaches = !has_templates;
	// The connection also stays on the slow path if an earlier connection has left an entry for
	// the server's flow in the flow table.
	if (!has_templates || !may_be_fast || bpf_map_lookup_elem(&ways, &scratch->key)) {
		vacate(client, server, 0);
		return;
	}
	fill_slot(scratch, client, outward);
	fill_slot(scratch, server, homeward);
	client->way.leaving = scratch->packet.flow;
	reverse(&server->way.leaving, &scratch->last.flow);
	client->first = client->way.sent = server->way.acknowledged = scratch->packet.sequence + 1;
	move(client, TAKEN, OPENING);
	if (!sweeps.has_remainder)
		sweeps.has_remainder = 1;
	if (!sweeps.due) {
		sweeps.is_in_use = 1;
		sweeps.due = scratch->now + TCP_YOUTH;
	}
}

static __always_inline void open_young(struct __sk_buff *skb, struct scratch *scratch, enum link_kind to)
{
	struct template *outward = own_template(scratch, SOURCE_PORT, skb->ifindex);
	if (!outward) {
		count_opening(skb, scratch, to);
		return;
	}
	if (needs_examination(scratch, outward))
		count_opening(skb, scratch, to);
	if (outward->way.is_permitted && scratch->now < outward->examined_until)
		take_slots(scratch, outward, leaves_alike(scratch, &outward->way, to));
}

// Makes an untracked connection (one that conntrack does not see) young as soon as its SYN arrives.
// Call `note_arrival` first.
static __always_inline void open_untracked(struct __sk_buff *skb, struct scratch *scratch)
{
	struct template *outward = own_template(scratch, SOURCE_PORT, 0);
	if (!outward)
		return;
	outward = own_template(scratch, SOURCE_PORT, outward->way.link);
	// If the daemon has to examine the pair again, let the SYN take the slow path, because
	// pairs are only reported from there.
	if (!outward || !outward->is_untracked || needs_examination(scratch, outward) || !is_current(scratch, outward))
		return;
	if (is_like_recorded(skb, scratch, &outward->way, skb->ifindex))
		take_slots(scratch, outward, 1);
}

// Handles a leaving packet whose purpose is OPEN_YOUNG, TEACH_CLIENT or TEACH_SERVER.
static __always_inline void learn_young(struct __sk_buff *skb, struct scratch *scratch, enum link_kind to)
{
	scratch->now = bpf_ktime_get_coarse_ns();
	if (scratch->last.purpose == OPEN_YOUNG)
		open_young(skb, scratch, to);
	else
		teach(skb, scratch, to);
}
