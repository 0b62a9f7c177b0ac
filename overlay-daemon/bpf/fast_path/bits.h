// SPDX-License-Identifier: Apache-2.0
// Defines the bits of `skb->tc_index` that the programs use to tag a packet.

// These bits hold the *ticket*, a number by which the program on a later link recognises the packet
// (queues.h). We use `tc_index` rather than the mark, because firewall rules and routes cannot
// match on `tc_index`. The GRED queueing discipline uses its lowest four bits.
#define TICKET 0xffc0
#define TICKET_STEP 0x40
// Set on a decapsulated packet that the programs need not inspect again. On the VXLAN device,
// `replay` only removes the packet from the queue accounting (`leave_queue`). It issues no ticket,
// so `learn` ignores the packet too.
#define IS_DONE 0x20
// Set on a packet that we pass through the VXLAN device as a trial, in either direction. We cache
// the outcome, so that later packets to or from the same peer can take the shortcut.
#define IS_ON_TRIAL 0x10
#define OWN_BITS (TICKET | IS_DONE | IS_ON_TRIAL)
