// SPDX-License-Identifier: Apache-2.0
// The maps and variables for young connections. overlay-daemon/src/fast_path/layout.rs mirrors
// the structures that the daemon uses.

#define SLOTS 4096

// Written by the daemon. This is the only variable in the `.data` section.
struct youth {
	// Incremented when rules or routes change. Templates and young connections of an earlier
	// generation are invalid.
	__u32 generation;
	// The interface index of the pods' bridge.
	__u32 bridge;
	// Whether the daemon has ever written a template for an untracked pair (see young.h).
	__u32 has_untracked;
} youth SEC(".data");

struct sweeps {
	// When the next sweep is due; 0 if the previous sweep found all slots vacant.
	__u64 due;
	// Whether a connection has ever been young.
	__u64 is_in_use;
	// Whether a slot may still be occupied when the current sweep ends, so that another sweep
	// is needed.
	__u32 has_remainder;
	// Whether the final sweep has started. It hands over all connections after the daemon has
	// exited.
	__u32 is_final;
} sweeps SEC(".data.sweeps");

// The cached path for one direction of a pair. Only the daemon adds and deletes templates. An
// untracked pair is looked up before its output link is known, so the daemon adds a third template
// for it, with `pair.to` set to 0 and the output link in `way.link`.
struct template {
	// Set by the daemon: the time at which its verdict on the pair expires.
	__u64 examined_until;
	__u32 generation;
	// Set by the daemon: whether the connections have no conntrack entries.
	__u16 is_untracked;
	// Set by the daemon: whether packets may be redirected straight into the destination pod,
	// skipping the host's end of the veth pair.
	__u16 enters_pod;
	// `is_permitted` is the daemon's verdict. `leaving` is unused.
	struct way way;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1536);
	__type(key, struct pair);
	__type(value, struct template);
} templates SEC(".maps");

// The state of a slot. The server's slot is only ever VACANT or TAKEN. The other states describe
// the whole connection, and are kept in the client's slot.
enum state {
	VACANT,
	// Either a CPU is writing to the slot, or this is the server's slot of a young connection.
	TAKEN,
	// Conntrack has seen the SYN, and no packet has been forwarded.
	OPENING,
	// Conntrack has missed packets, so no packet may take the slow path before the handover.
	OPEN,
	// The notices are on their way to conntrack, and packets have to wait for them.
	LEAVING,
};

// A slot holds one direction of a young connection. A vacant slot keeps its last flow until the
// slot is reused.
struct slot {
	// In a slot, `way.sent` includes the FIN's sequence number, and `way.expires` is when the
	// connection stops being young. `way` is the first field, so that a pointer to it needs no
	// extra register.
	struct way way;
	__u64 state;
	struct flow arriving;
	// The hash of the other direction's flow.
	__u32 opposite;
	__u32 generation;
	// The sequence number of the first byte of data.
	__u32 first;
	__u8 is_server;
	// Whether a packet after the SYN or SYN-ACK has been forwarded.
	__u8 has_spoken;
	__u8 is_untracked;
	__u8 enters_pod;
	// While LEAVING: the time at which the notices count as lost. While VACANT: the time until
	// which the notices may still be queued.
	__u64 deadline;
	// Whether to record the path of this flow's next slow path packet in the template.
	__u64 teaches;
	// The slot is reserved until this time (see RESCUE_TIME). The field is 0, except in the
	// client's slot of a connection that was still open when it was handed over.
	__u64 kept_until;
};

// Indexed by the hash of the arriving flow. If either slot of a new connection is occupied, that
// connection stays on the slow path.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, SLOTS);
	__type(key, __u32);
	__type(value, struct slot);
} slots SEC(".maps");

static __always_inline struct slot *slot_at(struct scratch *scratch, __u32 position)
{
	scratch->position = position % SLOTS;
	return bpf_map_lookup_elem(&slots, &scratch->position);
}

// Whether the slot `opposite` belongs to the current packet's connection. `scratch->hash` must be
// set. The result can be false while another CPU is filling the packet's own slot.
static __always_inline int is_linked(struct scratch *scratch, struct slot *opposite)
{
	return opposite->opposite == scratch->hash;
}

// Atomically changes the slot's state from `from` to `to`, and returns whether that succeeded. This
// is also a full memory barrier.
static __always_inline int move(struct slot *slot, enum state from, enum state to)
{
	return __sync_val_compare_and_swap(&slot->state, from, to) == from;
}

SIZE(youth, 12);
OFFSET(youth, bridge, 4);
OFFSET(youth, has_untracked, 8);
SIZE(template, 176);
OFFSET(template, is_untracked, 12);
OFFSET(template, enters_pod, 14);
OFFSET(template, way, 16);
SIZE(slot, 248);
OFFSET(slot, state, 160);
OFFSET(slot, arriving, 168);
OFFSET(slot, kept_until, 240);
