// SPDX-License-Identifier: Apache-2.0
// What the programs store in a packet's `tc_index`.

// The bits of `skb->tc_index` that hold the ticket. We use this field rather than the mark because
// neither rules nor routes can depend on it. The GRED queueing discipline uses the lowest four
// bits.
#define TICKET 0xffc0
#define TICKET_STEP 0x40
// Set on a decapsulated packet that needs no further look. On the VXLAN device, `replay` only
// removes it from the queue accounting (`leave_queue`), so `learn` ignores it too.
#define IS_DONE 0x20
// This packet goes through the VXLAN device so that we can cache the result for the shortcut.
#define IS_ON_TRIAL 0x10
// Both bits together mark a packet that only `hand_over.h` may handle.
#define IS_INTERNAL (IS_DONE | IS_ON_TRIAL)
#define OWN_BITS (TICKET | IS_DONE | IS_ON_TRIAL)
